//! Task helpers and dedicated thread pools, which keep one kind of work from delaying another.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

/// How long an idle blocking thread is kept alive. When it exits, the memory that it has freed is
/// returned to the system.
const BLOCKING_THREADS_IDLE: Duration = Duration::from_secs(1);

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

// Deprecated names from version 0.5 and earlier.

impl Threads {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "use `new`, which has a typed error")]
    pub fn start(name: &'static str, count: usize) -> Result<Threads, String> {
        Threads::new(name, count).map_err(|err| err.to_string())
    }
}
