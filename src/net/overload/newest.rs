//! An acceptor that takes every connection from the kernel, and serves them newest first while
//! there is a backlog.

use std::net::SocketAddr;

use futures::FutureExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::task::yield_now;

use super::backlog::{Backlog, RequestPriority};
use super::has_left;
use super::{Acceptor, Gate};
use crate::clock::Clock;
use crate::process::ConnectionClass;

/// The maximum number of queued connections. The oldest is closed when the queue is full or file
/// descriptors run low.
const WAITING_MAX: usize = 16_384;
/// How long a backlog must have lasted before the queue is searched for abandoned connections, in
/// ms. Clients do not give up sooner, and each check costs a system call.
const ABANDONED_AFTER_MS: u64 = 1_000;
/// How many connections of a backlog are returned before other tasks get to run. With one at a
/// time, each would cost a poll of the I/O driver, and wait for the heartbeats of other clients.
const BATCH_MAX: usize = 16;
/// About how many tasks a busy worker thread polls before it resumes one that has yielded. This is
/// tokio's default `event_interval`.
const POLLS_PER_YIELD: usize = 61;

/// Accepts connections from one listener and returns them in LIFO order.
///
/// `P` is a permit that each connection holds from the moment at which it is accepted.
pub struct NewestFirst<P = ()> {
    clock: Clock,
    acceptor: Acceptor,
    /// The gate that clients pass through before their first request.
    gate: Option<Gate>,
    waiting: Backlog<P>,
    /// When the current backlog started.
    since_ms: Option<u64>,
    /// How many more connections may be returned without yielding. `None` if they are returned one
    /// at a time.
    batch_left: Option<usize>,
}

impl NewestFirst {
    /// Creates an acceptor for `listener`, whose accept queue holds up to `queue_max` connections.
    /// Accepted connections stay queued until `gate` has capacity.
    pub fn new(
        clock: Clock,
        listener: TcpListener,
        gate: Option<Gate>,
        queue_max: u32,
    ) -> NewestFirst {
        let acceptor = Acceptor::new(clock.clone(), listener, Vec::new(), queue_max);
        let (waiting, since_ms) = (Backlog::new(None), None);
        NewestFirst { clock, acceptor, gate, waiting, since_ms, batch_left: None }
    }

    /// Returns connections in batches, which wait for the work of established clients. This makes a
    /// storm of long-lived connections cheaper. It does not suit ports on which a probe or a
    /// heartbeat opens a connection of its own, because a busy node would delay those.
    pub fn in_batches(self) -> NewestFirst {
        NewestFirst { batch_left: Some(0), ..self }
    }

    /// Makes a new acceptor order its backlog by what `classify` says about the first bytes.
    pub fn by_priority(
        self,
        classify: impl Fn(&[u8]) -> RequestPriority + Send + Sync + 'static,
    ) -> NewestFirst {
        NewestFirst { waiting: Backlog::new(Some(Box::new(classify))), ..self }
    }

    /// Converts a new acceptor into one for [`NewestFirst::next_admitted`].
    pub fn with_permits<P>(self) -> NewestFirst<P> {
        let NewestFirst { clock, acceptor, gate, waiting, batch_left, .. } = self;
        let waiting = Backlog::new(waiting.classify);
        NewestFirst { clock, acceptor, gate, waiting, since_ms: None, batch_left }
    }

    /// Waits for the next connection. Errors are logged with the name of the `protocol` and
    /// retried. Cancel safe.
    pub async fn next(&mut self, protocol: &str) -> (TcpStream, SocketAddr) {
        let (stream, peer, ()) = self.next_admitted(protocol, |_, _| Some(())).await;
        (stream, peer)
    }
}

impl<P> NewestFirst<P> {
    /// Like [`NewestFirst::next`], but calls `admit` for each connection before it is queued, and
    /// closes those that get no permit. A queued connection already uses a file descriptor, so it
    /// has to count against its client's limits.
    pub async fn next_admitted(
        &mut self,
        protocol: &str,
        admit: impl Fn(&TcpStream, SocketAddr) -> Option<P>,
    ) -> (TcpStream, SocketAddr, P) {
        loop {
            if self.waiting.is_empty() {
                let first = self.acceptor.next(protocol).await;
                self.enqueue(first, &admit);
                self.batch_left = self.batch_left.map(|_| 0);
            }

            // Let the tasks of earlier clients run first. This paces new clients to the rate at
            // which they are served, so each one finds a short queue. A gate only learns of a
            // client when its task runs, so a batch could exceed the gate's capacity.
            //
            // Urgent requests go in batches anyway. On a saturated node, only a few per second
            // would get in, and a stopping provider would give up before its turn.
            let is_paced = self.batch_left.is_none() || self.gate.is_some();
            if self.batch_left == Some(0) {
                yield_to_queued_tasks().await;
                self.batch_left = Some(BATCH_MAX);
            } else if is_paced && !self.waiting.continues_urgent_batch() {
                yield_now().await;
            }
            self.batch_left = self.batch_left.map(|left| left - 1);

            while let Some(accepted) = self.acceptor.next(protocol).now_or_never() {
                self.enqueue(accepted, &admit);
            }

            if let Some(gate) = self.gate.as_ref().filter(|gate| gate.spare_capacity() == 0) {
                tokio::select! {
                    accepted = self.acceptor.next(protocol) => self.enqueue(accepted, &admit),
                    () = gate.wait_for_capacity() => {}
                }
            } else if let Some(next) = self.pop_next() {
                return next;
            }
        }
    }

    fn enqueue(
        &mut self,
        (stream, peer): (TcpStream, SocketAddr),
        admit: impl Fn(&TcpStream, SocketAddr) -> Option<P>,
    ) {
        // A client that has timed out reconnects, and its old connection would stay at the bottom
        // of the queue until the backlog is over. Close those, or they would use up the
        // descriptors that the other clients need.
        if self.behind_ms() >= ABANDONED_AFTER_MS {
            self.waiting.close_abandoned();
        }

        if self.waiting.len() >= WAITING_MAX || !ConnectionClass::Client.may_keep(&stream) {
            self.waiting.close_one();
        }

        if let Some(permit) = admit(&stream, peer) {
            self.waiting.push((stream, peer, permit));
        } else if self.waiting.is_empty() {
            self.since_ms = None;
        }
    }

    /// Removes the next connection from the queue. Returns `None` if the queue is empty or that
    /// client has left.
    fn pop_next(&mut self) -> Option<(TcpStream, SocketAddr, P)> {
        let (next, priority) = self.waiting.pop()?;
        let was_behind = self.since_ms.is_some();
        self.since_ms = if self.waiting.is_empty() {
            None
        } else {
            self.since_ms.or_else(|| Some(self.clock.now_ms()))
        };
        Some(next).filter(|(stream, ..)| {
            !was_behind || priority == RequestPriority::Final || !has_left(stream)
        })
    }

    /// Returns how long there has been a continuous backlog of connections, in ms. The sessions of
    /// those clients may appear unresponsive for that long.
    pub fn behind_ms(&self) -> u64 {
        let since_ms = self.since_ms;
        let waited_ms = since_ms.map_or(0, |since_ms| self.clock.now_ms().saturating_sub(since_ms));
        waited_ms.max(self.acceptor.behind_ms())
    }
}

/// Yields for about as long as the runtime needs to poll the tasks that are ready now.
///
/// After a single yield, a task stays in its worker's short local queue, and overtakes the
/// thousands in the global queue of an overloaded runtime. The acceptor would then admit clients
/// faster than they are served, until all of them time out. The wait is limited, so that new
/// clients still get in while established ones keep the runtime busy.
async fn yield_to_queued_tasks() {
    yield_now().await;

    let runtime = Handle::current().metrics();
    let yields = runtime.global_queue_depth() / (POLLS_PER_YIELD * runtime.num_workers());
    for _ in 0..yields {
        if runtime.global_queue_depth() == 0 {
            break;
        }
        yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream as Client;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::time::Duration;

    use tokio::sync::Semaphore;

    use super::*;

    async fn acceptor(gate: Option<Gate>) -> (NewestFirst, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (NewestFirst::new(Clock::system(), listener, gate, 4_096), address)
    }

    #[tokio::test]
    async fn backlog_is_served_newest_first_and_skips_closed_connections() {
        let gate = Gate::new("TLS", Clock::system(), 4);
        let (mut acceptor, address) = acceptor(Some(gate.clone())).await;
        let mut turns: Vec<_> = (0..6).map(|_| Box::pin(gate.turn())).collect();
        let mut running = Vec::new();
        for turn in &mut turns {
            running.push(futures::poll!(turn.as_mut()));
        }

        let mut clients: Vec<_> = (0..4).map(|_| Client::connect(address).unwrap()).collect();
        let mut next = Box::pin(acceptor.next("test"));
        for _ in 0..9 {
            assert!(futures::poll!(next.as_mut()).is_pending());
        }
        drop(next);

        let address_of = |client: &Client| client.local_addr().unwrap();
        drop((turns, running));
        assert_eq!(acceptor.next("test").await.1, address_of(&clients[3]));
        clients.remove(2);
        assert_eq!(acceptor.next("test").await.1, address_of(&clients[1]));
        assert_eq!(acceptor.next("test").await.1, address_of(&clients[0]));
        assert_eq!(acceptor.behind_ms(), 0);
    }

    #[tokio::test]
    async fn abandoned_connections_are_closed_during_a_long_backlog() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut acceptor = NewestFirst::new(Clock::simulated(0), listener, None, 4_096);

        let mut clients: Vec<_> = (0..4).map(|_| Client::connect(address).unwrap()).collect();
        acceptor.next("test").await;
        assert_eq!(acceptor.waiting.len(), 3);

        // The two oldest clients give up, and another one arrives.
        tokio::time::pause();
        tokio::time::advance(Duration::from_millis(ABANDONED_AFTER_MS)).await;
        clients.drain(..2);
        let newest = Client::connect(address).unwrap();
        let accepted = acceptor.acceptor.next("test").await;
        acceptor.enqueue(accepted, |_, _| Some(()));

        let waiting: Vec<_> = std::iter::from_fn(|| Some(acceptor.waiting.pop()?.0.1)).collect();
        assert_eq!(waiting, [newest.local_addr().unwrap(), clients[0].local_addr().unwrap()]);
    }

    #[tokio::test]
    async fn queued_connections_hold_their_permits() {
        let (acceptor, address) = acceptor(None).await;
        let mut acceptor = acceptor.with_permits();
        let permits = Arc::new(Semaphore::new(3));
        let admit = |_: &TcpStream, _| permits.clone().try_acquire_owned().ok();

        // The last two clients are rejected, although none of the others has been served yet.
        let clients = [0; 5].map(|_| Client::connect(address).unwrap());
        let (_, peer, _permit) = acceptor.next_admitted("test", admit).await;

        assert_eq!(peer, clients[2].local_addr().unwrap());
        assert_eq!((acceptor.waiting.len(), permits.available_permits()), (2, 0));
    }

    #[tokio::test]
    async fn yields_to_other_tasks_before_each_batch_of_clients() {
        let (acceptor, address) = acceptor(None).await;
        let mut acceptor = acceptor.in_batches();
        let _clients = [0; 3 * BATCH_MAX].map(|_| Client::connect(address).unwrap());

        let turns = Arc::new(AtomicUsize::default());
        let counted = turns.clone();
        let other = tokio::spawn(async move {
            loop {
                counted.fetch_add(1, Relaxed);
                yield_now().await;
            }
        });

        for number in 0..3 * BATCH_MAX {
            let before = turns.load(Relaxed);
            acceptor.next("test").await;
            assert_eq!(turns.load(Relaxed) > before, number % BATCH_MAX == 0, "client {number}");
        }
        other.abort();
    }

    #[tokio::test]
    async fn only_urgent_requests_share_a_round_of_the_other_tasks() {
        const CLIENTS: usize = 32;

        for (priority, expected_yields) in [
            (RequestPriority::Ordinary, CLIENTS),
            (RequestPriority::Urgent, 2),
            (RequestPriority::Final, 2),
        ] {
            let (acceptor, address) = acceptor(None).await;
            let mut acceptor = acceptor.by_priority(move |_| priority);
            let mut clients = [0; CLIENTS].map(|_| Client::connect(address).unwrap());
            for client in &mut clients {
                std::io::Write::write_all(client, b"request").unwrap();
                let accepted = acceptor.acceptor.next("test").await;
                accepted.0.readable().await.unwrap();
                acceptor.enqueue(accepted, |_, _| Some(()));
            }

            let mut yields = 0;
            for _ in 0..CLIENTS {
                let mut next = Box::pin(acceptor.next("test"));
                while futures::poll!(next.as_mut()).is_pending() {
                    yields += 1;
                    yield_now().await;
                }
            }
            assert_eq!(yields, expected_yields, "{priority:?}");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn only_batches_wait_for_a_long_queue_of_tasks() {
        const TASKS: usize = 10_000;

        for is_batched in [true, false] {
            let (acceptor, address) = acceptor(None).await;
            let mut acceptor = if is_batched { acceptor.in_batches() } else { acceptor };
            let _clients = [0; BATCH_MAX + 1].map(|_| Client::connect(address).unwrap());

            // The acceptor has to share the worker thread with the other tasks.
            let accepting = tokio::spawn(async move {
                for _ in 0..BATCH_MAX {
                    acceptor.next("test").await;
                }

                let tasks: Vec<_> = (0..TASKS).map(|_| tokio::spawn(async {})).collect();
                acceptor.next("test").await;
                tasks.iter().filter(|task| task.is_finished()).count()
            });

            let finished = accepting.await.unwrap();
            assert_eq!(finished > TASKS / 2, is_batched, "{finished} tasks ran first");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn tokio_resumes_a_yielded_task_after_the_expected_number_of_polls() {
        const YIELDS: usize = 100;

        // This task is always ready, so the worker never runs out of work.
        let polls = Arc::new(AtomicUsize::default());
        let counted = polls.clone();
        let busy = tokio::spawn(std::future::poll_fn(move |context| {
            counted.fetch_add(1, Relaxed);
            context.waker().wake_by_ref();
            std::task::Poll::<()>::Pending
        }));

        let yielding = tokio::spawn(async move {
            let before = polls.load(Relaxed);
            for _ in 0..YIELDS {
                yield_now().await;
            }
            (polls.load(Relaxed) - before) / YIELDS
        });

        let per_yield = yielding.await.unwrap();
        busy.abort();
        assert!(per_yield.abs_diff(POLLS_PER_YIELD) <= POLLS_PER_YIELD / 10, "{per_yield} polls");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn tokio_keeps_most_of_a_backlog_in_its_global_queue() {
        const TASKS: usize = 10_000;

        let spawning = tokio::spawn(async {
            for _ in 0..TASKS {
                tokio::spawn(async {});
            }
            Handle::current().metrics().global_queue_depth()
        });

        let depth = spawning.await.unwrap();
        assert!(depth > TASKS * 9 / 10, "{depth} tasks");
    }
}
