//! Carries the remaining time of sessions over to the next leader, so that leader changes do not
//! keep a dead session alive. None of this goes through the log.
//!
//! A new leader first gives every session its full timeout, which is always safe. It then collects
//! what the voters know, and shortens the deadlines accordingly:
//!
//! - After a leadership transfer, the previous leader hands over all of its deadlines. It can no
//!   longer confirm a heartbeat by then, so they are final.
//! - For the case of a crash, the leader keeps *publishing* the [limits](roost_core::session) of
//!   the overdue sessions to the voters, which hold them in memory. A healthy session is not on
//!   that list, and costs nothing. A voter deducts the time for which it has had the list, so that
//!   elections count too.
//!
//! # Why no session expires early
//!
//! Before the leader confirms a heartbeat of a session that may be on a published list, it
//! *withdraws* the session from a quorum. The next leader only trusts an entry that a whole quorum
//! still has, and the two quorums overlap. A voter that has restarted, or runs an older version,
//! has no entries, so it can only make a session live longer.
//!
//! A list is discarded if that argument may not hold: when the membership has changed, or when
//! there has been a leader in between that did not collect it and so may not know about
//! withdrawals. With [`Feature::SessionLimits`], every leader knows about them. The risk is then
//! only that a voter has restarted since a withdrawal, and accepted a list from a deposed leader.
//! That cannot happen to a process that has been a leader itself, so it keeps its list.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use roost_core::session::{COUNTED_OUTAGE_MS, OUTAGE_ALLOWANCE_MS};
use roost_core::types::{Feature, NodeId, SessionId, Zxid};

use crate::node::time::MonotonicTime;
use crate::node::writing::propose::leading_term;
use crate::node::{Node, NodeSessions};
use crate::peer::CallKind;
use crate::raft::Leadership;

const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);
/// How soon a call is repeated that has not reached enough voters. One that has just returned may
/// have to elect the next leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The most that a voter deducts for one leader change, in milliseconds. The leader may have worked
/// until its next list was due.
const DEDUCTED_MS_MAX: u64 = PUBLISH_INTERVAL.as_millis() as u64 + COUNTED_OUTAGE_MS;
/// How often a new leader checks whether it is ready for the next step.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for the other voters once a quorum has responded.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(100);

/// A leader's term, and the number of one of its messages.
type MessageId = (u64, u64);

/// Sessions with their remaining time, as a leader worked it out in the state at `zxid`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct SessionList {
    zxid: Zxid,
    /// The log index of that leader's membership.
    membership: Option<u64>,
    remaining_ms: BTreeMap<SessionId, u32>,
}

/// A leader's message to the voters, including itself.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct OverdueCall {
    id: MessageId,
    action: Action,
}

#[derive(Clone, Serialize, Deserialize)]
enum Action {
    /// Replaces the list.
    Publish(SessionList),
    Withdraw(Vec<SessionId>),
    /// Asks for what the voter knows. The last leader that committed anything had `previous_term`.
    Collect {
        previous_term: u64,
    },
}

/// A voter's response. It is empty except for [`Action::Collect`].
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct OverdueResponse {
    published: SessionList,
    /// Set by the previous leader, if it has only just stopped leading.
    handed_over: Option<SessionList>,
}

#[derive(Default)]
pub(crate) struct OverdueState {
    stored: Mutex<StoredList>,
    /// Lock order: `published` before the applier's `deadlines`.
    published: Mutex<PublishedSessions>,
}

/// A voter's copy of the list.
#[derive(Default)]
struct StoredList {
    list: SessionList,
    /// The term of the leader that sent the list.
    published_in: u64,
    /// The latest term whose leader is known to withdraw sessions from this list.
    maintained_in: u64,
    /// The latest message so far. A list that was sent before it may contain withdrawn sessions.
    latest: MessageId,
    /// The time to which the list's remaining times refer.
    updated_at: MonotonicTime,
    /// Whether this process has been a leader with [`Feature::SessionLimits`].
    has_led: bool,
}

impl StoredList {
    /// Deducts the time that it took to elect the leader of `term`, unless that has been done.
    fn deduct_election(&mut self, term: u64, now: MonotonicTime) {
        if term <= self.maintained_in {
            return;
        }

        let elapsed_ms = now.ms_since(self.updated_at).min(DEDUCTED_MS_MAX) as u32;
        for remaining_ms in self.list.remaining_ms.values_mut() {
            *remaining_ms = remaining_ms.saturating_sub(elapsed_ms);
        }
        self.updated_at = now;
    }

    /// Carries out `call`, and returns the list if the call asks for it. Returns `None` if the call
    /// has been overtaken and must not count as acknowledged.
    fn handle(
        &mut self,
        OverdueCall { id, action }: OverdueCall,
        now: MonotonicTime,
    ) -> Option<SessionList> {
        let is_overtaken = id < self.latest;
        self.latest = self.latest.max(id);

        match action {
            Action::Publish(_) if is_overtaken => return None,
            Action::Publish(list) => {
                self.list = list;
                self.updated_at = now;
                self.published_in = id.0;
                self.maintained_in = id.0;
            }
            Action::Withdraw(sessions) => {
                for session in sessions {
                    self.list.remaining_ms.remove(&session);
                }
            }
            Action::Collect { previous_term } => {
                if self.maintained_in < previous_term && !self.has_led {
                    self.list = SessionList::default();
                }
                self.maintained_in = self.maintained_in.max(id.0);
                return Some(self.list.clone());
            }
        }
        Some(SessionList::default())
    }
}

/// The leader's record of the sessions that a quorum may still have on its lists.
#[derive(Default)]
struct PublishedSessions {
    last_number: u64,
    /// The term in which a quorum has accepted a list from this node. In any other term, the voters
    /// may have a predecessor's list, with any session on it.
    settled_in: Option<u64>,
    /// Each session, with the number of the last message that contained it.
    sessions: BTreeMap<SessionId, u64>,
}

impl PublishedSessions {
    fn next_call(&mut self, term: u64, action: Action) -> OverdueCall {
        self.last_number += 1;
        OverdueCall { id: (term, self.last_number), action }
    }
}

/// Handles a call from the leader.
pub(crate) fn serve(node: &Node, call: OverdueCall) -> Option<OverdueResponse> {
    let handed_over = match call.action {
        Action::Collect { previous_term } => hand_over(node, previous_term),
        _ => None,
    };

    let mut stored = node.inner.sessions.overdue.stored.lock();
    let now = node.monotonic_time();
    if matches!(call.action, Action::Collect { .. }) && node.local().has(Feature::SessionLimits) {
        stored.deduct_election(call.id.0, now);
    }
    let published = stored.handle(call, now)?;
    Some(OverdueResponse { published, handed_over })
}

/// Returns this node's deadlines if it was the leader of `term` until a moment ago. After a longer
/// gap, clients may need their full timeout to find the new leader.
fn hand_over(node: &Node, term: u64) -> Option<SessionList> {
    let zxid = node.local().zxid();
    let remaining_ms = node.inner.applier.deadlines.hand_over(term, node.cluster().lease_ms())?;
    Some(SessionList { zxid, membership: None, remaining_ms })
}

impl NodeSessions<'_> {
    /// Waits until the next leader has collected this node's deadlines, if this node has just
    /// handed over the leadership. Call this before the node stops.
    pub async fn hand_over_deadlines(self) {
        let node = self.node;
        let Some((term, valid_until)) = node.inner.applier.deadlines.last_valid() else {
            return;
        };

        // The successor's first message collects the deadlines, and its second one publishes a
        // list.
        let is_done = || node.inner.sessions.overdue.stored.lock().published_in > term;
        let deadline = valid_until + node.cluster().lease_ms();
        while !node.is_leading() && !is_done() && node.monotonic_time() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Sends `call` to all voters. Returns the responses once a quorum has sent one, and the others
/// have had `patience` more. Returns `None` if there is no such quorum.
async fn call_quorum(
    node: &Node,
    call: &OverdueCall,
    patience: Duration,
) -> Option<Vec<OverdueResponse>> {
    let voters = node.consensus().voters();
    let mut calls: FuturesUnordered<_> =
        voters.iter().map(|id| call_voter(node, *id, call)).collect();

    let mut responses = Vec::new();
    while responses.len() <= voters.len() / 2 {
        responses.extend(calls.next().await?);
    }

    if !patience.is_zero() {
        let stragglers = async {
            while let Some(response) = calls.next().await {
                responses.extend(response);
            }
        };
        let _ = tokio::time::timeout(patience, stragglers).await;
    }
    Some(responses)
}

async fn call_voter(node: &Node, voter: NodeId, call: &OverdueCall) -> Option<OverdueResponse> {
    if voter == node.id() {
        return serve(node, call.clone());
    }

    match node.inner.peers.query(voter, CallKind::Overdue, call, node.consensus().lease()).await {
        Ok(response) => response,
        // An older version has no list.
        Err(err) => err.is_unknown_kind().then(OverdueResponse::default),
    }
}

/// Withdraws `sessions`, whose heartbeats the leader has just recorded, from the published lists.
/// Returns whether those heartbeats may be confirmed.
pub(super) async fn withdraw(node: &Node, sessions: &[SessionId]) -> bool {
    let Leadership { term, leader } = node.leadership();
    if leader != Some(node.id()) {
        return false;
    }

    let published = &node.inner.sessions.overdue.published;
    let call = {
        let mut published = published.lock();
        let is_settled = published.settled_in == Some(term);
        let may_be_listed =
            |session: &SessionId| !is_settled || published.sessions.contains_key(session);
        let listed: Vec<SessionId> = sessions.iter().copied().filter(may_be_listed).collect();
        if listed.is_empty() {
            return true;
        }
        published.next_call(term, Action::Withdraw(listed))
    };

    // The sessions stay in the record until a quorum has accepted a list without them. Boxing this
    // rare step keeps the future of a report small.
    Box::pin(call_quorum(node, &call, Duration::ZERO)).await.is_some()
}

/// Inherits and publishes the overdue sessions whenever this node is the leader.
pub(super) async fn run(node: Node) {
    let mut leadership = node.consensus().leadership();
    loop {
        let Leadership { term, leader } = *leadership.borrow_and_update();
        let leading = async {
            if leader != Some(node.id()) {
                return std::future::pending().await;
            }

            while leading_term(&node) != Some(term) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }

            let mut started = Instant::now();
            inherit(&node, term).await;
            loop {
                // After a pause, the times are outdated. Publishing them would keep the voters from
                // deducting the pause, if they are about to elect another leader.
                if started.elapsed() > Duration::from_millis(COUNTED_OUTAGE_MS) {
                    wait_for_valid_deadlines(&node).await;
                }

                started = Instant::now();
                let is_complete = publish(&node, term).await;
                let interval = if is_complete { PUBLISH_INTERVAL } else { RETRY_INTERVAL };
                tokio::time::sleep_until(started + interval).await;
            }
        };

        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return },
            () = leading => {}
        }
    }
}

/// Waits for the next tick at which sessions are able to expire.
async fn wait_for_valid_deadlines(node: &Node) {
    let last_valid = || node.inner.applier.deadlines.last_valid();
    let outdated = last_valid();
    while last_valid() == outdated {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Collects what earlier leaders knew, and applies it once this leader has restarted the deadlines.
/// This node must have applied an entry of `term`.
async fn inherit(node: &Node, term: u64) {
    let applier = &node.inner.applier;
    let collect = Action::Collect { previous_term: applier.previous_term() };
    let call = node.inner.sessions.overdue.published.lock().next_call(term, collect);
    let quorum = node.consensus().voters().len() / 2 + 1;
    let (membership, _) = node.consensus().own_membership();

    // Giving up would replace the voters' lists with one in which every session starts over.
    let responses = loop {
        match call_quorum(node, &call, STRAGGLER_TIMEOUT).await {
            Some(responses) => break responses,
            None => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    };
    let collected_at = node.monotonic_time();

    while applier.deadlines.last_valid().is_none_or(|(valid_in, _)| valid_in != term) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if node.consensus().own_membership().0 != membership {
        return;
    }

    // Earlier versions publish deadlines, which leave a client no time to find this leader.
    let has_limits = node.local().has(Feature::SessionLimits);
    let allowance_ms = if has_limits { 0 } else { OUTAGE_ALLOWANCE_MS };
    let limits = merge(&responses, quorum, membership);

    let age_ms = deductible_ms(node, collected_at);
    let now = node.monotonic_time();
    let handed_over = responses.iter().find_map(|response| response.handed_over.as_ref());
    let limits = limits.into_iter().map(|(session, (remaining_ms, zxid))| {
        (session, remaining_ms.saturating_sub(age_ms).saturating_add(allowance_ms), zxid)
    });
    applier.deadlines.inherit(handed_over.map(|list| (&list.remaining_ms, list.zxid)), limits, now);
}

/// Returns what to deduct from remaining times that were worked out at `then`. That is usually less
/// than a tick, but would add up over many leader changes. A long time may have been an outage.
fn deductible_ms(node: &Node, then: MonotonicTime) -> u32 {
    let age_ms = node.monotonic_time().ms_since(then);
    let counts = age_ms <= COUNTED_OUTAGE_MS && node.local().has(Feature::SessionLimits);
    if counts { age_ms as u32 } else { 0 }
}

/// Returns the overdue sessions, with the time that they have left now.
fn overdue_sessions(node: &Node) -> Vec<(SessionId, u32)> {
    let (mut overdue, last_tick) = node.inner.applier.deadlines.overdue();

    let age_ms = last_tick.map_or(0, |last_tick| deductible_ms(node, last_tick));
    for (_, remaining_ms) in &mut overdue {
        *remaining_ms = remaining_ms.saturating_sub(age_ms);
    }
    overdue
}

/// Returns the time that each session has left according to a quorum of the published lists, and
/// the oldest state that this is based on.
fn merge(
    responses: &[OverdueResponse],
    quorum: usize,
    membership: Option<u64>,
) -> BTreeMap<SessionId, (u32, Zxid)> {
    let published = responses.iter().map(|response| &response.published);
    let mut entries: BTreeMap<SessionId, Vec<(u32, Zxid)>> = BTreeMap::new();
    for list in published.filter(|list| list.membership == membership) {
        for (session, remaining_ms) in &list.remaining_ms {
            entries.entry(*session).or_default().push((*remaining_ms, list.zxid));
        }
    }

    // Any one entry may predate a heartbeat, but not all those of a quorum.
    let agreed = entries.into_iter().filter_map(|(session, mut entries)| {
        entries.sort_unstable();
        let (remaining_ms, _) = *entries.get(quorum - 1)?;
        let zxid = entries[..quorum].iter().map(|(_, zxid)| *zxid).min()?;
        Some((session, (remaining_ms, zxid)))
    });
    agreed.collect()
}

/// Sends the list of overdue sessions to the voters, unless it is empty and they know that. Returns
/// whether all of them have it.
async fn publish(node: &Node, term: u64) -> bool {
    node.inner.sessions.overdue.stored.lock().has_led |= node.local().has(Feature::SessionLimits);

    let published = &node.inner.sessions.overdue.published;
    let zxid = node.local().zxid();
    let (membership, _) = node.consensus().own_membership();

    // A heartbeat is either reflected in this list, or finds its session in the record.
    let call = {
        let mut published = published.lock();

        let overdue = overdue_sessions(node);
        if overdue.is_empty() && published.sessions.is_empty() && published.settled_in == Some(term)
        {
            return true;
        }

        let number = published.last_number + 1;
        published.sessions.extend(overdue.iter().map(|(session, _)| (*session, number)));
        let list = SessionList { zxid, membership, remaining_ms: overdue.into_iter().collect() };
        published.next_call(term, Action::Publish(list))
    };

    let voters = node.consensus().voters().len();
    let Some(responses) = call_quorum(node, &call, PUBLISH_INTERVAL).await else { return false };

    let mut published = published.lock();
    published.sessions.retain(|_, number| *number >= call.id.1);
    published.settled_in = Some(term);
    responses.len() >= voters
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: SessionId = SessionId(1);

    fn list(remaining_ms: u32) -> SessionList {
        let remaining_ms = BTreeMap::from([(SESSION, remaining_ms)]);
        SessionList { zxid: Zxid(9), membership: Some(1), remaining_ms }
    }

    /// Returns how many sessions the response lists, or `None` if the call is refused.
    fn send(stored: &mut StoredList, id: MessageId, action: Action) -> Option<usize> {
        stored
            .handle(OverdueCall { id, action }, MonotonicTime::ZERO)
            .map(|list| list.remaining_ms.len())
    }

    #[test]
    fn a_late_list_does_not_undo_a_withdrawal() {
        for withdrawal in [(1, 3), (2, 1)] {
            let mut stored = StoredList::default();
            send(&mut stored, (1, 1), Action::Publish(list(100)));
            send(&mut stored, withdrawal, Action::Withdraw(vec![SESSION]));

            assert_eq!(send(&mut stored, (1, 2), Action::Publish(list(100))), None);
            assert_eq!(send(&mut stored, (2, 2), Action::Collect { previous_term: 1 }), Some(0));
        }
    }

    #[test]
    fn a_list_survives_only_leaders_that_have_collected_it() {
        let mut stored = StoredList::default();
        send(&mut stored, (1, 1), Action::Publish(list(100)));

        assert_eq!(send(&mut stored, (3, 1), Action::Collect { previous_term: 1 }), Some(1));
        assert_eq!(send(&mut stored, (4, 1), Action::Collect { previous_term: 3 }), Some(1));
        assert_eq!(send(&mut stored, (6, 1), Action::Collect { previous_term: 5 }), Some(0));
    }

    #[test]
    fn a_former_leader_keeps_its_list_and_deducts_each_election_once() {
        let mut stored = StoredList { has_led: true, ..StoredList::default() };
        send(&mut stored, (1, 1), Action::Publish(list(9_000)));

        for (term, now_ms, remaining_ms) in [(3, 900, 8_100), (3, 1_900, 8_100), (5, 60_000, 6_600)]
        {
            stored.deduct_election(term, MonotonicTime::ZERO + now_ms);
            send(&mut stored, (term, 1), Action::Collect { previous_term: term - 1 });
            assert_eq!(stored.list.remaining_ms[&SESSION], remaining_ms);
        }
    }

    #[test]
    fn an_entry_counts_only_if_a_quorum_of_the_same_membership_has_it() {
        let remaining_ms = |lists: Vec<SessionList>, membership| {
            let respond = |published| OverdueResponse { published, handed_over: None };
            let responses: Vec<_> = lists.into_iter().map(respond).collect();
            merge(&responses, 2, Some(membership)).get(&SESSION).map(|(ms, _)| *ms)
        };

        assert_eq!(remaining_ms(vec![list(100), list(900), list(500)], 1), Some(500));
        assert_eq!(remaining_ms(vec![list(100), SessionList::default()], 1), None);
        assert_eq!(remaining_ms(vec![list(100), list(100)], 2), None);
    }
}
