//! The notes by which operators and the registry control traffic to instances: znodes below `/roost/`, so they are replicated.
//!
//! The tree calls these functions while it applies transactions. So they are pure, and use no floating-point numbers.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::policy::Pattern;
pub use crate::policy::pointer_to;
use crate::registry::Finding;
use crate::types::{PathError, SessionId, ZnodePath, Zxid, escaped, is_below_keys};

/// Defines how notes become the data of their znodes, and the reverse.
macro_rules! notes {
    ($($note:ty),+) => {
        $(impl $note {
            /// Parses the data of a note; `None` if they are invalid.
            pub fn read(data: &[u8]) -> Option<$note> {
                serde_json::from_slice(data).ok()
            }

            /// Returns the data of the note.
            pub fn to_data(&self) -> Vec<u8> {
                serde_json::to_vec(self).expect("JSON, texts and numbers always encode")
            }
        })+
    };
}

notes!(Drain, Effect, Finding, IncidentNote, LastBackup, Loss, Remark, Suspect);

/// Returns whether a znode is a note that the registry makes by itself: after the loss of a rack, there are thousands.
pub fn is_note(path: &str) -> bool {
    [EFFECTS, INCIDENTS, LOSSES, SUSPECTS].iter().any(|folder| path.starts_with(folder))
}

/// The parent of all tombstones.
pub const TOMBSTONES: &str = "/roost/tombstones";

/// Prevents registrations while its znode exists. The name of the znode has all that is checked, so the tree finds it without parsing data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tombstone {
    /// Blocks the znode at this path.
    Path(ZnodePath),
    /// Blocks registrations for an address, and by clients at this address.
    Address {
        /// The address, in its normal form.
        host: String,
        /// If set, only registrations for this port are blocked, whatever address their client has.
        port: Option<u16>,
        /// The pattern of the blocked paths.
        scope: Pattern,
    },
}

impl Tombstone {
    /// Returns the path of its znode. Error: it would be too long.
    pub fn path(&self) -> Result<ZnodePath, PathError> {
        let path = match self {
            Tombstone::Path(path) => {
                format!("{TOMBSTONES}/path={}", escaped(path.as_str()))
            }
            Tombstone::Address { host, port, scope } => {
                let prefix = address_prefix(host, *port);
                format!("{prefix}{}", escaped(scope.as_str()))
            }
        };
        ZnodePath::parse(&path)
    }
}

/// Returns the common prefix of the paths of all tombstones for an address. The rest is the scope.
pub fn address_prefix(host: &str, port: Option<u16>) -> String {
    let host = escaped(host);
    match port {
        Some(port) => format!("{TOMBSTONES}/ip={host}:{port}@"),
        None => format!("{TOMBSTONES}/ip={host}@"),
    }
}

/// Parses the scope of a tombstone for an address, which follows the prefix; `None` if it is invalid.
pub fn scope_of(rest: &str) -> Option<Pattern> {
    Pattern::parse(&percent_decode_str(rest).decode_utf8().ok()?).ok()
}

/// Returns the paths that the tombstone at a path blocks, according to its name; `None` if it is no tombstone.
pub fn tombstone_scope(path: &str) -> Option<Pattern> {
    let name = path.strip_prefix(TOMBSTONES)?.strip_prefix('/')?;
    let scope =
        name.strip_prefix("path=").or_else(|| Some(name.strip_prefix("ip=")?.split_once('@')?.1));
    scope_of(scope?)
}

/// The parent of the notes about drains, each named after the path of a registration. A note is a TTL znode: when it ends, the
/// registration is removed.
pub const DRAINS: &str = "/roost/drains";

/// An instance is leaving. While the note exists, it is shown as draining, without weight.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// The zxid at which its registration was created.
    pub czxid: u64,
    /// The session that owns the registration; empty if it has none, or if version 0.1 wrote the note. If the session registers
    /// the same Dubbo provider under another URL, the drain continues.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub session: String,
    /// Who started the drain, for people.
    pub set_by: String,
    /// Why, for people.
    pub reason: String,
    /// When the registration is removed, ms since 1970, for people. The note's TTL decides.
    pub expires_at_ms: u64,
    /// Whether the deadline has passed and the registration was removed. The note then stays for
    /// clients that register again as soon as they notice the removal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_overdue: bool,
}

impl Drain {
    /// Returns whether the drain applies to the znode at `path`, which was created at `czxid` and
    /// belongs to `owner`.
    ///
    /// A drain belongs to one registration. A restarted instance has another session or lease, so it
    /// is not affected, although an etcd put keeps the znode of its predecessor.
    pub fn applies_to(&self, path: &ZnodePath, czxid: Zxid, owner: Option<SessionId>) -> bool {
        let is_same_znode = czxid.0 == self.czxid;
        let is_key = is_below_keys(path.as_str());

        match self.session.parse::<SessionId>() {
            Ok(session) => owner == Some(session) && (is_same_znode || is_key || self.is_overdue),
            Err(_) => is_same_znode && (owner.is_none() || !is_key),
        }
    }

    /// Returns the name of the drain among overrides. No policy can have such a name.
    pub fn name(&self) -> String {
        format!("drain/{}", self.czxid)
    }

    /// Returns the path of the note about the registration at this path. Error: it would be too long.
    pub fn note_of(target: &ZnodePath) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(&format!("{DRAINS}/{}", escaped(target.as_str())))
    }

    /// Returns the path of the registration to which a note belongs; `None` if the znode is no note.
    pub fn target_of(note: &ZnodePath) -> Option<ZnodePath> {
        let name = note.as_str().strip_prefix(DRAINS)?.strip_prefix('/')?;
        ZnodePath::parse(&percent_decode_str(name).decode_utf8().ok()?).ok()
    }
}

/// The parent of the notes about effects of overrides, each named after the path of the changed znode.
pub const EFFECTS: &str = "/roost/effects";

/// What overrides have changed in a znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Effect {
    /// An override has created it.
    Made {
        /// The override.
        policy: String,
        /// The zxid at which it was last set. An override that is set again counts as another one.
        set_at: u64,
    },
    /// Overrides have changed values in its data.
    Patched(Patched),
}

/// The values that overrides have changed in the data of an instance. The keys are JSON pointers (RFC 6901).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patched {
    /// The present values.
    pub shown: BTreeMap<String, Value>,
    /// The values of the instance itself; null if it has none.
    pub before: BTreeMap<String, Value>,
    /// The override that determines each value.
    #[serde(default)]
    pub by: BTreeMap<String, String>,
}

impl Patched {
    /// Puts the instance's own values back into its JSON.
    ///
    /// A value that differs from the operator's has been written since, and is left as it is.
    pub fn restore(&self, json: &mut Value) {
        for (pointer, own) in &self.before {
            if json.pointer(pointer) == self.shown.get(pointer) {
                put_at(json, pointer, own.clone());
            }
        }
    }
}

/// Sets the value at a JSON pointer, and creates missing objects on the way. Null removes it.
pub fn put_at(json: &mut Value, pointer: &str, value: Value) {
    let Some((parent, key)) = pointer.rsplit_once('/') else { return };
    let mut at = json;
    for element in parent.split('/').skip(1) {
        let Value::Object(fields) = at else { return };
        at = fields.entry(element).or_insert_with(|| Value::Object(Map::new()));
    }
    let Value::Object(fields) = at else { return };
    let key = key.replace("~1", "/").replace("~0", "~");
    match value {
        Value::Null => drop(fields.remove(&key)),
        value => drop(fields.insert(key, value)),
    }
}

impl Effect {
    /// Returns the path of the note about this znode. Error: it would be too long.
    pub fn note_of(target: &ZnodePath) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(&format!("{EFFECTS}/{}", escaped(target.as_str())))
    }

    /// Returns the path of the znode to which a note belongs.
    pub fn target_of(note: &ZnodePath) -> Option<ZnodePath> {
        ZnodePath::parse(&percent_decode_str(note.name()).decode_utf8().ok()?).ok()
    }
}

/// The parent of the notes about silent sessions that are kept, each named after the session.
pub const SUSPECTS: &str = "/roost/suspects";
/// The parent of the notes about expired providers, by the path of the list of the service.
pub const LOSSES: &str = "/roost/losses";

/// A silent session that is kept, because a service would lose too many providers at once. Times are in ms of the cluster clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspect {
    /// When it was first kept.
    pub since_cluster_ms: u64,
    /// When it expires at the latest.
    pub hold_until_cluster_ms: u64,
    /// The services that would lose too many providers: the paths of their lists.
    pub services: Vec<String>,
    /// The removal policy of the first of them.
    pub policy: String,
    /// Whether the session is kept because its address answers a probe.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub answers: bool,
}

impl Suspect {
    /// Returns the path of the note about a session.
    pub fn note_of(session: SessionId) -> ZnodePath {
        ZnodePath::parse(&format!("{SUSPECTS}/{session}")).expect("hex digits are a name")
    }

    /// Returns the session to which a note belongs.
    pub fn session_of(note: &ZnodePath) -> Option<SessionId> {
        let session = note.name().parse().ok()?;
        // A session has one note, whose name is the usual form of its id.
        (Suspect::note_of(session) == *note).then_some(session)
    }

    /// Returns in words why a session is kept, if its address answers, or if it does not.
    pub fn reason(answers: bool) -> &'static str {
        match answers {
            true => "it is silent, but its port answers",
            false => "too many instances of the service are silent at once",
        }
    }
}

/// The providers of a service that have expired within one second of the cluster clock. The note is deleted after the window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The number of providers.
    pub lost: u64,
}

impl Loss {
    /// Returns the parent of the notes about a service. Error: its path would be too long.
    pub fn notes_of(service: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(&format!("{LOSSES}/{}", escaped(service)))
    }

    /// Returns the note about the losses of a service at this time, ms.
    pub fn note_of(service: &str, at_ms: u64) -> Result<ZnodePath, PathError> {
        Loss::notes_of(service)?.child(&(at_ms / 1000).to_string())
    }

    /// Returns the path of the list to which the notes below a znode belong.
    pub fn service_of(notes: &ZnodePath) -> Option<ZnodePath> {
        ZnodePath::parse(&percent_decode_str(notes.name()).decode_utf8().ok()?).ok()
    }
}

/// The parent of the notes about incidents that somebody takes care of, each named after its id.
const ACKNOWLEDGED: &str = "/roost/acknowledged";
/// The parent of the notes about incidents, each named after its id.
pub const INCIDENTS: &str = "/roost/incidents";
/// The parent of the notes about services that were given up.
pub const RETIRED: &str = "/roost/retired";

/// What a person says about an incident or a service. Only the registry writes such notes, for people who may steer the service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remark {
    /// The path of an instance that it concerns.
    pub at: String,
    /// Who.
    pub set_by: String,
    /// What others have to know.
    pub reason: String,
}

impl Remark {
    /// Returns the path of the note about an incident. Error: it is no id.
    pub fn on_incident(id: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(ACKNOWLEDGED)?.child(id)
    }

    /// Returns the path of the note about a service. Error: it would be too long.
    pub fn on_service(namespace: &str, name: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(&format!("{RETIRED}/{}", escaped(&format!("{namespace}/{name}"))))
    }
}

/// What the leader remembers of an incident. Its id is the time of its first problem, ms since 1970, and its kind, which stands for its cause:
/// `1766500000000-5f1c2a3b`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentNote {
    /// When the last problem began, ms since 1970.
    pub to_ms: u64,
    /// What people were told when it began.
    pub told: Option<String>,
    /// Whether they were told that services are down.
    #[serde(default)]
    pub is_critical: bool,
}

impl IncidentNote {
    /// Returns the path of the note. Error: it is no id.
    pub fn path(id: &str) -> Result<ZnodePath, PathError> {
        ZnodePath::parse(INCIDENTS)?.child(id)
    }

    /// Returns when the incident with this id began, ms since 1970.
    pub fn from_ms(id: &str) -> u64 {
        id.split('-').next().and_then(|ms| ms.parse().ok()).unwrap_or(0)
    }

    /// Returns whether problems of this kind that began at these times belong to the incident with this id.
    pub fn has(&self, id: &str, kind: &str, (from_ms, to_ms): (u64, u64), pause_ms: u64) -> bool {
        id.ends_with(kind)
            && IncidentNote::from_ms(id) <= to_ms
            && from_ms <= self.to_ms.saturating_add(pause_ms)
    }
}

/// The znode that records the last backup of the cluster.
pub const BACKUP: &str = "/roost/backup";

/// The last complete backup of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// When it was recorded, ms since 1970 by the clock of the node that recorded it.
    pub at_ms: u64,
    /// The last transaction that it contains.
    pub zxid: u64,
    /// Whether secrets were left out, so that users and sessions cannot be restored from it.
    #[serde(default)]
    pub plain: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_tombstone_says_all_that_decides() {
        let of_path = Tombstone::Path(ZnodePath::parse("/dubbo/a/providers/x%3A").unwrap());
        let path = of_path.path().unwrap();
        assert_eq!(path.as_str(), "/roost/tombstones/path=%2Fdubbo%2Fa%2Fproviders%2Fx%253A");
        let blocked = tombstone_scope(path.as_str()).unwrap();
        assert_eq!(blocked.as_str(), "/dubbo/a/providers/x%3A");
        let scope = Pattern::parse("/dubbo/**").unwrap();
        let of_ip =
            Tombstone::Address { host: "::1".to_owned(), port: Some(80), scope: scope.clone() };
        let path = of_ip.path().unwrap();
        let rest = path.as_str().strip_prefix(&address_prefix("::1", Some(80))).unwrap();
        assert_eq!(scope_of(rest), Some(scope.clone()));
        assert_eq!(tombstone_scope(path.as_str()), Some(scope));
        assert_eq!(scope_of("nonsense"), None);
    }

    #[test]
    fn only_the_path_of_a_note_names_its_session() {
        let session = SessionId(0x0100_0000_0000_0007);
        let note = Suspect::note_of(session);
        assert_eq!(note.as_str(), "/roost/suspects/0x0100000000000007");
        assert_eq!(Suspect::session_of(&note), Some(session));
        for other in ["/roost/suspects/0x7", "/roost/suspects/x", "/a/0x0100000000000007"] {
            assert_eq!(Suspect::session_of(&ZnodePath::parse(other).unwrap()), None, "{other}");
        }
        let notes = Loss::notes_of("/services/a%2f/providers").unwrap();
        assert_eq!(Loss::service_of(&notes).unwrap().as_str(), "/services/a%2f/providers");
        assert_eq!(Loss::read(&Loss { lost: 3 }.to_data()), Some(Loss { lost: 3 }));
        assert!(Loss::read(b"3").is_none() && Suspect::read(b"{}").is_none());
    }
}
