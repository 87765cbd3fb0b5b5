//! The root of a mirrored subtree on each side, and the mapping of paths between them.

use roost_core::types::ZnodePath;

/// The top-level znodes that belong to the servers, and are skipped when the root is mirrored.
const RESERVED_PATHS: [&str; 2] = ["/zookeeper", "/roost"];

/// The root of the mirrored subtree on each side. The mirror identifies znodes by paths relative to
/// it, which are empty for the root itself and otherwise start with a slash.
#[derive(Clone, Debug)]
pub struct MirrorRoot {
    /// The root path in the source.
    pub path: ZnodePath,
    /// The root path in the target.
    pub as_path: ZnodePath,
}

fn join(root: &ZnodePath, relative: &str) -> String {
    match (root.is_root(), relative) {
        (true, "") => "/".to_owned(),
        (true, relative) => relative.to_owned(),
        (false, relative) => format!("{root}{relative}"),
    }
}

impl MirrorRoot {
    pub(super) fn source(&self, relative: &str) -> String {
        join(&self.path, relative)
    }

    pub(super) fn target(&self, relative: &str) -> String {
        join(&self.as_path, relative)
    }

    /// Converts a path in the source to a relative path. Returns `None` if that znode is not
    /// mirrored.
    pub(super) fn relative(&self, source: &str) -> Option<String> {
        let relative = match self.path.is_root() {
            true if source == "/" => "",
            true => source,
            false => source.strip_prefix(self.path.as_str())?,
        };
        let is_below = relative.is_empty() || relative.starts_with('/');
        (is_below && !self.is_excluded(relative)).then(|| relative.to_owned())
    }

    /// Returns whether `relative` is at or below a path that is reserved for the servers on either
    /// side.
    pub(super) fn is_excluded(&self, relative: &str) -> bool {
        let is_reserved = RESERVED_PATHS.into_iter().any(|reserved| {
            relative
                .strip_prefix(reserved)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        });
        is_reserved && (self.path.is_root() || self.as_path.is_root())
    }
}

/// Returns the relative path of the parent, or `None` for the root.
pub(super) fn parent(relative: &str) -> Option<&str> {
    relative.rfind('/').map(|index| &relative[..index])
}

pub(super) fn overlap(a: &ZnodePath, b: &ZnodePath) -> bool {
    a.contains(b.as_str()) || b.contains(a.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(path: &str, as_path: &str) -> MirrorRoot {
        let parse = |text| ZnodePath::parse(text).unwrap();
        MirrorRoot { path: parse(path), as_path: parse(as_path) }
    }

    #[test]
    fn paths_are_translated_and_reserved_paths_are_excluded() {
        let all = place("/", "/");
        assert_eq!((all.source(""), all.target("/a")), ("/".to_owned(), "/a".to_owned()));
        assert_eq!(all.relative("/"), Some(String::new()));
        assert_eq!(all.relative("/zookeepers/a"), Some("/zookeepers/a".to_owned()));
        for excluded in ["/zookeeper", "/zookeeper/quota", "/roost/policies"] {
            assert_eq!(all.relative(excluded), None, "{excluded}");
        }

        let subtree = place("/a/b", "/c");
        assert_eq!(
            (subtree.source("/x"), subtree.target("")),
            ("/a/b/x".to_owned(), "/c".to_owned())
        );
        assert_eq!(subtree.relative("/a/b"), Some(String::new()));
        assert_eq!(subtree.relative("/a/b/zookeeper"), Some("/zookeeper".to_owned()));
        assert_eq!(subtree.relative("/a/bc"), None);
    }
}
