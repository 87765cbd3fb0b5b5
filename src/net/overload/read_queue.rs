//! Makes reads wait their turn while the node's CPU is saturated.
//!
//! Thousands of clients that read in a loop put seconds of work into the runtime's queue. Every
//! other task can then wait that long each time it is woken, and a probe or a heartbeat is woken
//! several times. If the reads wait in a [`ReadQueue`] instead, the runtime's queue stays short.
//!
//! A turn ends before the request's handler starts, so long polls and slow clients hold none. An
//! HTTP/1.1 connection has one request at a time, so the connection limits bound the queue.

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// The runtime counts as saturated if its global queue has this many tasks per worker thread.
const SATURATED_TASKS_PER_THREAD: usize = 256;
/// How many reads per worker thread may always be in the runtime's queue.
const TURNS_PER_THREAD: usize = 32;
/// Reads get one more turn for this many queued tasks, so that a storm of other requests cannot
/// starve them. It must exceed the number of times that a read is woken. Otherwise, the reads
/// themselves would keep the runtime's queue long.
const TASKS_PER_EXTRA_TURN: usize = 8;

/// A FIFO queue for reads. All ports must share one, or their extra turns would add up.
///
/// Its methods must be called on the runtime that serves the clients.
#[derive(Debug)]
pub struct ReadQueue {
    turns: Semaphore,
    /// The number of permits in `turns`, including those that are in use.
    turns_total: Mutex<usize>,
}

impl Default for ReadQueue {
    fn default() -> ReadQueue {
        let turns = TURNS_PER_THREAD;
        ReadQueue { turns: Semaphore::new(turns), turns_total: Mutex::new(turns) }
    }
}

impl ReadQueue {
    /// Returns whether reads have to wait for a turn.
    pub fn is_saturated(&self) -> bool {
        let runtime = Handle::current().metrics();
        let tasks_max = SATURATED_TASKS_PER_THREAD * runtime.num_workers();
        self.turns.available_permits() == 0 || runtime.global_queue_depth() >= tasks_max
    }

    /// Waits until the earlier reads have started, and other tasks have had a chance to run.
    pub async fn wait_for_turn(&self) {
        let turn = self.turns.acquire().await.expect("the semaphore is never closed");
        tokio::task::yield_now().await;

        // Adapt the number of turns to the amount of other work.
        let runtime = Handle::current().metrics();
        let target = TURNS_PER_THREAD * runtime.num_workers()
            + runtime.global_queue_depth() / TASKS_PER_EXTRA_TURN;
        let mut total = self.turns_total.lock();
        if *total > target {
            turn.forget();
            *total -= 1;
        } else {
            self.turns.add_permits(target - *total);
            *total = target;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::poll;
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn cancelled_reads_return_their_turns() {
        let queue = ReadQueue::default();
        assert!(!queue.is_saturated());

        let mut waiting = [0; 2 * TURNS_PER_THREAD].map(|_| Box::pin(queue.wait_for_turn()));
        for turn in &mut waiting {
            assert!(poll!(turn).is_pending());
        }
        assert!(queue.is_saturated());

        drop(waiting);
        assert_eq!(queue.turns.available_permits(), TURNS_PER_THREAD);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn reads_get_more_turns_only_while_other_tasks_are_queued() {
        const TASKS: usize = 8_000;

        // The reads have to share the worker thread with the other tasks.
        let reading = tokio::spawn(async {
            let queue = ReadQueue::default();
            let mut turn = Box::pin(queue.wait_for_turn());
            assert!(poll!(&mut turn).is_pending());

            let tasks: Vec<_> = (0..TASKS).map(|_| tokio::spawn(async {})).collect();
            assert!(poll!(turn).is_ready());
            let turns = queue.turns.available_permits();
            assert!(turns > TASKS / 10, "{turns} turns");

            for task in tasks {
                task.await.unwrap();
            }
            for _ in 0..turns {
                queue.wait_for_turn().await;
            }
            assert_eq!(queue.turns.available_permits(), TURNS_PER_THREAD);
        });
        reading.await.unwrap();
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
