//! Enforces the blocks of `roost access block`, and finds the sessions of a blocked client.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use roost_core::access::{BlockTarget, USERS};
use roost_core::types::{AclId, Error, SessionId};

use super::anonymous_clients::AccessChange;
use super::login::uses::PasswordUse;
use crate::blocking;
use crate::node::NodeAccess;

/// How long a blocked client waits for its rejection. A client that retries without a pause would
/// otherwise cost more than it did before the block.
pub const BLOCKED_DELAY: Duration = Duration::from_secs(1);

/// The users that have authenticated on one connection. There cannot be more of them than the
/// cluster has had users, and there is rarely more than one.
#[derive(Default)]
pub struct ConnectionUsers {
    names: Mutex<BTreeSet<Arc<str>>>,
    /// The password that each user has presented last.
    pub(super) passwords: Mutex<BTreeMap<String, PasswordUse>>,
}

impl ConnectionUsers {
    /// Records the user `name`, and returns a shared copy of the name.
    pub(crate) fn insert(&self, name: &str) -> Arc<str> {
        let mut users = self.names.lock();
        if let Some(known) = users.get(name) {
            return known.clone();
        }

        let name = Arc::<str>::from(name);
        users.insert(name.clone());
        name
    }
}

/// The sessions of a client.
pub struct ClientSessions {
    /// The sessions, in ascending order.
    pub sessions: Vec<SessionId>,
    /// Whether there may be more.
    pub more: bool,
}

impl NodeAccess<'_> {
    /// Returns whether the client with `authority` is blocked by its address or as a user.
    pub fn is_blocked(self, authority: &[AclId]) -> bool {
        self.is_any_blocked(|target| target.matches(authority))
    }

    /// Returns whether all clients at `address` are blocked.
    pub fn is_address_blocked(self, address: IpAddr) -> bool {
        self.is_any_blocked(|target| target.contains(address))
    }

    /// Returns whether the user `name` is blocked.
    pub fn is_user_blocked(self, name: &str) -> bool {
        self.is_any_blocked(|target| matches!(target, BlockTarget::User(user) if user == name))
    }

    /// Returns whether this node knows that `session` belongs to a blocked user. A heartbeat need
    /// not name its user, and must not keep such a session alive.
    pub fn is_session_blocked(self, session: SessionId) -> bool {
        let is_user = |target: &BlockTarget| matches!(target, BlockTarget::User(_));
        self.is_any_blocked(is_user)
            && self.last_authority(session).is_some_and(|authority| {
                self.is_any_blocked(|target| is_user(target) && target.matches(&authority))
            })
    }

    fn is_any_blocked(self, test: impl Fn(&BlockTarget) -> bool) -> bool {
        self.node.inner.applier.with_root(|root| root.access().blocks().any(test))
    }

    /// Completes when a new block applies to `address`, or to one of the connection's `users`. The
    /// connection must then be closed, which ends its streams and long polls.
    ///
    /// This covers the blocks that are set after the call, so call it before serving any request.
    pub fn wait_for_block(
        self,
        address: IpAddr,
        users: Arc<ConnectionUsers>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let mut changes = self.node.inner.applier.blocks.subscribe();
        let mut known = changes.borrow_and_update().clone();

        async move {
            while changes.changed().await.is_ok() {
                let blocks = changes.borrow_and_update().clone();
                let applies = |target: &BlockTarget| match target {
                    BlockTarget::User(name) => users.names.lock().contains(name.as_str()),
                    BlockTarget::Network(network) => network.contains(address),
                };
                if blocks.any(|target| applies(target) && !known.any(|old| old == target)) {
                    return;
                }
                known = blocks;
            }
            std::future::pending().await
        }
    }

    /// Returns the sessions and leases of the clients that `target` includes. The tree knows the
    /// address of a session, but only the node that serves it knows its user.
    pub async fn sessions_of(self, target: &BlockTarget) -> Result<ClientSessions, Error> {
        let BlockTarget::User(name) = target else {
            let (tree, target) = (self.node.local(), target.clone());
            let scanning = blocking::run(move || {
                let sessions = tree.sessions().filter(|(_, session)| {
                    session.source().is_some_and(|address| target.contains(address))
                });
                sessions.map(|(id, _)| id).collect()
            });
            let sessions = scanning.await.map_err(|_| Error::Stopping)?;
            return Ok(ClientSessions { sessions, more: false });
        };

        // The clients that depend on a user are those that have authenticated as that user.
        let removal = AccessChange { path: format!("{USERS}/{name}"), data: None };
        let clients = self.anonymous_clients(Some(&removal)).await;
        let of_user = clients.all.iter().filter(|client| client.user.as_ref() == Some(name));
        let sessions = of_user.map(|client| client.session).filter(|session| !session.is_none());

        let sessions = sessions.collect::<BTreeSet<_>>().into_iter().collect();
        Ok(ClientSessions { sessions, more: clients.more || !clients.unknown.is_empty() })
    }
}
