//! Keys of etcd's protocol, which are znodes below [`KEYS`].
//!
//! The parts of a key are directories. The last part is a znode whose name begins with `=`, so the keys `a` and `a/b` can both exist. `^`
//! and two digits stand for a byte that a path cannot contain, for `^` itself, and for the first byte of a directory called `.`, `..` or
//! `=…`. A lone `^` is a directory without a name.

use std::ops::{Bound, RangeBounds};

use serde::{Deserialize, Serialize};

use super::path::is_refused;
use super::{Data, PathError, SessionId, ZnodePath, Zxid};

/// The znode below which all keys are.
pub const KEYS: &str = "/etcd";

/// Returns whether a path is under [`KEYS`]. Unlike [`ZnodePath::key`], this does not allocate.
pub fn is_below_keys(path: &str) -> bool {
    path.strip_prefix(KEYS).is_some_and(|rest| rest.starts_with('/'))
}

impl ZnodePath {
    /// Returns the path of the znode for a key. Errors: the key is empty, or too long for a path.
    pub fn of_key(key: &[u8]) -> Result<ZnodePath, PathError> {
        if key.is_empty() {
            return Err(PathError { reason: "the key is empty".to_owned() });
        }
        let name_at = directory_end(key);
        let mut text = directory(&key[..name_at]);
        text.push_str("/=");
        escape(&key[name_at..], &mut text);
        ZnodePath::parse(&text)
    }

    /// Returns the key whose znode has this path. `None` if it has another kind of path.
    pub fn key(&self) -> Option<Data> {
        let below = self.as_str().strip_prefix(KEYS)?.strip_prefix('/')?;
        let (above, name) = below.rsplit_once('/').map_or((None, below), |(a, b)| (Some(a), b));
        let mut key = Vec::with_capacity(below.len());
        for part in above.into_iter().flat_map(|above| above.split('/')) {
            if part.starts_with('=') {
                return None;
            }
            if part != "^" {
                unescape(part, &mut key)?;
            }
            key.push(b'/');
        }
        unescape(name.strip_prefix('=')?, &mut key)?;
        // A name with needless escapes is not that of the key.
        let is_own = if below.contains('^') {
            ZnodePath::of_key(&key).is_ok_and(|path| path == *self)
        } else {
            !key.is_empty()
        };
        is_own.then(|| Data::new(&key))
    }
}

/// Returns where the last part of a key begins.
fn directory_end(key: &[u8]) -> usize {
    key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)
}

/// Returns the text of the path for the directories of a key. `key` is empty or ends with a slash.
fn directory(key: &[u8]) -> String {
    let mut text = KEYS.to_owned();
    let Some((_, parts)) = key.split_last() else { return text };
    for part in parts.split(|byte| *byte == b'/') {
        text.push('/');
        match part {
            [] => text.push('^'),
            [first @ (b'=' | b'.'), rest @ ..]
                if *first == b'=' || rest.is_empty() || rest == b"." =>
            {
                escape_byte(*first, &mut text);
                escape(rest, &mut text);
            }
            part => escape(part, &mut text),
        }
    }
    text
}

fn escape_byte(byte: u8, to: &mut String) {
    to.push_str(&format!("^{byte:02X}"));
}

fn escape(bytes: &[u8], to: &mut String) {
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            if char == '^' || is_refused(char) {
                char.encode_utf8(&mut [0; 4]).bytes().for_each(|byte| escape_byte(byte, to));
            } else {
                to.push(char);
            }
        }
        chunk.invalid().iter().for_each(|byte| escape_byte(*byte, to));
    }
}

/// `None` if an escape is cut off or has no digits.
fn unescape(name: &str, to: &mut Vec<u8>) -> Option<()> {
    let mut parts = name.split('^');
    to.extend(parts.next()?.bytes());
    for part in parts {
        to.push(u8::from_str_radix(part.get(..2)?, 16).ok()?);
        to.extend(part[2..].bytes());
    }
    Some(())
}

/// A range of keys, as etcd's clients write it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The first key. Never empty in a valid request.
    pub key: Data,
    /// Empty: only `key`. One zero byte: all keys from `key` on. Otherwise the first key behind the range.
    pub end: Data,
}

impl KeyRange {
    /// Returns the range of one key.
    pub fn one(key: Data) -> KeyRange {
        KeyRange { key, end: Data::new(&[]) }
    }

    /// Returns the bounds of the range. `None` if nothing can be in it.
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

    /// Returns whether a key is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.bounds().is_some_and(|bounds| bounds.contains(key))
    }

    /// Returns the deepest path that contains the znodes of all keys in the range: that of the key, if there is only one.
    pub fn top(&self) -> Result<ZnodePath, PathError> {
        if self.end.is_empty() {
            return ZnodePath::of_key(&self.key);
        }
        let shared = self.shared();
        ZnodePath::parse(&directory(&shared[..directory_end(shared)]))
    }

    /// If all keys in the range share the beginning of a name, returns the texts with one of which all their paths begin: that name can be a
    /// directory, or the last part.
    pub fn beginnings(&self) -> Option<[String; 2]> {
        let shared = self.shared();
        let (above, name) = shared.split_at(directory_end(shared));
        // Such a directory has an escape that longer names do not have. The same is true for a part of a character.
        let is_same_in_longer_names = str::from_utf8(name).is_ok() && !matches!(name, b"." | b"..");
        if self.end.is_empty() || name.is_empty() || !is_same_in_longer_names {
            return None;
        }
        let mut last = directory(above) + "/=";
        escape(name, &mut last);
        Some([directory(&[shared, b"/"].concat()), last])
    }

    /// Returns the bytes with which all keys in the range begin.
    fn shared(&self) -> &[u8] {
        let (key, end) = (&self.key[..], &self.end[..]);
        if end == [0] {
            return &[];
        }
        let common = key.iter().zip(end).take_while(|(a, b)| a == b).count();
        // The end of all keys that begin with a text is the text with its last byte increased.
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
    /// The value. Empty if it was not wanted.
    pub value: Data,
    /// The transaction that created it: `create_revision`.
    pub created: Zxid,
    /// The transaction that last changed it: `mod_revision`.
    pub modified: Zxid,
    /// 1 after its creation, and 1 more after each change.
    pub version: i64,
    /// The session that it ends with, or [`SessionId::NONE`].
    pub lease: SessionId,
}

#[cfg(test)]
mod tests {
    use super::{KeyRange, ZnodePath};
    use crate::limits::PARENT_PATH_BYTES_MAX;
    use crate::types::Data;

    #[test]
    fn each_key_has_its_own_path_and_each_such_path_is_a_key() {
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
            let found = ZnodePath::of_key(key).unwrap();
            assert_eq!((found.as_str(), found.key().as_deref()), (path, Some(key)));
        }
        for other in [
            "/etcd",
            "/etcd/a",
            "/etcd/=",
            "/etcd/=a/=b",
            "/etcd/=^41",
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
        assert!(ZnodePath::of_key(&long).is_ok() && ZnodePath::of_key(b"").is_err());
        assert!(ZnodePath::of_key(&[&long[..], b"/b"].concat()).is_err());
    }

    #[test]
    fn a_range_lies_below_the_deepest_directory_that_all_its_keys_share() {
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
            assert_eq!(range.top().unwrap().as_str(), top, "{range:?}");
        }
        let beginnings = |key: &str, end: &str| {
            let [key, end] = [key, end].map(|text| Data::new(text.as_bytes()));
            KeyRange { key, end }.beginnings()
        };
        let user = ["/etcd/^/s/user", "/etcd/^/s/=user"].map(str::to_owned);
        assert_eq!(beginnings("/s/user", "/s/uses"), Some(user));
        assert_eq!(beginnings("/s/user", ""), None);
        assert_eq!(beginnings("/s/", "/s0"), None);
        assert_eq!(beginnings("\0", "\0"), None, "these are all keys");
        assert_eq!(beginnings("/s/.", "/s//"), None, "the directory `.` is `^2E`");
    }
}
