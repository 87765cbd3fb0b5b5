//! Decides whether a node can be restarted now without interrupting writes.

use std::collections::BTreeSet;

use roost_core::checkup::{LinkReports, between_running_nodes, describe_link};
use roost_core::types::{BrokenLink, NodeId};

/// A node that lags by more log entries than this does not count towards the quorum.
const LAG_MAX: u64 = 1_000;

/// The state of a voter, as far as it matters for restarting another node.
#[derive(Clone, Debug)]
pub(crate) struct Voter {
    pub(crate) node: NodeId,
    /// The number of log entries by which the voter lags behind the leader.
    pub(crate) lag: Option<u64>,
    pub(crate) is_reachable: bool,
    /// The stage at which the voter has stopped making progress, if it has.
    pub(crate) stuck: Option<String>,
    /// Why the voter could not acknowledge a write now although it works, if it could not.
    pub(crate) delay: Option<String>,
}

impl Voter {
    /// Describes why the voter does not work, if it does not.
    fn failure(&self) -> Option<String> {
        let Voter { node, is_reachable, stuck, .. } = self;
        if !is_reachable {
            return Some(format!("node {node} is not responding"));
        }
        stuck.as_ref().map(|stuck| format!("node {node} is {stuck}"))
    }

    /// Describes why the voter's log cannot be counted on, if it cannot.
    fn lag_problem(&self) -> Option<String> {
        let Voter { node, lag, delay, .. } = self;
        match lag {
            None => Some(format!("the replication lag of node {node} is unknown")),
            Some(lag) if *lag > LAG_MAX => Some(format!("node {node} is {lag} log entries behind")),
            Some(_) => delay.clone(),
        }
    }
}

/// Checks that `node` can be restarted, and describes the quorum that remains meanwhile. Fails with
/// the reason if it should not be restarted now.
///
/// `obstacle` is the reason that the cluster is rejecting writes, if it is.
pub(crate) fn check_restart(
    node: NodeId,
    voters: &[Voter],
    obstacle: Option<&str>,
) -> Result<String, String> {
    let (own, others): (Vec<&Voter>, Vec<&Voter>) =
        voters.iter().partition(|voter| voter.node == node);

    // A stuck node cannot tell whether writes succeed or how far the others are. They already do
    // without it, though, so it only matters that they are running.
    let is_stuck = own.iter().any(|voter| voter.stuck.is_some());
    if let Some(obstacle) = obstacle.filter(|_| !is_stuck) {
        return Err(format!("the cluster is not accepting writes: {obstacle}"));
    }
    if own.is_empty() {
        return Ok("it is not a voter".to_owned());
    }

    let problem = |voter: &&Voter| {
        if is_stuck { voter.failure() } else { voter.failure().or_else(|| voter.lag_problem()) }
    };
    let problems: Vec<String> = others.iter().filter_map(problem).collect();
    let left = others.len() - problems.len();
    let majority = voters.len() / 2 + 1;
    if left >= majority {
        return Ok(format!("{left} of {} voters remain", voters.len()));
    }

    let count = voters.len();
    let shortfall =
        format!("{left} of {count} voters would remain, but a quorum requires {majority}");
    Err(problems.into_iter().chain([shortfall]).collect::<Vec<_>>().join(", "))
}

/// Fails with the reason if `node` relays connections that no other member could relay.
pub(crate) fn check_relaying(node: NodeId, links: &LinkReports) -> Result<(), String> {
    for (from, link) in between_running_nodes(links) {
        let is_relay = link.relays.as_ref().is_some_and(|relays| relays.contains(&node));
        if is_relay && !reachable_without(node, from, links).contains(&link.to) {
            let to = link.to;
            return Err(format!("node {from} can only reach node {to} through this node"));
        }
    }
    Ok(())
}

/// Fails if the other `voters` could not form a quorum without `node`, because they cannot reach
/// each other.
pub(crate) fn check_connected(
    node: NodeId,
    voters: &[Voter],
    links: &LinkReports,
) -> Result<(), String> {
    let running = voters.iter().map(|voter| voter.node).filter(|id| links.contains_key(id));
    let others: Vec<NodeId> = running.filter(|id| *id != node).collect();
    let reaches = |from: NodeId, to: NodeId| reachable_without(node, from, links).contains(&to);
    let has_quorum = |first: &NodeId| {
        let connected = others.iter().filter(|it| reaches(*first, **it) && reaches(**it, *first));
        connected.count() > voters.len() / 2
    };

    let is_between_others = |(from, link): &(NodeId, &BrokenLink)| *from != node && link.to != node;
    match between_running_nodes(links).find(is_between_others) {
        Some((from, link)) if !others.iter().any(has_quorum) => {
            Err(format!("the other voters could not form a quorum: {}", describe_link(from, link)))
        }
        _ => Ok(()),
    }
}

/// Returns the running members that `start` could reach if `stopped` were down.
fn reachable_without(stopped: NodeId, start: NodeId, links: &LinkReports) -> BTreeSet<NodeId> {
    let mut reached = BTreeSet::from([start]);
    let mut pending = vec![start];

    while let Some(from) = pending.pop() {
        for to in links.keys().copied().filter(|to| *to != stopped) {
            // A broken link still works if the other node opens the connections.
            let broken = links[&from].iter().find(|link| link.to == to);
            let works = broken.is_none_or(|link| link.relays.as_ref().is_some_and(Vec::is_empty));
            if works && reached.insert(to) {
                pending.push(to);
            }
        }
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relay_can_restart_only_if_another_node_could_take_over() {
        let through_2 = |to| vec![BrokenLink::new(to, String::new(), Some(vec![2]))];
        let mut links = LinkReports::from([(1, through_2(3)), (2, vec![]), (3, through_2(1))]);
        assert_eq!(
            check_relaying(2, &links).unwrap_err(),
            "node 1 can only reach node 3 through this node"
        );
        assert_eq!((check_relaying(1, &links), check_relaying(3, &links)), (Ok(()), Ok(())));

        links.insert(4, Vec::new());
        assert_eq!(check_relaying(2, &links), Ok(()));
    }

    fn voter(node: NodeId, lag: u64) -> Voter {
        Voter { node, lag: Some(lag), is_reachable: true, stuck: None, delay: None }
    }

    #[test]
    fn node_can_restart_if_the_others_form_a_quorum() {
        let all = [voter(1, 0), voter(2, 3), voter(3, 0)];
        assert_eq!(check_restart(1, &all, None).unwrap(), "2 of 3 voters remain");
        assert_eq!(check_restart(9, &all, None).unwrap(), "it is not a voter");
        assert!(check_restart(1, &all, Some("no leader")).unwrap_err().contains("no leader"));

        let short = "0 of 1 voters would remain, but a quorum requires 1";
        assert_eq!(check_restart(1, &all[..1], None).unwrap_err(), short);
    }

    #[test]
    fn a_stuck_voter_does_not_count_although_it_has_no_lag() {
        let stuck = Voter { stuck: Some("stuck syncing".to_owned()), ..voter(2, 0) };
        let all = [voter(1, 0), stuck, voter(3, 0)];

        assert!(check_restart(1, &all, None).unwrap_err().starts_with("node 2 is stuck syncing, "));
        for obstacle in [None, Some("node 2 is stuck")] {
            assert_eq!(check_restart(2, &all, obstacle).unwrap(), "2 of 3 voters remain");
        }
    }

    #[test]
    fn a_voter_that_lacks_a_few_large_entries_does_not_count() {
        let slow = Voter { delay: Some("node 3 is catching up".to_owned()), ..voter(3, 80) };
        let all = [voter(1, 0), voter(2, 0), slow];

        assert!(check_restart(2, &all, None).unwrap_err().starts_with("node 3 is catching up, "));
        assert_eq!(check_restart(3, &all, None).unwrap(), "2 of 3 voters remain");
    }

    #[test]
    fn the_remaining_voters_must_reach_each_other() {
        let voters = [voter(1, 0), voter(2, 0), voter(3, 0)];
        let expired = BrokenLink::new(3, "the certificate has expired".to_owned(), None);
        let links = LinkReports::from([(1, Vec::new()), (2, vec![expired]), (3, Vec::new())]);

        assert!(check_connected(1, &voters, &links).unwrap_err().contains("has expired"));
        assert_eq!([2, 3].map(|node| check_connected(node, &voters, &links)), [Ok(()), Ok(())]);
    }

    #[test]
    fn error_names_what_prevents_the_restart() {
        let dead = Voter { is_reachable: false, ..voter(2, 0) };
        let all = [voter(1, 0), dead, voter(3, 5_000)];

        assert_eq!(
            check_restart(1, &all, None).unwrap_err(),
            "node 2 is not responding, node 3 is 5000 log entries behind, 0 of 3 voters would remain, but a quorum requires 2"
        );
        assert!(
            check_restart(2, &all, None).unwrap_err().contains("node 3 is 5000 log entries behind")
        );

        let five = [voter(1, 0), voter(2, 0), voter(3, 0), voter(4, 0), voter(5, 5_000)];
        assert_eq!(check_restart(1, &five, None).unwrap(), "3 of 5 voters remain");
    }
}
