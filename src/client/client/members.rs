//! Uses the cluster's members as fallbacks for the endpoints that the application has given.
//!
//! A member's own address may be unreachable from here, for example behind a load balancer, or may
//! even lead to another cluster. A member therefore gets no calls until it has responded as a node
//! of the same cluster. It is only asked once an endpoint has failed, so that a fleet of starting
//! clients opens no extra connections.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use roost_net::probe::Body;
use roost_net::threads::spawn;

use super::call::Call;
use super::error::Error;
use super::request::Client;
use super::transport::read;

/// How long a member has to respond. It is not asked again during that time.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long retries wait for the first check. They never wait for later ones, because members that
/// were unreachable usually stay so.
const FIRST_CHECK_PATIENCE: Duration = Duration::from_millis(250);
/// The requests that identify a cluster, in order of preference. With `known`, the node does not
/// wait for members that are down. Older nodes reject it.
pub(super) const IDENTITY_PATHS: [&str; 2] = ["/v1/cluster?known=true", "/v1/cluster"];

/// The endpoints that the cluster has named, and the application has not.
#[derive(Debug)]
pub(super) struct LearnedMembers {
    cluster_id: Option<String>,
    urls: BTreeSet<String>,
    /// The members that have responded.
    adopted: watch::Sender<BTreeSet<String>>,
    checks: Mutex<Option<CheckTimes>>,
}

#[derive(Debug)]
struct CheckTimes {
    first_at: Instant,
    next_at: Instant,
}

/// The part of `GET /v1/cluster` that identifies a cluster.
#[derive(Deserialize)]
pub(super) struct ReportedCluster {
    pub(super) cluster_id: Option<String>,
}

impl LearnedMembers {
    fn is_pending(&self, url: &str) -> bool {
        self.urls.contains(url) && !self.adopted.borrow().contains(url)
    }
}

impl Client {
    /// Returns a client that has `addresses` as fallbacks instead of the members that it knew
    /// before. It stays with its current endpoint, unless that member has left the cluster.
    pub(crate) fn with_members(
        &self,
        addresses: &[String],
        cluster_id: Option<String>,
    ) -> Result<Client, Error> {
        let mut given = self.endpoints().to_vec();
        given.retain(|url| !self.members.as_ref().is_some_and(|known| known.urls.contains(url)));
        let mut client = self.with_endpoints([&given[..], addresses].concat())?;
        let urls: BTreeSet<String> = client.endpoints()[given.len()..].iter().cloned().collect();

        let mut adopted = BTreeSet::new();
        if let Some(known) = self.members.as_ref().filter(|known| known.cluster_id == cluster_id) {
            if known.urls == urls {
                return Ok(self.clone());
            }
            adopted.extend(known.adopted.borrow().intersection(&urls).cloned());
        }

        let adopted = watch::Sender::new(adopted);
        let checks = Mutex::default();
        client.members = Some(Arc::new(LearnedMembers { cluster_id, urls, adopted, checks }));

        let current = client.endpoints().iter().position(|url| url == self.endpoint());
        client.set_endpoint_index(current.unwrap_or(0));
        Ok(client)
    }

    /// Returns the indexes of the endpoints that may get calls. The first endpoint always may.
    pub(super) fn usable_endpoints(&self) -> impl Iterator<Item = usize> {
        (0..self.endpoints().len()).filter(|index| self.is_usable(*index))
    }

    fn is_usable(&self, index: usize) -> bool {
        let url = &self.endpoints()[index];
        index == 0 || !self.members.as_ref().is_some_and(|members| members.is_pending(url))
    }

    /// Asks the members that have not responded yet, in the background. If this client has no other
    /// endpoint to try, waits briefly for one of them, but not beyond `deadline`.
    pub(super) async fn check_members(&self, deadline: Instant) {
        let Some(members) = &self.members else { return };
        if self.usable_endpoints().count() == self.endpoints().len() {
            return;
        }

        let mut adopted = members.adopted.subscribe();
        let first_at = self.start_checks(members);
        let until = deadline.min(first_at + FIRST_CHECK_PATIENCE);
        if self.usable_endpoints().count() == 1 && Instant::now() < until {
            let _ = timeout_at(until, adopted.changed()).await;
        }
    }

    /// Starts the checks unless they may still be running. Returns when the first ones started.
    fn start_checks(&self, members: &Arc<LearnedMembers>) -> Instant {
        let now = Instant::now();
        let mut checks = members.checks.lock();
        let times = checks.get_or_insert(CheckTimes { first_at: now, next_at: now });
        if now < times.next_at {
            return times.first_at;
        }
        times.next_at = now + CHECK_TIMEOUT;

        for index in (0..self.endpoints().len()).filter(|index| !self.is_usable(*index)) {
            // The result must not depend on whether some session is still alive.
            let mut client = self.clone();
            client.token = None;
            let members = members.clone();

            spawn(async move {
                if let Ok(Some(reported)) = timeout(CHECK_TIMEOUT, client.identify(index)).await
                    && reported.cluster_id == members.cluster_id
                {
                    members.adopted.send_modify(|adopted| {
                        adopted.insert(client.endpoints()[index].clone());
                    });
                }
            });
        }
        times.first_at
    }

    /// Asks the endpoint at `index` which cluster it belongs to.
    async fn identify(&self, index: usize) -> Option<ReportedCluster> {
        let deadline = Instant::now() + CHECK_TIMEOUT;
        for path in IDENTITY_PATHS {
            let request = self.build_request(index, &Call::read(path), deadline);
            let response = self.http.send(request, Body::default()).await.ok()?;
            if response.status() != StatusCode::BAD_REQUEST {
                return serde_json::from_slice(&read(response).await.ok()?).ok();
            }
        }
        None
    }
}
