//! Blocks, with which an operator stops a client for a limited time.

use core::net::{IpAddr, SocketAddr};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use imbl::OrdMap;

use super::{USER_SCHEME, check_name};
use crate::identity::{Network, client_address};
use crate::policy::{FieldError, Fields};
use crate::types::AclId;

/// The parent znode of all blocks. Each block is a znode with a TTL.
pub const BLOCKS: &str = "/roost/access/blocks";

/// The prefix length for a single IPv6 client, which controls all addresses in its /64.
const IPV6_CLIENT_BITS: u32 = 64;
const IPV4_BITS: u32 = 32;

/// The clients that a block applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlockTarget {
    /// All clients in this network, whether or not they authenticate.
    Network(Network),
    /// All clients that authenticate as this user.
    User(String),
}

/// A string that is neither an address nor the name of a user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an IP address, a network such as 10.0.4.0/24, or the name of a user")]
pub struct InvalidBlockTarget(String);

impl FromStr for BlockTarget {
    type Err = InvalidBlockTarget;

    /// Parses an address with an optional port, a network, `user:NAME` or `NAME`.
    fn from_str(text: &str) -> Result<BlockTarget, InvalidBlockTarget> {
        let text = text.trim();
        let address = text.parse::<SocketAddr>().map(|socket| socket.ip());
        let address = address.or_else(|_| text.trim_matches(['[', ']']).parse::<IpAddr>());

        let network = match address.map(|address| address.to_canonical()) {
            Ok(address @ IpAddr::V4(_)) => Network::containing(address, IPV4_BITS),
            Ok(address) => Network::containing(address, IPV6_CLIENT_BITS),
            Err(_) => Network::parse(text),
        };
        if let Some(network) = network {
            return Ok(BlockTarget::Network(network));
        }

        let name = text.strip_prefix("user:").unwrap_or(text);
        check_name(name).map_err(|_| InvalidBlockTarget(text.to_owned()))?;
        Ok(BlockTarget::User(name.to_owned()))
    }
}

impl fmt::Display for BlockTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BlockTarget::User(name) => write!(f, "user:{name}"),
            BlockTarget::Network(network) => {
                let text = network.to_string();
                let is_one_address = network.bits == IPV4_BITS && !text.contains(':');
                f.write_str(if is_one_address { text.trim_end_matches("/32") } else { &text })
            }
        }
    }
}

impl BlockTarget {
    /// Returns the path of the block's znode.
    pub fn path(&self) -> String {
        format!("{BLOCKS}/{}", self.to_string().replace('/', "_"))
    }

    /// Returns whether the target is a network that contains `address`.
    pub fn contains(&self, address: IpAddr) -> bool {
        matches!(self, BlockTarget::Network(network) if network.contains(address))
    }

    /// Returns whether the target includes the client with `authority`.
    pub fn matches(&self, authority: &[AclId]) -> bool {
        match self {
            BlockTarget::User(name) => {
                authority.iter().any(|id| id.scheme == USER_SCHEME && id.id == *name)
            }
            BlockTarget::Network(_) => {
                client_address(authority).parse().is_ok_and(|address| self.contains(address))
            }
        }
    }
}

/// A block. It is in force for as long as its znode exists.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Block {
    /// The blocked clients.
    pub target: BlockTarget,
    /// When the block ends, in ms since the Unix epoch. For display only.
    pub expires_at_ms: u64,
    /// The operator who set the block.
    pub set_by: String,
    /// The reason that the operator gave, if any.
    pub reason: Option<String>,
}

impl Block {
    fn parse(data: &[u8]) -> Result<Block, FieldError> {
        let mut fields = Fields::parse(data)?;
        let target = fields.require_string("client")?.parse::<BlockTarget>();
        Ok(Block {
            target: target.map_err(|err| fields.error("client", err.to_string()))?,
            expires_at_ms: fields.take_integer("expires_at_ms", 0..=u64::MAX)?.unwrap_or(0),
            set_by: fields.take_string("set_by")?.unwrap_or_default(),
            reason: fields.take_string("reason")?,
        })
    }
}

/// All blocks, by the path of their znode. Cloning is O(1).
///
/// Nodes consult the blocks before they accept a request. No transaction's outcome depends on them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Blocks(OrdMap<Arc<str>, Arc<Block>>);

impl Blocks {
    /// Applies the new data of the znode at `path`, which is `None` if it was deleted. An
    /// unparsable block is treated as deleted.
    pub(super) fn apply(&mut self, path: &str, data: Option<&[u8]>) {
        match data.and_then(|data| Block::parse(data).ok()) {
            Some(block) => self.0.insert(Arc::from(path), Arc::new(block)),
            None => self.0.remove(path),
        };
    }

    /// Iterates over the blocks, ordered by path.
    pub fn iter(&self) -> impl Iterator<Item = &Block> {
        self.0.values().map(Arc::as_ref)
    }

    /// Returns whether `test` is true for the target of any block. This is on the path of every
    /// request, and costs almost nothing while there are no blocks.
    pub fn any(&self, test: impl Fn(&BlockTarget) -> bool) -> bool {
        !self.0.is_empty() && self.iter().any(|block| test(&block.target))
    }
}

/// Returns whether `path` is the znode of a block.
pub fn is_block_path(path: &str) -> bool {
    path.strip_prefix(BLOCKS).is_some_and(|rest| rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_accepted_as_logs_and_tables_show_it() {
        for (text, canonical) in [
            ("10.0.0.7", "10.0.0.7"),
            (" 10.0.0.7:51234 ", "10.0.0.7"),
            ("10.0.0.32/32", "10.0.0.32"),
            ("::ffff:10.0.0.7", "10.0.0.7"),
            ("10.0.4.9/24", "10.0.4.0/24"),
            ("2001:db8::", "2001:db8::/64"),
            ("[2001:db8::7]", "2001:db8::/64"),
            ("[2001:db8::7]:2181", "2001:db8::/64"),
            ("2001:db8::/32", "2001:db8::/32"),
            ("2001:db8::7/128", "2001:db8::7/128"),
            ("shop", "user:shop"),
            ("user:10.0.0.7", "user:10.0.0.7"),
        ] {
            let target: BlockTarget = text.parse().unwrap();
            assert_eq!(target.to_string(), canonical);
            assert_eq!(canonical.parse(), Ok(target));
        }

        for text in ["", "user:", "10.0.0.0/33", "group:web", "a b", "../users/ann"] {
            assert!(text.parse::<BlockTarget>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_user_matches_from_any_address_and_a_network_with_any_user() {
        let client = |address, scheme| [AclId::new("ip", address), AclId::new(scheme, "shop")];
        let matches = |target: &str, authority: [AclId; 2]| {
            target.parse::<BlockTarget>().unwrap().matches(&authority)
        };

        assert!(matches("shop", client("10.0.9.9", "sasl")));
        assert!(!matches("shop", client("10.0.9.9", "digest")));
        assert!(matches("10.0.4.0/24", client("10.0.4.9", "sasl")));
        assert!(!matches("10.0.4.0/24", client("10.0.9.9", "sasl")));
    }
}
