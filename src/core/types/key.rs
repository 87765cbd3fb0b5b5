//! etcd keys, which are stored as znodes under [`KEYS`].
//!
//! A key is split at its slashes. Every segment except the last becomes a directory. The last
//! segment becomes a znode whose name starts with `=`, so the keys `a` and `a/b` can coexist.
//!
//! `^` followed by two hex digits escapes a byte. This is used for bytes that are not allowed in a
//! path, for `^` itself, and for the first byte of a directory named `.`, `..` or `=…`. A lone `^`
//! is a directory with an empty name.

use std::ops::{Bound, RangeBounds};

use serde::{Deserialize, Serialize};

use super::path::is_forbidden_char;
use super::{Data, PathError, SessionId, ZnodePath, Zxid};

/// The znode under which all etcd keys are stored.
pub const KEYS: &str = "/etcd";

/// Returns whether a path is under [`KEYS`]. Unlike [`ZnodePath::key`], this does not allocate.
pub fn is_below_keys(path: &str) -> bool {
    path.strip_prefix(KEYS).is_some_and(|rest| rest.starts_with('/'))
}

impl ZnodePath {
    /// Returns the path of the znode that stores `key`. Fails if the key is empty or too long for a
    /// path.
    pub fn from_key(key: &[u8]) -> Result<ZnodePath, PathError> {
        ZnodePath::from_key_below(KEYS, key)
    }

    /// Like [`ZnodePath::from_key`], for keys that are stored under `root`.
    pub(super) fn from_key_below(root: &str, key: &[u8]) -> Result<ZnodePath, PathError> {
        if key.is_empty() {
            return Err(PathError { reason: "the key is empty".to_owned() });
        }

        let name_start = directory_end(key);
        let mut text = String::with_capacity(root.len() + "/^=".len() + key.len());
        text.push_str(root);
        push_directories(&key[..name_start], &mut text);
        text.push_str("/=");
        escape(&key[name_start..], &mut text);
        ZnodePath::parse(&text)
    }

    /// Returns the key that is stored at this path, or `None` if this is not the path of a key.
    pub fn key(&self) -> Option<Data> {
        self.key_below(KEYS)
    }

    /// Like [`ZnodePath::key`], for keys that are stored under `root`.
    pub(super) fn key_below(&self, root: &str) -> Option<Data> {
        let relative = self.as_str().strip_prefix(root)?.strip_prefix('/')?;
        let mut key = Vec::with_capacity(relative.len());

        let mut name = relative;
        if let Some((directories, last)) = relative.rsplit_once('/') {
            for part in directories.split('/') {
                // Only the last segment of a key's path starts with `=`.
                if part.starts_with('=') {
                    return None;
                }

                // A lone `^` stands for a directory with an empty name.
                if part != "^" {
                    unescape(part, &mut key)?;
                }
                key.push(b'/');
            }
            name = last;
        }
        unescape(name.strip_prefix('=')?, &mut key)?;

        // Each key has exactly one path, so reject paths with unnecessary escapes. A key's
        // leading slash can only be written in one way.
        let has_escapes = relative.strip_prefix("^/").unwrap_or(relative).contains('^');
        let is_canonical = if has_escapes {
            ZnodePath::from_key_below(root, &key).is_ok_and(|path| path == *self)
        } else {
            !key.is_empty()
        };
        is_canonical.then(|| Data::new(&key))
    }
}

/// Returns the offset at which the last segment of `key` starts.
pub(super) fn directory_end(key: &[u8]) -> usize {
    key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)
}

/// Returns the znode path for the directory part of a key. `key` must be empty or end with a slash.
pub(super) fn directory_path(root: &str, key: &[u8]) -> String {
    let mut text = root.to_owned();
    push_directories(key, &mut text);
    text
}

/// Appends the directories of `key`, which must be empty or end with a slash, to `text`.
fn push_directories(key: &[u8], text: &mut String) {
    let Some((_, parts)) = key.split_last() else { return };

    for part in parts.split(|byte| *byte == b'/') {
        text.push('/');
        match part {
            [] => text.push('^'),
            [first @ (b'=' | b'.'), rest @ ..]
                if *first == b'=' || rest.is_empty() || rest == b"." =>
            {
                escape_byte(*first, text);
                escape(rest, text);
            }
            part => escape(part, text),
        }
    }
}

fn escape_byte(byte: u8, out: &mut String) {
    out.push_str(&format!("^{byte:02X}"));
}

/// Appends `bytes` to `out`, escaping `^` and everything that is not allowed in a path.
pub(super) fn escape(bytes: &[u8], out: &mut String) {
    // Most keys need no escapes.
    if bytes.iter().all(|byte| matches!(byte, b' '..=b'~') && *byte != b'^')
        && let Ok(text) = str::from_utf8(bytes)
    {
        out.push_str(text);
        return;
    }

    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            if char == '^' || is_forbidden_char(char) {
                for byte in char.encode_utf8(&mut [0; 4]).bytes() {
                    escape_byte(byte, out);
                }
            } else {
                out.push(char);
            }
        }

        for byte in chunk.invalid() {
            escape_byte(*byte, out);
        }
    }
}

/// Appends the unescaped bytes of `name` to `out`. Returns `None` if an escape is truncated or is
/// not hexadecimal.
fn unescape(name: &str, out: &mut Vec<u8>) -> Option<()> {
    let mut rest = name;
    while let Some(index) = rest.bytes().position(|byte| byte == b'^') {
        out.extend_from_slice(&rest.as_bytes()[..index]);
        out.push(u8::from_str_radix(rest.get(index + 1..index + 3)?, 16).ok()?);
        rest = &rest[index + 3..];
    }
    out.extend_from_slice(rest.as_bytes());
    Some(())
}

/// A range of keys in etcd's notation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The first key. Never empty in a valid request.
    pub key: Data,
    /// The exclusive end of the range. If empty, the range contains only `key`. A single zero byte
    /// means that the range has no upper bound.
    pub end: Data,
}

impl KeyRange {
    /// Returns the range that contains only `key`.
    pub fn single(key: Data) -> KeyRange {
        KeyRange { key, end: Data::new(&[]) }
    }

    /// Returns the range of all keys that start with `prefix`.
    pub fn prefix(prefix: &[u8]) -> KeyRange {
        // The end is the prefix with its last byte incremented, after dropping bytes that overflow.
        let end = match prefix.iter().rposition(|byte| *byte != u8::MAX) {
            Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
            None => vec![0],
        };
        let key: &[u8] = if prefix.is_empty() { &[0] } else { prefix };
        KeyRange { key: Data::new(key), end: Data::new(&end) }
    }

    /// Returns the bounds of the range, or `None` if the range is empty.
    pub fn bounds(&self) -> Option<impl RangeBounds<[u8]>> {
        let key = &self.key[..];
        let end = match &self.end[..] {
            [] => Bound::Included(key),
            [0] => Bound::Unbounded,
            end if end > key => Bound::Excluded(end),
            _ => return None,
        };
        Some((Bound::Included(key), end))
    }

    /// Returns whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.bounds().is_some_and(|bounds| bounds.contains(key))
    }

    /// Returns the root of the smallest subtree that contains every key in the range. For a single
    /// key, this is the key's own path.
    pub fn subtree_root(&self) -> Result<ZnodePath, PathError> {
        if self.end.is_empty() {
            return ZnodePath::from_key(&self.key);
        }

        let prefix = self.common_prefix();
        ZnodePath::parse(&directory_path(KEYS, &prefix[..directory_end(prefix)]))
    }

    /// If the common prefix of the range ends in the middle of a segment, returns two path
    /// prefixes, one of which matches the path of every key in the range. There are two because the
    /// segment can be either a directory or the last segment of a key.
    pub fn path_prefixes(&self) -> Option<[String; 2]> {
        let prefix = self.common_prefix();
        let (parent, name) = prefix.split_at(directory_end(prefix));

        // The directories `.` and `..` are escaped, but longer names that start with dots are not.
        // The same goes for an incomplete UTF-8 character.
        let is_same_in_longer_names = str::from_utf8(name).is_ok() && !matches!(name, b"." | b"..");
        if self.end.is_empty() || name.is_empty() || !is_same_in_longer_names {
            return None;
        }

        let mut as_last_segment = directory_path(KEYS, parent) + "/=";
        escape(name, &mut as_last_segment);
        Some([directory_path(KEYS, &[prefix, b"/"].concat()), as_last_segment])
    }

    /// Returns the prefix that all keys in the range have in common.
    fn common_prefix(&self) -> &[u8] {
        let key = &self.key[..];
        let end = &self.end[..];
        if end == [0] {
            return &[];
        }

        let common = key.iter().zip(end).take_while(|(a, b)| a == b).count();
        // etcd encodes a prefix range by incrementing the last byte of the prefix to form `end`.
        // That byte differs between `key` and `end`, but is still common to all keys.
        let is_prefix = end.len() == common + 1
            && key.get(common).is_some_and(|byte| byte.checked_add(1) == Some(end[common]));
        &key[..common + usize::from(is_prefix)]
    }
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValue {
    /// The key.
    pub key: Data,
    /// The value, or empty if the request did not ask for values.
    pub value: Data,
    /// The transaction that created the key (etcd's `create_revision`).
    pub created: Zxid,
    /// The transaction that last changed the key (etcd's `mod_revision`).
    pub modified: Zxid,
    /// Starts at 1 when the key is created and increases with every change.
    pub version: i64,
    /// The lease that the key is attached to, or [`SessionId::NONE`].
    pub lease: SessionId,
}

#[cfg(test)]
mod tests {
    use super::{KeyRange, ZnodePath};
    use crate::limits::PARENT_PATH_BYTES_MAX;
    use crate::types::Data;

    #[test]
    fn keys_and_paths_map_one_to_one() {
        let pairs: [(&[u8], &str); 16] = [
            (b"user.rpc/75", "/etcd/user.rpc/=75"),
            (b"a", "/etcd/=a"),
            (b"a/b", "/etcd/a/=b"),
            (b"a//b", "/etcd/a/^/=b"),
            (b"a/", "/etcd/a/="),
            (b"/", "/etcd/^/="),
            (b"/registry/pods/x", "/etcd/^/registry/pods/=x"),
            (b"\xff", "/etcd/=^FF"),
            (b"\0", "/etcd/=^00"),
            (b"^/^", "/etcd/^5E/=^5E"),
            (b"./.", "/etcd/^2E/=."),
            (b"../..", "/etcd/^2E./=.."),
            (b"=a/=a", "/etcd/^3Da/==a"),
            (b".a/%2F", "/etcd/.a/=%2F"),
            ("é/\u{1f600}".as_bytes(), "/etcd/é/=^F0^9F^98^80"),
            (b"\xc3/\xa9", "/etcd/^C3/=^A9"),
        ];
        for (key, path) in pairs {
            let found = ZnodePath::from_key(key).unwrap();
            assert_eq!((found.as_str(), found.key().as_deref()), (path, Some(key)));
        }

        // None of these paths is the canonical path of a key.
        for other in [
            "/etcd",
            "/etcd/a",
            "/etcd/=",
            "/etcd/=a/=b",
            "/etcd/=^41",
            "/etcd/^/=^41",
            "/etcd/^/=a/=b",
            "/etcd/^/a",
            "/etcd/=^5e",
            "/etcd/=^5",
            "/etcd/=^é",
            "/etcd/^2Ea/=b",
            "/etcdx/=a",
            "/a/=b",
        ] {
            assert_eq!(ZnodePath::parse(other).unwrap().key(), None, "{other}");
        }

        let long = vec![b'a'; PARENT_PATH_BYTES_MAX];
        assert!(ZnodePath::from_key(&long).is_ok() && ZnodePath::from_key(b"").is_err());
        assert!(ZnodePath::from_key(&[&long[..], b"/b"].concat()).is_err());
    }

    #[test]
    fn a_range_is_rooted_at_the_deepest_common_directory() {
        let ranges: [(&[u8], &[u8], &str); 9] = [
            (b"a/b", b"", "/etcd/a/=b"),
            (b"a/b/", b"a/b0", "/etcd/a/b"),
            (b"a/b/c", b"a/b0", "/etcd/a/b"),
            (b"a/b", b"a/c", "/etcd/a"),
            (b"a/b", b"a/b\0", "/etcd/a"),
            (b"a/b/x", b"a/b/z", "/etcd/a/b"),
            (b"a/b", b"b", "/etcd"),
            (b"a/b", b"\0", "/etcd"),
            (b"/a/", b"/a0", "/etcd/^/a"),
        ];
        for (key, end, top) in ranges {
            let range = KeyRange { key: Data::new(key), end: Data::new(end) };
            assert_eq!(range.subtree_root().unwrap().as_str(), top, "{range:?}");
        }

        let beginnings = |key: &str, end: &str| {
            let [key, end] = [key, end].map(|text| Data::new(text.as_bytes()));
            KeyRange { key, end }.path_prefixes()
        };
        let user = ["/etcd/^/s/user", "/etcd/^/s/=user"].map(str::to_owned);
        assert_eq!(beginnings("/s/user", "/s/uses"), Some(user));
        assert_eq!(beginnings("/s/user", ""), None);
        assert_eq!(beginnings("/s/", "/s0"), None);
        assert_eq!(beginnings("\0", "\0"), None, "this range covers all keys");
        assert_eq!(beginnings("/s/.", "/s//"), None, "the directory `.` is `^2E`");
    }
}
