//! Makes reads wait their turn while the node's CPU is saturated.
//!
//! Thousands of clients that read in a loop put seconds of work into the runtime's queue. Every
//! other task can then wait that long each time it is woken, and a probe or a heartbeat is woken
//! several times. If the reads wait in a [`ReadQueue`] instead, the runtime's queue stays short.
//!
//! A turn ends before the request's handler starts, so long polls and slow clients hold none. An
//! HTTP/1.1 connection has one request at a time, so the connection limits bound the queue.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::newest::yield_to_queued_tasks;
use crate::threads::spawn;

/// The runtime counts as saturated if its global queue has this many tasks per worker thread.
const SATURATED_TASKS_PER_THREAD: usize = 256;
/// How many reads per worker thread a batch has at least.
const TURNS_PER_THREAD: usize = 16;
/// A batch has one more read for this many queued tasks, so that a storm of other requests cannot
/// starve reads. It must exceed the number of times that a read is woken. Otherwise, the reads
/// themselves would keep the runtime's queue long.
const TASKS_PER_EXTRA_TURN: usize = 8;

/// The waiting reads, oldest first. Unless this is empty, one task runs [`start_batches`] for it.
type WaitingReads = Arc<Mutex<VecDeque<oneshot::Sender<()>>>>;

/// A FIFO queue for reads. Like the [acceptor](super::NewestFirst), it starts a batch each time
/// that the other tasks have had their turn. All ports must share one, or their batches would add
/// up.
///
/// Its methods must be called on the runtime that serves the clients.
#[derive(Debug, Default)]
pub struct ReadQueue {
    waiting: WaitingReads,
}

impl ReadQueue {
    /// Returns whether reads have to wait for a turn.
    pub fn is_saturated(&self) -> bool {
        let runtime = Handle::current().metrics();
        let tasks_max = SATURATED_TASKS_PER_THREAD * runtime.num_workers();
        !self.waiting.lock().is_empty() || runtime.global_queue_depth() >= tasks_max
    }

    /// Waits until the earlier reads have started, and other tasks have had a chance to run.
    pub async fn wait_for_turn(&self) {
        let (sender, turn) = oneshot::channel();
        let is_first = {
            let mut waiting = self.waiting.lock();
            waiting.push_back(sender);
            waiting.len() == 1
        };
        if is_first {
            spawn(start_batches(self.waiting.clone()));
        }

        turn.await.expect("the queue keeps the sender until it is this read's turn");
    }
}

/// Starts the waiting reads in batches, until none is left.
async fn start_batches(waiting: WaitingReads) {
    loop {
        // A linearizable read does most of its work after the leader's confirmation, which puts it
        // into the runtime's global queue. The next batch must not overtake that work.
        yield_to_queued_tasks().await;

        let runtime = Handle::current().metrics();
        let mut turns = TURNS_PER_THREAD * runtime.num_workers()
            + runtime.global_queue_depth() / TASKS_PER_EXTRA_TURN;

        let mut waiting = waiting.lock();
        while turns > 0
            && let Some(read) = waiting.pop_front()
        {
            // A read that was cancelled uses no turn.
            turns -= usize::from(read.send(()).is_ok());
        }
        if waiting.is_empty() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn cancelled_reads_leave_the_queue() {
        let queue = ReadQueue::default();
        assert!(!queue.is_saturated());

        let mut waiting = [0; 2 * TURNS_PER_THREAD].map(|_| Box::pin(queue.wait_for_turn()));
        for turn in &mut waiting {
            assert!(poll!(turn).is_pending());
        }
        assert!(queue.is_saturated());

        drop(waiting);
        queue.wait_for_turn().await;
        assert!(!queue.is_saturated());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_read_does_not_overtake_the_runtime_queue() {
        const TASKS: usize = 8_000;

        // The read has to share the worker thread with the other tasks.
        let reading = tokio::spawn(async {
            let tasks: Vec<_> = (0..TASKS).map(|_| tokio::spawn(async {})).collect();
            ReadQueue::default().wait_for_turn().await;
            tasks.iter().filter(|task| task.is_finished()).count()
        });

        let finished = reading.await.unwrap();
        assert!(finished > TASKS / 2, "only {finished} tasks ran first");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn clients_that_read_in_a_loop_leave_the_runtime_queue() {
        const CLIENTS: usize = 5_000;
        const READS_PER_CLIENT: usize = 100;
        let queue = Arc::new(ReadQueue::default());

        // Each client counts its reads that found a long queue of tasks. The clients are spawned
        // from the worker thread, so that none starts before all are queued.
        let client = |queue: Arc<ReadQueue>| async move {
            let mut congested = 0;
            for _ in 0..READS_PER_CLIENT {
                if queue.is_saturated() {
                    queue.wait_for_turn().await;
                }
                congested +=
                    usize::from(Handle::current().metrics().global_queue_depth() > CLIENTS / 10);
                tokio::task::yield_now().await;
            }
            congested
        };
        let reading = tokio::spawn(async move {
            let clients: JoinSet<usize> = (0..CLIENTS).map(|_| client(queue.clone())).collect();
            clients.join_all().await.into_iter().sum::<usize>()
        });

        let congested = reading.await.unwrap();
        assert!(congested < CLIENTS * READS_PER_CLIENT / 2, "{congested} reads found a long queue");
    }
}
