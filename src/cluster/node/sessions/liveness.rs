//! Reports of live sessions: each node tells the leader which sessions it has heard from.
//!
//! None of this is in the log; only the `Expire` of a session that has timed out is. A lost report does no harm: the next one
//! follows within half a tick, and after a change of leader every session has its full timeout again.
//!
//! A *touch* is reported without an answer to the client. If it can wait, it shares a report with others, because a report of many
//! sessions costs little more than one of a single session. A *renewal* is answered once the leader has noted it, so the client
//! knows that its session lives for another timeout, counted from its request. For that, a majority must confirm the leader *after*
//! it has noted the report: any later leader then starts the timeouts after that moment. A node that only believes to lead cannot
//! answer, and the report is kept for the real leader.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{Notify, oneshot};

use crate::codec;
use crate::limits::{
    EPHEMERALS_SEEN_MAX, LOST_CONNECTIONS_MAX, PEER_PAYLOAD_BYTES_MAX, RENEWALS_MAX,
    TOUCHES_PER_REPORT_MAX,
};
use crate::node::instances::health::liveness_checks::LivenessCheck;
use crate::node::{Inner, Node};
use crate::peer::CallKind;
use crate::session::Steadiness;
use crate::tree::Tree;
use crate::types::{Error, Feature, NodeId, Owner, SessionId, ZnodePath, Zxid};

const ATTEMPT: Duration = Duration::from_millis(500);
/// How long a routine renewal may wait so that it can share a report with others.
const RENEWAL_DELAY_MAX: Duration = Duration::from_millis(100);

/// If a node does nothing for this time, ms, its process was not running, and clients may have left for that reason.
const STALL_MS: u64 = 1_000;
/// If clients have to wait for this time, ms, their sessions may seem silent although they are alive.
const DEAF_MS: u64 = 500;

#[derive(Default)]
struct Heard {
    touched: BTreeSet<SessionId>,
    /// When the leader has to learn of them, ms; `None` if there are none.
    due_ms: Option<u64>,
    renewals: Vec<(SessionId, oneshot::Sender<bool>)>,
}

/// The owner of sessions that belong to no connection.
pub(super) const NO_OWNER: Owner = Owner { node: 0, generation: 0 };

/// A session whose client has closed its connection, the owner that it had then, and how long it has left when the leader gets the report, ms.
pub(crate) type Lost = (SessionId, Owner, u32);

/// What this node has heard since its last report.
pub(crate) struct Reports {
    heard: Mutex<Heard>,
    /// Held while a report is on its way.
    turn: tokio::sync::Mutex<()>,
    urgent: Notify,
    lost: Mutex<Vec<Lost>>,
    /// The addresses of clients whose connections have ended, each with the session of the connection.
    gone: Mutex<BTreeSet<(IpAddr, SessionId)>>,
    steadiness: Mutex<Steadiness>,
    /// How long this node could not hear its clients, ms.
    deaf_ms: AtomicU64,
    /// Whether regular reports are so frequent that a renewal can wait for the next one.
    is_frequent: AtomicBool,
}

impl Default for Reports {
    fn default() -> Reports {
        Reports {
            heard: Mutex::default(),
            turn: Default::default(),
            urgent: Notify::new(),
            lost: Mutex::default(),
            gone: Mutex::default(),
            steadiness: Mutex::new(Steadiness::new(STALL_MS)),
            deaf_ms: AtomicU64::new(0),
            is_frequent: AtomicBool::new(false),
        }
    }
}

impl Reports {
    /// Notes that a session was heard from, which the leader has to learn by this time, ms.
    pub(crate) fn touch(&self, session: SessionId, due_ms: u64) {
        let mut heard = self.heard.lock();
        heard.touched.insert(session);
        heard.due_ms = Some(heard.due_ms.map_or(due_ms, |earlier_ms| earlier_ms.min(due_ms)));
    }

    /// Takes everything if something of it is due or `is_urgent`, otherwise nothing.
    fn take(&self, now_ms: u64, is_urgent: bool) -> Heard {
        let mut heard = self.heard.lock();
        let is_due =
            !heard.renewals.is_empty() || heard.due_ms.is_some_and(|due_ms| due_ms <= now_ms);
        if is_due || is_urgent { std::mem::take(&mut *heard) } else { Heard::default() }
    }

    /// Notes that a client has closed its connection. Beyond the limit this is ignored, and the session keeps its full timeout.
    pub(crate) fn lose(&self, lost: Lost) {
        let mut all = self.lost.lock();
        if all.len() < LOST_CONNECTIONS_MAX {
            all.push(lost);
            self.urgent.notify_one();
        }
    }

    /// Notes that a connection of a session from this address has ended. Beyond the limit this is ignored.
    pub(crate) fn gone(&self, host: IpAddr, session: SessionId) {
        let mut all = self.gone.lock();
        if all.len() < LOST_CONNECTIONS_MAX && all.insert((host.to_canonical(), session)) {
            self.urgent.notify_one();
        }
    }

    /// Notes that clients have had to wait for this time, ms.
    pub(crate) fn deaf(&self, ms: u64) {
        if ms >= DEAF_MS {
            self.deaf_ms.fetch_max(ms, Relaxed);
        }
    }

    /// Returns how long this node has been healthy, ms.
    pub(in crate::node) fn steady_ms(&self, now_ms: u64) -> u64 {
        self.steadiness.lock().steady_ms(now_ms)
    }

    pub(crate) fn renewals_waiting(&self) -> usize {
        self.heard.lock().renewals.len()
    }

    /// Keeps what could not be reported. Returns whether a client waits for it.
    fn put_back(
        &self,
        touched: BTreeSet<SessionId>,
        renewals: Vec<(SessionId, oneshot::Sender<bool>)>,
    ) -> bool {
        let mut heard = self.heard.lock();
        heard.touched.extend(touched);
        // A renewal is still a heartbeat if its client has stopped waiting for the response.
        heard.touched.extend(renewals.iter().map(|(session, _)| *session));
        heard.due_ms = Some(0);
        heard.renewals.extend(renewals.into_iter().filter(|(_, waiter)| !waiter.is_closed()));
        !heard.renewals.is_empty()
    }

    /// Reports a session and returns whether the leader knows it. Unless the renewal `is_urgent`, it
    /// waits for the next report. Waits while there is no leader, so the caller needs a time limit.
    pub(crate) async fn renew(&self, session: SessionId, is_urgent: bool) -> Result<bool, Error> {
        let (waiter, known) = oneshot::channel();
        {
            let mut heard = self.heard.lock();
            if heard.renewals.len() >= RENEWALS_MAX {
                return Err(Error::Busy {
                    what: "the node's queue of session renewals",
                    retry_after_ms: 100,
                });
            }
            heard.renewals.push((session, waiter));
        }
        if is_urgent || !self.is_frequent.load(Relaxed) {
            self.urgent.notify_one();
        }
        known.await.map_err(|_| Error::Stopping)
    }
}

/// Handles a report on the leader: restarts the timeout of each session. Returns the sessions that it does not know, or that are
/// about to end, because an `Expire` in the log would break the promise of a renewal.
fn take_report(node: &Node, sessions: &[SessionId]) -> Vec<SessionId> {
    let applier = &node.inner.applier;
    let now_ms = applier.clock.now_ms();
    let root = applier.root();
    let mut expiry = applier.expiry.lock();
    let mut unknown = Vec::new();
    for session in sessions {
        let timeout_ms = root.session(*session).map(|record| record.timeout_ms());
        let lives = !expiry.is_closing(*session)
            && timeout_ms.is_some_and(|timeout_ms| expiry.touch(*session, timeout_ms, now_ms));
        if !lives {
            unknown.push(*session);
        }
    }
    unknown
}

/// Sends reports: every `interval`, and at once if a renewal is waiting. There is one report at a time, so
/// renewals that arrive meanwhile share the next one.
pub(crate) async fn report(node: Node, interval: Duration) {
    let Inner { applier, consensus, .. } = &*node.inner;
    let reports = &node.inner.sessions.reports;
    reports.is_frequent.store(interval <= RENEWAL_DELAY_MAX, Relaxed);
    loop {
        drop(tokio::time::timeout(interval, reports.urgent.notified()).await);
        let leader = consensus.present_leadership().leader;
        // With pre-vote, a node remembers a leader that it no longer hears.
        let silence_ms_max = STALL_MS.max(node.cluster().lease_ms());
        let hears_leader = consensus.age_ms().is_some_and(|age_ms| age_ms <= silence_ms_max);
        reports.steadiness.lock().note(applier.clock.now_ms(), leader.is_some() && hears_leader);
        let deaf_ms = leader.map_or(0, |_| reports.deaf_ms.swap(0, Relaxed));
        if deaf_ms > 0 {
            // The sessions of clients that it could not hear must not end for this reason.
            tell(&node, leader, CallKind::Deaf, take_deaf, &deaf_ms).await;
        }
        // A leader that does not answer delays both.
        let heard = leader.filter(|_| hears_leader);
        tokio::join!(report_gone(&node, heard), report_heard(&node, leader, false));
    }
}

/// Reports the sessions that were heard from, and the sessions whose clients have closed their connections. `is_last`: also what could wait.
pub(super) async fn report_heard(node: &Node, leader: Option<NodeId>, is_last: bool) {
    let reports = &node.inner.sessions.reports;
    let _turn = reports.turn.lock().await;
    let lost = std::mem::take(&mut *reports.lost.lock());
    let is_urgent = is_last || !lost.is_empty();
    let Heard { touched, renewals, .. } = reports.take(node.now_ms(), is_urgent);
    let mut sessions = touched.clone();
    sessions.extend(renewals.iter().map(|(session, _)| *session));
    let sessions: Vec<SessionId> = sessions.into_iter().collect();
    if !sessions.is_empty() {
        let Some(unknown) = deliver(node, &sessions).await else {
            let somebody_waits = reports.put_back(touched, renewals);
            if somebody_waits {
                tokio::time::sleep(Duration::from_millis(10)).await;
                reports.urgent.notify_one();
            }
            return;
        };
        for (session, waiter) in renewals {
            // The client may have left.
            let _ = waiter.send(unknown.binary_search(&session).is_err());
        }
    }
    if !lost.is_empty() {
        // After the signs of life of these sessions. If it fails, they have their full timeout.
        tell(node, leader, CallKind::Lost, take_lost, &lost).await;
    }
}

/// Sends a report to the leader, which may be this node and then takes it. Returns whether it has arrived. Leaders with earlier versions do
/// not know all kinds.
async fn tell<T: Serialize + Clone + Sync>(
    node: &Node,
    leader: Option<NodeId>,
    kind: CallKind,
    take: fn(&Node, T),
    report: &T,
) -> bool {
    let Some(leader) = leader else { return false };
    if leader == node.id() {
        take(node, report.clone());
        return true;
    }
    let told = node.inner.peers.ask::<()>(leader, kind, report, ATTEMPT).await;
    if let Err(why) = &told {
        tracing::debug!(%why, ?kind, "the leader has not taken a report");
    }
    told.is_ok()
}

/// Tells the leader from which hosts connections have ended, so that it asks whether their programs are still there.
async fn report_gone(node: &Node, leader: Option<NodeId>) {
    let (applier, reports) = (&node.inner.applier, &node.inner.sessions.reports);
    let ended = std::mem::take(&mut *reports.gone.lock());
    if ended.is_empty() || !applier.root().has(Feature::DeadPrograms) {
        return;
    }
    if !tell(node, leader, CallKind::Gone, take_gone, &ended).await {
        // The next leader has to know it, or this one later.
        let mut all = reports.gone.lock();
        let room = LOST_CONNECTIONS_MAX.saturating_sub(all.len());
        all.extend(ended.into_iter().take(room));
    }
}

pub(crate) fn take_deaf(node: &Node, deaf_ms: u64) {
    let applier = &node.inner.applier;
    applier.expiry.lock().leave_out(applier.clock.now_ms(), deaf_ms);
}

pub(crate) fn take_gone(node: &Node, ended: BTreeSet<(IpAddr, SessionId)>) {
    let doubts = ended.into_iter().flat_map(|(host, session)| {
        let session = (!session.is_none()).then_some(LivenessCheck::Session(session));
        std::iter::once(LivenessCheck::Host(host)).chain(session)
    });
    node.inner.instances.liveness_checks.raise(doubts);
}

/// Sends a report to the leader. Returns the sessions that it does not know, sorted, or `None` if it does not answer.
async fn deliver(node: &Node, sessions: &[SessionId]) -> Option<Vec<SessionId>> {
    let leader = node.leadership().leader?;
    if leader == node.id() {
        return take_confirmed(node, sessions).await.ok();
    }
    let mut unknown = Vec::new();
    for part in sessions.chunks(TOUCHES_PER_REPORT_MAX) {
        let asked = node.inner.peers.ask::<Vec<SessionId>>(leader, CallKind::Touch, &part, ATTEMPT);
        unknown.extend(asked.await.ok()?);
    }
    Some(unknown)
}

/// Handles the report on the leader that clients have closed their connections: sessions that still belong to these get only their grace
/// period. It also notes whether they were closed alone.
pub(crate) fn take_lost(node: &Node, lost: Vec<Lost>) {
    let applier = &node.inner.applier;
    let now_ms = applier.clock.now_ms();
    let root = applier.root();
    for (session, owner, grace_ms) in lost {
        let owner = Some(owner).filter(|owner| *owner != NO_OWNER);
        let is_its_own = root.session(session).is_some_and(|it| it.owner() == owner);
        if is_its_own && applier.expiry.lock().hasten(session, grace_ms, now_ms) {
            let lately = applier.expiry.lock().lately_disconnected(now_ms);
            let neighbours = neighbours(&root, session, &lately);
            applier.expiry.lock().disconnect(session, neighbours, now_ms, root.zxid());
            tracing::debug!(%session, grace_ms, "the client closed its connection: its session ends unless it comes back");
        }
    }
}

/// Returns which of the others provide the same services as a session, each with the zxid of this session's registration there. Cost:
/// O(ephemeral znodes · log services), because hundreds of programs with hundreds of services each can lose their connections at once.
fn neighbours(tree: &Tree, session: SessionId, others: &[SessionId]) -> Vec<(SessionId, Zxid)> {
    let provided: HashMap<ZnodePath, Zxid> = tree.provided_by(session).collect();
    let mut neighbours = Vec::new();
    for other in others.iter().filter(|other| **other != session && !provided.is_empty()) {
        let own = tree.ephemerals(*other).take(EPHEMERALS_SEEN_MAX);
        let same = own.filter_map(|path| provided.get(path.parent_str()?));
        neighbours.extend(same.map(|registered| (*other, *registered)));
    }
    neighbours
}

/// Handles [`deliver`] on the leader: decodes the report and encodes the answer.
pub(crate) async fn serve_report(node: &Node, payload: &[u8]) -> Result<Bytes, String> {
    let sessions: Vec<SessionId> = codec::decode(payload, PEER_PAYLOAD_BYTES_MAX)?;
    let unknown = take_confirmed(node, &sessions).await?;
    Ok(codec::encode(&unknown).into())
}

/// Handles a report, and then confirms that this node was the leader at that time.
async fn take_confirmed(node: &Node, sessions: &[SessionId]) -> Result<Vec<SessionId>, String> {
    let unknown = take_report(node, sessions);
    let confirming = async {
        let index = node.consensus().read_index().await?;
        node.inner.applier.reached(index).await
    };
    match tokio::time::timeout(ATTEMPT, confirming).await {
        Ok(confirmed) => confirmed.map_err(|why| why.to_string())?,
        Err(_) => return Err("no majority confirms that this node is the leader".into()),
    }
    // The leader of an earlier term may have ended some of them in entries that were not applied yet when the report was handled.
    let root = node.local();
    let is_gone = |session: &SessionId| {
        unknown.binary_search(session).is_ok() || root.session(*session).is_none()
    };
    Ok(sessions.iter().copied().filter(is_gone).collect())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn an_undelivered_renewal_counts_although_its_client_has_timed_out() {
        let reports = Reports::default();
        let (waiter, _) = oneshot::channel();
        reports.put_back(BTreeSet::new(), vec![(SessionId(1), waiter)]);

        assert_eq!(reports.take(0, false).touched, BTreeSet::from([SessionId(1)]));
    }

    #[test]
    fn a_routine_renewal_waits_for_the_next_report_if_that_comes_soon() {
        for (is_frequent, is_urgent, starts_report) in
            [(true, false, false), (true, true, true), (false, false, true)]
        {
            let reports = Reports { is_frequent: is_frequent.into(), ..Reports::default() };
            assert!(reports.renew(SessionId(1), is_urgent).now_or_never().is_none());

            assert_eq!(reports.urgent.notified().now_or_never().is_some(), starts_report);
            assert_eq!(reports.take(0, false).renewals.len(), 1);
        }
    }

    #[test]
    fn signs_of_life_are_reported_together_when_the_first_is_due() {
        let reports = Reports::default();
        let taken = |now_ms, is_urgent| reports.take(now_ms, is_urgent).touched.len();
        reports.touch(SessionId(1), 1_000);
        reports.touch(SessionId(2), 2_000);
        assert_eq!((taken(999, false), taken(1_000, false), taken(2_000, false)), (0, 2, 0));
        reports.touch(SessionId(1), 5_000);
        reports.touch(SessionId(2), 0);
        assert_eq!(taken(3_000, false), 2);
        reports.touch(SessionId(1), 5_000);
        assert_eq!(taken(3_000, true), 1);
        // What could not be delivered is sent again at once.
        reports.put_back(BTreeSet::from([SessionId(3)]), Vec::new());
        assert_eq!(taken(3_000, false), 1);
    }
}
