//! Decides whether Eureka, Nacos and xDS clients get instance lists from a node whose state is
//! stale.
//!
//! With `discovery.serve_stale`, such a node first refuses each client, which then tries its other
//! nodes. A client that comes back has found no better one, and gets the last committed lists.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use roost_cluster::fair_limit::ClientNetwork;
use roost_cluster::node::Node;
use roost_core::types::Error;

use super::StaleMark;
use super::node::check_readiness;
use crate::services::ServiceError;
use crate::services::discovery::freshness::{confirm_if_strict, is_isolated_in_strict_mode};

/// How long a client is refused, in ms. This covers the processes of one host that reconnect
/// together. The refusal is held back for as long, so that even an immediate retry is served.
const REFUSAL_MS: u64 = 500;
/// How long a client is then served before it is sent to look for a better node again, in ms.
const SERVICE_MS: u64 = 300_000;
/// The number of refusals to remember. Beyond it, further clients are served at once.
const REFUSALS_MAX: usize = 16_384;

/// Admits the clients of one protocol to the instance lists.
pub(crate) struct ListGate {
    node: Node,
    serves_stale: bool,
    refusals: Mutex<Refusals>,
}

impl ListGate {
    pub(crate) fn new(node: Node, serves_stale: bool) -> ListGate {
        ListGate { node, serves_stale, refusals: Mutex::default() }
    }

    /// Returns the value of `discovery.serve_stale`.
    pub(crate) fn serves_stale(&self) -> bool {
        self.serves_stale
    }

    /// Fails if `client` should use another node. Does not wait for the leader.
    pub(crate) async fn admit(&self, client: ClientNetwork) -> Result<(), ServiceError> {
        if !self.serves_stale {
            return check_readiness(&self.node);
        }

        self.node.read_stale()?;
        if self.node.watching().is_stale() {
            return self.admit_to_stale_state(client).await;
        }
        Ok(())
    }

    /// Fails if `client` should use another node, given that no quorum confirms this node's state.
    pub(crate) async fn admit_to_stale_state(
        &self,
        client: ClientNetwork,
    ) -> Result<(), ServiceError> {
        let age_ms = self.servable_age_ms()?;
        let now_ms = self.node.now_micros() / 1_000;
        if !self.refusals.lock().should_refuse(client, now_ms, age_ms) {
            return Ok(());
        }

        // Box the future, because it is rarely needed and would be part of every read.
        Box::pin(tokio::time::sleep(Duration::from_millis(REFUSAL_MS))).await;
        let advice = "; use another node, or retry to get this node's last lists";
        Err(ServiceError::from(Error::NoLeader).append_message(advice))
    }

    /// In strict mode, waits until this node has applied every acknowledged write. Without a
    /// quorum, fails unless `client` may have stale lists.
    pub(crate) async fn confirm(&self, client: ClientNetwork) -> Result<StaleMark, ServiceError> {
        match confirm_if_strict(&self.node).await {
            Ok(()) => Ok(StaleMark::for_local_state(&self.node)),
            Err(Error::NoLeader) => {
                self.admit_to_stale_state(client).await?;
                Ok(StaleMark::unconfirmed(&self.node))
            }
            Err(err) => Err(err.into()),
        }
    }

    /// Like [`admit`](ListGate::admit) followed by [`confirm`](ListGate::confirm), for a client
    /// that may not survive being refused first.
    pub(crate) async fn admit_without_refusal(&self) -> Result<StaleMark, ServiceError> {
        if !self.serves_stale {
            check_readiness(&self.node)?;
        } else if self.node.watching().is_stale() {
            self.node.read_stale()?;
            self.servable_age_ms()?;
        }

        match confirm_if_strict(&self.node).await {
            Ok(()) => Ok(StaleMark::for_local_state(&self.node)),
            Err(Error::NoLeader) => Ok(StaleMark::Stale { age_ms: Some(self.servable_age_ms()?) }),
            Err(err) => Err(err.into()),
        }
    }

    /// Records that one refused process of `client` has come back, or no longer needs this node.
    /// Once all have, the next request from that address is refused again.
    ///
    /// Use this where one request stands for a process, so that its neighbors are refused too.
    pub(crate) fn settle_refusal(&self, client: ClientNetwork) {
        self.refusals.lock().settle(client);
    }

    /// Returns the age of this node's state, or fails if that may not be served while it is stale.
    fn servable_age_ms(&self) -> Result<u64, Error> {
        // A node that has not caught up since it started may have been down for days.
        let age_ms = self.node.watching().state_age_ms();
        age_ms.filter(|_| self.serves_stale).ok_or(Error::NoLeader)
    }

    /// Returns whether a new stream has to be closed at once, because it would not be served.
    pub(crate) fn closes_streams(&self) -> bool {
        !self.serves_stale && is_isolated_in_strict_mode(&self.node)
    }
}

/// The clients that have been refused recently.
#[derive(Default)]
struct Refusals {
    by_client: HashMap<ClientNetwork, ClientRefusals>,
    /// When the oldest entry was added, or earlier.
    oldest_ms: u64,
}

struct ClientRefusals {
    /// When the first one was made, in ms.
    first_at_ms: u64,
    /// How many have not been settled.
    open: usize,
}

impl Refusals {
    fn settle(&mut self, client: ClientNetwork) {
        let Some(refusals) = self.by_client.get_mut(&client) else { return };
        refusals.open -= 1;
        if refusals.open == 0 {
            self.by_client.remove(&client);
        }
    }

    /// Records a request to a node that has been stale for `age_ms`, and returns whether to refuse
    /// it.
    fn should_refuse(&mut self, client: ClientNetwork, now_ms: u64, age_ms: u64) -> bool {
        // Forget all clients together, so that no request has to search for expired entries. This
        // also forgets those of an earlier outage.
        if now_ms.saturating_sub(self.oldest_ms) > age_ms.min(SERVICE_MS) {
            *self = Refusals { by_client: HashMap::new(), oldest_ms: now_ms };
        }

        if self.by_client.len() >= REFUSALS_MAX && !self.by_client.contains_key(&client) {
            return false;
        }
        let first = ClientRefusals { first_at_ms: now_ms, open: 0 };
        let refusals = self.by_client.entry(client).or_insert(first);
        let is_refused = now_ms.saturating_sub(refusals.first_at_ms) < REFUSAL_MS;
        refusals.open += usize::from(is_refused);
        is_refused
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn client(number: usize) -> ClientNetwork {
        ClientNetwork::from_ip(Ipv4Addr::from_bits(0x0a00_0000 + number as u32).into())
    }

    #[test]
    fn each_client_is_refused_first_in_each_outage() {
        let mut refusals = Refusals::default();
        let mut ask = |number, now_ms, stale_since_ms| {
            refusals.should_refuse(client(number), now_ms, now_ms - stale_since_ms)
        };

        assert!(ask(1, 12_000, 10_000) && ask(1, 12_499, 10_000));
        assert!(!ask(1, 12_500, 10_000));
        assert!(ask(2, 40_000, 10_000), "a client that arrives late may know a better node too");
        assert!(!ask(2, 70_000, 10_000) && !ask(1, 70_000, 10_000));

        assert!(ask(1, 82_000, 80_000), "this is another outage");
        assert!(!ask(1, 82_000 + SERVICE_MS, 80_000));
        assert!(ask(1, 82_001 + SERVICE_MS, 80_000));
    }

    #[test]
    fn an_address_is_refused_again_once_all_its_processes_have_come_back() {
        let mut refusals = Refusals::default();
        assert!((0..2).all(|_| refusals.should_refuse(client(1), 12_000, 2_000)));
        for _ in 0..2 {
            assert!(!refusals.should_refuse(client(1), 13_000, 3_000));
            refusals.settle(client(1));
        }
        assert!(refusals.should_refuse(client(1), 13_000, 3_000));
    }

    #[test]
    fn a_client_that_cannot_be_remembered_is_served() {
        let mut refusals = Refusals::default();
        for number in 0..REFUSALS_MAX {
            assert!(refusals.should_refuse(client(number), 12_000, 2_000));
        }
        assert!(!refusals.should_refuse(client(REFUSALS_MAX), 12_000, 2_000));
    }
}
