//! Admission control for when more clients connect than a node can serve.
//!
//! Every new client costs a transaction, and a client whose request times out disconnects and tries
//! the next server. If a node served all new clients concurrently, it would soon be working only
//! for clients that have already left, while established sessions waited for responses to their
//! pings. A [`Gate`] therefore limits concurrency, and an [`Acceptor`] stops accepting connections
//! while enough clients are waiting:
//!
//! ```text
//! the system's queue ─▶ Acceptor ─▶ first request ─▶ Gate::turn ─▶ session ─▶ Turn is dropped
//!                          ▲                                                    │
//!                          └──────────────────── there is room ◀────────────────┘
//! ```
//!
//! - The concurrency limit is just high enough for many clients to share one log entry. A higher
//!   limit would make every client wait longer without serving any sooner. A slow node lowers the
//!   limit. Otherwise, all its clients would time out before getting a session and then reconnect,
//!   and the node would never recover.
//! - TLS handshakes space clients out. Without [`Gate::gather`], each session would get its own log
//!   entry, which costs three times as much as the session itself.
//! - A connection that has not been accepted costs the node nothing. One that is accepted but never
//!   served costs a fifth of a session, and its client reconnects. Enough of these would keep the
//!   node from doing anything else.
//! - The kernel's accept queue is FIFO. If it held thousands of connections for long, their clients
//!   would time out just before being served. A full queue also completes connections late, after
//!   their clients have given up. So once connections have waited for a second, the [`Acceptor`]
//!   rejects all others until the gates have capacity again. Rejected clients retry or go to
//!   another node.
//! - HTTP ports accept every client, because they also serve operators, probes and established
//!   sessions. [`NewestFirst`] queues their connections by class, and releases a batch each time
//!   the other tasks have had a chance to run. It drops connections whose client has left, which
//!   costs the node almost nothing.
//! - On HTTP ports, clients that request a session wait at the gate. One that has waited too long
//!   is told to retry when about half of the waiting clients will have been served. Any earlier,
//!   and the node would just reject it again.
//! - Every queue of new clients serves its newest and its oldest in turn. With only the oldest, a
//!   long queue would serve clients that are about to give up. With only the newest, a heartbeat
//!   could wait forever. The exception is a [paced](Gate::paced) gate, which serves the newest.
//!
//! ZooKeeper sessions, HTTP sessions, and the TLS handshakes on each port all have a separate
//! [`Gate`]. Established HTTP clients that saturate the CPU with reads wait in a [`ReadQueue`].

mod accept;
mod backlog;
mod groups;
mod minute;
mod newest;
mod read_queue;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use roost_core::limits::ARRIVAL_MS_MAX;

use crate::clock::Clock;
use crate::log_throttle::LogThrottle;
use crate::threads::spawn;

use groups::ArrivalBatcher;

pub use crate::platform::has_left;
pub use accept::Acceptor;
pub use backlog::RequestPriority;
pub use minute::LastMinute;
pub use newest::NewestFirst;
pub use read_queue::ReadQueue;

/// An ongoing period of queueing is recorded in steps of at least this length.
const STEP_MS: u64 = 100;
/// The bounds of the retry delay that a rejected client is given.
const RETRY_AFTER_MS_MIN: u64 = 1_000;
const RETRY_AFTER_MS_MAX: u64 = 10_000;
/// A [`Gate::paced`] lowers its concurrency limit when a turn takes longer than this. Clients allow
/// little time for opening a session, and they still have to register afterwards.
const TURN_MS_MAX: u64 = 1_000;
/// If opening a session takes at least this long, the client keeps its turn while it registers.
const SLOW_SESSION_MS: u64 = 200;
/// The number of round trips that a provider needs to replace the registration of its previous
/// process. Each takes about as long as opening the session.
const REGISTRATION_ROUND_TRIPS: u32 = 3;
/// The minimum concurrency limit of a paced gate is the maximum divided by this value, so that its
/// clients can still share log entries.
const MIN_LIMIT_DIVISOR: usize = 16;

/// A concurrency limiter with a queue. Clones share the same state.
#[derive(Clone)]
pub struct Gate(Arc<Inner>);

struct Inner {
    /// What clients are waiting for, as shown in log messages.
    purpose: &'static str,
    clock: Clock,

    /// The lower bound of the concurrency limit.
    limit_min: usize,
    queue: Mutex<Queue>,
    /// Notified when the gate has capacity for many more clients.
    capacity_available: Notify,
    log_throttle: LogThrottle,
}

#[derive(Default)]
struct Queue {
    /// The number of accepted clients that have not sent their first request yet.
    pending: usize,
    /// The current concurrency limit.
    limit: usize,
    /// The upper bound of the concurrency limit.
    limit_max: usize,
    running: usize,
    /// The waiting clients, keyed by order of arrival. Empty unless the limit has been reached.
    waiting: BTreeMap<u64, oneshot::Sender<Turn>>,
    arrivals: u64,
    served: u64,
    lost: u64,
    groups: ArrivalBatcher,
    /// The time during which clients were waiting.
    waits: LastMinute,
    /// The start of the part of the current waiting period that has not been recorded yet.
    waiting_since_ms: Option<u64>,
}

/// Load statistics of a gate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// The number of clients waiting for a turn.
    pub waiting: usize,
    /// The number of clients being served.
    pub running: usize,
    /// The total number of completed turns.
    pub served: u64,
    /// The total number of clients that left before their turn.
    pub lost: u64,
    /// The percentage of the last minute during which clients were waiting.
    pub busy_percent: u64,
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Gate({})", self.0.purpose)
    }
}

impl Gate {
    /// Creates a gate that serves `limit` clients at a time. `purpose` describes what they are
    /// waiting for in log messages.
    pub fn new(purpose: &'static str, clock: Clock, limit: usize) -> Gate {
        Gate::with_bounds(purpose, clock, (limit, limit))
    }

    /// Like [`Gate::new`], but the limit shrinks while turns are slow. Only use this if the
    /// duration of a turn depends on the node alone, and clients cannot prolong it. It always
    /// serves the newest client first.
    pub fn paced(purpose: &'static str, clock: Clock, limit: usize) -> Gate {
        Gate::with_bounds(purpose, clock, (limit.div_ceil(MIN_LIMIT_DIVISOR), limit))
    }

    fn with_bounds(what: &'static str, clock: Clock, (places_min, places): (usize, usize)) -> Gate {
        let (relaxed, said) = Default::default();
        let queue = Mutex::new(Queue { limit: places, limit_max: places, ..Queue::default() });
        Gate(Arc::new(Inner {
            purpose: what,
            clock,
            limit_min: places_min,
            queue,
            capacity_available: relaxed,
            log_throttle: said,
        }))
    }

    /// Lets the concurrency limit grow to `limit_max`. It rises by one with each fast turn, so a
    /// node only reaches it if it keeps up.
    pub fn allow_up_to(&self, limit_max: usize) {
        let mut queue = self.0.queue.lock();
        queue.limit_max = queue.limit_max.max(limit_max);
    }

    fn give_turn(&self, now_ms: u64) -> Turn {
        Turn { gate: self.clone(), since_ms: now_ms }
    }

    /// Waits for a turn, which lasts until it is dropped. Cancelling the future removes the client
    /// from the queue.
    pub async fn turn(&self) -> Turn {
        let now_ms = self.0.clock.now_ms();
        let (place, receiver) = {
            let mut queue = self.0.queue.lock();
            if queue.running < queue.limit {
                queue.running += 1;
                return self.give_turn(now_ms);
            }

            let (sender, receiver) = oneshot::channel();
            queue.arrivals += 1;
            let place = queue.arrivals;
            queue.waiting.insert(place, sender);
            queue.record_wait_time(now_ms);
            (place, receiver)
        };

        let _waiter = QueuedClient { gate: self, place };
        receiver.await.expect("the gate keeps the sender until it is this one's turn")
    }

    /// Waits up to [`ARRIVAL_MS_MAX`] for a turn. On timeout, returns the delay in ms after which
    /// the client should retry.
    pub async fn turn_with_timeout(&self) -> Result<Turn, u64> {
        let served_before = self.0.queue.lock().served;
        let turn = timeout(Duration::from_millis(ARRIVAL_MS_MAX), self.turn()).await;
        turn.map_err(|_| {
            let queue = self.0.queue.lock();
            retry_after_ms(queue.waiting.len() as u64, queue.served - served_before)
        })
    }

    /// Waits up to 50 ms for other clients that hold a turn, so that their sessions share one log
    /// entry. Only waits if clients are arriving quickly and at most half of the limit is in use.
    pub async fn gather(&self) {
        let wait_ms = {
            let now_ms = self.0.clock.now_ms();
            let mut queue = self.0.queue.lock();
            let wait_ms = queue.groups.join(now_ms);
            if queue.running > queue.limit / 2 { 0 } else { wait_ms }
        };
        if wait_ms > 0 {
            sleep(Duration::from_millis(wait_ms)).await;
        }
    }

    /// Counts a newly accepted client as pending, until the returned guard is dropped or the client
    /// requests its turn.
    fn add_pending(&self) -> PendingClient {
        self.0.queue.lock().pending += 1;
        PendingClient(self.clone())
    }

    fn spare_capacity(&self) -> usize {
        self.0.queue.lock().spare_capacity()
    }

    /// Wakes the acceptor if the gate has capacity for many more clients again.
    fn wake_acceptor(&self, queue: &Queue) {
        if queue.has_ample_capacity() {
            self.0.capacity_available.notify_one();
        }
    }

    /// Waits until the gate has capacity for many more clients.
    async fn wait_for_capacity(&self) {
        while !self.0.queue.lock().has_ample_capacity() {
            self.0.capacity_available.notified().await;
        }
    }

    /// Returns the current load.
    pub fn load(&self) -> Load {
        let now_ms = self.0.clock.now_ms();
        let mut queue = self.0.queue.lock();
        queue.record_wait_time(now_ms);
        Load {
            waiting: queue.waiting.len(),
            running: queue.running,
            served: queue.served,
            lost: queue.lost,
            busy_percent: queue.waits.percent(now_ms),
        }
    }

    /// Logs a rate-limited overload warning.
    fn warn_overloaded(&self) {
        if self.0.log_throttle.record(self.0.clock.now_ms()).is_some() {
            let Load { served, lost, .. } = self.load();
            tracing::warn!(
                served,
                lost,
                "overloaded: clients are arriving faster than this node can serve them; they \
                     are waiting for {}, or disconnecting and retrying",
                self.0.purpose
            );
        }
    }
}

/// Estimates how long it takes to serve half of the `waiting` clients, given that `served` clients
/// were served in the last [`ARRIVAL_MS_MAX`]. It is half rather than all, because a waiting client
/// costs nothing while an empty queue wastes the node's time.
fn retry_after_ms(waiting: u64, served: u64) -> u64 {
    (waiting * ARRIVAL_MS_MAX / served.max(1) / 2).clamp(RETRY_AFTER_MS_MIN, RETRY_AFTER_MS_MAX)
}

impl Queue {
    /// Returns how many more clients can be accepted.
    fn spare_capacity(&self) -> usize {
        let taken = self.pending + self.running + self.waiting.len();
        (self.limit + self.waiting_max()).saturating_sub(taken)
    }

    /// Returns whether there is capacity for many more clients.
    fn has_ample_capacity(&self) -> bool {
        self.spare_capacity() >= self.waiting_max() / 2
    }

    /// Returns how many waiting clients are enough to ensure that one is ready whenever a turn
    /// finishes.
    fn waiting_max(&self) -> usize {
        self.limit / 2
    }

    /// Records the time up to `now_ms` during which clients were waiting.
    fn record_wait_time(&mut self, now_ms: u64) {
        let is_over = self.waiting.is_empty();
        let since_ms = *self.waiting_since_ms.get_or_insert(now_ms);
        let waited_ms = now_ms.saturating_sub(since_ms);
        if waited_ms >= STEP_MS || is_over && waited_ms > 0 {
            self.waits.record(now_ms, waited_ms);
            self.waiting_since_ms = Some(now_ms);
        }
        if is_over {
            self.waiting_since_ms = None;
        }
    }
}

/// A guard for a client that has been accepted but has not requested its turn yet.
#[derive(Debug)]
pub struct PendingClient(Gate);

impl Drop for PendingClient {
    fn drop(&mut self) {
        let PendingClient(gate) = self;
        let mut queue = gate.0.queue.lock();
        queue.pending -= 1;
        gate.wake_acceptor(&queue);
    }
}

/// A guard that removes a client from the queue when dropped.
struct QueuedClient<'a> {
    gate: &'a Gate,
    place: u64,
}

impl Drop for QueuedClient<'_> {
    fn drop(&mut self) {
        let now_ms = self.gate.0.clock.now_ms();
        let has_left = {
            let mut queue = self.gate.0.queue.lock();
            let has_left = queue.waiting.remove(&self.place).is_some();
            queue.lost += u64::from(has_left);
            queue.record_wait_time(now_ms);
            self.gate.wake_acceptor(&queue);
            has_left
        };
        if has_left {
            self.gate.warn_overloaded();
        }
    }
}

/// A permit to be served. Dropping it passes the permit to a waiting client.
#[derive(Debug)]
pub struct Turn {
    gate: Gate,
    since_ms: u64,
}

impl Turn {
    /// On a slow node, extends the turn so that it also covers the client's registration.
    /// Otherwise, so many clients would get a session that none could register before timing out,
    /// and all would reconnect.
    ///
    /// The turn lasts until the returned handle is dropped, but at most a few times as long as it
    /// took to open the session. If the session was opened quickly, releases the turn and returns
    /// `None`.
    pub fn until_registered(self) -> Option<AbortOnDropHandle<()>> {
        let took_ms = self.gate.0.clock.now_ms().saturating_sub(self.since_ms);
        if took_ms < SLOW_SESSION_MS {
            return None;
        }

        Some(AbortOnDropHandle::new(spawn(async move {
            sleep(REGISTRATION_ROUND_TRIPS * Duration::from_millis(took_ms)).await;
            drop(self);
        })))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Turn { gate, since_ms } = self;
        let now_ms = gate.0.clock.now_ms();
        let next = {
            let mut queue = gate.0.queue.lock();
            queue.served += 1;
            queue.running -= 1;

            // Lower the limit after a slow turn, and raise it after a fast one.
            queue.limit = if now_ms.saturating_sub(*since_ms) > TURN_MS_MAX {
                gate.0.limit_min.max(queue.limit - 1)
            } else {
                queue.limit_max.min(queue.limit + 1)
            };

            // Admit the newest and the oldest clients in turn. A turn at a paced gate can take
            // seconds, which only the newest client has left.
            let is_paced = gate.0.limit_min < queue.limit_max;
            let takes_newest = is_paced || !queue.served.is_multiple_of(2);
            let take = if takes_newest { BTreeMap::pop_last } else { BTreeMap::pop_first };
            let free = queue.limit.saturating_sub(queue.running);
            let next: Vec<_> = std::iter::from_fn(|| take(&mut queue.waiting)).take(free).collect();
            queue.running += next.len();
            queue.record_wait_time(now_ms);
            gate.wake_acceptor(&queue);
            next
        };

        for (_, waiter) in next {
            // If the client has left in the meantime, the turn is dropped here and passes to the
            // next client.
            drop(waiter.send(gate.give_turn(now_ms)));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn newest_client_goes_first_and_cancelled_client_is_skipped() {
        let gate = Gate::new("a session", Clock::simulated(0), 1);
        let first = gate.turn().await;
        let older = gate.turn();
        let newer = gate.turn();
        let mut older = Box::pin(older);
        let mut newer = Box::pin(newer);
        let mut gone = Box::pin(gate.turn());
        for waiting in [&mut older, &mut newer, &mut gone] {
            assert!(futures::poll!(waiting.as_mut()).is_pending());
        }

        drop(gone);
        assert_eq!(gate.load().waiting, 2);

        drop(first);
        let turn = newer.await;
        assert!(futures::poll!(older.as_mut()).is_pending());

        drop(turn);
        drop(older.await);
        let Load { waiting, running, served, lost, .. } = gate.load();
        assert_eq!((waiting, running, served, lost), (0, 0, 3, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn new_clients_do_not_starve_the_oldest_one() {
        let gate = Gate::new("a session", Clock::simulated(0), 1);
        let first = gate.turn().await;
        let mut waiting = [(); 3].map(|()| Box::pin(gate.turn()));
        assert!(waiting.iter_mut().all(|turn| turn.now_or_never().is_none()));

        let [oldest, _, newest] = &mut waiting;
        drop(first);
        drop(newest.await);
        assert!(oldest.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn unclaimed_turn_passes_to_the_next_client() {
        let gate = Gate::new("a session", Clock::simulated(0), 1);
        let first = gate.turn().await;
        let mut older = Box::pin(gate.turn());
        let mut newer = Box::pin(gate.turn());
        assert!(futures::poll!(older.as_mut()).is_pending());
        assert!(futures::poll!(newer.as_mut()).is_pending());

        drop(first);
        drop(newer);
        drop(older.await);
        assert_eq!((gate.load().running, gate.load().lost), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_node_serves_fewer_clients_at_a_time() {
        let gate = Gate::paced("a session", Clock::simulated(0), 32);
        let mut served = Vec::new();
        for took_ms in [TURN_MS_MAX + 1, 1, 1, 1, 1, 1] {
            let turns = (0..40).filter_map(|_| gate.turn().now_or_never());
            let turns: Vec<Turn> = turns.collect();
            served.push(turns.len());
            tokio::time::advance(Duration::from_millis(took_ms)).await;
        }
        assert_eq!(served, [32, 2, 4, 8, 16, 32]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_of_a_slow_node_registers_within_its_turn() {
        let gate = Gate::new("a session", Clock::simulated(0), 1);
        let fast = gate.turn().await;
        tokio::time::advance(Duration::from_millis(SLOW_SESSION_MS - 1)).await;
        assert!(fast.until_registered().is_none());

        for registers in [true, false] {
            let slow = gate.turn().await;
            tokio::time::advance(Duration::from_millis(SLOW_SESSION_MS)).await;
            let registration = slow.until_registered();
            let start = tokio::time::Instant::now();
            let registration = registration.filter(|_| !registers);

            drop(gate.turn().await);
            let waited_ms = start.elapsed().as_millis();
            assert_eq!(waited_ms, if registers { 0 } else { 600 }, "{registration:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timed_out_client_gets_a_retry_delay() {
        let gate = Gate::new("a session", Clock::simulated(0), 1);
        let turn = gate.turn().await;
        assert_eq!(gate.turn_with_timeout().await.unwrap_err(), RETRY_AFTER_MS_MIN);
        assert_eq!(gate.load().waiting, 0);

        drop(turn);
        assert!(gate.turn_with_timeout().await.is_ok());

        assert_eq!(retry_after_ms(6_000, 5_000), 3_000);
        assert_eq!(retry_after_ms(3_000, 0), RETRY_AFTER_MS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn burst_is_batched_while_the_gate_is_underused() {
        let gate = Gate::new("a session", Clock::simulated(0), 2);
        for _ in 0..15 {
            assert!(
                gate.gather().now_or_never().is_some(),
                "clients do not wait when there are only a few"
            );
        }

        let mut gathering = Box::pin(gate.gather());
        assert!(futures::poll!(gathering.as_mut()).is_pending());
        gathering.await;

        let _turns = (gate.turn().await, gate.turn().await);
        assert!(gate.gather().now_or_never().is_some(), "enough clients are being served");
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_time_counts_as_busy() {
        let gate = Gate::new("a session", Clock::simulated(0), 1);
        let _busy = gate.turn().await;
        tokio::time::advance(Duration::from_secs(2)).await;
        assert!(timeout(Duration::from_secs(2), gate.turn()).await.is_err());
        let load = gate.load();
        assert_eq!((load.lost, load.waiting, load.busy_percent), (1, 0, 50));
    }
}
