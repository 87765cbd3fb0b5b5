//! openraft's async runtime: tokio, made deterministic for simulations. Election timeouts are
//! derived from the node's seed, and tasks that wait on a watch channel wake in order.

use std::cell::Cell;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft_rt::{AsyncRuntime, OptionalSend, OptionalSync};
use openraft_rt_tokio::TokioRuntime;

use crate::ordered_watch;

tokio::task_local! {
    /// The state of this task's seed generator.
    static SEED: Cell<u64>;
}

/// Runs `work` with random numbers derived from `seed`, including in the tasks that openraft spawns
/// from it.
pub async fn seeded<T>(seed: u64, work: impl Future<Output = T>) -> T {
    SEED.scope(Cell::new(seed), work).await
}

/// Draws the next seed from this task's generator. Returns `None` outside [`seeded`].
fn next_seed() -> Option<u64> {
    SEED.try_with(|seed| {
        let next = seed.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        seed.set(next);
        // The SplitMix64 finalizer, which decorrelates adjacent seeds. See Vigna's `splitmix64.c`.
        let mixed = (next ^ (next >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    })
    .ok()
}

/// Moves this task to the back of its thread's run queue. The tasks that are ready now run first,
/// each followed by the last task that it wakes.
///
/// Unlike `tokio::task::yield_now`, this does not poll for I/O, which takes a system call.
pub(super) async fn let_ready_tasks_run() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// A deterministic tokio runtime for openraft.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

type Deterministic = DeterministicRng<TokioRuntime>;
type Task<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    // Every call into Raft contains a timeout. Without the box, the futures of an application that
    // awaits such a call would be nested too deeply for the compiler's recursion limit.
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        Pin<Box<<TokioRuntime as AsyncRuntime>::Timeout<R, T>>>;
    type ThreadLocalRng = <Deterministic as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = OrderedWatch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        // Box the future, because tokio's task code is monomorphized for each future type. openraft
        // has many types, and all of them are long-lived tasks.
        let task: Task<T::Output> = match next_seed() {
            Some(seed) => Box::pin(SEED.scope(Cell::new(seed), future)),
            None => Box::pin(future),
        };
        TokioRuntime::spawn(task)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        Box::pin(TokioRuntime::timeout(duration, future))
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Box::pin(TokioRuntime::timeout_at(deadline, future))
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    /// openraft's own tests call this without a seed.
    fn thread_rng() -> Self::ThreadLocalRng {
        let seed = next_seed().unwrap_or_else(rand::random);
        let rng = Deterministic::scope(seed, async { Deterministic::thread_rng() }).now_or_never();
        rng.expect("nothing in it waits")
    }

    fn new(threads: usize) -> Self {
        Runtime(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = Result<T, std::io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        crate::blocking::run(work).map(|result| result.map_err(std::io::Error::other))
    }
}

/// openraft's watch channel, implemented with [`ordered_watch`].
pub struct OrderedWatch;

impl Watch for OrderedWatch {
    type Sender<T: OptionalSend + OptionalSync> = ordered_watch::Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = ordered_watch::Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = tokio::sync::watch::Ref<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(init: T) -> (Self::Sender<T>, Self::Receiver<T>) {
        ordered_watch::channel(init)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<OrderedWatch, T> for ordered_watch::Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.send(value).map_err(SendError)
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        self.send_if_modified(modify)
    }

    fn borrow_watched(&self) -> tokio::sync::watch::Ref<'_, T> {
        self.borrow()
    }

    fn subscribe(&self) -> ordered_watch::Receiver<T> {
        self.subscribe()
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<OrderedWatch, T> for ordered_watch::Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        self.changed().await.map_err(|_| RecvError(()))
    }

    fn borrow_watched(&self) -> tokio::sync::watch::Ref<'_, T> {
        self.borrow()
    }

    fn borrow_and_update(&mut self) -> tokio::sync::watch::Ref<'_, T> {
        self.borrow_and_update()
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt::testing::Suite;

    use super::*;

    #[test]
    fn passes_the_openraft_runtime_suite() {
        Suite::<Runtime>::test_all();
    }

    /// tokio does not promise this order, so an upgrade could make followers' reads staler.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn ready_tasks_and_those_that_they_wake_run_first() {
        let (sender, mut order) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(async move {
            for sender in [sender.clone(), sender.clone()] {
                tokio::spawn(async move {
                    tokio::spawn(async move { sender.send("commit") });
                });
            }
            tokio::spawn(async move {
                let_ready_tasks_run().await;
                sender.send("reply")
            });
        });

        for expected in ["commit", "commit", "reply"] {
            assert_eq!(order.recv().await, Some(expected));
        }
    }
}
