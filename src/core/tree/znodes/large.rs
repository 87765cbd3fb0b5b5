//! An index of the few znodes that may be close to a size limit, so that `roost doctor` does not
//! have to visit all the others.

use crate::limits::{DATA_BYTES_MAX, ZK_FRAME_BYTES_DEFAULT};
use crate::tree::{Tree, Znode};
use crate::types::ZnodePath;

impl Znode {
    /// Returns whether the znode has enough children for their names to fill a ZooKeeper response.
    pub(crate) fn has_many_children(&self) -> bool {
        self.num_children() >= ZK_FRAME_BYTES_DEFAULT / 1_024
    }

    pub(in crate::tree) fn is_large(&self) -> bool {
        self.data_len() >= DATA_BYTES_MAX / 2 || self.has_many_children()
    }
}

impl Tree {
    /// Iterates in depth-first order over the znodes that have many children, or at least half the
    /// maximum amount of data.
    pub(crate) fn large_znodes(&self) -> impl Iterator<Item = (&ZnodePath, &Znode)> {
        let mut paths: Vec<&ZnodePath> = self.large.iter().collect();
        paths.sort_by(|a, b| a.as_str().split('/').cmp(b.as_str().split('/')));
        paths.into_iter().filter_map(move |path| Some((path, &**self.get(path.as_str())?)))
    }

    /// Updates the index after the znode at `path` was created, changed or deleted.
    pub(in crate::tree) fn update_large_index(
        &mut self,
        path: &ZnodePath,
        was_large: bool,
        is_large: bool,
    ) {
        if is_large && !was_large {
            self.large.insert(path.clone());
        } else if was_large && !is_large {
            self.large.remove(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::testing::{path, put, via_snapshot};
    use crate::types::{Data, SessionId};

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
        assert_eq!(via_snapshot(&tree).large, tree.large);

        tree.unlink(&path("/a/0"));
        tree.replace_data(&path("/a-b"), None, None).unwrap();
        assert!(tree.large.is_empty());
    }
}
