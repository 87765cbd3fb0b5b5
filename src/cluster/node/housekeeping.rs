//! The leader's periodic duties, which run in sequence on every tick:
//!
//! - create the first administrator of a new cluster, if one is configured,
//! - expire timed-out sessions ([`expiry`]) and re-examine suspect ones ([`protection`]),
//! - delete container and TTL znodes that are due,
//! - keep `/zookeeper/config` in sync with the membership,
//! - log exceeded quotas.
//!
//! Every node runs this loop, but [`ExpiryGate`] lets only a leader with a quorum act. Whenever the
//! deadlines cannot be trusted (after a leader change, a process pause or a loss of quorum), they
//! are extended first. The duties run all the same, because every tick may be such a tick.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use roost_core::limits::{CLOCK_UNWRITTEN_MS_MAX, REAPS_PER_TICK_MAX};
use roost_core::session::{Decision, ExpiryGate, Observation};
use roost_core::tree::Quota;
use roost_core::types::{MemberStatus, Op, ZnodePath};

use super::Node;
use super::access::founder;
use super::instances::overrides::drain;
use super::sessions::{expiry, protection};
use super::time::{ClusterTime, MonotonicTime};
use super::writing::propose::{Concern, Proposer, leading_term};
use crate::raft::Consensus;
use crate::watchdog::Stage;

/// How often the leader checks suspect sessions, in milliseconds.
const SUSPECTS_INTERVAL_MS: u64 = 500;
/// How often a leader that is waiting for its quorum checks for it. In a cluster that keeps
/// stalling, the quorum may be gone again before the next tick.
const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs the housekeeping loop. `empty_ms` is how long an empty container znode survives.
pub(super) async fn run(node: Node, tick: Duration, check_interval: Duration, empty_ms: u64) {
    let consensus = node.consensus();
    let deadlines = &node.inner.applier.deadlines;
    let tick_ms = tick.as_millis() as u64;
    // A tick that is late by a whole interval means that the process was paused.
    let mut gate = ExpiryGate::new(2 * tick_ms, node.cluster().lease_ms());

    let check_interval_ms = check_interval.as_millis() as u64;
    let mut next_check = MonotonicTime::ZERO;
    let mut next_suspects = MonotonicTime::ZERO;
    let mut over_quota = BTreeSet::new();
    let mut suspects = String::new();
    let mut awaits_quorum = false;

    // Deadlines are multiples of the tick. Aligning the sleep to the tick checks the queue right
    // when they pass.
    let next_tick = || Duration::from_millis(node.monotonic_time().ms_until_next_multiple(tick_ms));
    loop {
        let _work = node.inner.watchdog.work(Stage::Expiring).begin();
        tokio::time::sleep(if awaits_quorum { QUORUM_POLL_INTERVAL } else { next_tick() }).await;
        let now = node.monotonic_time();
        let observation = Observation {
            now_ms: now.as_monotonic_ms(),
            leading_term: leading_term(&node),
            quorum_ack_age_ms: consensus.quorum_ack_age_ms(),
        };

        if let Some(age_ms) = observation.quorum_ack_age_ms {
            deadlines.record_quorum(now, age_ms);
        }

        let decision = gate.tick(observation);
        awaits_quorum = decision == Decision::Wait && node.leadership().leader == Some(node.id());
        match decision {
            Decision::Wait => continue,
            Decision::Restart => {
                // The gate returns `Restart` only on a leader.
                let Some(term) = observation.leading_term else { continue };
                tracing::info!(term, "this node became the leader: resetting all session timeouts");
                deadlines.restart_all(now, term);
                node.inner.applier.counters.restarts.fetch_add(1, Ordering::Relaxed);
            }
            Decision::Resume(paused_ms) => {
                tracing::info!(
                    paused_ms,
                    "this node was paused: the pause does not count toward session timeouts"
                );
                deadlines.excuse_own_pause(now, paused_ms);
            }
            Decision::Expire => {}
        }

        founder::propose_bootstrap(&node);
        expiry::expire_sessions(&node, now, observation.leading_term);
        expiry::request_liveness_checks(&node, now);

        if now >= next_check {
            next_check = now + check_interval_ms;
            delete_due(&node, empty_ms);
            sync_zk_config(&node, consensus);
        }

        report_quotas(&node, &mut over_quota);
        if now >= next_suspects {
            next_suspects = now + SUSPECTS_INTERVAL_MS;
            suspects = protection::check_suspects(&node, &suspects, now);
        }
    }
}

/// Deletes container and TTL znodes that are due.
///
/// While anything is still waiting on the cluster clock, this also writes the clock to the log
/// periodically, because the next leader resumes from the last written value.
fn delete_due(node: &Node, container_empty_ms: u64) {
    let Some(proposer) = Proposer::new(node, Concern::Deadlines) else { return };

    let root = node.local();
    let now = node.cluster_time();
    let due = root.reapable(now.as_cluster_ms(), container_empty_ms, REAPS_PER_TICK_MAX);
    let (drained, paths) = drain::split_due_drains(&root, due);
    for op in drained {
        proposer.propose_as_super(op);
    }

    let unwritten_ms = now.ms_since(ClusterTime::last_applied(&root));
    let needs_clock = root.next_due_ms(container_empty_ms).is_some() || root.suspect_count() > 0;
    let is_behind = needs_clock && unwritten_ms >= CLOCK_UNWRITTEN_MS_MAX;
    if !paths.is_empty() || is_behind {
        // With no paths, this only advances the clock, which every batch carries.
        proposer.propose(Op::Reap { paths });
    }
}

/// Updates `/zookeeper/config` if it no longer matches the membership.
fn sync_zk_config(node: &Node, consensus: &Consensus) {
    let Some(proposer) = Proposer::new(node, Concern::Members) else { return };

    let with_addresses = node.monitoring().setting("zk.publish_addresses") != Some("false");
    let lines = render_zk_config(&consensus.status().members, with_addresses);
    if !node.local().shows_members(&lines) {
        proposer.propose(Op::SetMembers { lines });
    }
}

/// Renders the contents of `/zookeeper/config` in ZooKeeper's format, with one line per member:
/// `server.<id>=<host>:<port>:<port>:participant|observer[;<client host>:<client port>]`.
///
/// Clients connect to the client addresses, so if those are included, the result is empty until
/// every member's is known.
fn render_zk_config(members: &[MemberStatus], with_addresses: bool) -> String {
    let lines = members.iter().map(|status| zk_config_line(status, with_addresses));
    lines.collect::<Option<String>>().unwrap_or_default()
}

/// Renders one member's line of `/zookeeper/config`, or returns `None` if an address is missing.
fn zk_config_line(status: &MemberStatus, with_address: bool) -> Option<String> {
    let client_part = if with_address {
        format!(";{}", status.member.zk_addr.as_deref()?)
    } else {
        String::new()
    };

    // ZooKeeper has separate quorum and election ports, and its Java client rejects a line in which
    // they are equal. roost uses one port for both, so the HTTP port stands in for the second.
    // `reconfig` accepts this form too.
    let (_, port) = status.member.http_addr.rsplit_once(':')?;

    let role = if status.voter { "participant" } else { "observer" };
    let node = status.member.node;
    let peer_addr = &status.member.peer_addr;
    Some(format!("server.{node}={peer_addr}:{port}:{role}{client_part}\n"))
}

/// Logs a warning when a subtree starts to exceed its quota. `reported` holds the paths that have
/// already been logged.
fn report_quotas(node: &Node, reported: &mut BTreeSet<ZnodePath>) {
    let root = node.local();
    reported.retain(|path| root.quota(path).is_some_and(Quota::is_exceeded));

    for (path, quota) in root.quotas().filter(|(_, quota)| quota.is_exceeded()) {
        if reported.insert(path.clone()) {
            let Quota { znodes, bytes, limits } = quota;
            tracing::warn!(%path, znodes, bytes, ?limits, "the subtree exceeds its quota: delete znodes or raise the quota");
        }
    }
}

#[cfg(test)]
mod tests {
    use roost_core::types::{Member, MemberStatus};

    use super::render_zk_config;

    fn member(node: u64, zk_addr: Option<&str>, voter: bool) -> MemberStatus {
        let member = Member {
            node,
            peer_addr: format!("h{node}:7000"),
            http_addr: format!("h{node}:8000"),
            zk_addr: zk_addr.map(str::to_owned),
        };
        MemberStatus { member, voter, matched: None, lag: None }
    }

    #[test]
    fn zk_config_lists_all_members_or_none() {
        let known = [member(1, Some("a:2181"), true), member(2, Some("[::1]:2182"), false)];
        let expected = "server.1=h1:7000:8000:participant;a:2181\n\
                        server.2=h2:7000:8000:observer;[::1]:2182\n";
        assert_eq!(render_zk_config(&known, true), expected);

        let expected = "server.1=h1:7000:8000:participant\nserver.2=h2:7000:8000:observer\n";
        assert_eq!(render_zk_config(&known, false), expected);

        let [first, second] = known;
        assert_eq!(render_zk_config(&[first, member(3, None, true), second], true), "");
        assert_eq!(render_zk_config(&[], true), "");
    }
}
