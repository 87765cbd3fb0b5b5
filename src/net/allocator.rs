//! Makes the allocator return the memory of closed connections to the operating system.
//!
//! In mimalloc, a page belongs to one thread, which has to collect the blocks that other threads
//! free. It only does so while it allocates. After its clients have left, a thread allocates almost
//! nothing, and would keep its empty pages indefinitely. mimalloc has no safe function that starts
//! a collection, so this module makes each thread allocate until one is due.

use std::hint::black_box;
use std::time::Duration;

use tokio::runtime::Handle;

use crate::threads::spawn;

/// This exceeds the second for which mimalloc keeps an empty page, so each round releases the pages
/// that the previous one has collected.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// By how much the number of tasks must fall before a collection is worthwhile.
const ENDED_TASKS_MIN: usize = 256;
/// A task cannot choose its thread, so a single round may miss some.
const ROUNDS: usize = 4;
/// mimalloc collects after this many allocations on its slow path (its `generic_collect` option).
const ALLOCATIONS: usize = 10_000;
/// Allocations of more than 1 KiB always take the slow path.
const ALLOCATION_BYTES: usize = 2 << 10;
/// How long a task occupies its thread, so that other threads take the round's remaining tasks.
const HANDOVER: Duration = Duration::from_millis(1);

/// Releases unused memory whenever many tasks of the current runtime have ended. Never returns.
pub async fn release_unused_memory() {
    let runtime = Handle::current().metrics();
    let mut schedule = CollectionSchedule::default();

    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if schedule.is_due(runtime.num_alive_tasks()) {
            for _ in 0..runtime.num_workers() {
                spawn(async { collect_on_this_thread() });
            }
        }
    }
}

fn collect_on_this_thread() {
    for _ in 0..ALLOCATIONS {
        drop(black_box(Vec::<u8>::with_capacity(ALLOCATION_BYTES)));
    }
    std::thread::sleep(HANDOVER);
}

#[derive(Default)]
struct CollectionSchedule {
    /// The greatest number of tasks since the last collection began.
    peak_tasks: usize,
    rounds_left: usize,
}

impl CollectionSchedule {
    /// Records the current number of tasks, and returns whether to run a round now. The ordinary
    /// fluctuation on a busy node causes none.
    fn is_due(&mut self, tasks: usize) -> bool {
        self.rounds_left = self.rounds_left.saturating_sub(1);
        self.peak_tasks = self.peak_tasks.max(tasks);

        if self.peak_tasks - tasks >= ENDED_TASKS_MIN.max(self.peak_tasks / 4) {
            self.peak_tasks = tasks;
            self.rounds_left = ROUNDS;
        }
        self.rounds_left > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_collected_only_after_a_large_share_of_the_tasks_has_ended() {
        let mut schedule = CollectionSchedule::default();
        for tasks in [200, 10, 10_000, 9_000, 8_000] {
            assert!(!schedule.is_due(tasks), "{tasks} tasks");
        }

        let rounds = (0..2 * ROUNDS).filter(|_| schedule.is_due(7_000));
        assert_eq!(rounds.count(), ROUNDS);
    }
}
