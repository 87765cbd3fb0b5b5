use std::ops::Bound;

use imbl::OrdSet;

use crate::types::ZnodePath;

/// A set that grows beyond this size is converted to a search tree.
const FEW_MAX: usize = 16;
/// A set that shrinks below this size is converted back to an array. The gap to `FEW_MAX` keeps a
/// set near the threshold from being converted on every update.
const MANY_MIN: usize = 8;

/// An ordered set of paths, whose strings are shared with the znode table.
///
/// Most znodes have no children and most sessions own only a few ephemeral znodes, but some parents
/// have a million children. The set therefore does not allocate when empty, is compact when small,
/// and is cheap to clone when large.
#[derive(Clone, Debug)]
pub(in crate::tree) enum PathSet {
    Few(Vec<ZnodePath>),
    Many(OrdSet<ZnodePath>),
}

impl Default for PathSet {
    fn default() -> PathSet {
        PathSet::Few(Vec::new())
    }
}

impl PartialEq for PathSet {
    /// Compares the paths, regardless of the representation.
    fn eq(&self, other: &PathSet) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for PathSet {}

impl PathSet {
    /// Creates a set from `paths`, which must be in ascending order.
    pub(in crate::tree) fn from_sorted(paths: Vec<ZnodePath>) -> PathSet {
        debug_assert!(paths.is_sorted(), "paths arrive in order");
        if paths.len() <= FEW_MAX {
            let mut paths = paths;
            paths.shrink_to_fit();
            PathSet::Few(paths)
        } else {
            PathSet::Many(paths.into_iter().collect())
        }
    }

    pub(in crate::tree) fn len(&self) -> usize {
        match self {
            PathSet::Few(paths) => paths.len(),
            PathSet::Many(paths) => paths.len(),
        }
    }

    pub(in crate::tree) fn insert(&mut self, path: ZnodePath) {
        match self {
            PathSet::Few(paths) => {
                debug_assert!(paths.len() <= FEW_MAX, "a large set must use the search tree");
                let Err(index) = paths.binary_search(&path) else { return };

                // Most sets have one or two paths, so the default growth would waste most of the
                // array.
                if paths.len() < 4 {
                    paths.reserve_exact(1);
                }
                paths.insert(index, path);

                if paths.len() > FEW_MAX {
                    *self = PathSet::Many(paths.drain(..).collect());
                }
            }
            PathSet::Many(paths) => {
                paths.insert(path);
            }
        }
    }

    pub(in crate::tree) fn remove(&mut self, path: &str) {
        match self {
            PathSet::Few(paths) => {
                if let Ok(index) = paths.binary_search_by(|probe| probe.as_str().cmp(path)) {
                    paths.remove(index);
                }
            }
            PathSet::Many(paths) => {
                debug_assert!(paths.len() >= MANY_MIN, "a small set must use the array");
                paths.remove(path);
                if paths.len() < MANY_MIN {
                    *self = PathSet::Few(paths.iter().cloned().collect());
                }
            }
        }
    }

    pub(in crate::tree) fn iter(&self) -> impl Iterator<Item = &ZnodePath> {
        let (few, many) = match self {
            PathSet::Few(paths) => (paths.as_slice(), None),
            PathSet::Many(paths) => (&[][..], Some(paths)),
        };
        few.iter().chain(many.into_iter().flatten())
    }

    /// Iterates over the paths that sort after `path`.
    pub(in crate::tree) fn iter_after(&self, path: &str) -> impl Iterator<Item = &ZnodePath> {
        let after = (Bound::Excluded(path), Bound::Unbounded);
        let (few, many) = match self {
            PathSet::Few(paths) => {
                (&paths[paths.partition_point(|probe| probe.as_str() <= path)..], None)
            }
            PathSet::Many(paths) => (&[][..], Some(paths.range::<_, str>(after))),
        };
        few.iter().chain(many.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::{FEW_MAX, PathSet};
    use crate::types::ZnodePath;

    fn path(n: usize) -> ZnodePath {
        ZnodePath::parse(&format!("/{n:03}")).unwrap()
    }

    #[test]
    fn a_set_stays_ordered_while_it_grows_into_a_tree_and_shrinks_back() {
        let mut set = PathSet::default();
        let mut expected = std::collections::BTreeSet::new();
        let order = (0..60).map(|n| (n * 37) % 60);

        for n in order.clone().chain([3, 3]) {
            set.insert(path(n));
            expected.insert(path(n));
            assert!(set.iter().eq(expected.iter()));
        }
        assert!(matches!(set, PathSet::Many(_)));

        for n in order.clone() {
            assert!(set.iter_after(path(n).as_str()).eq(expected.range(path(n)..).skip(1)));
        }

        for n in order.chain([3]) {
            set.remove(path(n).as_str());
            expected.remove(&path(n));
            assert!(set.iter().eq(expected.iter()));
            assert!(
                set.iter_after("/030").eq(expected.iter().filter(|path| path.as_str() > "/030"))
            );
        }
        assert!(matches!(set, PathSet::Few(_)));
    }

    #[test]
    fn from_sorted_keeps_all_paths_in_order() {
        for len in [0, 1, FEW_MAX, FEW_MAX + 1, 100] {
            let paths: Vec<_> = (0..len).map(path).collect();
            assert!(PathSet::from_sorted(paths.clone()).iter().eq(paths.iter()));
        }
    }
}
