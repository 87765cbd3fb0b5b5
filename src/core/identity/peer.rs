use std::sync::Arc;

use super::ClientNetwork;
use crate::types::AclId;

/// The remote end of a client connection.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The client's IP address.
    pub address: Arc<str>,
    /// The subject names from the client's certificate. Empty if it presented none.
    pub subjects: Arc<[String]>,
}

impl Peer {
    /// Returns the client network that a request from `peer` counts against for per-address limits.
    /// All requests without a known peer share one network.
    pub fn client_network(peer: Option<&Peer>) -> ClientNetwork {
        ClientNetwork::parse_lossy(peer.map_or("", |peer| &peer.address))
    }

    /// Returns the identities that the connection itself establishes: the address and the
    /// certificate subjects.
    pub fn identities(&self) -> impl Iterator<Item = AclId> {
        let subjects = self.subjects.iter().map(|subject| AclId::new("x509", subject));
        [AclId::new("ip", &self.address)].into_iter().chain(subjects)
    }
}

/// The credentials that a client sends with a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credentials {
    /// A user name and password, as `name:password`.
    Password(String),
    /// A token issued by the registry.
    Token(String),
}
