//! Runs the checkup behind `roost doctor`: collects facts from every member, and examines them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;

use roost_core::api::{DigestAnswer, NodeStatus};
use roost_core::checkup::{
    COUNTED, Certificate, CheckedMember, Checkup, Cluster, Facts, FactsResponse, RejectedClient,
    Urgency, adapt_to_kubernetes, check_curator_view, check_digests, check_heavy_clients, examine,
    round_trip_ms_max,
};
use roost_core::identity::superuser;
use roost_core::types::{AclId, Error, MemberStatus, NodeId, map_of};

use super::digests;
use crate::blocking;
use crate::node::access::rejections::is_recent;
use crate::node::membership::level::measure_clock_skew;
use crate::node::{Gauge, Node, NodeMonitoring};
use crate::peer::CallKind;

pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of slow queries in a row after which the network counts as slow.
const ROUND_TRIP_ATTEMPTS: u32 = 3;

/// The minimum interval between the checkups for the `roost_problems` metric.
const CHECKUP_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum pause after a checkup, as a multiple of the checkup's duration.
const PAUSE_FACTOR: u32 = 200;

/// Information about the process that hosts the node.
#[derive(Clone, Default)]
pub struct ProcessInfo {
    /// The settings that should be equal on all nodes, by configuration key.
    pub settings: BTreeMap<String, String>,
    /// Returns the metrics that are collected outside the node.
    pub gauges: Option<Arc<dyn Fn() -> Vec<Gauge> + Send + Sync>>,
    /// Returns the status of the node's certificate, if it has one.
    pub certificate: Option<Arc<dyn Fn() -> Certificate + Send + Sync>>,
    /// The limit on the size of the state, in bytes. With `None`, it follows from the memory and
    /// the disk.
    pub state_bytes_max: Option<u64>,
    /// The namespace of the node's pod, if the Helm chart has deployed it.
    pub kubernetes_namespace: Option<String>,
}

impl<'a> NodeMonitoring<'a> {
    /// Returns this node's value of one of the [shared settings](ProcessInfo::settings).
    pub fn setting(self, key: &str) -> Option<&'a str> {
        self.node.inner.monitoring.surroundings.settings.get(key).map(String::as_str)
    }

    /// Returns the cluster's problems, omitting paths that `authority` may not see. Costs two calls
    /// per member, plus O(znodes).
    pub async fn checkup(self, authority: Vec<AclId>) -> Result<Checkup, Error> {
        let status = self.node.cluster().status().await?;
        let (members, heaviest) =
            futures::join!(self.collect_facts(&status.members), self.heaviest_clients(&authority));
        let has_responded =
            |member: &&CheckedMember| !matches!(member.answer, FactsResponse::Nothing(_));
        let answered = members.iter().filter(has_responded).map(|member| member.node).collect();

        let divergence =
            check_digests(self.node.id(), &digests::compare(self.node, &members).await);
        if let Some(finding) = &divergence {
            tracing::error!("{}: {}", finding.message, finding.remedy);
        }

        let tree = self.node.local();
        let now_ms = self.node.wall_ms();
        // If this node has withdrawn, the others accept writes, and its own facts say what is
        // wrong.
        let obstacle = status.obstacle.filter(|_| self.node.withdrawn_stage().is_none());
        let zxid = tree.zxid().0;
        let curator_by_default = self.node.cluster().curator_by_default();
        let examining = blocking::run(move || {
            let tree = &tree;
            let authority = &authority[..];
            let cluster = Cluster { tree, authority, now_ms, obstacle, members };

            let mut findings = examine(&cluster);
            findings.extend(check_curator_view(&cluster, curator_by_default));
            findings.extend(divergence);
            findings.sort_by_key(|finding| finding.urgency);
            findings
        });
        let mut findings = examining.await.map_err(|_| Error::Stopping)?;
        if let Some(finding) = check_heavy_clients(&heaviest) {
            // It goes first among its equals, because it may be their cause.
            let place = findings.partition_point(|other| other.urgency < finding.urgency);
            findings.insert(place, finding);
        }
        self.node.cluster().adapt_findings(&mut findings).await;
        if let Some(namespace) = &self.node.inner.monitoring.surroundings.kubernetes_namespace {
            adapt_to_kubernetes(&mut findings, namespace);
        }

        let mode = self.node.cluster().known_mode();
        Ok(Checkup { node: self.node.id(), answered, findings, mode, zxid })
    }

    /// Returns how many problems of each kind `roost doctor` would show, excluding those that have
    /// their own metric. The map is empty unless this node is the leader.
    pub fn problems(self) -> BTreeMap<&'static str, u64> {
        if self.node.is_leading() {
            self.node.inner.monitoring.problems.lock().clone()
        } else {
            BTreeMap::new()
        }
    }

    /// Records why the last call to the incident webhook failed, or `None` if it succeeded.
    pub fn set_webhook_failure(self, reason: Option<String>) {
        *self.node.inner.monitoring.webhook_failure.lock() = reason;
    }

    /// Collects the facts that each member reports about itself.
    pub async fn members(self) -> Vec<CheckedMember> {
        self.collect_facts(&self.node.cluster().local_status().members).await
    }

    /// Returns the clients that the members have rejected recently. To stay quick during an outage,
    /// it does not ask the `unresponsive` members, or any other while this node is not ready.
    pub async fn rejected_clients(self, unresponsive: &[NodeId]) -> Vec<RejectedClient> {
        let mut rejected = self.node.inner.access.refusals.latest(self.node.wall_ms());
        if self.node.check_ready().is_err() {
            return rejected;
        }

        let members = self.node.cluster().local_status().members;
        let mut others: Vec<NodeId> = members.iter().map(|status| status.member.node).collect();
        others.retain(|node| *node != self.node.id() && !unresponsive.contains(node));
        for response in join_all(others.into_iter().map(|node| self.query_facts(node))).await {
            if let FactsResponse::Facts(facts, _) = response {
                rejected.extend(facts.refused);
            }
        }
        rejected
    }

    async fn collect_facts(self, members: &[MemberStatus]) -> Vec<CheckedMember> {
        let queries = members.iter().map(async |status| {
            let node = status.member.node;
            let (answer, round_trip_ms) = if node == self.node.id() {
                (FactsResponse::Facts(Box::new(self.local_facts()), 0), None)
            } else {
                self.query_facts_and_round_trip(node).await
            };
            (CheckedMember { node, is_voter: status.voter, lag: status.lag, answer }, round_trip_ms)
        });
        let responses = join_all(queries).await;

        // The round trips are among this node's own facts.
        let measured = responses.iter().filter_map(|(member, ms)| Some((member.node, (*ms)?)));
        let round_trips_ms = map_of(measured);
        let mut members: Vec<_> = responses.into_iter().map(|(member, _)| member).collect();
        if let Some(own) = members.iter_mut().find(|member| member.node == self.node.id())
            && let FactsResponse::Facts(facts, _) = &mut own.answer
        {
            facts.round_trips_ms = round_trips_ms;
        }
        members
    }

    /// Returns a member's facts, and the round trip to it in ms if it responded.
    ///
    /// A slow query is repeated, because it may have had to open the connection, or one of the two
    /// processes may have stalled.
    async fn query_facts_and_round_trip(self, node: NodeId) -> (FactsResponse, Option<u64>) {
        let limit_ms = round_trip_ms_max(&self.node.inner.monitoring.surroundings.settings);
        let mut shortest_ms = u64::MAX;
        let mut attempts = 0;

        loop {
            let started_ms = self.node.now_ms();
            let response = self.query_facts(node).await;
            if matches!(response, FactsResponse::Nothing(_)) {
                return (response, None);
            }

            attempts += 1;
            shortest_ms = shortest_ms.min(self.node.now_ms().saturating_sub(started_ms));
            let is_slow = limit_ms.is_some_and(|limit_ms| shortest_ms > limit_ms);
            if !is_slow || attempts == ROUND_TRIP_ATTEMPTS {
                return (response, Some(shortest_ms));
            }
        }
    }

    async fn query_facts(self, node: NodeId) -> FactsResponse {
        let ahead_ms = measure_clock_skew(self.node);
        let response =
            self.node.inner.peers.call(node, CallKind::Facts, Bytes::new(), QUERY_TIMEOUT).await;

        match response.map(|bytes| serde_json::from_slice::<Facts>(&bytes)) {
            Ok(Ok(facts)) => {
                let ahead_ms = ahead_ms(facts.wall_ms);
                FactsResponse::Facts(Box::new(facts), ahead_ms)
            }
            Ok(Err(err)) => FactsResponse::Nothing(format!("cannot decode its response: {err}")),
            Err(err) if err.is_unknown_kind() => FactsResponse::Older,
            Err(err) => FactsResponse::Nothing(err.to_string()),
        }
    }

    /// Returns this node's state and readiness, without the addresses of its listeners.
    pub fn own_status(self) -> NodeStatus {
        let node = self.node;

        // Read the index before the tree, so that it is never newer than the state.
        let applied = node.applied();
        let tree = node.local();
        let digest = tree.digest().to_string();
        let state = DigestAnswer { zxid: tree.zxid().0, digest, applied, node: node.id() };

        let mut status = NodeStatus::new(state, self.stalled_percent());
        status.not_ready = node.check_ready().err().map(|err| node.describe_unready(err));
        status.stuck = node.stuck().map(|stuck| stuck.to_string());
        status.broken_links = node.cluster().broken_links();
        status.catching_up = node.cluster().catching_up();
        status.is_full = node.is_full();
        status.blocks = tree.access().blocks().iter().count() as u64;
        status
    }

    fn local_facts(self) -> Facts {
        let ProcessInfo { settings, gauges, certificate, .. } =
            &self.node.inner.monitoring.surroundings;
        let process_gauges = gauges.as_ref().map(|gauges| gauges()).unwrap_or_default();
        let gauges = self.gauges().into_iter().chain(process_gauges);
        let gauges = gauges.map(|(name, value)| (name.to_owned(), value));

        let wall_ms = self.node.wall_ms();
        let mut copies = self.node.inner.cluster.copies.lock().clone();
        copies.retain(|_, rejection| is_recent(rejection, wall_ms));
        let round_trips_ms = self.node.inner.peers.router.round_trips_ms().into_iter();

        Facts {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            wall_ms,
            settings: settings.clone(),
            stalled_percent: self.stalled_percent(),
            // JSON cannot represent non-finite numbers, and one of them would make the whole
            // response undecodable.
            gauges: map_of(gauges.filter(|(_, value)| value.is_finite())),
            certificate: certificate.as_ref().map(|certificate| certificate()),
            refused: self.node.inner.access.refusals.latest(wall_ms),
            busy: self.busy_clients(),
            lost: self.lost_providers(),
            failure: self.node.fatal(),
            stuck: self.node.stuck().map(|stuck| stuck.to_string()),
            snapshot_failure: self.node.inner.snapshots.stats().failure,
            history_failure: self.node.inner.applier.journal.store_failure(),
            webhook_failure: self.node.inner.monitoring.webhook_failure.lock().clone(),
            copies,
            round_trips_ms: BTreeMap::new(),
            link_round_trips_ms: map_of(round_trips_ms.filter_map(|(to, ms)| Some((to, ms?)))),
            broken_links: self.node.cluster().broken_links(),
            status: Some(self.own_status()),
            old_passwords: Some(self.node.access().old_password_uses()),
            unready_ms: self.node.inner.health.vitals.unready_ms(self.node.now_ms()),
        }
    }
}

impl Node {
    /// Periodically runs a checkup while this node is the leader, to feed
    /// [`NodeMonitoring::problems`]. Never returns.
    pub async fn run_periodic_checkups(self) {
        let clock = self.inner.applier.clock.clone();
        loop {
            let started_us = clock.now_micros();
            let mut counts = BTreeMap::new();
            if self.is_leading()
                && let Ok(checkup) = self.monitoring().checkup(vec![superuser()]).await
            {
                for finding in &checkup.findings {
                    if let Some(code) = COUNTED.iter().find(|code| **code == finding.code)
                        && finding.urgency != Urgency::Notice
                    {
                        *counts.entry(*code).or_default() += 1;
                    }
                }
            }
            *self.inner.monitoring.problems.lock() = counts;

            let took = Duration::from_micros(clock.now_micros().saturating_sub(started_us));
            tokio::time::sleep(CHECKUP_INTERVAL.max(took * PAUSE_FACTOR)).await;
        }
    }
}

/// Handles another node's request for this node's facts.
pub(crate) fn serve(node: &Node) -> Result<Bytes, String> {
    serde_json::to_vec(&node.monitoring().local_facts())
        .map(Bytes::from)
        .map_err(|err| err.to_string())
}
