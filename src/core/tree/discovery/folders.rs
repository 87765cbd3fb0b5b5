//! Removes the folders of abandoned services and namespaces.
//!
//! Registering the first instance of `web` creates `/services/web` and `/services/web/providers`.
//! They outlive the instances, so that a service without instances is still known. Without their
//! removal, every short-lived service would stay in all lists and metrics forever.
//!
//! A service is removed as a whole, and a namespace after its last service. Only folders that hold
//! no information qualify, because the next registration must be able to create them again exactly
//! as they were. The proposer also checks their age and their subscribers, which are not
//! replicated.

use std::collections::BTreeMap;

use crate::identity::permits;
use crate::limits::PARENT_PATH_BYTES_MAX;
use crate::policy::{Kind, Pattern};
use crate::registry::OWN_DIRECTORIES;
use crate::tree::{Lifetime, Tree, Znode};
use crate::types::{Perms, Reply, ZnodePath, Zxid};

/// What a folder stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FolderOwner<'a> {
    /// `/services/<name>`, in any namespace.
    Service,
    /// `/ns/<name>`, with the name of the namespace.
    Namespace(&'a str),
}

impl<'a> FolderOwner<'a> {
    /// Returns what the folder at `path` stands for, judging by the path alone.
    pub fn from_path(path: &'a ZnodePath) -> Option<FolderOwner<'a>> {
        let segments: Vec<&str> = path.as_str().split('/').skip(1).take(5).collect();
        match segments[..] {
            ["services", _] | ["ns", _, "services", _] => Some(FolderOwner::Service),
            ["ns", name] => Some(FolderOwner::Namespace(name)),
            _ => None,
        }
    }

    /// Returns the names of the folders that roost creates inside this one.
    pub fn subfolders(self) -> &'static [&'static str] {
        match self {
            FolderOwner::Service => &OWN_DIRECTORIES,
            FolderOwner::Namespace(_) => &["services"],
        }
    }
}

/// A service or a namespace that consists of nothing but empty folders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmptyFolder {
    /// The path of the service or the namespace.
    pub root: ZnodePath,
    /// The cluster time since which it has been empty. `None` if roost has no record of creating
    /// one of the folders, because a user or an earlier version did.
    pub since_ms: Option<u64>,
}

/// The policies that refer to specific folders.
struct PolicyReferences<'a> {
    tree: &'a Tree,
    /// The patterns of all custom policies, by the position and the text of each of their
    /// segments.
    by_segment: BTreeMap<(usize, &'a str), Vec<&'a Pattern>>,
}

impl<'a> PolicyReferences<'a> {
    fn new(tree: &'a Tree) -> PolicyReferences<'a> {
        let mut by_segment: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (kind, (_, policy)) in tree.policies().iter() {
            // A `folders` policy names a service in order to have it removed.
            if policy.is_built_in || kind == Kind::Folders {
                continue;
            }

            for segment in policy.pattern.as_str().split('/').enumerate() {
                by_segment.entry(segment).or_default().push(&policy.pattern);
            }
        }
        PolicyReferences { tree, by_segment }
    }

    /// Returns whether a policy names the service or the namespace at `root`. Policies such as
    /// `/services/**` do not count, because they would keep every service.
    fn names(&self, root: &ZnodePath) -> bool {
        let path = root.as_str();
        let position = path.matches('/').count();

        let kinds = Kind::ALL.into_iter().filter(|kind| *kind != Kind::Folders);
        let mut by_name = kinds.flat_map(|kind| self.tree.policies().naming(kind, path));
        if by_name.any(|(_, policy)| policy.pattern.services().is_some_and(|it| it.name.is_some()))
        {
            return true;
        }

        let mut patterns = self.by_segment.get(&(position, root.name())).into_iter().flatten();
        patterns.any(|pattern| pattern.matches(path) || pattern.can_match_below(path))
    }

    /// Returns whether an admission policy applies to the folder at `path` but not to its contents.
    /// Such a policy may prevent a provider from creating the folder again.
    fn restricts_creation(&self, path: &ZnodePath) -> bool {
        let mut policies = self.tree.policies().matching(Kind::Admission, path.as_str());
        policies.any(|(_, policy)| !policy.pattern.has_rest)
    }
}

impl Tree {
    /// Returns the services and namespaces that [`RemoveFolders`](crate::types::Op::RemoveFolders)
    /// would delete. Takes O(services + policies).
    pub fn empty_folders(&self) -> Vec<EmptyFolder> {
        let children = |path: &str| self.get(path).into_iter().flat_map(|znode| znode.children());
        let mut roots: Vec<&ZnodePath> = children("/services").collect();
        for namespace in children("/ns") {
            roots.extend(children(&format!("{namespace}/services")));
            roots.push(namespace);
        }

        let policies = PolicyReferences::new(self);
        let mut empty = Vec::new();
        for root in roots {
            let Some(folders) = self.removable_folders(root, &policies) else { continue };
            let since_ms =
                folders.iter().try_fold(0, |since_ms, (_, znode)| match znode.lifetime {
                    Lifetime::Folder { used_ms } => Some(used_ms.max(since_ms)),
                    _ => None,
                });
            empty.push(EmptyFolder { root: root.clone(), since_ms });
        }
        empty
    }

    /// Like [`Tree::empty_folders`], without the namespaces that could be a client's chroot.
    ///
    /// A ZooKeeper client does not tell the server about its chroot, and cannot create it again.
    /// Any namespace could be one, as long as such a client has a session.
    pub fn empty_folders_except_chroots(&self) -> Vec<EmptyFolder> {
        let mut empty = self.empty_folders();
        if self.sessions().any(|(_, session)| session.owner().is_some()) {
            empty.retain(|folder| {
                FolderOwner::from_path(&folder.root) == Some(FolderOwner::Service)
            });
        }
        empty
    }

    /// See [`Op::RemoveFolders`](crate::types::Op::RemoveFolders).
    pub(in crate::tree) fn remove_folders(
        &mut self,
        roots: &[ZnodePath],
        selected_at: Zxid,
    ) -> Reply {
        let before = self.clone();
        let policies = PolicyReferences::new(&before);
        let mut removed = Vec::new();

        for root in roots {
            let Some(folders) = before.removable_folders(root, &policies) else { continue };

            // An instance may have come and gone since the selection. `pzxid` also reveals a folder
            // that was created again.
            if folders.iter().any(|(_, znode)| znode.pzxid() > selected_at) {
                continue;
            }

            // A root that is listed twice is reported only once.
            if self.get(root.as_str()).is_some() {
                removed.push(root.clone());
            }
            for (path, _) in folders {
                self.unlink(path);
            }
        }
        Reply::Deregistered { paths: removed }
    }

    /// If `path` is one of roost's folders, turns it into an ordinary persistent znode.
    ///
    /// This happens when it gets a sequential child. Locks and queues rely on its counter, which
    /// would start again at zero if the folder were removed.
    pub(in crate::tree) fn make_folder_permanent(&mut self, path: &ZnodePath) {
        let lifetime = self.get(path.as_str()).map(|znode| znode.lifetime);
        if matches!(lifetime, Some(Lifetime::Folder { .. })) {
            self.store.set_lifetime(path, Lifetime::Persistent);
        }
    }

    /// Returns the folders of the service or the namespace at `root`, children first, if all of
    /// them can be removed.
    fn removable_folders<'a>(
        &'a self,
        root: &'a ZnodePath,
        policies: &PolicyReferences<'_>,
    ) -> Option<Vec<(&'a ZnodePath, &'a Znode)>> {
        let subfolders = FolderOwner::from_path(root)?.subfolders();
        let root_znode: &Znode = self.get(root.as_str())?;

        let mut folders = Vec::new();
        for path in root_znode.children() {
            let znode: &Znode = self.get(path.as_str())?;
            if !subfolders.contains(&path.name()) || znode.num_children() > 0 {
                return None;
            }
            folders.push((path, znode));
        }
        folders.push((root, root_znode));

        // If the parent restricts who creates children, a provider could not register again.
        let parent = self.get(root.parent_str()?)?;
        let is_removable = permits(&parent.acl, &[], Perms::CREATE)
            && !policies.names(root)
            && folders.iter().all(|(path, znode)| {
                self.is_plain_folder(path, znode) && !policies.restricts_creation(path)
            });
        is_removable.then_some(folders)
    }

    /// Returns whether a znode is exactly as a registration would have created it.
    fn is_plain_folder(&self, path: &ZnodePath, znode: &Znode) -> bool {
        matches!(znode.lifetime, Lifetime::Persistent | Lifetime::Folder { .. })
            && path.as_str().len() <= PARENT_PATH_BYTES_MAX
            && znode.data.is_none()
            && znode.acl.is_empty()
            && (znode.version, znode.aversion) == (0, 0)
            && self.quota(path).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::policy_path;
    use crate::tree::testing::{apply, apply_op, create, path, put, via_snapshot};
    use crate::types::{Acl, Code, CreateMode, Data, Op, SessionId, Txn, TxnTime};

    const WEB: &str = "/services/web";
    const LIST: &str = "/services/web/providers";

    /// Adds an entry to `list` and removes it again, at the cluster time `at_ms`.
    fn visit(tree: &mut Tree, list: &str, at_ms: u64) {
        let entry = format!("{list}/a");
        let mut ops = tree.create_missing_list_ops([&path(list)]);
        ops.push(create(&entry, "", CreateMode::Persistent));
        ops.push(Op::Delete { path: path(&entry), version: None });

        let time = TxnTime { wall_ms: 0, cluster_ms: at_ms };
        tree.apply(time, &Txn::new(SessionId::NONE, Vec::new(), Op::Multi(ops)));
        assert!(tree.get(list).is_some());
    }

    fn abandoned_web() -> Tree {
        let mut tree = Tree::new().with_all_features();
        visit(&mut tree, LIST, 10);
        tree
    }

    fn empty(root: &str, since_ms: Option<u64>) -> EmptyFolder {
        EmptyFolder { root: path(root), since_ms }
    }

    /// Tries to remove `root`, and returns whether it is gone.
    fn remove(tree: &mut Tree, root: &str, selected_at: Zxid) -> bool {
        apply(tree, SessionId::NONE, Op::RemoveFolders { roots: vec![path(root)], selected_at });
        assert_eq!(tree.digest(), tree.recomputed_digest());
        tree.get(root).is_none()
    }

    fn set_policy(tree: &mut Tree, kind: Kind, pattern: &str, fields: &str) {
        let json = format!(r#"{{"set_by":"a","reason":"b","pattern":"{pattern}",{fields}}}"#);
        put(tree, SessionId::NONE, &policy_path(kind, "p"), &json);
        assert!(tree.policies().get(kind, "p").is_some(), "{json}");
    }

    #[test]
    fn a_service_is_removed_as_a_whole_and_then_its_namespace() {
        let mut tree = Tree::new().with_all_features();
        visit(&mut tree, "/ns/red/services/web/providers", 10);
        visit(&mut tree, "/ns/red/services/web/consumers", 20);
        visit(&mut tree, "/ns/red/services/web/providers", 30);

        // The age survives a restart.
        let mut tree = via_snapshot(&tree);
        assert_eq!(tree.empty_folders(), [empty("/ns/red/services/web", Some(30))]);
        visit(&mut tree, LIST, 500);
        let zxid = tree.zxid();
        assert!(!remove(&mut tree, "/ns/red", zxid));
        assert!(remove(&mut tree, "/ns/red/services/web", zxid));

        assert_eq!(tree.empty_folders(), [empty(WEB, Some(500)), empty("/ns/red", Some(30))]);
        let zxid = tree.zxid();
        assert!(remove(&mut tree, "/ns/red", zxid) && !remove(&mut tree, "/ns", zxid));
    }

    #[test]
    fn a_service_that_was_used_after_its_selection_stays() {
        let mut tree = abandoned_web();
        let selected_at = tree.zxid();
        visit(&mut tree, LIST, 20);
        assert!(!remove(&mut tree, WEB, selected_at));
    }

    #[test]
    fn a_service_that_holds_any_information_stays() {
        fn read_only(at: &str) -> Op {
            Op::SetAcl { path: path(at), acl: vec![Acl::everyone(Perms::READ)], aversion: None }
        }
        fn write(tree: &mut Tree, op: Op) {
            apply(tree, SessionId::NONE, op);
        }

        let changes: [fn(&mut Tree); 10] = [
            |tree| put(tree, SessionId::NONE, "/services/web/providers/a", ""),
            |tree| put(tree, SessionId::NONE, "/services/web/metadata/v1", "x"),
            |tree| put(tree, SessionId::NONE, "/services/web/other", ""),
            |tree| {
                let data = Some(Data::new(b"x"));
                write(tree, Op::SetData { path: path(WEB), data, version: None });
            },
            |tree| write(tree, read_only(LIST)),
            |tree| write(tree, read_only("/services")),
            |tree| {
                let quota = "/zookeeper/quota/services/web";
                put(
                    tree,
                    SessionId::NONE,
                    &format!("{quota}/zookeeper_limits"),
                    "count=9,bytes=-1",
                );
                put(tree, SessionId::NONE, &format!("{quota}/zookeeper_stats"), "");
            },
            |tree| set_policy(tree, Kind::Overrides, "/services/web/**", r#""weight":1"#),
            |tree| set_policy(tree, Kind::Overrides, "/*/web/providers/*", r#""weight":1"#),
            |tree| {
                set_policy(tree, Kind::Admission, "/services/*", r#""deny":[{"who":["anyone"]}]"#)
            },
        ];

        for (index, change) in changes.into_iter().enumerate() {
            let mut tree = abandoned_web();
            change(&mut tree);
            let zxid = tree.zxid();
            assert!(tree.empty_folders().is_empty() && !remove(&mut tree, WEB, zxid), "{index}");
        }
    }

    #[test]
    fn a_policy_for_all_services_or_for_another_one_keeps_nothing() {
        for pattern in ["/services/**", "/services/*/providers/*", "/services/db/**", "/a/web"] {
            let mut tree = abandoned_web();
            set_policy(&mut tree, Kind::Overrides, pattern, r#""weight":1"#);
            assert_eq!(tree.empty_folders(), [empty(WEB, Some(10))], "{pattern}");
        }
    }

    #[test]
    fn a_folder_whose_counter_was_used_has_no_age() {
        let mut tree = abandoned_web();
        let lock = create(&format!("{LIST}/n"), "", CreateMode::PersistentSequential);
        let Reply::Created { path, .. } = apply(&mut tree, SessionId::NONE, lock) else { panic!() };
        apply(&mut tree, SessionId::NONE, Op::Delete { path, version: None });
        assert_eq!(tree.empty_folders(), [empty(WEB, None)]);
    }

    #[test]
    fn nothing_is_marked_or_removed_without_the_feature() {
        let mut tree = Tree::new();
        visit(&mut tree, LIST, 10);
        assert_eq!(tree.empty_folders(), [empty(WEB, None)]);

        let removal = Op::RemoveFolders { roots: vec![path(WEB)], selected_at: tree.zxid() };
        for op in [removal, create("/a", "", CreateMode::Folder)] {
            assert_eq!(apply_op(&mut tree, SessionId::NONE, op), Err(Code::BadArguments.into()));
        }
    }
}
