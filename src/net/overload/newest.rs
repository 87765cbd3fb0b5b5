//! An acceptor that takes every connection from the kernel, and lets a batch of them in each time
//! that the established clients have had their turn.

use std::net::SocketAddr;

use futures::FutureExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::task::coop::unconstrained;
use tokio::task::yield_now;

use super::backlog::{ARRIVALS_PER_ROUND_MAX, Backlog, RequestPriority};
use super::{Acceptor, Gate};
use crate::clock::Clock;
use crate::process::ConnectionClass;

/// The maximum number of queued connections. The oldest is closed when the queue is full or file
/// descriptors run low.
const WAITING_MAX: usize = 16_384;
/// How many connections of a backlog are returned before other tasks get to run. With fewer, a
/// newcomer waits for many requests of established clients. With more, a storm fills the runtime's
/// queue, where it delays their heartbeats.
const BATCH_MAX: usize = 16;
/// About how many tasks a busy worker thread polls before it resumes one that has yielded. This is
/// tokio's default `event_interval`.
const POLLS_PER_YIELD: usize = 61;

/// Accepts connections from one listener and queues them while the node is busy. It returns the
/// newest and the oldest in turn.
///
/// `P` is a permit that each connection holds from the moment at which it is accepted.
pub struct NewestFirst<P = ()> {
    clock: Clock,
    acceptor: Acceptor,
    /// The gate that clients pass through before their first request.
    gate: Option<Gate>,
    waiting: Backlog<P>,
    /// How many more connections may be returned without yielding.
    batch_left: usize,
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
        let waiting = Backlog::new(Box::new(|_| RequestPriority::Ordinary));
        NewestFirst { clock, acceptor, gate, waiting, batch_left: 0 }
    }

    /// Has no effect, because every acceptor returns its connections in batches.
    pub fn in_batches(self) -> NewestFirst {
        self
    }

    /// Makes a new acceptor order its backlog by what `classify` says about the first bytes.
    pub fn by_priority(
        self,
        classify: impl Fn(&[u8]) -> RequestPriority + Send + Sync + 'static,
    ) -> NewestFirst {
        NewestFirst { waiting: Backlog::new(Box::new(classify)), ..self }
    }

    /// Converts a new acceptor into one for [`NewestFirst::next_admitted`].
    pub fn with_permits<P>(self) -> NewestFirst<P> {
        let NewestFirst { clock, acceptor, gate, waiting, batch_left } = self;
        let waiting = Backlog::new(waiting.classify);
        NewestFirst { clock, acceptor, gate, waiting, batch_left }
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
            if self.batch_left > 0
                && let Some(next) = self.waiting.pop(self.clock.now_ms())
            {
                self.batch_left -= 1;
                return next;
            }

            self.batch_left = 0;
            self.wait_for_work(protocol, &admit).await;

            // Let the tasks of earlier clients run first. This paces new clients to the rate at
            // which they are served, so each one finds a short queue.
            yield_to_queued_tasks().await;

            // The kernel's queue knows neither classes nor waiting times, so keep it empty.
            for _ in 0..ARRIVALS_PER_ROUND_MAX {
                let accepting = unconstrained(self.acceptor.next(protocol));
                let Some(accepted) = accepting.now_or_never() else { break };
                self.enqueue(accepted, &admit);
            }

            // Connections that all fit into this batch need no order, which saves a system call for
            // each.
            let capacity = self.gate.as_ref().map_or(usize::MAX, Gate::spare_capacity);
            self.batch_left = capacity.min(BATCH_MAX);
            if self.waiting.len() > self.batch_left {
                self.waiting.classify_arrivals(self.clock.now_ms());
            }
        }
    }

    /// Waits until a connection arrives, unless one of the queued ones can be served first.
    async fn wait_for_work(
        &mut self,
        protocol: &str,
        admit: impl Fn(&TcpStream, SocketAddr) -> Option<P>,
    ) {
        let gate = self.gate.as_ref();
        let has_capacity = async move {
            if let Some(gate) = gate {
                gate.wait_for_capacity().await;
            }
        };

        tokio::select! {
            biased;
            () = has_capacity, if self.waiting.len() > 0 => {}
            accepted = self.acceptor.next(protocol) => self.enqueue(accepted, admit),
        }
    }

    fn enqueue(
        &mut self,
        (stream, peer): (TcpStream, SocketAddr),
        admit: impl Fn(&TcpStream, SocketAddr) -> Option<P>,
    ) {
        if self.waiting.len() >= WAITING_MAX || !ConnectionClass::Client.may_keep(&stream) {
            self.waiting.close_one(self.clock.now_ms());
        }

        if let Some(permit) = admit(&stream, peer) {
            self.waiting.push((stream, peer, permit));
        }
    }

    /// Returns how long a connection that may carry a heartbeat has been waiting, in ms. Its
    /// session may appear unresponsive for that long.
    pub fn behind_ms(&self) -> u64 {
        self.waiting.heartbeat_wait_ms(self.clock.now_ms()).max(self.acceptor.behind_ms())
    }

    /// Returns how long the oldest connection of any class has been waiting, in ms.
    pub fn longest_wait_ms(&self) -> u64 {
        self.waiting.longest_wait_ms(self.clock.now_ms(), |_| true)
    }
}

/// Yields for about as long as the runtime needs to poll the tasks that are ready now.
///
/// After a single yield, a task stays in its worker's short local queue, and overtakes the
/// thousands in the global queue of an overloaded runtime. The acceptor would then admit clients
/// faster than they are served, until all of them time out. The wait is limited, so that new
/// clients still get in while established ones keep the runtime busy.
pub(super) async fn yield_to_queued_tasks() {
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

    use tokio::sync::Semaphore;

    use super::*;

    async fn acceptor(gate: Option<Gate>) -> (NewestFirst, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (NewestFirst::new(Clock::system(), listener, gate, 4_096), address)
    }

    #[tokio::test]
    async fn connections_stay_queued_until_the_gate_has_capacity() {
        let gate = Gate::new("TLS", Clock::system(), 4);
        let (mut acceptor, address) = acceptor(Some(gate.clone())).await;
        let mut turns: Vec<_> = (0..6).map(|_| Box::pin(gate.turn())).collect();
        let mut running = Vec::new();
        for turn in &mut turns {
            running.push(futures::poll!(turn.as_mut()));
        }

        let client = Client::connect(address).unwrap();
        let mut next = Box::pin(acceptor.next("test"));
        for _ in 0..9 {
            assert!(futures::poll!(next.as_mut()).is_pending());
            yield_now().await;
        }
        drop(next);

        drop((turns, running));
        assert_eq!(acceptor.next("test").await.1, client.local_addr().unwrap());
        assert_eq!(acceptor.behind_ms(), 0);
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

        assert_eq!(peer, clients[0].local_addr().unwrap());
        assert_eq!((acceptor.waiting.len(), permits.available_permits()), (2, 0));
    }

    #[tokio::test]
    async fn yields_to_other_tasks_before_each_batch_of_clients() {
        let (mut acceptor, address) = acceptor(None).await;
        let _clients = [0; BATCH_MAX + 2].map(|_| Client::connect(address).unwrap());

        let turns = Arc::new(AtomicUsize::default());
        let counted = turns.clone();
        let other = tokio::spawn(async move {
            loop {
                counted.fetch_add(1, Relaxed);
                yield_now().await;
            }
        });

        for number in 0..BATCH_MAX + 2 {
            let before = turns.load(Relaxed);
            acceptor.next("test").await;
            assert_eq!(turns.load(Relaxed) > before, number % BATCH_MAX == 0, "client {number}");
        }
        other.abort();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_batch_waits_for_a_long_queue_of_tasks() {
        const TASKS: usize = 10_000;

        let (mut acceptor, address) = acceptor(None).await;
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
        assert!(finished > TASKS / 2, "{finished} tasks ran first");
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
