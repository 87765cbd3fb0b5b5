//! The task that gives a service its first list while no node has a quorum.
//!
//! It runs beside the subscriber, whose attempts can take seconds for each node that drops packets.
//! The subscriber keeps looking for a current list, and replaces the stale one with it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::feed::{self, Feed, Positions};
use super::instance::{Entries, hidden_paths};
use super::list::StaleAge;
use super::registry::Registry;
use super::subscription::SubscriptionState;
use crate::client::model::ServiceEvent;
use crate::client::{Client, Error, FollowedEvent, StreamUpdate, stale_node_error};

/// How long the node may take for each list.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// How much later the nodes are surveyed if nothing has failed, so that they may just be slow. A
/// lone survivor among hung nodes is still found within 5 s.
const SILENCE_PATIENCE: Duration = Duration::from_millis(1_500);

/// Loads a stale list for each service that gets no confirmed one. Never returns.
pub(super) async fn run(shared: Arc<SubscriptionState>, index: usize, registry: Registry) {
    let mut wanted = shared.wanted.subscribe();
    let mut loader = StaleLoader { shared: shared.clone(), index, loaded: BTreeSet::new() };

    loop {
        while !loader.missing().is_empty() {
            let outage = async {
                let _ =
                    timeout(SILENCE_PATIENCE, shared.wait_until(|| shared.is_down(index))).await;
                registry.client().wait_for_outage().await
            };
            let is_complete = || loader.missing().is_empty();
            tokio::select! {
                () = loader.shared.wait_until(is_complete) => {}
                newest = outage => loader.load_missing(&newest).await,
            }
        }
        wanted.changed().await.expect("`loader` holds the sender");
    }
}

struct StaleLoader {
    shared: Arc<SubscriptionState>,
    /// The index of the registry among those of the subscription.
    index: usize,
    /// The services for which a node has sent a stale list.
    loaded: BTreeSet<String>,
}

impl StaleLoader {
    /// Returns the services for which no node has sent a list.
    fn missing(&self) -> Vec<String> {
        let mut services = self.shared.unanswered(self.index);
        services.retain(|service| !self.loaded.contains(service) && feed::is_valid(service));
        services
    }

    async fn load_missing(&mut self, client: &Client) {
        self.shared.mark_down(self.index, stale_node_error());
        if !self.load(client, self.missing()).await.is_err_and(|error| error.is("no_auth")) {
            return;
        }

        // One forbidden service must not block the others.
        for service in self.missing() {
            if let Err(error) = self.load(client, vec![service.clone()]).await
                && error.is("no_auth")
            {
                self.shared.update(self.index, false, &service, |list| list.unconfirm(error));
            }
        }
    }

    async fn load(&mut self, client: &Client, services: Vec<String>) -> Result<(), Error> {
        let mut feed = Feed::open(client, &services, &Positions::default(), |_| None, true);
        let mut pending: BTreeSet<String> = services.into_iter().collect();

        let mut age = StaleAge { received_at_ms: self.shared.now_ms(), age_ms: None };
        while !pending.is_empty() {
            let update =
                timeout(LIST_TIMEOUT, feed.next()).await.map_err(|_| stale_node_error())?;
            let snapshot = match update? {
                StreamUpdate::Event(FollowedEvent {
                    event: ServiceEvent::Snapshot(list), ..
                }) => list,
                StreamUpdate::Stale { age_ms } => {
                    age = StaleAge { received_at_ms: self.shared.now_ms(), age_ms };
                    continue;
                }
                _ => continue,
            };

            let service = snapshot.service.clone();
            let zxid = snapshot.to;
            let hidden = hidden_paths(&snapshot);
            let (entries, ..) = Entries::from_delta(snapshot);
            self.shared.update(self.index, false, &service, |list| {
                list.take_stale(zxid, entries, hidden, age)
            });

            pending.remove(&service);
            self.loaded.insert(service);
        }
        Ok(())
    }
}
