//! A script of writes that depends only on its seed, so the number of the last step determines what
//! the disk must hold.

use bytes::Bytes;
use roost::storage::{LogEntry, LogRecord, Write};

/// A small seeded random number generator (SplitMix64).
pub(crate) struct Dice(u64);

impl Dice {
    pub(crate) fn new(seed: u64, step: u64) -> Dice {
        let mut dice = Dice(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ step);
        dice.roll(1);
        Dice(dice.next() ^ step)
    }

    /// Returns a number below `sides`.
    pub(crate) fn roll(&mut self, sides: u64) -> u64 {
        self.next() % sides
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

/// The expected content of the store after some steps.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) step: u64,
    /// The index of the first entry.
    pub(crate) first: u64,
    /// For each entry, the step that appended it and its length.
    pub(crate) entries: Vec<(u64, usize)>,
    pub(crate) purged: Option<u64>,
    pub(crate) vote: Option<u64>,
    pub(crate) snapshot: Option<u64>,
}

/// The writes of one step.
pub(crate) struct Step {
    pub(crate) writes: Vec<Write>,
    /// The generation of a snapshot to write first. Its pointer is then added to `writes`.
    pub(crate) snapshot: Option<u64>,
}

pub(crate) fn number(bytes: &Bytes) -> u64 {
    u64::from_le_bytes(bytes.as_ref().try_into().expect("8 bytes"))
}

pub(crate) fn bytes_of(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_le_bytes())
}

/// Returns deterministic bytes that depend on the step, the index and the position.
pub(crate) fn content(step: u64, index: u64, len: usize) -> Bytes {
    let key = Dice::new(step, index).next();
    let filler: Vec<u8> = (0..53).map(|shift| (key >> shift) as u8).collect();

    // Each block starts with its position. Computing every single byte would take most of the
    // test's time in an unoptimized build.
    let mut bytes = Vec::new();
    while bytes.len() < len {
        bytes.extend_from_slice(&(key ^ bytes.len() as u64).to_le_bytes());
        bytes.extend_from_slice(&filler);
    }
    bytes.truncate(len);
    bytes.into()
}

/// Returns the chunks of a generation's snapshot, which total between nothing and about 2 MiB.
pub(crate) fn snapshot_chunks(generation: u64) -> Vec<Bytes> {
    let mut dice = Dice::new(generation, 77);
    (0..dice.roll(12))
        .map(|index| content(generation, index, dice.roll(180_000) as usize))
        .collect()
}

impl State {
    pub(crate) fn after(seed: u64, steps: u64) -> State {
        let mut state = State::default();
        for _ in 0..steps {
            state.advance(seed);
        }
        state
    }

    fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// Applies the next step to this state, and returns its writes.
    pub(crate) fn advance(&mut self, seed: u64) -> Step {
        self.step += 1;
        let mut dice = Dice::new(seed, self.step);
        let mut step = Step { writes: Vec::new(), snapshot: None };

        match dice.roll(100) {
            0..60 => {
                let sizes = (0..1 + dice.roll(20)).map(|_| dice.roll(600) as usize).collect();
                self.append(sizes, &mut step);
            }
            60..66 => self.append(vec![50_000 + dice.roll(1_500_000) as usize], &mut step),
            66..72 => {
                self.vote = Some(self.step);
                step.writes.push(Write::Put(LogRecord::Vote, bytes_of(self.step)));
            }
            72..76 => self.truncate(dice.roll(30), &mut step),
            76..84 => {
                self.truncate(dice.roll(30), &mut step);
                self.append(vec![dice.roll(3000) as usize; 1 + dice.roll(40) as usize], &mut step);
            }
            84..90 => self.purge(dice.roll(200), &mut step),
            90..97 => {}
            _ => {
                self.snapshot = Some(self.step);
                step.snapshot = self.snapshot;
            }
        }

        // Record how far the script has got.
        step.writes.push(Write::Put(LogRecord::Committed, bytes_of(self.step)));
        step
    }

    fn append(&mut self, sizes: Vec<usize>, step: &mut Step) {
        let indexes = self.end()..;
        let entry = |(&len, index)| LogEntry { index, bytes: content(self.step, index, len) };
        step.writes.push(Write::Append(sizes.iter().zip(indexes).map(entry).collect()));
        self.entries.extend(sizes.into_iter().map(|len| (self.step, len)));
    }

    fn truncate(&mut self, back: u64, step: &mut Step) {
        let keep = self.end().saturating_sub(back + 1).max(self.first);
        self.entries.truncate((keep + 1 - self.first) as usize);
        step.writes.push(Write::TruncateAfter(Some(keep)));
    }

    fn purge(&mut self, keep: u64, step: &mut Step) {
        let Some(upto) = self.end().checked_sub(keep + 2).filter(|upto| *upto >= self.first) else {
            return;
        };
        self.entries.drain(..(upto + 1 - self.first) as usize);
        self.first = upto + 1;
        self.purged = Some(upto);
        step.writes.push(Write::Purge { upto, marker: bytes_of(self.step) });
    }
}
