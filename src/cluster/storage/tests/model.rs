//! A model-based test: random writes, reopens and crashes, compared with a plain vector.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use super::super::{Disk, Log, LogEntry, LogRecord, MemoryDisk, Recovered, Write};
use super::{entry, open_files, purge};

#[derive(Clone, Debug)]
enum Step {
    Append {
        count: usize,
        len: usize,
    },
    Truncate {
        back: u64,
    },
    TruncateAll,
    Purge {
        from_first: u64,
    },
    Vote(u8),
    Committed(u8),
    Read {
        from: u64,
        to: u64,
    },
    Reopen,
    /// The power fails after everything is on disk.
    Crash,
    /// The next write fails. With `Some`, a power cut follows, and `kept` selects the sectors that
    /// survive. With `None`, only the process restarts.
    Fail {
        kept: Option<usize>,
    },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (1..20usize, prop_oneof![5 => 0..2_000usize, 1 => 40_000..60_000usize, 1 => 100_000..200_000usize])
            .prop_map(|(count, len)| Step::Append { count: if len > 2_000 { count.min(3) } else { count }, len }),
        3 => (0..15u64).prop_map(|back| Step::Truncate { back }),
        1 => Just(Step::TruncateAll),
        3 => (0..30u64).prop_map(|from_first| Step::Purge { from_first }),
        1 => any::<u8>().prop_map(Step::Vote),
        2 => any::<u8>().prop_map(Step::Committed),
        4 => (0..40u64, 0..40u64).prop_map(|(from, to)| Step::Read { from, to }),
        1 => Just(Step::Reopen),
        1 => Just(Step::Crash),
        2 => prop::option::of(0..4usize).prop_map(|kept| Step::Fail { kept }),
    ]
}

/// Generates a script. The steps in each inner list form one write.
fn script() -> impl Strategy<Value = Vec<Vec<Step>>> {
    prop::collection::vec(prop::collection::vec(step(), 1..4), 1..40)
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    entries: Vec<LogEntry>,
    purged: Option<u64>,
    vote: Option<Bytes>,
    committed: Option<Bytes>,
}

impl Model {
    fn first(&self) -> u64 {
        self.purged.map_or(0, |purged| purged + 1)
    }

    /// Applies `step` to the model, and returns the corresponding write.
    fn write(&mut self, step: &Step, flavour: u8) -> Option<Write> {
        let first = self.first();
        let end = first + self.entries.len() as u64;

        match *step {
            Step::Append { count, len } => {
                let added: Vec<_> =
                    (end..end + count as u64).map(|index| entry(index, flavour, len)).collect();
                self.entries.extend(added.clone());
                Some(Write::Append(added))
            }
            Step::Truncate { back } => {
                let keep = end.checked_sub(back + 1)?;
                self.entries.retain(|entry| entry.index <= keep);
                Some(Write::TruncateAfter(Some(keep)))
            }
            Step::TruncateAll => {
                self.entries.clear();
                Some(Write::TruncateAfter(None))
            }
            Step::Purge { from_first } => {
                let upto = (first + from_first).saturating_sub(2);
                self.entries.retain(|entry| entry.index > upto);
                self.purged = self.purged.max(Some(upto));
                Some(purge(upto))
            }
            Step::Vote(vote) => {
                self.vote = Some(Bytes::from(vec![vote]));
                self.vote.clone().map(|vote| Write::Put(LogRecord::Vote, vote))
            }
            Step::Committed(committed) => {
                self.committed = Some(Bytes::from(vec![committed]));
                self.committed.clone().map(|value| Write::Put(LogRecord::Committed, value))
            }
            Step::Read { .. } | Step::Reopen | Step::Crash | Step::Fail { .. } => None,
        }
    }

    fn check(&self, log: &Log) {
        let offsets = log.reader().offsets();
        let mut later_bytes = 0;
        for entry in self.entries.iter().rev() {
            assert_eq!(offsets.after(u64::MAX) - offsets.after(entry.index), later_bytes);
            later_bytes += entry.bytes.len() as u64;
        }

        let reader = log.reader();
        assert_eq!(reader.read(0..u64::MAX, usize::MAX).unwrap(), self.entries);
        let bounds = self.entries.first().zip(self.entries.last());
        assert_eq!(reader.bounds(), bounds.map(|(first, last)| (first.index, last.index)));
        assert_eq!(reader.vote(), self.vote);
    }

    fn is_recovered(&self, log: &Log, recovered: &Recovered) -> bool {
        assert_eq!(recovered.bounds, log.reader().bounds());
        recovered.records.get(&LogRecord::Vote) == self.vote.as_ref()
            && recovered.records.get(&LogRecord::Committed) == self.committed.as_ref()
            && recovered.purged.as_ref().map(|(upto, _)| *upto) == self.purged
            && log.reader().read(0..u64::MAX, usize::MAX).unwrap() == self.entries
    }
}

/// A log that can be closed and reopened, and also crashed if it is in memory.
struct Harness<'a> {
    log: Option<Log>,
    open: &'a dyn Fn() -> Arc<dyn Disk>,
    memory: Option<&'a MemoryDisk>,
    cache_bytes_max: usize,
}

impl Harness<'_> {
    /// Reopens the log, asserts that it matches one of the `possible` models, and returns that
    /// model.
    fn reopen(&mut self, possible: &[&Model]) -> Model {
        self.log = None;
        let (mut log, recovered) =
            Log::open_with_cache((self.open)(), self.cache_bytes_max).unwrap();

        let found = possible.iter().find(|model| model.is_recovered(&log, &recovered));
        let found =
            (*found.unwrap_or_else(|| panic!("{recovered:?} is not one of {possible:?}"))).clone();

        // Like a node, make a commit before anything else.
        log.write_now(vec![Write::Put(LogRecord::Identity, Bytes::from("node"))]).unwrap();
        self.log = Some(log);
        found
    }

    fn run(&mut self, script: &[Vec<Step>]) {
        let mut model = self.reopen(&[&Model::default()]);
        for (steps, flavour) in script.iter().zip(0..) {
            let before = model.clone();
            let writes: Vec<_> =
                steps.iter().filter_map(|step| model.write(step, flavour)).collect();

            let fails = steps.iter().find_map(|step| match step {
                Step::Fail { kept } => Some(*kept),
                _ => None,
            });

            let log = self.log.as_mut().unwrap();
            if let (Some(kept), Some(memory)) = (fails, self.memory) {
                memory.fail_once();
                log.write_now(writes).unwrap_err();
                if let Some(kept) = kept {
                    memory.crash(kept);
                }
                model = self.reopen(&[&before, &model]);
                continue;
            }

            log.write_now(writes).unwrap();
            model.check(log);
            for step in steps {
                self.run_read_or_restart(step, &mut model);
            }
        }
        self.reopen(&[&model]);
    }

    /// Performs the steps that are not writes.
    fn run_read_or_restart(&mut self, step: &Step, model: &mut Model) {
        match (step, self.memory) {
            (Step::Read { from, to }, _) => {
                let range = model.first() + from..model.first() + to;
                let found =
                    self.log.as_ref().unwrap().reader().read(range.clone(), usize::MAX).unwrap();
                let expected = model.entries.iter().filter(|entry| range.contains(&entry.index));
                assert!(found.iter().eq(expected));
            }
            (Step::Reopen, _) => *model = self.reopen(&[&*model]),
            (Step::Crash, Some(memory)) => {
                memory.crash(0);
                *model = self.reopen(&[&*model]);
            }
            _ => {}
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_log_in_memory_behaves_like_a_vector_through_reopens_crashes_and_failed_writes(
        script in script(),
        cache_bytes_max in prop_oneof![Just(0), Just(5_000), Just(1 << 20)],
    ) {
        let disk = MemoryDisk::new();
        let open = || Arc::new(disk.clone()) as Arc<dyn Disk>;
        Harness { log: None, open: &open, memory: Some(&disk), cache_bytes_max }.run(&script);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 8, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_log_in_files_behaves_like_a_vector_through_reopens(script in script()) {
        let dir = tempfile::tempdir().unwrap();
        let open = || open_files(dir.path()) as Arc<dyn Disk>;
        Harness { log: None, open: &open, memory: None, cache_bytes_max: 5_000 }.run(&script);
    }
}
