//! Checks that the storage can start its threads.
//!
//! Everything else reports it if the system refuses a thread. sled only logs a warning, and then
//! waits forever for work that no thread does.

use std::thread;

use parking_lot::Mutex;

use roost_net::threads::ThreadsError;

/// sled's seven permanent threads, and the one that opens a store.
const STORAGE_THREADS: usize = 8;
const STACK_BYTES: usize = 256 << 10;

/// Fails unless the process can run [`STORAGE_THREADS`] more threads at the same time.
pub(super) fn check() -> Result<(), ThreadsError> {
    let gate = Mutex::new(());

    thread::scope(|scope| {
        let closed = gate.lock();
        let start = |_| {
            let builder = thread::Builder::new().stack_size(STACK_BYTES);
            builder.spawn_scoped(scope, || drop(gate.lock()))
        };
        let started: Result<Vec<_>, _> = (0..STORAGE_THREADS).map(start).collect();
        drop(closed);

        // The scope alone would not wait until the threads have exited.
        for thread in started.map_err(|cause| ThreadsError { name: "storage", cause })? {
            thread.join().expect("the thread only waits");
        }
        Ok(())
    })
}
