//! The child process that gets killed. It verifies what the previous child left on disk, continues
//! the script, and prints each acknowledged step.

use std::env;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use parking_lot::Mutex;
use roost::storage::{
    Clock, Log, LogFiles, LogRecord, Recovered, SnapshotStore, StoredSnapshot, WalHandle, Write,
    spawn_writer,
};

use crate::script::{Dice, State, Step, content, number, snapshot_chunks};

const DIR: &str = "ROOST_TEST_CRASH_DIR";
const SEED: &str = "ROOST_TEST_CRASH_SEED";
const ACKED: &str = "ROOST_TEST_CRASH_ACKED";
const STEPS: &str = "ROOST_TEST_CRASH_STEPS";

/// Re-executes this test binary as the child. The child exits after `steps` steps, unless it is
/// killed first.
pub(crate) fn spawn(dir: &std::path::Path, seed: u64, acked: u64, steps: u64) -> Child {
    Command::new(env::current_exe().unwrap())
        .args(["--exact", "child_of_a_crash_test", "--nocapture", "--test-threads=1"])
        .env(DIR, dir)
        .env(SEED, seed.to_string())
        .env(ACKED, acked.to_string())
        .env(STEPS, steps.to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// The child's entry point. Does nothing in a normal test run.
pub(crate) fn run() {
    let Ok(dir) = env::var(DIR) else { return };
    let number = |name| env::var(name).unwrap().parse::<u64>().unwrap();
    let dir = PathBuf::from(dir);
    let seed = number(SEED);

    let disk = LogFiles::open(&dir.join("raft")).unwrap();
    let (log, recovered) = Log::open_with_cache(Arc::new(disk), 100_000).unwrap();
    let current = recovered.snapshot().unwrap();
    let generation = current.as_ref().map(|pointer| pointer.generation);
    let snapshots = SnapshotStore::open(&dir.join("snap"), generation).unwrap();
    let mut state = check(&log, &recovered, &snapshots, seed, number(ACKED));
    // Start with a newline, because the test harness has left a line open.
    print_line(&format!("\nopen {}", state.step));

    let current = current.map(|pointer| snapshots.pin(pointer).unwrap());
    let snapshot_state = SnapshotState { snapshots, current: Arc::new(Mutex::new(current)) };
    let clock: Clock = Box::new(|| 0);
    let wal = spawn_writer(log, clock).unwrap();
    let mut dice = Dice::new(seed, state.step);

    // At most eight steps are in flight. Each needs a slot, which its callback returns.
    let (release, slots) = mpsc::channel();
    for _ in 0..8 {
        release.send(()).unwrap();
    }

    for _ in 0..number(STEPS) {
        // Some steps take all slots and run alone. The others can share a commit.
        let alone = dice.roll(3) == 0;
        let slot_count = if alone { 8 } else { 1 };
        for _ in 0..slot_count {
            slots.recv().unwrap();
        }

        let step = state.advance(seed);
        submit(&wal, &snapshot_state, state.step, step, release.clone(), slot_count);
    }
    wal.close();
}

/// The snapshot store, and the snapshot that is known to be current.
#[derive(Clone)]
struct SnapshotState {
    snapshots: SnapshotStore,
    current: Arc<Mutex<Option<StoredSnapshot>>>,
}

fn submit(
    wal: &WalHandle,
    snapshot_state: &SnapshotState,
    number: u64,
    mut step: Step,
    release: mpsc::Sender<()>,
    slot_count: u32,
) {
    let snapshot =
        step.snapshot.map(|generation| write_snapshot(&snapshot_state.snapshots, generation));
    let pointer = snapshot.as_ref().map(|snapshot| snapshot.pointer.encode());
    step.writes.extend(pointer.map(|pointer| Write::Put(LogRecord::Snapshot, pointer)));

    let snapshot_state = snapshot_state.clone();
    let done = move |result: io::Result<()>| {
        // An error can only come from the power cut itself, after which nothing is acknowledged.
        if result.is_ok() {
            print_line(&format!("ack {number}"));
        }
        if result.is_ok() && snapshot.is_some() {
            *snapshot_state.current.lock() = snapshot;
            let _ = snapshot_state.snapshots.remove_unused();
        }
        for _ in 0..slot_count {
            let _ = release.send(());
        }
    };

    wal.submit(step.writes, Box::new(done));
}

fn write_snapshot(snapshots: &SnapshotStore, generation: u64) -> StoredSnapshot {
    let mut writer = snapshots.begin(generation, 0).unwrap();
    for chunk in snapshot_chunks(generation) {
        writer.push(&chunk).unwrap();
    }
    writer.finish(Bytes::copy_from_slice(&generation.to_le_bytes())).unwrap()
}

/// Checks that the disk holds exactly the state after some step of the script, and that no
/// acknowledged step is missing.
fn check(
    log: &Log,
    recovered: &Recovered,
    snapshots: &SnapshotStore,
    seed: u64,
    acked: u64,
) -> State {
    let step = recovered.records.get(&LogRecord::Committed).map_or(0, number);
    assert!(step >= acked, "step {acked} was acknowledged, but only {step} were recovered");

    let state = State::after(seed, step);
    assert_eq!(recovered.records.get(&LogRecord::Vote).map(number), state.vote);
    assert_eq!(recovered.purged.as_ref().map(|(upto, _)| *upto), state.purged);

    let found = log.reader().read(0..u64::MAX, usize::MAX).unwrap();
    assert_eq!(found.len(), state.entries.len(), "entries after step {step}");
    for ((entry, &(by, len)), index) in found.iter().zip(&state.entries).zip(state.first..) {
        assert_eq!(entry.index, index);
        assert!(
            entry.bytes == content(by, index, len),
            "entry {index} of step {by} after step {step}"
        );
    }

    let current = recovered.snapshot().unwrap();
    let generation = current.as_ref().map(|pointer| pointer.generation);
    assert_eq!(generation, state.snapshot, "snapshot after step {step}");
    if let Some(pointer) = current {
        let generation = pointer.generation;
        let mut reader = snapshots.pin(pointer).unwrap().read().unwrap();
        for chunk in snapshot_chunks(generation) {
            assert!(reader.next_chunk().unwrap().is_some_and(|found| found == chunk));
        }
        assert_eq!(reader.next_chunk().unwrap(), None);
    }
    state
}

fn print_line(line: &str) {
    writeln!(io::stdout().lock(), "{line}").unwrap();
}
