use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use percent_encoding::{AsciiSet, CONTROLS, PercentEncode, utf8_percent_encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::limits::{PARENT_PATH_BYTES_MAX, PATH_BYTES_MAX};

/// The characters to escape in a znode name: control characters, the path separator and the escape
/// character itself.
const NAME_ESCAPE_SET: AsciiSet = CONTROLS.add(b'/').add(b'%');

/// Percent-encodes `text` for use in the name of a znode.
pub fn escape_name(text: &str) -> PercentEncode<'_> {
    utf8_percent_encode(text, &NAME_ESCAPE_SET)
}

/// The absolute path of a znode, validated by ZooKeeper's rules. Cloning is O(1).
///
/// The parent's path is limited to [`PARENT_PATH_BYTES_MAX`] bytes. This allows long names, such as
/// Dubbo's, while walking all ancestors stays cheap.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ZnodePath(Arc<str>);

/// The error returned when a string is not a valid path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathError {
    /// A human-readable sentence that says what is wrong and where.
    pub reason: String,
}

impl fmt::Display for PathError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl std::error::Error for PathError {}

impl ZnodePath {
    /// Returns `/`.
    pub fn root() -> ZnodePath {
        ZnodePath(Arc::from("/"))
    }

    /// Validates `text` as a path, in O(length). Follows ZooKeeper's `PathUtils.validatePath`.
    pub fn parse(text: &str) -> Result<ZnodePath, PathError> {
        validate_path(text)?;
        Ok(ZnodePath(Arc::from(text)))
    }

    /// Splits the path of a sequential create into its parent and a name prefix. The prefix may be
    /// empty, `.` or `..`, because ten digits will be appended to it.
    pub fn parse_sequential(text: &str) -> Result<(ZnodePath, String), PathError> {
        validate_path(&format!("{text}0000000000"))?;
        let slash = text.rfind('/').unwrap_or(0);
        let parent =
            if slash == 0 { ZnodePath::root() } else { ZnodePath(Arc::from(&text[..slash])) };
        Ok((parent, text[slash + 1..].to_owned()))
    }

    /// Returns the path as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the reference count of the underlying string.
    #[cfg(test)]
    pub(crate) fn ref_count(&self) -> usize {
        Arc::strong_count(&self.0)
    }

    /// Returns whether this is `/`.
    pub fn is_root(&self) -> bool {
        self.0.len() == 1
    }

    /// Returns the last segment of the path, which is empty for the root.
    pub fn name(&self) -> &str {
        &self.0[last_slash(&self.0).map_or(0, |slash| slash + 1)..]
    }

    /// Returns the parent's path without allocating, or `None` for the root.
    pub fn parent_str(&self) -> Option<&str> {
        if self.is_root() {
            return None;
        }
        let slash = last_slash(&self.0).unwrap_or(0);
        Some(if slash == 0 { "/" } else { &self.0[..slash] })
    }

    /// Returns the parent's path, or `None` for the root.
    pub fn parent(&self) -> Option<ZnodePath> {
        self.parent_str().map(|parent| ZnodePath(Arc::from(parent)))
    }

    /// Returns the path of the child called `name`.
    pub fn child(&self, name: &str) -> Result<ZnodePath, PathError> {
        if name.contains('/') {
            return Err(PathError { reason: format!("the name {name:?} contains a slash") });
        }
        let base = if self.is_root() { "" } else { self.as_str() };
        ZnodePath::parse(&format!("{base}/{name}"))
    }

    /// Returns whether `other` is this path or one of its descendants.
    pub fn contains(&self, other: &str) -> bool {
        self.is_root()
            || (other.starts_with(self.as_str())
                && (other.len() == self.0.len() || other.as_bytes()[self.0.len()] == b'/'))
    }

    /// Returns the deepest path that contains all of `paths`, or `/` if there are none.
    pub fn common_ancestor<'a>(mut paths: impl Iterator<Item = &'a ZnodePath>) -> &'a str {
        let Some(first) = paths.next() else { return "/" };
        let mut candidates = first.self_and_ancestors();
        let mut common = candidates.next().unwrap_or("/");

        for path in paths {
            while !path.self_and_ancestors().any(|ancestor| ancestor == common) {
                common = candidates.next().unwrap_or("/");
            }
        }
        common
    }

    /// Iterates over this path and its ancestors, from the path itself up to `/`.
    pub fn self_and_ancestors(&self) -> impl Iterator<Item = &str> {
        let mut next = Some(self.as_str());
        std::iter::from_fn(move || {
            let current = next?;
            next = match last_slash(current) {
                _ if current.len() == 1 => None,
                Some(0) | None => Some("/"),
                Some(slash) => Some(&current[..slash]),
            };
            Some(current)
        })
    }
}

/// Applying a write splits its path about a dozen times, and `str::rfind` is slow to start.
fn last_slash(text: &str) -> Option<usize> {
    memchr::memrchr(b'/', text.as_bytes())
}

/// Recognizes most valid paths in a single pass: those that are short, consist of printable ASCII
/// characters, and have no name that is empty or starts with a dot.
fn is_plain_path(text: &str) -> bool {
    let [b'/', rest @ ..] = text.as_bytes() else { return false };
    if text.len() > PARENT_PATH_BYTES_MAX {
        return false;
    }

    let mut previous = b'/';
    for &byte in rest {
        match byte {
            b'/' | b'.' if previous == b'/' => return false,
            b' '..=b'~' => previous = byte,
            _ => return false,
        }
    }
    previous != b'/'
}

fn validate_path(text: &str) -> Result<(), PathError> {
    if is_plain_path(text) {
        return Ok(());
    }

    let reject = |reason: String| Err(PathError { reason });

    if text.len() > PATH_BYTES_MAX {
        return reject(format!(
            "the path is {} bytes long, the limit is {PATH_BYTES_MAX}",
            text.len()
        ));
    }
    let parent_bytes = last_slash(text).unwrap_or(0);
    if parent_bytes > PARENT_PATH_BYTES_MAX {
        return reject(format!(
            "the path of the parent is {parent_bytes} bytes long, the limit is {PARENT_PATH_BYTES_MAX}"
        ));
    }

    let Some(rest) = text.strip_prefix('/') else {
        return reject(format!("the path {text:?} does not start with a slash"));
    };
    if rest.is_empty() {
        return Ok(());
    }

    for element in rest.split('/') {
        if element.is_empty() {
            return reject(format!("the path {text:?} has an empty element"));
        }
        if element == "." || element == ".." {
            return reject(format!("the path {text:?} has the relative element {element:?}"));
        }
    }

    // Fast path: all printable ASCII characters are allowed.
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return Ok(());
    }
    match text.char_indices().find(|(_, c)| is_forbidden_char(*c)) {
        Some((offset, c)) => reject(format!(
            "the path has the invalid character U+{:04X} at byte {offset}",
            u32::from(c)
        )),
        None => Ok(()),
    }
}

/// Returns whether `c` is not allowed in a path.
///
/// This includes all characters above U+FFFF. Java represents them as surrogate pairs, which
/// ZooKeeper forbids, so Java clients could neither create nor read such a path.
pub(super) fn is_forbidden_char(c: char) -> bool {
    matches!(u32::from(c), 0..=0x1f | 0x7f..=0x9f | 0xd800..=0xf8ff | 0xfff0..)
}

impl Borrow<str> for ZnodePath {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for ZnodePath {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ZnodePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for ZnodePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.as_str())
    }
}

impl Serialize for ZnodePath {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

/// Works only with formats that can lend their strings to the deserializer.
impl<'de> Deserialize<'de> for ZnodePath {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ZnodePath, D::Error> {
        ZnodePath::parse(<&str>::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::ZnodePath;

    #[test]
    fn validation_matches_zookeeper() {
        for good in ["/", "/a", "/a/b", "/a.b/..c", "/é\u{a0}"] {
            assert!(ZnodePath::parse(good).is_ok(), "{good:?}");
        }

        for bad in [
            "",
            "a",
            "//",
            "/a/",
            "/a//b",
            "/.",
            "/a/..",
            "/a\0",
            "/a\u{1f}",
            "/a\u{85}",
            "/\u{e000}",
            "/\u{fff0}",
            "/\u{1f600}",
        ] {
            assert!(ZnodePath::parse(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_sequential_prefix_may_be_empty_or_dots() {
        for (text, parent, prefix) in
            [("/t/", "/t", ""), ("/x/..", "/x", ".."), ("/job-", "/", "job-"), ("/", "/", "")]
        {
            let (actual_parent, actual_prefix) = ZnodePath::parse_sequential(text).unwrap();
            assert_eq!((actual_parent.as_str(), actual_prefix.as_str()), (parent, prefix));
        }

        assert!(ZnodePath::parse_sequential("/a//").is_err());
        assert!(ZnodePath::parse_sequential("a").is_err());
    }

    #[test]
    fn ancestors_run_from_the_path_to_the_root() {
        let path = ZnodePath::parse("/a/b/c").unwrap();
        assert_eq!(path.self_and_ancestors().collect::<Vec<_>>(), ["/a/b/c", "/a/b", "/a", "/"]);
        assert_eq!(ZnodePath::root().self_and_ancestors().collect::<Vec<_>>(), ["/"]);
        assert!(path.parent().unwrap().contains("/a/b/c") && !path.contains("/a/b/cc"));
    }
}
