//! Consul's keys and sessions, and the znodes that store them.
//!
//! | In Consul | In the tree |
//! |---|---|
//! | the key `app/port` | `/consul/kv/app/=port`, escaped like an etcd key, with the plain value |
//! | its flags and lock index | JSON in its child `details`, which is absent until one is set |
//! | its holder | its ephemeral child `held`, which belongs to the session's lease |
//! | a session | a lease that owns the ephemeral znode `/consul/sessions/ID` |
//! | a lock delay | a TTL znode under `/consul/delays` |

use serde::{Deserialize, Serialize};

use super::key::{directory_end, directory_path, escape};
use super::{Data, PathError, ZnodePath, Zxid};
use crate::limits::{CONSUL_KEY_SEGMENTS_MAX, PARENT_PATH_BYTES_MAX};

/// The znode under which all Consul keys are stored.
pub const CONSUL_KEYS: &str = "/consul/kv";
/// The parent znode of all Consul sessions.
pub const CONSUL_SESSIONS: &str = "/consul/sessions";

/// Returns whether a path is under [`CONSUL_KEYS`] or [`CONSUL_SESSIONS`].
pub fn is_consul_path(path: &str) -> bool {
    let is_below = |root: &str| path.strip_prefix(root).is_some_and(|rest| rest.starts_with('/'));
    is_below(CONSUL_KEYS) || is_below(CONSUL_SESSIONS)
}

impl ZnodePath {
    /// Returns the path of the znode that stores a Consul key. Fails if the key is empty, too
    /// long or too deeply nested.
    pub fn from_consul_key(key: &str) -> Result<ZnodePath, PathError> {
        // Every segment costs a znode.
        let segments = key.split('/').count();
        if segments > CONSUL_KEY_SEGMENTS_MAX {
            let reason =
                format!("the key has {segments} segments, the limit is {CONSUL_KEY_SEGMENTS_MAX}");
            return Err(PathError { reason });
        }

        let path = ZnodePath::from_key_below(CONSUL_KEYS, key.as_bytes())?;

        // The key's znode must be able to have children.
        let bytes = path.as_str().len();
        if bytes > PARENT_PATH_BYTES_MAX {
            let reason = format!(
                "the key's path is {bytes} bytes long, the limit is {PARENT_PATH_BYTES_MAX}"
            );
            return Err(PathError { reason });
        }
        Ok(path)
    }

    /// Returns the Consul key that is stored at this path, or `None` if there can be none.
    pub fn consul_key(&self) -> Option<String> {
        let key = self.key_below(CONSUL_KEYS)?;
        let key = String::from_utf8(key.to_vec()).ok()?;
        let is_within_limits = self.as_str().len() <= PARENT_PATH_BYTES_MAX
            && key.split('/').count() <= CONSUL_KEY_SEGMENTS_MAX;
        is_within_limits.then_some(key)
    }

    /// Returns the root of the smallest subtree that contains all Consul keys that start with
    /// `prefix`. Fails if the prefix is too long.
    pub fn consul_folder(prefix: &str) -> Result<ZnodePath, PathError> {
        let prefix = prefix.as_bytes();
        ZnodePath::parse(&directory_path(CONSUL_KEYS, &prefix[..directory_end(prefix)]))
    }

    /// Returns the path of the record of the Consul session `id`. Fails if no session can have that
    /// id.
    pub fn from_consul_session(id: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(CONSUL_SESSIONS)?.child(id)
    }
}

/// Returns how the paths start of those children of [`ZnodePath::consul_folder`] that hold the keys
/// with `prefix`. No child matches more than one of them.
pub(crate) fn consul_path_prefixes(prefix: &str) -> Vec<String> {
    key_path_prefixes(CONSUL_KEYS, prefix)
}

/// Like [`consul_path_prefixes`], for keys that are stored under `root`.
pub(crate) fn key_path_prefixes(root: &str, prefix: &str) -> Vec<String> {
    let prefix = prefix.as_bytes();
    let (parent, name) = prefix.split_at(directory_end(prefix));
    let folder = directory_path(root, parent) + "/";
    if name.is_empty() {
        return vec![folder];
    }

    let mut as_key = format!("{folder}=");
    escape(name, &mut as_key);
    let as_folder = directory_path(root, &[prefix, b"/"].concat());
    let mut starts = vec![as_key, as_folder];

    // The folders `.` and `..` are escaped, but longer names that start with dots are not.
    if matches!(name, b"." | b"..") {
        starts.push(folder + &".".repeat(name.len()));
    }
    starts
}

/// A Consul key with its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsulEntry {
    /// The key.
    pub key: String,
    /// The value. In the result of an operation other than a get, it is left empty.
    pub value: Data,
    /// A number that only the client interprets.
    pub flags: u64,
    /// How often the key has been locked since it was created.
    pub lock_index: u64,
    /// The id of the session that holds the lock.
    pub session: Option<String>,
    /// The transaction that created the key.
    pub created: Zxid,
    /// The transaction that last changed any of the other fields, or 0 for a missing key in the
    /// result of [`ConsulVerb::GetOrEmpty`].
    pub modified: Zxid,
}

/// One step of [`Op::ConsulKeys`](super::Op::ConsulKeys).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsulOperation {
    /// The key, or the prefix for a verb that [takes one](ConsulVerb::takes_prefix).
    pub key: String,
    /// What to do with it.
    pub verb: ConsulVerb,
}

/// What an operation does with its key. The verbs are those of Consul's `/v1/txn`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are those of `ConsulEntry`")]
pub enum ConsulVerb {
    /// Replaces the value and the flags. Locks are advisory, so the holder does not matter.
    Set { value: Data, flags: u64 },
    /// Like `Set`, if the key was last modified at `index`. Index 0 stands for a missing key.
    Cas { value: Data, flags: u64, index: Zxid },
    /// Like `Set`, and makes `session` the holder, unless another session holds the key.
    Lock { value: Data, flags: u64, session: String },
    /// Like `Set`, and releases the key, if `session` holds it.
    Unlock { value: Data, flags: u64, session: String },
    /// Returns the key, which must exist.
    Get,
    /// Returns the key, or an empty entry if it is missing.
    GetOrEmpty,
    /// Returns the keys with a prefix.
    GetTree,
    /// Checks that the key was last modified at `index`.
    CheckIndex { index: Zxid },
    /// Checks that `session` holds the key. An empty `session` checks that nobody does.
    CheckSession { session: String },
    /// Checks that the key is missing.
    CheckNotExists,
    /// Deletes the key, if it exists.
    Delete,
    /// Like `Delete`, but fails if the key exists and was not last modified at `index`.
    DeleteCas { index: Zxid },
    /// Deletes the keys with a prefix.
    DeleteTree,
    /// Like `DeleteTree`, but fails if a session holds one of the keys. Consul has no such verb.
    DeleteUnheldTree,
}

impl ConsulVerb {
    /// Returns the value that the verb writes, if any.
    pub fn value(&self) -> Option<&Data> {
        match self {
            ConsulVerb::Set { value, .. }
            | ConsulVerb::Cas { value, .. }
            | ConsulVerb::Lock { value, .. }
            | ConsulVerb::Unlock { value, .. } => Some(value),
            _ => None,
        }
    }

    /// Returns whether the verb can change anything.
    pub fn is_write(&self) -> bool {
        self.value().is_some()
            || matches!(
                self,
                ConsulVerb::Delete
                    | ConsulVerb::DeleteCas { .. }
                    | ConsulVerb::DeleteTree
                    | ConsulVerb::DeleteUnheldTree
            )
    }

    /// Returns whether the verb applies to all keys with a prefix, which may be empty.
    pub fn takes_prefix(&self) -> bool {
        matches!(self, ConsulVerb::GetTree | ConsulVerb::DeleteTree | ConsulVerb::DeleteUnheldTree)
    }
}

/// The result of a list of operations: their entries in order, or all of their failures.
pub type ConsulOutcome = Result<Vec<ConsulEntry>, Vec<ConsulFailure>>;

/// An operation whose condition was not met.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsulFailure {
    /// The zero-based index of the operation.
    pub operation: u32,
    /// The condition that was not met.
    pub reason: ConsulConflict,
}

/// The reason why an operation did not apply to the current state of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsulConflict {
    /// The key was not last modified at the expected index.
    StaleIndex,
    /// The key does not exist.
    Missing,
    /// The key exists.
    Exists,
    /// The session does not exist or has ended.
    InvalidSession,
    /// Another session holds the key.
    Held,
    /// The session does not hold the key.
    NotHeld,
    /// The previous holder's session has ended, and its lock delay has not passed yet.
    LockDelay,
}

/// The settings of a Consul session. Its record stores them as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsulSession {
    /// A description for people.
    pub name: String,
    /// The Consul node name of the client's host.
    pub node: String,
    /// The TTL as the client wrote it, because clients parse it again at each renewal.
    pub ttl: String,
    /// Whether the session ends unless its client renews it.
    pub expires: bool,
    /// How long nobody can lock the session's keys after it has ended.
    pub lock_delay_ns: u64,
    /// Whether the session's keys are deleted when it ends, instead of being released.
    pub deletes_keys: bool,
    /// The ids in the client's lists `Checks` and `NodeChecks`. Only a [`SessionTie`] makes a check
    /// end the session.
    pub node_checks: Vec<String>,
}

/// A health check or a named node without which a Consul session ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionTie {
    /// The path of an instance, or of the record of a named node.
    pub target: ZnodePath,
    /// The id of the target's check that must not be critical. If `None`, the target only has to
    /// exist.
    pub check: Option<String>,
}
