use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use crate::types::{self, table};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

/// How bytes are encoded in a JSON string.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Encoding {
    /// The bytes are UTF-8 text.
    #[default]
    Utf8,
    /// The bytes are base64-encoded (RFC 4648, with padding).
    Base64,
}

/// The data of a znode, represented in JSON as the fields `data` and `encoding` of the enclosing
/// object. `None` is null data, which is distinct from empty data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "EncodedData")]
pub struct Payload(pub Option<Vec<u8>>);

/// The data of a znode.
#[derive(Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
struct EncodedData {
    /// The data as text, or as base64 if it is not valid UTF-8. Null if the znode has no data,
    /// which is distinct from empty data.
    data: Option<String>,
    /// The encoding of `data`. Omitted for null data.
    encoding: Option<Encoding>,
}

#[cfg(feature = "server")]
impl utoipa::PartialSchema for Payload {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        EncodedData::schema()
    }
}

#[cfg(feature = "server")]
impl utoipa::ToSchema for Payload {
    fn name() -> std::borrow::Cow<'static, str> {
        "Data".into()
    }

    fn schemas(schemas: &mut Vec<(String, utoipa::openapi::RefOr<utoipa::openapi::Schema>)>) {
        EncodedData::schemas(schemas);
    }
}

impl TryFrom<EncodedData> for Payload {
    type Error = String;

    fn try_from(encoded: EncodedData) -> Result<Payload, String> {
        let Some(data) = encoded.data else { return Ok(Payload(None)) };
        let bytes = match encoded.encoding.unwrap_or_default() {
            Encoding::Utf8 => data.into_bytes(),
            Encoding::Base64 => STANDARD.decode(&data).map_err(|err| err.to_string())?,
        };
        Ok(Payload(Some(bytes)))
    }
}

/// Encodes `bytes` for JSON: as text if they are valid UTF-8, otherwise as base64.
pub(super) fn encode_data(bytes: &[u8]) -> (Cow<'_, str>, Encoding) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Cow::Borrowed(text), Encoding::Utf8),
        Err(_) => (Cow::Owned(STANDARD.encode(bytes)), Encoding::Base64),
    }
}

impl Serialize for Payload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (data, encoding) = self.0.as_deref().map(encode_data).unzip();

        let mut fields = serializer.serialize_struct("Payload", 2)?;
        fields.serialize_field("data", &data)?;
        if let Some(encoding) = encoding {
            fields.serialize_field("encoding", &encoding)?;
        }
        fields.end()
    }
}

/// The metadata of a znode, as in ZooKeeper.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Stat {
    /// The zxid that created the znode.
    pub czxid: u64,
    /// The zxid that last modified the znode's data.
    pub mzxid: u64,
    /// When the znode was created, in ms since the Unix epoch.
    pub ctime_ms: u64,
    /// When the znode's data was last modified, in ms since the Unix epoch.
    pub mtime_ms: u64,
    /// The number of changes to the znode's data.
    pub version: i32,
    /// The number of times that a child was created or deleted.
    pub cversion: i32,
    /// The number of changes to the znode's ACL.
    pub aversion: i32,
    /// The session that owns the znode, such as `0x0100000000000001`. Null if the znode is not
    /// ephemeral.
    pub ephemeral_owner: Option<String>,
    /// The length of the data in bytes, or 0 for null data.
    pub data_length: u32,
    /// The number of children.
    pub num_children: u32,
    /// The zxid that last created or deleted a child.
    pub pzxid: u64,
}

impl From<&types::Stat> for Stat {
    fn from(stat: &types::Stat) -> Stat {
        let owner = stat.ephemeral_owner;
        Stat {
            czxid: stat.czxid.0,
            mzxid: stat.mzxid.0,
            ctime_ms: stat.ctime_ms,
            mtime_ms: stat.mtime_ms,
            version: stat.version,
            cversion: stat.cversion,
            aversion: stat.aversion,
            ephemeral_owner: if owner.is_none() { None } else { Some(owner.to_string()) },
            data_length: stat.data_length,
            num_children: stat.num_children,
            pzxid: stat.pzxid.0,
        }
    }
}

/// A znode with its data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Znode {
    /// The znode's path.
    pub path: String,
    /// The znode's data.
    #[serde(flatten)]
    pub payload: Payload,
    /// The znode's metadata.
    pub stat: Stat,
    /// The zxid of the state that was read.
    pub zxid: u64,
}

/// An entry in a list of children.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Child {
    /// The last segment of the child's path.
    pub name: String,
    /// The child's data, if requested.
    #[serde(flatten)]
    pub payload: Payload,
    /// The child's metadata, if requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stat: Option<Stat>,
}

/// The children of a znode, sorted by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Children {
    /// The parent's path.
    pub path: String,
    /// The parent's metadata.
    pub stat: Stat,
    /// The children.
    pub children: Vec<Child>,
    /// The value to pass as `after` to fetch the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The zxid at which the last page was read.
    pub zxid: u64,
}

table! {
    /// The lifetime of a znode.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    #[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
    #[serde(rename_all = "snake_case")]
    pub enum Mode {
        /// Exists until it is explicitly deleted.
        #[default]
        Persistent = "persistent",
        /// Deleted when its session is closed or expires.
        Ephemeral = "ephemeral",
        /// Deleted automatically some time after its last child is deleted.
        Container = "container",
        /// Deleted automatically once it has no children and has not been modified for `ttl_ms`.
        Ttl = "ttl",
    }

    /// Returns the name of the mode, as used in requests.
    pub fn name(self) -> &'static str;
}

/// A znode to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Create {
    /// The znode's path or, for a sequential znode, the path prefix.
    pub path: String,
    /// The initial data.
    pub data: Vec<u8>,
    /// The znode's lifetime.
    pub mode: Mode,
    /// Whether the cluster appends a ten-digit sequence number to the name.
    pub sequential: bool,
    /// The time to live in ms, for [`Mode::Ttl`].
    pub ttl_ms: Option<u64>,
    /// Whether to create missing parents in the same transaction.
    pub parents: bool,
    /// The znode's ACL. If empty, everyone has all permissions.
    pub acl: Vec<AclRule>,
}

/// An entry in an access control list (ACL). Its text form is `scheme:id:perms`, as in zkCli.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = Acl))]
pub struct AclRule {
    /// The permissions, as letters from `cdrwa` (create, delete, read, write, admin).
    pub perms: String,
    /// `world`, `auth`, `digest`, `ip`, `x509` or `sasl`.
    pub scheme: String,
    /// The identity that the rule applies to, in the scheme's format. For `world`, this is
    /// `anyone`.
    pub id: String,
}

impl fmt::Display for AclRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.scheme, self.id, self.perms)
    }
}

impl FromStr for AclRule {
    type Err = String;

    /// Parses `scheme:id:perms`, where the ID may contain colons. Fails with a user-facing message.
    fn from_str(text: &str) -> Result<AclRule, String> {
        let invalid = || format!("{text:?} is not a rule of the form scheme:id:perms");
        let (scheme, rest) = text.split_once(':').ok_or_else(invalid)?;
        let (id, perms) = rest.rsplit_once(':').ok_or_else(invalid)?;
        Ok(AclRule { perms: perms.to_owned(), scheme: scheme.to_owned(), id: id.to_owned() })
    }
}

/// The access control list of a znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct AclOf {
    /// The ACL entries. Clients without the `admin` permission see `x` in place of password hashes.
    pub acl: Vec<AclRule>,
    /// The znode's metadata.
    pub stat: Stat,
    /// The zxid of the state that was read.
    pub zxid: u64,
}

/// The result of creating a znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Created {
    /// The znode's path, including the sequence number of a sequential znode.
    pub path: String,
    /// The znode's metadata.
    pub stat: Stat,
    /// The zxid that created the znode.
    pub zxid: u64,
}

/// The result of modifying a znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Changed {
    /// The znode's metadata after the change.
    pub stat: Stat,
    /// The zxid of the change.
    pub zxid: u64,
}

/// The result of a successful write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Done {
    /// The zxid of the write.
    pub zxid: u64,
}

/// The result of setting a policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct PolicySet {
    /// Potential problems with the policy. It is valid and in effect regardless.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The zxid that set the policy.
    pub zxid: u64,
}

impl PolicySet {
    /// Formats the warnings, one per line.
    pub fn text(&self) -> String {
        self.warnings.iter().map(|warning| format!("warning: {warning}\n")).collect()
    }
}

/// One operation in a multi request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
#[allow(missing_docs, reason = "the fields are those of the single calls")]
pub enum MultiOp {
    /// Creates a znode.
    Create {
        path: String,
        #[serde(flatten)]
        payload: Payload,
        mode: Mode,
        sequential: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl_ms: Option<u64>,
    },
    /// Sets a znode's data.
    Set {
        path: String,
        #[serde(flatten)]
        payload: Payload,
        #[serde(skip_serializing_if = "Option::is_none")]
        version: Option<i32>,
    },
    /// Deletes a znode.
    Delete {
        path: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        version: Option<i32>,
    },
    /// Checks that a znode exists and, if `version` is set, that it has that version.
    Check {
        path: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        version: Option<i32>,
    },
}

/// The result of one operation in a multi request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema), schema(as = OpResult))]
pub struct MultiResult {
    /// The path of a created znode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The metadata of a created or changed znode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stat: Option<Stat>,
}

/// The result of a successful multi request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct MultiDone {
    /// One result per operation, in request order.
    pub results: Vec<MultiResult>,
    /// The zxid of the transaction that applied all operations.
    pub zxid: u64,
}

#[cfg(test)]
mod tests {
    use super::{Payload, Znode};

    #[test]
    fn text_binary_and_null_data_round_trip_through_json() {
        for (data, json) in [
            (Some(b"hi".to_vec()), r#"{"data":"hi","encoding":"utf8"}"#),
            (Some(vec![0, 1, 0xff]), r#"{"data":"AAH/","encoding":"base64"}"#),
            (Some(vec![]), r#"{"data":"","encoding":"utf8"}"#),
            (None, r#"{"data":null}"#),
        ] {
            let payload = Payload(data);
            assert_eq!(serde_json::to_string(&payload).unwrap(), json);
            assert_eq!(serde_json::from_str::<Payload>(json).unwrap(), payload);
        }

        assert!(serde_json::from_str::<Payload>(r#"{"data":"*","encoding":"base64"}"#).is_err());
        assert!(serde_json::from_str::<Payload>(r#"{"data":"x","encoding":"rot13"}"#).is_err());
    }

    #[test]
    fn znode_payload_is_read_from_flattened_fields() {
        let json = r#"{"path":"/a","data":"AAE=","encoding":"base64","zxid":9,"stat":{"czxid":1,"mzxid":2,
            "ctime_ms":3,"mtime_ms":4,"version":5,"cversion":6,"aversion":7,
            "ephemeral_owner":"0x0100000000000001","data_length":2,"num_children":0,"pzxid":1}}"#;

        let znode: Znode = serde_json::from_str(json).unwrap();
        assert_eq!((znode.payload.0.as_deref(), znode.zxid), (Some(&[0u8, 1][..]), 9));
        assert_eq!(znode.stat.ephemeral_owner.as_deref(), Some("0x0100000000000001"));
    }
}
