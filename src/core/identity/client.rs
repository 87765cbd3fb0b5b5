use std::sync::Arc;

use super::{ClientNetwork, client_address};
use crate::types::AclId;

/// The unit among which a node shares its capacity: a user, or else an address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientId {
    /// All connections that have authenticated as this user.
    User(Arc<str>),
    /// All other connections from this address.
    Address(ClientNetwork),
}

impl ClientId {
    /// Returns the client behind `authority`, or `None` if roost acts on its own.
    pub fn of(authority: &[AclId]) -> Option<ClientId> {
        let address = client_address(authority);
        match client_user(authority) {
            Some(user) => Some(ClientId::User(user.into())),
            None if address.is_empty() => None,
            None => Some(ClientId::Address(ClientNetwork::parse_lossy(address))),
        }
    }
}

/// Returns the user in `authority`. A `digest` identity does not count, because a client can make
/// up as many as it likes.
pub fn client_user(authority: &[AclId]) -> Option<&str> {
    authority.iter().find(|id| id.scheme == "sasl").map(|id| id.id.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::superuser;

    #[test]
    fn a_client_is_a_user_or_else_an_address() {
        let address = AclId::new("ip", "10.0.0.7");
        let with = |scheme| ClientId::of(&[address.clone(), AclId::new(scheme, "shop")]);

        assert_eq!(with("sasl"), Some(ClientId::User("shop".into())));
        assert_eq!(with("digest"), Some(ClientId::Address(ClientNetwork::parse_lossy("10.0.0.7"))));
        assert_eq!(ClientId::of(&[superuser()]), None);
    }
}
