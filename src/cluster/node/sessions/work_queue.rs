//! Lets clients take turns at long work, such as reading or encoding a large part of the state.
//!
//! Such work gets a thread of its own. Without a limit, a hundred large reads would be a hundred
//! busy threads, and heartbeats and consensus would get a hundredth of a core. So there are only as
//! many turns as client threads. The next one goes to the waiting client that has had the least
//! time (start-time fair queueing), and a client that is alone gets them all.
//!
//! A request has at most one place in the queue, so the limits on requests bound it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use roost_core::identity::ClientId;
use roost_net::clock::Clock;

use crate::node::{ClientUsage, NodeSessions, charge_request};

/// With a single turn, one long job would hold up all others.
const TURNS_MIN: usize = 2;

/// The queue for long work. Clones share the same state.
#[derive(Clone)]
pub(crate) struct WorkQueue(Arc<Inner>);

struct Inner {
    clock: Clock,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    turns_max: usize,
    running: usize,
    /// The clients that have a turn or wait for one.
    clients: BTreeMap<ClientId, ClientWork>,
    /// The clients that wait, with their virtual time.
    ready: BTreeSet<(u64, ClientId)>,
    /// The virtual time of the latest turn. A new client starts here, so it cannot save up time.
    virtual_us: u64,
}

#[derive(Default)]
struct ClientWork {
    /// Advances with the duration of the client's turns.
    virtual_us: u64,
    running: usize,
    waiting: VecDeque<oneshot::Sender<WorkTurn>>,
}

/// Permission to do long work, until it is dropped. Do not wait for anything while holding it.
pub struct WorkTurn {
    /// `None` if the turn was never delivered.
    queue: Option<WorkQueue>,
    client: ClientId,
    since_us: u64,
}

impl Queue {
    /// Changes the state of `client`, and keeps `ready` and `clients` in step with it.
    fn update<R>(&mut self, client: &ClientId, change: impl FnOnce(&mut ClientWork) -> R) -> R {
        let new = ClientWork { virtual_us: self.virtual_us, ..ClientWork::default() };
        let work = self.clients.entry(client.clone()).or_insert(new);
        self.ready.remove(&(work.virtual_us, client.clone()));
        self.running -= work.running;

        let result = change(work);

        self.running += work.running;
        if !work.waiting.is_empty() {
            self.ready.insert((work.virtual_us, client.clone()));
        } else if work.running == 0 {
            self.clients.remove(client);
        }
        result
    }
}

impl WorkQueue {
    pub(crate) fn new(clock: Clock) -> WorkQueue {
        let queue = Mutex::new(Queue { turns_max: TURNS_MIN, ..Queue::default() });
        WorkQueue(Arc::new(Inner { clock, queue }))
    }

    /// Raises the number of turns to `turns`.
    pub(crate) fn allow_up_to(&self, turns: usize) {
        self.0.queue.lock().turns_max = turns.max(TURNS_MIN);
    }

    fn request_turn(&self, client: &ClientId) -> oneshot::Receiver<WorkTurn> {
        let (sender, receiver) = oneshot::channel();
        let mut queue = self.0.queue.lock();
        queue.update(client, |work| work.waiting.push_back(sender));
        self.dispatch(&mut queue);
        receiver
    }

    /// Hands out the free turns.
    fn dispatch(&self, queue: &mut Queue) {
        while queue.running < queue.turns_max
            && let Some((virtual_us, client)) = queue.ready.first().cloned()
        {
            queue.virtual_us = queue.virtual_us.max(virtual_us);
            let since_us = self.0.clock.now_micros();

            queue.update(&client, |work| {
                let Some(waiter) = work.waiting.pop_front() else { return };
                let turn = WorkTurn { queue: Some(self.clone()), client: client.clone(), since_us };
                match waiter.send(turn) {
                    Ok(()) => work.running += 1,
                    // The request was cancelled. Its turn must not take the lock that is held here.
                    Err(mut turn) => turn.queue = None,
                }
            });
        }
    }
}

impl Drop for WorkTurn {
    fn drop(&mut self) {
        let Some(shared) = self.queue.take() else { return };
        let took_us = shared.0.clock.now_micros().saturating_sub(self.since_us);

        let mut queue = shared.0.queue.lock();
        queue.update(&self.client, |work| {
            work.running -= 1;
            work.virtual_us += took_us.max(1);
        });
        shared.dispatch(&mut queue);
    }
}

impl NodeSessions<'_> {
    /// Waits until it is `client`'s turn to do long work.
    pub async fn work_turn(self, client: ClientId) -> WorkTurn {
        self.node.inner.sessions.work_queue.wait_for_turn(&client).await
    }

    /// Waits until `client` may read a large result that it encodes in a later step. Reading is
    /// faster than encoding, so such results would otherwise pile up.
    ///
    /// Hold the turn until the response is built. Unlike a [work turn](Self::work_turn), it may be
    /// held while waiting for a work turn or for memory.
    pub async fn result_turn(self, client: ClientId) -> WorkTurn {
        self.node.inner.sessions.result_queue.wait_for_turn(&client).await
    }
}

impl WorkQueue {
    async fn wait_for_turn(&self, client: &ClientId) -> WorkTurn {
        let mut turn = self.request_turn(client);
        if let Ok(turn) = turn.try_recv() {
            return turn;
        }

        charge_request(ClientUsage { waits: 1, ..ClientUsage::default() });
        turn.await.expect("the queue keeps the sender until it is this request's turn")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn user(name: &str) -> ClientId {
        ClientId::User(name.into())
    }

    #[tokio::test(start_paused = true)]
    async fn backlogged_clients_get_equal_time_whatever_the_size_of_their_jobs() {
        let queue = WorkQueue::new(Clock::system());
        let _other_turn = queue.request_turn(&user("other"));
        let mut jobs = [("large", 100), ("small", 10)].map(|(name, job_ms)| {
            let turns: VecDeque<_> = (0..100).map(|_| queue.request_turn(&user(name))).collect();
            (turns, job_ms)
        });

        for _ in 0..55 {
            let mut granted = jobs.iter_mut().filter_map(|(turns, job_ms)| {
                let turn = turns[0].try_recv().ok()?;
                turns.pop_front();
                Some((turn, *job_ms))
            });
            let (_turn, job_ms) = granted.next().unwrap();
            assert!(granted.next().is_none(), "only one turn is free");
            tokio::time::advance(Duration::from_millis(job_ms)).await;
        }

        assert_eq!(jobs.each_ref().map(|(turns, _)| 100 - turns.len()), [5, 50]);
    }

    #[test]
    fn a_new_client_overtakes_a_backlog_and_cancelled_requests_leave_nothing() {
        let queue = WorkQueue::new(Clock::system());
        let mut heavy: Vec<_> = (0..100).map(|_| queue.request_turn(&user("heavy"))).collect();
        let mut light = queue.request_turn(&user("light"));
        assert!(light.try_recv().is_err(), "a client that is alone gets all turns");

        drop(heavy.remove(0));
        let turn = light.try_recv().unwrap();

        heavy.reverse();
        drop((heavy, turn));
        let state = queue.0.queue.lock();
        assert_eq!((state.running, state.clients.len(), state.ready.len()), (0, 0, 0));
    }
}
