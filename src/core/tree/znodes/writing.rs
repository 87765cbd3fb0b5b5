//! Builds the ops with which the registry writes its own znodes, such as registrations, policies
//! and system records.

use std::collections::BTreeSet;

use crate::access;
use crate::identity::permits;
use crate::tree::Tree;
use crate::types::{Acl, CreateMode, Data, Feature, Op, Perms, ZnodePath};

fn create(path: &ZnodePath, data: Option<Data>, acl: Vec<Acl>, mode: CreateMode) -> Op {
    // The root has no parent. Substituting the root itself yields an op that the tree rejects.
    let parent = path.parent().unwrap_or_else(ZnodePath::root);
    Op::Create { parent, name: path.name().to_owned(), data, acl, mode }
}

impl Tree {
    /// Returns the ops that create the missing znodes among `parents` and their ancestors as
    /// persistent znodes, with parents before children.
    pub fn create_missing_ops<'a>(
        &self,
        parents: impl IntoIterator<Item = &'a ZnodePath>,
    ) -> Vec<Op> {
        self.create_missing_ops_with_mode(CreateMode::Persistent, parents)
    }

    /// Like [`Tree::create_missing_ops`], for the lists that registrations go into. The folders of
    /// services and namespaces are marked, so that the leader removes them once they are abandoned.
    pub fn create_missing_list_ops<'a>(
        &self,
        lists: impl IntoIterator<Item = &'a ZnodePath>,
    ) -> Vec<Op> {
        let mut ops = self.create_missing_ops(lists);
        if !self.has(Feature::RemovableFolders) {
            return ops;
        }

        for op in &mut ops {
            // `/services` and `/ns` stay.
            if let Op::Create { parent, mode, .. } = op
                && !parent.is_root()
            {
                *mode = CreateMode::Folder;
            }
        }
        ops
    }

    /// Like [`Tree::create_missing_ops`], but creates the znodes with `mode`.
    pub(in crate::tree) fn create_missing_ops_with_mode<'a>(
        &self,
        mode: CreateMode,
        parents: impl IntoIterator<Item = &'a ZnodePath>,
    ) -> Vec<Op> {
        let mut paths = BTreeSet::new();
        for parent in parents {
            let absent = parent.self_and_ancestors().take_while(|path| self.get(path).is_none());
            paths.extend(absent.map(str::to_owned));
        }

        // In string order, ancestors come before their descendants.
        let paths = paths.into_iter().filter_map(|path| ZnodePath::parse(&path).ok());
        paths.map(|path| self.create_op(&path, None, mode)).collect()
    }

    /// Returns the op that creates a znode whose parent exists.
    pub fn create_op(&self, path: &ZnodePath, data: Option<Data>, mode: CreateMode) -> Op {
        create(path, data, self.default_acl(path), mode)
    }

    /// Returns the ops that create a znode and its missing parents.
    pub fn create_ops(&self, path: &ZnodePath, data: Option<Data>, mode: CreateMode) -> Vec<Op> {
        let mut ops = self.create_missing_ops(path.parent().as_ref());
        ops.push(self.create_op(path, data, mode));
        ops
    }

    /// Returns the ops that set a znode's data to `data`, creating it as a persistent znode if it
    /// does not exist.
    pub fn put_ops(&self, path: &ZnodePath, data: Data) -> Vec<Op> {
        match self.get(path.as_str()) {
            Some(_) => vec![Op::SetData { path: path.clone(), data: Some(data), version: None }],
            None => self.create_ops(path, Some(data), CreateMode::Persistent),
        }
    }

    /// Returns the ops that give a znode both new data and a new lifetime. An existing znode has to
    /// be recreated for this, and keeps its access control list.
    pub fn replace_ops(&self, path: &ZnodePath, data: Data, mode: CreateMode) -> Vec<Op> {
        match self.get(path.as_str()) {
            Some(existing) => vec![
                Op::Delete { path: path.clone(), version: None },
                create(path, Some(data), existing.acl.to_vec(), mode),
            ],
            None => self.create_ops(path, Some(data), mode),
        }
    }

    /// Returns the access control list for a new znode at `path`.
    ///
    /// No client may access users, tokens and grants directly. Any other znode inherits the list of
    /// its nearest existing ancestor if that is not world-readable, so that restricting a subtree
    /// also covers znodes created later. Otherwise the znode is open to everyone.
    pub(in crate::tree) fn default_acl(&self, path: &ZnodePath) -> Vec<Acl> {
        if access::is_access_path(path.as_str()) {
            return vec![Acl::everyone(Perms(0))];
        }

        let ancestor = path.self_and_ancestors().skip(1).find_map(|path| self.get(path));
        let restricted = ancestor.filter(|znode| !permits(&znode.acl, &[], Perms::READ));
        restricted.map_or_else(Vec::new, |znode| znode.acl.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::apply_op;
    use crate::types::{AclId, SessionId};

    fn path(text: &str) -> ZnodePath {
        ZnodePath::parse(text).unwrap()
    }

    #[test]
    fn missing_parents_are_created_once_and_in_order() {
        let mut tree = Tree::new();
        let ops =
            tree.create_missing_ops([&path("/a/b/c"), &path("/a/b-"), &path("/a/b"), &path("/")]);
        let created_paths = |ops: &[Op]| {
            ops.iter()
                .map(|op| match op {
                    Op::Create { parent, name, .. } => parent.child(name).unwrap().to_string(),
                    other => unreachable!("{other:?}"),
                })
                .collect::<Vec<_>>()
        };
        assert_eq!(created_paths(&ops), ["/a", "/a/b", "/a/b-", "/a/b/c"]);

        apply_op(&mut tree, SessionId::NONE, Op::Multi(ops)).unwrap();
        assert_eq!(
            created_paths(&tree.create_missing_ops([&path("/a/b/d/e")])),
            ["/a/b/d", "/a/b/d/e"]
        );
        assert!(tree.create_missing_ops([&path("/a/b")]).is_empty());
    }

    #[test]
    fn an_acl_survives_a_replacement_and_is_inherited() {
        let mut tree = Tree::new();
        let target = path("/a/b");
        let data = Data::new(b"1");
        let write = |tree: &mut Tree, op| apply_op(tree, SessionId::NONE, op).unwrap();
        let ops = tree.put_ops(&target, data.clone());
        write(&mut tree, Op::Multi(ops));

        let restricted = vec![Acl { perms: Perms::ALL, id: AclId::new("ip", "10.0.0.7") }];
        write(
            &mut tree,
            Op::SetAcl { path: target.clone(), acl: restricted.clone(), aversion: None },
        );

        let ops = tree.replace_ops(&target, data, CreateMode::Ttl(9));
        write(&mut tree, Op::Multi(ops));
        assert_eq!(tree.get("/a/b").unwrap().acl()[..], restricted[..]);

        let rules = |target: &str| tree.default_acl(&path(target));
        assert_eq!(rules("/a/b/c/d"), restricted);
        assert!(rules("/a/c").is_empty());
        assert_eq!(rules(access::USERS), [Acl::everyone(Perms(0))]);
    }
}
