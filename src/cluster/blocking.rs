//! Runs blocking work, such as disk I/O or a pass over a large state.
//!
//! On the multi-threaded runtime, blocking work gets its own thread. On a single-threaded runtime
//! it runs inline, so that the order of events is deterministic and a simulation can be replayed
//! from its seed. In that case other tasks only run before the work completes if [`simulate`] has
//! given it a duration.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, Ready, ready};
use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinError, JoinHandle, block_in_place, spawn_blocking};

use roost_net::threads::spawn;

/// A generator for the simulated duration of each piece of blocking work.
pub type Durations = Box<dyn FnMut() -> Duration>;

thread_local! {
    static DURATIONS: RefCell<Option<Durations>> = const { RefCell::new(None) };
}

/// Makes blocking work on this thread's runtimes take simulated tokio time, as if it ran on another
/// thread.
pub fn simulate(durations: Durations) {
    DURATIONS.set(Some(durations));
}

/// Starts `work` immediately and returns a future that waits for its result.
///
/// Fails if `work` panics or the runtime shuts down.
pub fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Send {
    let result = Arc::new(Mutex::new(None));
    let slot = result.clone();
    let task = start(Box::new(move || {
        let output = work();
        *slot.lock() = Some(output);
    }));

    async move {
        task.await?;
        Ok(result.lock().take().expect("the work is done"))
    }
}

/// The non-generic part of `run`. Boxing `work` avoids monomorphizing tokio's task code for every
/// caller.
fn start(work: Box<dyn FnOnce() + Send>) -> Either<Ready<Result<(), JoinError>>, JoinHandle<()>> {
    if Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread {
        return Either::Right(spawn_blocking(work));
    }

    match DURATIONS.with_borrow_mut(|durations| durations.as_mut().map(|next| next())) {
        Some(duration) => Either::Right(spawn(async move {
            tokio::time::sleep(duration).await;
            work();
        })),
        None => {
            work();
            Either::Left(ready(Ok(())))
        }
    }
}

/// Runs `work` on the current task. On the multi-threaded runtime, this thread's other tasks move
/// to another thread in the meantime.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::CurrentThread) | Err(_) => work(),
        Ok(_) => block_in_place(work),
    }
}

/// The most items that can be processed inline without delaying other clients on the same thread.
pub const SMALL_MAX: usize = 500;

/// Runs `work`, which processes `items` items (instances, for example). Large jobs first hand this
/// thread's other tasks to another thread.
pub fn work_on<T>(items: usize, work: impl FnOnce() -> T) -> T {
    if items <= SMALL_MAX { work() } else { in_place(work) }
}
