//! Checks the availability of the members and compares them with each other.

use std::collections::BTreeMap;

use super::links::specific_remedy;
use super::network::{check_leader_position, check_round_trips};
use super::{
    CheckedMember, Cluster, FactsResponse, Finding, RejectedClient, Urgency, about_nodes,
    describe_mismatch, format_nodes, format_time_ago,
};
use crate::types::{CatchUp, NodeId};

/// The offset at which a wall clock is reported as wrong, in ms.
const CLOCK_DIFFERENCE_MS: u64 = 1_000;
/// The number of missing log entries at which a member is reported as lagging. A healthy member
/// under load lags by a few hundred.
const LAG_ENTRIES: u64 = 10_000;
/// How long a member may be catching up before it is reported, in ms. It usually takes less.
const CATCH_UP_MS: u64 = 5_000;
/// How long a member may be unready before it is reported, in ms. A restart takes less.
const UNREADY_MS: u64 = 10_000;

const STUCK_REMEDY: &str = "restart no other node until this one works again. What to do depends on \
    the stage: docs/operations/TROUBLESHOOTING.md#a-node-is-stuck";

const TRANSFER_REMEDY: &str = "wait: writes resume when the data has arrived. Start any node that is \
    down, but restart no node and keep the leader, because that would start the transfer over. If a \
    node is not gaining, check its network and its disk: docs/operations/TROUBLESHOOTING.md#a-node-is-catching-up";
const GAINING_REMEDY: &str = "wait until it has caught up. Meanwhile, restart no node and keep the \
    leader, because that would start the transfer over: docs/operations/TROUBLESHOOTING.md#a-node-is-catching-up";
const LOSING_REMEDY: &str = "the node receives less than clients write, or cannot store it: check \
    its network and its disk, or reduce the writes: docs/operations/TROUBLESHOOTING.md#a-node-is-catching-up";

pub(super) fn examine(cluster: &Cluster<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();

    // A transfer fills its link, so the round trips say nothing about the network meanwhile.
    let is_transferring = cluster.waits_for_transfer() || cluster.catching_up().next().is_some();
    let slow_network = check_round_trips(cluster).filter(|_| !is_transferring);
    if let Some(obstacle) = &cluster.obstacle {
        // A learner's problem cannot be the reason that there is no quorum.
        let voters = || cluster.members.iter().filter(|member| member.is_voter);

        // An obstacle that quotes a command already includes its own instructions.
        let remedy = if obstacle.contains('`') {
            "follow the steps in the message"
        } else if voters().any(is_stuck) {
            STUCK_REMEDY
        } else if cluster.waits_for_transfer() {
            TRANSFER_REMEDY
        } else if let Some(remedy) = voters().find_map(connection_remedy) {
            remedy
        } else if slow_network.is_some() && is_majority_running(&cluster.members) {
            "a majority of the nodes is running, but the network between them is too slow for \
                 raft.election_ms_min and raft.election_ms_max: raise both"
        } else {
            "start the nodes that are down, or repair the network between them. If a \
                 majority of the nodes is permanently lost, restore the cluster: \
                 docs/operations/BACKUP.md#recover-from-quorum-loss"
        };
        let message = format!("the cluster cannot accept writes: {obstacle}");
        findings.push(Finding::new(Urgency::Critical, "no_writes", message, remedy));
    }

    findings.extend(slow_network);
    findings.extend(check_leader_position(cluster).filter(|_| !is_transferring));
    findings.extend(check_availability(cluster));
    findings.extend(check_catch_up(cluster));
    findings.extend(check_readiness(cluster));
    findings.extend(check_copies(cluster));
    findings.extend(check_voter_count(cluster));
    findings.extend(check_lag(&cluster.members));
    findings.extend(check_versions(cluster));
    findings.extend(check_clocks(&cluster.members));
    findings.extend(check_settings(cluster));
    findings
}

/// Describes why a member is not participating in the cluster.
struct Unavailability {
    code: &'static str,
    /// The rest of a sentence that starts with the member's name.
    description: String,
    remedy: &'static str,
}

/// Returns why `member` is unavailable, or `None` if it is not known to be.
fn unavailability(member: &CheckedMember) -> Option<Unavailability> {
    match &member.answer {
        FactsResponse::Nothing(reason) => Some(Unavailability {
            code: "node_down",
            description: format!("is not responding: {reason}"),
            remedy: specific_remedy(reason).unwrap_or(
                "fix the reported cause, or check the node's log: `journalctl -u roost`. If the \
                 node is running, check the firewall. If its machine or disk is lost, replace the \
                 node: docs/operations/OPERATIONS.md#replace-a-dead-machine",
            ),
        }),
        FactsResponse::Facts(facts, _) if facts.failure.is_none() => Some(Unavailability {
            code: "node_stuck",
            description: format!("is {}", facts.stuck.as_ref()?),
            remedy: STUCK_REMEDY,
        }),
        FactsResponse::Facts(facts, _) => Some(Unavailability {
            code: "node_failed",
            description: format!("has failed: {}", facts.failure.as_ref()?),
            remedy: "if its volume was unmounted, remount it, and the node will restart. If the data \
                 is lost, replace the node: docs/operations/OPERATIONS.md#replace-a-dead-machine",
        }),
        FactsResponse::Older => None,
    }
}

/// Returns the remedy if `member` is running, but the connection to it fails for a known cause.
fn connection_remedy(member: &CheckedMember) -> Option<&'static str> {
    match &member.answer {
        FactsResponse::Nothing(reason) => specific_remedy(reason),
        FactsResponse::Facts(..) | FactsResponse::Older => None,
    }
}

fn is_stuck(member: &CheckedMember) -> bool {
    matches!(&member.answer, FactsResponse::Facts(facts, _) if facts.stuck.is_some())
}

fn is_majority_running(members: &[CheckedMember]) -> bool {
    let voters = || members.iter().filter(|member| member.is_voter);
    voters().filter(|member| unavailability(member).is_none()).count() > voters().count() / 2
}

/// Returns the progress of `node` if it has been catching up for long enough to be reported.
fn lasting_catch_up<'a>(cluster: &'a Cluster<'_>, node: NodeId) -> Option<&'a CatchUp> {
    cluster.catching_up().find(|member| member.node == node && member.duration_ms >= CATCH_UP_MS)
}

/// Returns the progress of `member` if that explains all that is wrong with it.
fn explaining_catch_up<'a>(
    cluster: &'a Cluster<'_>,
    member: &CheckedMember,
) -> Option<&'a CatchUp> {
    let progress = lasting_catch_up(cluster, member.node)?;

    // A full link can delay the request for a member's facts until it times out. And a member that
    // has to wait for its next snapshot receives nothing, so it considers itself stuck.
    let is_waiting = progress.snapshot_bytes.is_some() && progress.snapshot_sent_bytes == 0;
    let has_other_cause = matches!(&member.answer, FactsResponse::Facts(facts, _)
        if facts.failure.is_some() || facts.stuck.is_some() && !is_waiting);
    (!has_other_cause).then_some(progress)
}

/// Reports each member that is unreachable, has failed or is stuck.
fn check_availability(cluster: &Cluster<'_>) -> Vec<Finding> {
    let members = &cluster.members;
    let voters = members.iter().filter(|member| member.is_voter).count();
    let is_catching_up = |member: &CheckedMember| lasting_catch_up(cluster, member.node).is_some();
    let is_lost =
        |member: &&CheckedMember| unavailability(member).is_some() || is_catching_up(member);
    let lost = members.iter().filter(|member| member.is_voter).filter(is_lost).count();
    // True if the quorum is already lost, or if one more failure would lose it.
    let is_quorum_at_risk = voters - lost <= voters / 2 + 1;

    let mut findings = Vec::new();
    for member in members {
        let Some(Unavailability { code, description, remedy }) = unavailability(member) else {
            continue;
        };

        // A transfer only excuses a member's silence if it gets somewhere. A link that loses large
        // packets also keeps a member behind while its heartbeats work.
        let is_silent = matches!(member.answer, FactsResponse::Nothing(_));
        let is_excused = |progress: &CatchUp| !is_silent || progress.is_gaining != Some(false);
        if explaining_catch_up(cluster, member).is_some_and(is_excused) {
            continue;
        }

        // If writes already fail, there is no point in warning about the next failure.
        let (urgency, risk) = if !member.is_voter || !is_quorum_at_risk {
            (Urgency::Warning, "")
        } else if cluster.obstacle.is_some() {
            (Urgency::Critical, "")
        } else {
            (Urgency::Critical, ". If one more voter fails, the cluster will lose its quorum")
        };
        let node = member.node;
        let message = format!("node {node} {description}{risk}");
        findings.push(Finding::new(urgency, code, message, remedy).of_nodes(vec![node]));
    }
    findings
}

/// Reports the members that stay unready for a cause that has no finding of its own.
fn check_readiness(cluster: &Cluster<'_>) -> Option<Finding> {
    let unready = cluster.reported_facts().filter_map(|(node, facts)| {
        let reason = facts.status.as_ref()?.not_ready.as_ref()?;
        let is_explained =
            cluster.obstacle.is_some() || facts.failure.is_some() || facts.stuck.is_some();
        let detail = format!("node {node} for {} s ({reason})", facts.unready_ms / 1_000);
        (!is_explained && facts.unready_ms >= UNREADY_MS).then_some((node, detail))
    });

    let remedy = "restart no other node until these are ready, and check their logs: \
        `journalctl -u roost`";
    about_nodes(Urgency::Warning, "node_unready", "members are not ready", unready, remedy)
}

/// Reports members that have different states at the same zxid. `is_equal` has the result of
/// comparing each of the others with the node `own`.
pub fn check_digests(own: NodeId, is_equal: &BTreeMap<NodeId, bool>) -> Option<Finding> {
    let (mut same, different): (Vec<NodeId>, Vec<NodeId>) =
        is_equal.keys().partition(|node| is_equal[*node]);
    if different.is_empty() {
        return None;
    }
    same.push(own);
    same.sort_unstable();

    let mut groups = [same, different];
    groups.sort_by_key(Vec::len);
    let [mut suspects, others] = groups;
    let message = format!(
        "the state of {} differs from that of {} at the same zxid, so reads may be wrong",
        format_nodes(&suspects),
        format_nodes(&others)
    );

    let repair = if suspects.len() == others.len() {
        suspects.extend(others);
        "bring back the other members, so that a majority shows which state is wrong".to_owned()
    } else {
        format!(
            "stop {}, keep the data for a bug report, and add a replacement",
            format_nodes(&suspects)
        )
    };
    let remedy =
        format!("{repair}: docs/operations/TROUBLESHOOTING.md#the-nodes-have-different-states");
    Some(Finding::new(Urgency::Critical, "diverged", message, &remedy).of_nodes(suspects))
}

/// Reports processes that were started from a copy of a member's data directory.
fn check_copies(cluster: &Cluster<'_>) -> Vec<Finding> {
    // Several nodes may have rejected a copy of the same member. Keep the most recent report.
    let mut last: BTreeMap<NodeId, &RejectedClient> = BTreeMap::new();
    for (node, refused) in cluster.reported_facts().flat_map(|(_, facts)| &facts.copies) {
        let known = last.entry(*node).or_insert(refused);
        if refused.last_ms > known.last_ms {
            *known = refused;
        }
    }

    let mut findings = Vec::new();
    for (node, refused) in last {
        let address = &refused.address;
        let when = format_time_ago(cluster.now_ms, refused.last_ms);
        let message =
            format!("a copy of node {node} was started at {address} ({when}) and was rejected");
        let remedy = "delete the copy. To add a node, start it with an empty data directory and a new node.id, and run `roost join`";
        findings.push(Finding::new(Urgency::Warning, "copy", message, remedy).of_nodes(vec![node]));
    }
    findings
}

/// Reports a single voter or an even number of voters, which tolerates fewer failures than an
/// operator might expect.
fn check_voter_count(cluster: &Cluster<'_>) -> Option<Finding> {
    let voters = cluster.members.iter().filter(|member| member.is_voter).count();
    let message = match voters {
        1 => "the cluster has one voter: if that node fails, the cluster is unavailable".to_owned(),
        n if n > 0 && n % 2 == 0 => format!(
            "the cluster has {n} voters, which tolerate no more failures than {} would",
            n - 1
        ),
        _ => return None,
    };

    let remedy =
        "run three or five voters: docs/operations/OPERATIONS.md#add-remove-and-move-nodes";
    Some(Finding::new(Urgency::Notice, "voters", message, remedy))
}

/// Reports each member that is catching up.
fn check_catch_up(cluster: &Cluster<'_>) -> Vec<Finding> {
    let to_finding = |progress: &CatchUp| {
        let remedy =
            if progress.is_gaining == Some(false) { LOSING_REMEDY } else { GAINING_REMEDY };
        Finding::new(Urgency::Warning, "catching_up", progress.to_string(), remedy)
            .of_nodes(vec![progress.node])
    };

    let members = cluster.members.iter();
    members.filter_map(|member| explaining_catch_up(cluster, member)).map(to_finding).collect()
}

/// Reports reachable members whose log is far behind the leader's.
fn check_lag(members: &[CheckedMember]) -> Option<Finding> {
    let is_behind = |member: &&CheckedMember| member.lag.is_some_and(|lag| lag >= LAG_ENTRIES);
    let behind: Vec<&CheckedMember> = members
        .iter()
        .filter(is_behind)
        .filter(|member| !matches!(member.answer, FactsResponse::Nothing(_)))
        .collect();
    let max_lag = behind.iter().filter_map(|member| member.lag).max()?;

    let nodes: Vec<NodeId> = behind.iter().map(|member| member.node).collect();
    let message =
        format!("replication to {} is up to {max_lag} log entries behind", format_nodes(&nodes));
    let remedy = "if the lag keeps growing, check these nodes for a slow disk or network";
    Some(Finding::new(Urgency::Warning, "lag", message, remedy).of_nodes(nodes))
}

/// Reports members that run different versions of roost.
fn check_versions(cluster: &Cluster<'_>) -> Option<Finding> {
    let version = |member: &CheckedMember| match &member.answer {
        FactsResponse::Facts(facts, _) => Some((member.node, facts.version.clone())),
        FactsResponse::Older => Some((member.node, "an older version".to_owned())),
        FactsResponse::Nothing(_) => None,
    };
    let (groups, nodes) = describe_mismatch(cluster.members.iter().filter_map(version))?;

    let message = format!("the nodes run different versions: {groups}");
    let remedy =
        "finish the rolling upgrade: new features are enabled once every node supports them";
    Some(Finding::new(Urgency::Warning, "versions", message, remedy).of_nodes(nodes))
}

/// Reports members whose wall clock deviates from the median.
fn check_clocks(members: &[CheckedMember]) -> Option<Finding> {
    let mut ahead: Vec<(i64, NodeId)> = members
        .iter()
        .filter_map(|member| match &member.answer {
            FactsResponse::Facts(_, ahead_ms) => Some((*ahead_ms, member.node)),
            _ => None,
        })
        .collect();
    ahead.sort_unstable();

    // Assume that most clocks are correct, and use the median as the reference.
    let median_ms = ahead.get(ahead.len() / 2)?.0;
    let offsets = ahead.iter().map(|(ahead_ms, node)| (ahead_ms.saturating_sub(median_ms), *node));
    let skewed = offsets.filter(|(offset_ms, _)| offset_ms.unsigned_abs() >= CLOCK_DIFFERENCE_MS);
    let nodes = skewed.map(|(offset_ms, node)| {
        let seconds = offset_ms.unsigned_abs() / 1_000;
        let direction = if offset_ms > 0 { "ahead" } else { "behind" };
        (node, format!("node {node} is {seconds} s {direction}"))
    });

    let remedy = "run a time service such as chrony on all nodes. Until then, timestamps in znodes and in \
         the audit log will be wrong";
    about_nodes(Urgency::Warning, "clocks", "system clocks are out of sync", nodes, remedy)
}

/// Reports each setting that should match on all nodes but does not.
fn check_settings(cluster: &Cluster<'_>) -> Vec<Finding> {
    let mut by_key: BTreeMap<&str, Vec<(NodeId, String)>> = BTreeMap::new();
    for (node, facts) in cluster.reported_facts() {
        for (key, value) in &facts.settings {
            by_key.entry(key).or_default().push((node, value.clone()));
        }
    }

    let mut findings = Vec::new();
    for (key, values) in by_key {
        let Some((groups, nodes)) = describe_mismatch(values.into_iter()) else { continue };
        let message = format!("{key} differs: {groups}");
        let remedy =
            "set the same value in the configuration of every node, then do a rolling restart";
        findings.push(Finding::new(Urgency::Warning, "settings", message, remedy).of_nodes(nodes));
    }
    findings
}
