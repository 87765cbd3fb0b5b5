//! Task helpers and dedicated thread pools, which keep one kind of work from delaying another.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

/// How long an idle blocking thread is kept alive. When it exits, the memory that it has freed is
/// returned to the system.
const BLOCKING_THREADS_IDLE: Duration = Duration::from_secs(1);

/// The maximum number of threads for consensus, the state machine and peer connections. Only a few
/// of their tasks can run at the same time.
const NODE_THREADS_MAX: usize = 4;
/// The largest factor by which the limits on new clients grow with the number of threads. Their
/// sessions must leave room in the node's queue of writes.
const ADMISSION_FACTOR_MAX: usize = 16;
/// The maximum number of concurrent password hashes. Each takes 19 MiB of memory.
const PASSWORD_HASHES_MAX: usize = 8;

/// How much work of each kind a node does in parallel. All sizes derive from the number of threads
/// that serve clients, so that one setting controls them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PoolSizes {
    /// The threads that serve clients.
    pub client_threads: usize,

    /// The threads for consensus, the state machine and peer connections. A small machine gets only
    /// one, because two would often wake each other, which makes an isolated write 10% slower.
    pub node_threads: usize,

    /// The threads for TLS handshakes. They leave a quarter of the cores to established clients.
    pub tls_threads: usize,

    /// The number of passwords that are hashed concurrently.
    pub password_hashes: usize,

    /// The multiplier for the limit on sessions that are being opened concurrently.
    pub admission_factor: usize,
}

impl PoolSizes {
    /// Returns the sizes for a node whose clients are served by the current runtime.
    pub fn current() -> PoolSizes {
        let workers = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        PoolSizes::for_client_threads(workers)
    }

    /// Returns the sizes for a node that serves its clients on `client_threads` threads.
    pub fn for_client_threads(client_threads: usize) -> PoolSizes {
        PoolSizes {
            client_threads,
            node_threads: (client_threads / 2).clamp(1, NODE_THREADS_MAX),
            tls_threads: (client_threads * 3 / 4).max(1),
            password_hashes: (client_threads / 4).clamp(1, PASSWORD_HASHES_MAX),
            admission_factor: (client_threads / 2).clamp(1, ADMISSION_FACTOR_MAX),
        }
    }
}

/// A task with no output. Boxing avoids monomorphizing tokio's task machinery for every future
/// type.
pub type BoxedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Boxes `task` so that it can be passed to tokio's spawn functions as a `BoxedTask`.
pub fn boxed(task: impl Future<Output = ()> + Send + 'static) -> BoxedTask {
    Box::pin(task)
}

/// Spawns `task` on the current runtime.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_boxed(boxed(task))
}

fn spawn_boxed(task: BoxedTask) -> JoinHandle<()> {
    tokio::spawn(task)
}

/// The operating system could not create the threads of a pool.
#[derive(Debug, thiserror::Error)]
#[error("cannot start the \"{name}\" threads: {cause}")]
pub struct ThreadsError {
    /// The name of the threads.
    pub name: &'static str,
    /// The operating system's error.
    pub cause: io::Error,
}

/// Adds advice to the `reason` for an exit, if it quotes the error with which the system
/// refuses a new thread. Libraries report that error only as the text of a panic.
pub fn explain_shortage(reason: String) -> String {
    if !reason.contains("Resource temporarily unavailable") {
        return reason;
    }
    format!(
        "{reason}. The process has probably reached a limit on threads: raise it (TasksMax, \
         pids.max or ulimit -u). For `roost serve`, you can also lower --threads"
    )
}

/// A dedicated thread pool that runs tasks. Dropping it stops the threads as soon as their blocking
/// work has finished.
#[derive(Debug)]
pub struct Threads(Option<Runtime>);

impl Threads {
    /// Starts `count` worker threads called `name`. Fails if the operating system cannot create
    /// them.
    pub fn new(name: &'static str, count: usize) -> Result<Threads, ThreadsError> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(count)
            .thread_name(name)
            .thread_keep_alive(BLOCKING_THREADS_IDLE)
            .enable_all()
            .build();
        runtime.map(|runtime| Threads(Some(runtime))).map_err(|cause| ThreadsError { name, cause })
    }

    /// Spawns `task` on this pool. Any tasks that it spawns also run on this pool.
    pub fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.0.as_ref().expect("it runs until it is dropped").spawn(task)
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // Dropping the runtime would block until its threads exit, which is not allowed inside a
        // task.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_on_threads_also_suits_client_commands() {
        let advice = explain_shortage("Resource temporarily unavailable".to_owned());

        assert!(!advice.contains("node") && advice.contains("For `roost serve`"), "{advice}");
    }

    #[test]
    fn pools_grow_with_the_client_threads() {
        let sizes = |threads| {
            let pools = PoolSizes::for_client_threads(threads);
            [pools.node_threads, pools.tls_threads, pools.password_hashes, pools.admission_factor]
        };

        assert_eq!(sizes(1), [1, 1, 1, 1]);
        assert_eq!(sizes(2), [1, 1, 1, 1]);
        assert_eq!(sizes(8), [4, 6, 2, 4]);
        assert_eq!(sizes(64), [4, 48, 8, 16]);
    }
}
