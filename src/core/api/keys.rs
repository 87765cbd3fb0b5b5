//! etcd keys, Consul keys and Nacos entries, under the names that their own clients use.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::znodes::encode_data;
use super::{Encoding, Payload};
use crate::registry::namespaced;
use crate::types::{CONSUL_KEYS, KEYS, KeyRange, PathError, ZnodePath, key_path_prefixes};

/// The prefix of the read-only etcd keys that expose services.
pub const ETCD_SERVICES_PREFIX: &[u8] = b"roost/";
/// The parent znode of all Nacos groups in a namespace.
pub const NACOS_ROOT: &str = "/nacos";
/// The name of the child znode that holds the attributes of a Nacos entry.
pub const NACOS_DETAILS: &str = "details";
/// The name that some Nacos clients use for the default namespace.
pub const NACOS_DEFAULT_NAMESPACE: &str = "public";

/// The flags of the key in which Consul's clients list the holders of a semaphore.
const CONSUL_SEMAPHORE_FLAGS: u64 = 0xe0f6_9a2b_aa41_4de0;

/// The protocol whose clients see a key. Each store has its own keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum KeyStore {
    /// Consul's key-value store.
    Consul,
    /// etcd's keys.
    Etcd,
    /// Nacos configuration entries, whose keys have the form `GROUP/DATA_ID`.
    Nacos,
}

impl KeyStore {
    /// All stores, in the order in which they are listed.
    pub const ALL: [KeyStore; 3] = [KeyStore::Consul, KeyStore::Etcd, KeyStore::Nacos];

    /// Returns the name that requests use for this store.
    pub fn name(self) -> &'static str {
        match self {
            KeyStore::Consul => "consul",
            KeyStore::Etcd => "etcd",
            KeyStore::Nacos => "nacos",
        }
    }
}

impl std::str::FromStr for KeyStore {
    type Err = String;

    fn from_str(name: &str) -> Result<KeyStore, String> {
        let found = KeyStore::ALL.into_iter().find(|store| store.name() == name);
        found.ok_or_else(|| format!("there is no store {name:?}: expected consul, etcd or nacos"))
    }
}

/// The full name of a key, or of a prefix of keys. Names sort in the order of a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyName {
    /// The store.
    pub store: KeyStore,
    /// The Nacos namespace. Empty for the default namespace, and for the other stores.
    pub namespace: String,
    /// The key. Only etcd allows bytes that are not UTF-8.
    pub key: Vec<u8>,
}

impl KeyName {
    /// Builds a name. Fails if it has a namespace although its store has none.
    pub fn new(store: KeyStore, namespace: &str, key: &[u8]) -> Result<KeyName, PathError> {
        if store != KeyStore::Nacos && !namespace.is_empty() {
            return Err(invalid(format!("{} has no namespaces: only nacos does", store.name())));
        }

        let namespace = if namespace == NACOS_DEFAULT_NAMESPACE { "" } else { namespace };
        Ok(KeyName { store, namespace: namespace.to_owned(), key: key.to_vec() })
    }

    /// Returns the name of the key that is stored at `path`, or `None` if no client would find a
    /// key there.
    pub fn from_path(path: &ZnodePath) -> Option<KeyName> {
        if let Some(key) = path.key() {
            return KeyName::new(KeyStore::Etcd, "", &key).ok();
        }
        if let Some(key) = path.consul_key() {
            return KeyName::new(KeyStore::Consul, "", key.as_bytes()).ok();
        }

        let (namespace, rest) = match path.as_str().strip_prefix("/ns/") {
            Some(rest) => rest.split_at(rest.find('/')?),
            None => ("", path.as_str()),
        };
        let key = rest.strip_prefix(NACOS_ROOT)?.strip_prefix('/')?;
        let name = KeyName::new(KeyStore::Nacos, namespace, key.as_bytes()).ok()?;
        name.path().is_ok_and(|own| own == *path).then_some(name)
    }

    /// If the znode at `path` holds the attributes or the holder of a key, returns the key's path.
    pub fn owner_of_part(path: &ZnodePath) -> Option<ZnodePath> {
        let is_own_child = |key: &ZnodePath| match path.name() {
            "held" => key.consul_key().is_some(),
            _ => KeyName::from_path(key).is_some_and(|name| name.store != KeyStore::Etcd),
        };
        matches!(path.name(), "details" | "held").then(|| path.parent())?.filter(is_own_child)
    }

    /// Returns whether the znode at `path` with `data` shows that it is part of a Consul lock or
    /// semaphore: a key that a session holds now, or has held since the key was created.
    pub fn is_lock_part(path: &ZnodePath, data: Option<&[u8]>) -> bool {
        if path.consul_key().is_some() {
            return lists_semaphore_holders(data.unwrap_or_default());
        }
        if KeyName::owner_of_part(path).is_none_or(|key| key.consul_key().is_none()) {
            return false;
        }

        let details: serde_json::Value =
            serde_json::from_slice(data.unwrap_or_default()).unwrap_or_default();
        path.name() == "held"
            || details["lock_index"].as_u64().is_some_and(|count| count > 0)
            || details["flags"] == CONSUL_SEMAPHORE_FLAGS
    }

    /// Returns the path of the znode that stores the key. Fails if the store's clients could not
    /// address such a key.
    pub fn path(&self) -> Result<ZnodePath, PathError> {
        match self.store {
            KeyStore::Consul => ZnodePath::from_consul_key(self.text()?),
            KeyStore::Etcd => ZnodePath::from_key(&self.key),
            KeyStore::Nacos => {
                let key = self.text()?;
                // Nacos trims the names in a request, so no client could ask for a padded one.
                let is_plain = |part: &str| !part.is_empty() && part.trim() == part;
                match key.split_once('/') {
                    Some((group, data_id)) if is_plain(group) && is_plain(data_id) => {
                        self.nacos_root()?.child(group)?.child(data_id)
                    }
                    _ => Err(invalid(format!(
                        "{key:?} is not a Nacos key: expected GROUP/DATA_ID, such as \
                         DEFAULT_GROUP/app.yaml"
                    ))),
                }
            }
        }
    }

    /// Treats the name as a prefix, and returns the root of the smallest subtree that contains all
    /// keys with that prefix.
    pub fn subtree_root(&self) -> Result<ZnodePath, PathError> {
        match self.store {
            KeyStore::Consul => ZnodePath::consul_folder(self.text()?),
            KeyStore::Etcd if self.key.is_empty() => ZnodePath::parse(KEYS),
            KeyStore::Etcd => KeyRange::prefix(&self.key).subtree_root(),
            KeyStore::Nacos => match self.text()?.split_once('/') {
                Some((group, _)) => self.nacos_root()?.child(group),
                None => self.nacos_root(),
            },
        }
    }

    /// Treats the name as a prefix, and returns how the paths of the keys with that prefix start.
    /// Fails if the prefix is not UTF-8, or if no path can start like that.
    pub fn path_prefixes(&self) -> Result<Vec<String>, PathError> {
        let text = self.text()?;
        let prefixes = match self.store {
            KeyStore::Consul => key_path_prefixes(CONSUL_KEYS, text),
            KeyStore::Etcd => key_path_prefixes(KEYS, text),
            KeyStore::Nacos => vec![format!("{}/{text}", self.nacos_root()?)],
        };

        for prefix in &prefixes {
            ZnodePath::parse(&format!("{prefix}_"))?;
        }
        Ok(prefixes)
    }

    /// Returns the key as text. Fails if it is not UTF-8.
    pub fn text(&self) -> Result<&str, PathError> {
        let not_text = |_| invalid(format!("the {} key is not valid UTF-8", self.store.name()));
        str::from_utf8(&self.key).map_err(not_text)
    }

    /// Returns the key as JSON and query strings carry it: as text if it is UTF-8, and otherwise
    /// as base64.
    pub fn encoded(&self) -> (String, Encoding) {
        let (text, encoding) = encode_data(&self.key);
        (text.into_owned(), encoding)
    }

    fn nacos_root(&self) -> Result<ZnodePath, PathError> {
        namespaced(&self.namespace, &ZnodePath::parse(NACOS_ROOT)?)
    }
}

impl std::fmt::Display for KeyName {
    /// Formats the name for messages, as in `the etcd key "a/b"`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the {} key {:?}", self.store.name(), String::from_utf8_lossy(&self.key))?;
        if !self.namespace.is_empty() {
            write!(f, " in namespace {:?}", self.namespace)?;
        }
        Ok(())
    }
}

/// Returns whether a Consul value has the form in which a semaphore lists its holders. No session
/// acquires that key, and only Consul's Go client marks it with flags.
fn lists_semaphore_holders(value: &[u8]) -> bool {
    let Ok(fields) = serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(value) else {
        return false;
    };

    let has_field = |name: &str| fields.keys().any(|field| field.eq_ignore_ascii_case(name));
    has_field("Limit") && has_field("Holders")
}

fn invalid(reason: String) -> PathError {
    PathError { reason }
}

/// An etcd key, a Consul key or a Nacos entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct KeyInfo {
    /// The store that the key belongs to.
    pub store: KeyStore,
    /// The Nacos namespace. Empty for the default namespace, and for the other stores.
    pub namespace: String,
    /// The key as text, or as base64 if it is not valid UTF-8.
    pub key: String,
    /// The encoding of `key`.
    pub key_encoding: Encoding,
    /// The znode that stores the key. Use it for watches and the list of edits.
    pub path: String,
    /// The zxid of the key's last change: etcd's `mod_revision`, or Consul's `ModifyIndex`.
    pub revision: u64,
    /// When the value was last written, in ms since the Unix epoch.
    pub modified_ms: u64,
    /// The size of the value, in bytes.
    pub size: u64,
    /// The value. Omitted from lists unless `values` was set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Payload>,
    /// For Consul: the flags, unless they are 0. They are a decimal string, because JavaScript
    /// would round a 64-bit number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flags: Option<String>,
    /// For Nacos: the entry's format, such as `yaml`, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
    /// The etcd lease or the Consul session that holds the key, as the ID of a roost session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
}

/// The keys that share a prefix ending in `/`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct KeyFolder {
    /// The store that the keys belong to.
    pub store: KeyStore,
    /// The Nacos namespace. Empty for the default namespace, and for the other stores.
    pub namespace: String,
    /// The prefix that the keys share.
    pub prefix: String,
    /// The number of keys that the caller may read, including those in subfolders. If the page was
    /// cut short, the next page lists the folder again with the remaining keys.
    pub keys: u64,
    /// When one of these keys was last written, in ms since the Unix epoch.
    pub modified_ms: u64,
}

/// One page of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct KeyList {
    /// The keys that the caller may read, sorted by store, namespace and key.
    pub keys: Vec<KeyInfo>,
    /// If `folders` was set: the folders directly under the prefix. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub folders: Vec<KeyFolder>,
    /// The value of `after` for the next page, if there may be one. A search is cut short after
    /// 200,000 keys have been scanned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The zxid of the state that was read.
    pub zxid: u64,
}

/// A key with its value and its lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct KeyDetail {
    /// The key.
    #[serde(flatten)]
    pub info: KeyInfo,
    /// The lock or election that the key is part of, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock: Option<KeyLock>,
    /// The zxid of the state that was read.
    pub zxid: u64,
}

/// The holder of a lock. In etcd's locks and elections, every contender has a key of its own, and
/// all of these keys report the same holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct KeyLock {
    /// The holder's session. If this differs from the key's `session`, the key is waiting.
    pub session: String,
    /// The holder's ID in its own protocol: an etcd lease in hex, or the UUID of a Consul session.
    pub id: String,
    /// The name of the Consul session, if it has one.
    pub name: Option<String>,
    /// The holder's Consul node or IP address. Null if it is unknown, or if the caller may not
    /// read `/`.
    pub host: Option<String>,
    /// The number of etcd clients that are waiting for the lock.
    pub waiting: u64,
}

/// The result of writing a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct KeySaved {
    /// The key's new revision.
    pub revision: u64,
    /// The zxid of the write.
    pub zxid: u64,
}

/// The result of deleting a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct KeysDeleted {
    /// The number of keys with the prefix just before the deletion.
    pub deleted: u64,
    /// How many of them were held by a lease or a session.
    pub held: u64,
    /// The zxid of the deletion, or of the state that a dry run has read.
    pub zxid: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_paths_map_one_to_one() {
        let cases: [(KeyStore, &str, &[u8], &str); 5] = [
            (KeyStore::Etcd, "", b"/config/db", "/etcd/^/config/=db"),
            (KeyStore::Etcd, "", b"\xff", "/etcd/=^FF"),
            (KeyStore::Consul, "", b"app/port", "/consul/kv/app/=port"),
            (KeyStore::Nacos, "public", b"G/app.yaml", "/nacos/G/app.yaml"),
            (KeyStore::Nacos, "dev", b"G/app.yaml", "/ns/dev/nacos/G/app.yaml"),
        ];
        for (store, namespace, key, expected) in cases {
            let name = KeyName::new(store, namespace, key).unwrap();
            let path = name.path().unwrap();
            assert_eq!(path.as_str(), expected);
            assert!(name.subtree_root().unwrap().contains(expected), "{expected}");
            assert_eq!(KeyName::from_path(&path), Some(name));
        }
    }

    #[test]
    fn znodes_that_no_client_can_address_have_no_name() {
        for path in [
            "/etcd/config",
            "/consul/kv/app/=port/details",
            "/nacos/G",
            "/nacos/G/app.yaml/details",
            "/nacos/G/ padded",
            "/ns/public/nacos/G/app.yaml",
            "/nacosx/G/app.yaml",
        ] {
            assert_eq!(KeyName::from_path(&ZnodePath::parse(path).unwrap()), None, "{path}");
        }
    }
}
