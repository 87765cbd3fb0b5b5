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
    #[cfg(target_os = "linux")]
    use std::{fs::File, os::unix::fs::FileExt};

    use super::*;

    /// The allocator of the `roost` binary.
    #[global_allocator]
    static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

    #[cfg(target_os = "linux")]
    fn page_bytes() -> u64 {
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let mut words = maps.split_whitespace().skip_while(|word| *word != "KernelPageSize:");
        words.nth(1).unwrap().parse::<u64>().unwrap() << 10
    }

    /// Returns how many of `addresses` lie in pages that are in physical memory.
    #[cfg(target_os = "linux")]
    fn count_resident(addresses: &[usize]) -> usize {
        let page_bytes = page_bytes();
        let pages = File::open("/proc/self/pagemap").unwrap();

        // Each page has an entry of 64 bits, the highest of which is set if the page is present.
        let is_resident = |address: &&usize| {
            let mut entry = [0; 8];
            pages.read_exact_at(&mut entry, **address as u64 / page_bytes * 8).unwrap();
            u64::from_ne_bytes(entry) >> 63 == 1
        };
        addresses.iter().filter(is_resident).count()
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn mimalloc_releases_what_other_threads_have_freed_when_a_thread_collects() {
        // Like the buffers of connections, the blocks have many sizes, and are freed elsewhere.
        let blocks: Vec<_> = (0..8_192).map(|index| vec![1_u8; 1_024 + index % 64 * 128]).collect();
        let addresses: Vec<_> = blocks.iter().map(|block| block.as_ptr() as usize).collect();
        assert_eq!(count_resident(&addresses), addresses.len());
        std::thread::spawn(|| drop(blocks)).join().unwrap();

        // The first round collects the pages, and a later one releases them.
        for _ in 0..ROUNDS {
            collect_on_this_thread();
            if count_resident(&addresses) < addresses.len() / 4 {
                return;
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
        panic!("{} of {} blocks are still resident", count_resident(&addresses), addresses.len());
    }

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
