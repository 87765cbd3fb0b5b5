use core::fmt;
use core::net::{IpAddr, Ipv6Addr};

use crate::types::AclId;

/// Returns the `ip` identity for `address`. An IPv4-mapped IPv6 address is treated as IPv4.
pub fn address_identity(address: IpAddr) -> AclId {
    AclId { scheme: "ip".to_owned(), id: address.to_canonical().to_string() }
}

/// Returns the client address in `authority`, or an empty string if there is none.
pub fn client_address(authority: &[AclId]) -> &str {
    authority.iter().find(|id| id.scheme == "ip").map_or("", |id| &id.id)
}

/// The unit to which per-address limits apply: a single IPv4 address, or an IPv6 /64, because an
/// IPv6 client controls all addresses in its /64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClientNetwork(IpAddr);

impl ClientNetwork {
    /// Returns the client network that contains `address`.
    pub fn from_ip(address: IpAddr) -> ClientNetwork {
        ClientNetwork(match address.to_canonical() {
            IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)),
            ip => ip,
        })
    }

    /// Parses `address` and returns its client network. All unparsable strings share one network.
    pub fn parse_lossy(address: &str) -> ClientNetwork {
        ClientNetwork::from_ip(address.parse().unwrap_or(IpAddr::V6(Ipv6Addr::UNSPECIFIED)))
    }
}

impl fmt::Display for ClientNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An IP network in CIDR form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Network {
    address: IpAddr,
    /// The prefix length.
    pub bits: u32,
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.bits)
    }
}

impl Network {
    /// Parses `addr` or `addr/bits`. Returns `None` if the syntax is invalid or the prefix is
    /// longer than the address.
    pub fn parse(text: &str) -> Option<Network> {
        let (address, bits) = match text.split_once('/') {
            Some((address, bits)) => (address, Some(bits.parse().ok()?)),
            None => (text, None),
        };
        let address: IpAddr = address.parse().ok()?;
        Network::containing(address, bits.unwrap_or(if address.is_ipv4() { 32 } else { 128 }))
    }

    /// Creates the network with prefix length `bits` that contains `address`. Returns `None` if the
    /// prefix is longer than the address.
    pub fn containing(address: IpAddr, bits: u32) -> Option<Network> {
        let address = match address {
            IpAddr::V4(address) => {
                let host_bits = 32_u32.checked_sub(bits)?;
                let mask = u32::MAX.checked_shl(host_bits).unwrap_or(0);
                IpAddr::V4((address.to_bits() & mask).into())
            }
            IpAddr::V6(address) => {
                let host_bits = 128_u32.checked_sub(bits)?;
                let mask = u128::MAX.checked_shl(host_bits).unwrap_or(0);
                IpAddr::V6((address.to_bits() & mask).into())
            }
        };
        Some(Network { address, bits })
    }

    /// Returns whether the networks share an address, which implies that one contains the other.
    pub fn overlaps(self, other: Network) -> bool {
        self.contains(other.address) || other.contains(self.address)
    }

    /// Returns whether the network contains `address`. An IPv4-mapped IPv6 address is treated as
    /// IPv4.
    pub fn contains(self, address: IpAddr) -> bool {
        Network::containing(address.to_canonical(), self.bits) == Some(self)
    }
}

/// Returns whether `network` (`addr` or `addr/bits`) contains `address`. Returns `false` if either
/// is unparsable.
pub(super) fn network_contains(network: &str, address: &str) -> bool {
    match (Network::parse(network), address.parse::<IpAddr>()) {
        (Some(network), Ok(address)) => network.contains(address),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::{ClientNetwork, IpAddr, Network, address_identity, network_contains};

    #[test]
    fn network_matches_addresses_by_prefix() {
        for (network, address, expected) in [
            ("10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1", "10.0.0.2", false),
            ("10.1.0.0/16", "10.1.255.9", true),
            ("10.1.0.0/16", "10.2.0.0", false),
            ("10.1.0.0/15", "10.0.9.9", true),
            ("0.0.0.0/0", "255.1.2.3", true),
            ("10.1.2.3/32", "10.1.2.3", true),
            ("10.1.0.0/16", "::ffff:10.1.0.9", true),
            ("2001:db8::/32", "2001:db8:8000::5", true),
            ("2001:db8::/32", "2001:db9::", false),
            ("::/0", "2001:db9::", true),
            ("::/0", "10.0.0.1", false),
            ("0.0.0.0/0", "::1", false),
            ("::1", "::1", true),
            ("nonsense", "::1", false),
            ("::1", "nonsense", false),
        ] {
            assert_eq!(network_contains(network, address), expected, "{address} in {network}");
        }
    }

    #[test]
    fn networks_overlap_if_one_contains_the_other() {
        for (first, second, expected) in [
            ("10.0.0.0/8", "10.7.0.0/16", true),
            ("10.7.0.0/16", "10.8.0.0/16", false),
            ("10.0.0.0/8", "::/0", false),
        ] {
            let first = Network::parse(first).unwrap();
            let second = Network::parse(second).unwrap();
            assert_eq!((first.overlaps(second), second.overlaps(first)), (expected, expected));
        }
    }

    #[test]
    fn host_bits_do_not_affect_network_equality() {
        for (network, address) in [
            ("10.1.2.3/16", "10.1.9.9"),
            ("10.1.2.3/0", "9.9.9.9"),
            ("10.1.2.3", "10.1.2.3"),
            ("2001:db8::7/32", "2001:db8:1::"),
            ("::/0", "::1"),
        ] {
            let network = Network::parse(network).unwrap();
            let address: IpAddr = address.parse().unwrap();
            assert_eq!(Network::containing(address, network.bits), Some(network));
        }

        assert_eq!(Network::containing("10.0.0.1".parse().unwrap(), 33), None);
    }

    #[test]
    fn malformed_networks_and_overlong_prefixes_are_rejected() {
        for good in ["1.2.3.4", "1.2.3.4/0", "1.2.3.4/32", "::/128", "::1"] {
            assert!(Network::parse(good).is_some(), "{good}");
        }
        for bad in ["1.2.3.4/33", "::/129", "1.2.3", "", "/", "1.2.3.4/", "1.2.3.4/-1", "a/8"] {
            assert!(Network::parse(bad).is_none(), "{bad}");
        }
    }

    #[test]
    fn address_identity_uses_the_canonical_form() {
        let id = |text: &str| address_identity(text.parse().unwrap()).id;
        assert_eq!(id("::ffff:10.0.0.1"), "10.0.0.1");
        assert_eq!(id("2001:0db8:0::1"), "2001:db8::1");
    }

    #[test]
    fn client_network_groups_ipv6_prefixes_and_mapped_ipv4_addresses() {
        assert_eq!(
            ClientNetwork::parse_lossy("2001:db8::1"),
            ClientNetwork::parse_lossy("2001:db8::ffff:2")
        );
        assert_ne!(
            ClientNetwork::parse_lossy("2001:db8::1"),
            ClientNetwork::parse_lossy("2001:db8:0:1::1")
        );
        assert_eq!(
            ClientNetwork::parse_lossy("::ffff:10.0.0.1"),
            ClientNetwork::parse_lossy("10.0.0.1")
        );
    }
}
