//! The threads that run the clients, strictly in the order in which they become ready.
//!
//! A real client has a process of its own, so other clients cannot starve it. tokio's
//! multi-threaded scheduler lets new tasks overtake a backlog, which can keep a provider from
//! sending its heartbeat for longer than its session lasts. The servers would be blamed for that.

use std::{io, thread};

use tokio::runtime::{Builder, Handle};
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use roost_net::threads::{PoolSizes, boxed};

/// Dropping this stops the threads, and cancels their tasks.
pub(super) struct ClientThreads {
    runtimes: Vec<Handle>,
    _stop: DropGuard,
}

impl ClientThreads {
    /// Starts as many threads as the current runtime has.
    pub(super) fn start() -> io::Result<ClientThreads> {
        let stop = CancellationToken::new();
        let mut threads = ClientThreads { runtimes: Vec::new(), _stop: stop.clone().drop_guard() };

        for _ in 0..PoolSizes::current().client_threads {
            // Another thread starts a deployment, and all providers must learn of it together.
            let runtime =
                Builder::new_current_thread().global_queue_interval(1).enable_all().build()?;
            threads.runtimes.push(runtime.handle().clone());

            let stopped = stop.clone().cancelled_owned();
            thread::Builder::new()
                .name("clients".to_owned())
                .spawn(move || runtime.block_on(stopped))?;
        }
        Ok(threads)
    }

    /// Spawns the task of the client with `number`. The tasks that it spawns stay on its thread.
    pub(super) fn spawn(
        &self,
        number: u32,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        self.runtimes[number as usize % self.runtimes.len()].spawn(boxed(task))
    }
}
