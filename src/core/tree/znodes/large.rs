//! The limit on a znode's data, and an index of the few znodes that may be close to a size limit,
//! so that `roost doctor` does not have to visit all the others.

use crate::limits::{DATA_BYTES_MAX, LARGE_DATA_BYTES_MAX};
use crate::tree::{Tree, Znode};
use crate::types::{Code, Data, Feature, ZnodePath};

impl Tree {
    /// Returns how many bytes of data a child of `parent` can hold.
    ///
    /// Parsed data takes many times its size in memory, so registrations and the servers' own
    /// znodes keep the lower limit.
    pub fn data_bytes_max(&self, parent: &str) -> usize {
        let is_system = matches!(parent.split('/').nth(1), Some("roost" | "zookeeper"));
        let is_parsed = is_system || self.layouts().list_at(parent).is_some();

        if self.has(Feature::LargeZnodes) && !is_parsed {
            LARGE_DATA_BYTES_MAX
        } else {
            DATA_BYTES_MAX
        }
    }

    /// Fails with `BadArguments` if `data` is too large for a child of `parent`.
    pub fn check_data_size(&self, parent: &str, data: Option<&Data>) -> Result<(), Code> {
        // Nearly all data is below both limits, and needs no look at the path.
        let bytes = data.map_or(0, |data| data.len());
        if bytes > DATA_BYTES_MAX && bytes > self.data_bytes_max(parent) {
            return Err(Code::BadArguments);
        }
        Ok(())
    }

    /// Iterates in depth-first order over the znodes that have many children, or at least half the
    /// maximum amount of data.
    pub(crate) fn large_znodes(&self) -> impl Iterator<Item = (&ZnodePath, &Znode)> {
        let mut paths: Vec<&ZnodePath> = self.store.large().iter().collect();
        paths.sort_by(|a, b| a.as_str().split('/').cmp(b.as_str().split('/')));
        paths.into_iter().filter_map(move |path| Some((path, &**self.get(path.as_str())?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::ZK_FRAME_BYTES_DEFAULT;
    use crate::tree::testing::{apply_op, path, put, via_snapshot};
    use crate::types::{Op, SessionId};

    fn set(tree: &mut Tree, target: &str, bytes: usize) -> Result<(), Code> {
        put(tree, SessionId::NONE, target, "");
        let data = Some(Data::new(&vec![7; bytes]));
        let op = Op::SetData { path: path(target), data, version: None };
        apply_op(tree, SessionId::NONE, op).map(drop).map_err(|failure| failure.code)
    }

    #[test]
    fn only_plain_znodes_can_be_large_and_only_with_the_feature() {
        let mut tree = Tree::new().with_all_features();
        assert_eq!(set(&mut tree, "/a", DATA_BYTES_MAX + 1), Ok(()));
        assert_eq!(via_snapshot(&tree).digest(), tree.digest());

        assert_eq!(set(&mut tree, "/b", LARGE_DATA_BYTES_MAX + 1), Err(Code::BadArguments));
        for parsed in ["/services/web/providers/a", "/roost/a"] {
            assert_eq!(set(&mut tree, parsed, DATA_BYTES_MAX + 1), Err(Code::BadArguments));
        }

        let mut older = Tree { level: Feature::LargeZnodes.level() - 1, ..Tree::new() };
        assert_eq!(set(&mut older, "/a", DATA_BYTES_MAX + 1), Err(Code::BadArguments));
    }

    #[test]
    fn the_index_follows_data_and_children() {
        let mut tree = Tree::new();
        let data = "x".repeat(DATA_BYTES_MAX / 2);
        put(&mut tree, SessionId::NONE, "/a-b", &data);
        for index in 0..ZK_FRAME_BYTES_DEFAULT / 1_024 {
            put(&mut tree, SessionId::NONE, &format!("/a/{index}"), "");
        }
        tree.replace_data(&path("/a/0"), Some(Data::new(data.as_bytes())), None).unwrap();

        let found: Vec<&str> = tree.large_znodes().map(|(path, _)| path.as_str()).collect();
        assert_eq!(found, ["/a", "/a/0", "/a-b"]);
        assert_eq!(via_snapshot(&tree).store.large(), tree.store.large());

        tree.unlink(&path("/a/0"));
        tree.replace_data(&path("/a-b"), None, None).unwrap();
        assert!(tree.store.large().is_empty());
    }
}
