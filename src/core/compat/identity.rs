//! Deprecated methods of the types in [`crate::identity`].

use core::net::IpAddr;
use std::str::FromStr;

use crate::identity::{ClientNetwork, Network, Peer, SuperDigest};

impl ClientNetwork {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `from_ip`")]
    pub fn of(address: IpAddr) -> ClientNetwork {
        Self::from_ip(address)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `parse_lossy`")]
    pub fn named(address: &str) -> ClientNetwork {
        Self::parse_lossy(address)
    }
}

impl Network {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `containing`")]
    pub fn around(address: IpAddr, bits: u32) -> Option<Network> {
        Self::containing(address, bits)
    }
}

impl Peer {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `client_network`")]
    pub fn site_of(peer: Option<&Peer>) -> ClientNetwork {
        Self::client_network(peer)
    }
}

impl SuperDigest {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `str::parse`, which has a typed error")]
    pub fn parse(text: &str) -> Result<SuperDigest, String> {
        SuperDigest::from_str(text).map_err(|err| err.to_string())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `has_example_password`")]
    pub fn is_of_an_example(&self) -> bool {
        self.has_example_password()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `has_name`")]
    pub fn is_of(&self, name: &str) -> bool {
        self.has_name(name)
    }
}
