//! Tombstones, which block registrations.

use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use crate::policy::Pattern;
use crate::types::{PathError, ZnodePath, escape_name};

/// The parent znode of all tombstones.
pub const TOMBSTONES: &str = "/roost/tombstones";

/// Blocks registrations for as long as its znode exists.
///
/// The matching criteria are encoded in the name of the znode, so the tree can look up a tombstone
/// without parsing any data. Only a [`BlockExtension`] is stored in the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tombstone {
    /// Blocks the znode at this path.
    Path(ZnodePath),
    /// Blocks registrations of an address, and registrations made by clients connecting from that
    /// address.
    Address {
        /// The address in canonical form.
        host: String,
        /// If set, only registrations of this port are blocked, regardless of the client's own
        /// address.
        port: Option<u16>,
        /// The paths to which the block applies.
        scope: Pattern,
    },
}

impl Tombstone {
    /// Returns the path of the tombstone's znode. Fails if the path would be too long.
    pub fn path(&self) -> Result<ZnodePath, PathError> {
        let path = match self {
            Tombstone::Path(path) => {
                format!("{TOMBSTONES}/path={}", escape_name(path.as_str()))
            }
            Tombstone::Address { host, port, scope } => {
                let prefix = address_prefix(host, *port);
                format!("{prefix}{}", escape_name(scope.as_str()))
            }
        };
        ZnodePath::parse(&path)
    }
}

/// Returns the path prefix shared by all tombstones for an address. The encoded scope follows the
/// prefix.
pub fn address_prefix(host: &str, port: Option<u16>) -> String {
    let host = escape_name(host);
    match port {
        Some(port) => format!("{TOMBSTONES}/ip={host}:{port}@"),
        None => format!("{TOMBSTONES}/ip={host}@"),
    }
}

/// Parses the scope of an address tombstone from `rest`, the part of its path after the prefix.
/// Returns `None` if the scope is invalid.
pub fn parse_scope(rest: &str) -> Option<Pattern> {
    percent_decode_str(rest).decode_utf8().ok()?.parse::<Pattern>().ok()
}

/// Returns the pattern that the tombstone at `path` blocks, as encoded in its name. Returns `None`
/// if `path` is not a tombstone.
pub fn tombstone_scope(path: &str) -> Option<Pattern> {
    let name = path.strip_prefix(TOMBSTONES)?.strip_prefix('/')?;
    let scope =
        name.strip_prefix("path=").or_else(|| Some(name.strip_prefix("ip=")?.split_once('@')?.1));
    parse_scope(scope?)
}

/// Extends the block of an address from one folder of a service to the service's other layouts.
///
/// It is part of that tombstone's data, so deleting the tombstones of the folders lifts everything.
#[derive(Clone, Debug)]
pub struct BlockExtension {
    /// The name of the service.
    pub service: Pattern,
    /// The scopes that have tombstones of their own, which can be lifted separately.
    pub except: Vec<Pattern>,
}

impl BlockExtension {
    /// Reads the extension from the data of a tombstone, if it has one.
    pub fn parse(data: &[u8]) -> Option<BlockExtension> {
        let record: Value = serde_json::from_slice(data).ok()?;
        let fields = record.get("other_layouts")?;
        let pattern = |value: &Value| value.as_str()?.parse::<Pattern>().ok();

        Some(BlockExtension {
            service: pattern(&fields["service"])?,
            except: fields["except"].as_array()?.iter().filter_map(pattern).collect(),
        })
    }

    /// Adds the extension to `record`, the JSON object in a tombstone.
    pub fn add_to(&self, record: &mut Value) {
        let except: Vec<&str> = self.except.iter().map(Pattern::as_str).collect();
        record["other_layouts"] = json!({"service": self.service.as_str(), "except": except});
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstone_name_encodes_all_matching_criteria() {
        let by_path = Tombstone::Path(ZnodePath::parse("/dubbo/a/providers/x%3A").unwrap());
        let path = by_path.path().unwrap();
        assert_eq!(path.as_str(), "/roost/tombstones/path=%2Fdubbo%2Fa%2Fproviders%2Fx%253A");
        let blocked = tombstone_scope(path.as_str()).unwrap();
        assert_eq!(blocked.as_str(), "/dubbo/a/providers/x%3A");

        let scope = "/dubbo/**".parse::<Pattern>().unwrap();
        let by_address =
            Tombstone::Address { host: "::1".to_owned(), port: Some(80), scope: scope.clone() };
        let path = by_address.path().unwrap();
        let rest = path.as_str().strip_prefix(&address_prefix("::1", Some(80))).unwrap();
        assert_eq!(parse_scope(rest), Some(scope.clone()));
        assert_eq!(tombstone_scope(path.as_str()), Some(scope));
        assert_eq!(parse_scope("nonsense"), None);
    }
}
