//! Histories: what the clients did and observed. This is all that a checker knows about a run.
//!
//! An [`Op`] is one request by one client, with its start and end times, the call, and one of three
//! outcomes. The third outcome, *unknown*, is essential: a request that was sent but got no
//! response may take effect at any later time, or never. Treating it as failed would make checkers
//! report false violations, and treating it as successful would hide real ones. So every request
//! that cannot be proven to have had no effect is unknown, including those still in flight when the
//! run ends.
//!
//! Times are monotonic microseconds on a single [`Clock`]. A client (a "process") has one request
//! in flight at a time. It continues after an unknown outcome, since the checkers allow the old
//! request to take effect later.
//!
//! On disk, a history is a JSON Lines file with one operation per line, ordered by start time. It
//! deliberately contains nothing that only the server knows.

pub mod coordination;
pub mod kv;
pub mod registry;

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::registry::RequestOutcome;
use crate::clock::Clock;

/// One request by one client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Op<C, R> {
    /// The client that made the request.
    pub process: u32,
    /// The node that it was sent to, starting at 1, or 0 if that is irrelevant.
    pub node: u8,
    /// The time just before the request was sent.
    pub start_us: u64,
    /// When the client got the response or gave up.
    pub end_us: u64,
    /// The request.
    pub call: C,
    /// The outcome of the request.
    pub outcome: Outcome<R>,
}

/// What the client knows about the effect of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome<R> {
    /// The client got a response, which may be a rejection that reveals something about the state.
    Ok(R),
    /// The request definitely had no effect and never will. This reveals nothing about the state.
    Failed(String),
    /// The request may have taken effect, or may still do so.
    Unknown(String),
}

/// A summary of a request, for checking that a run had enough activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// The time just before the request was sent.
    pub start_us: u64,
    /// The outcome of the request.
    pub result: RequestOutcome,
}

impl<C, R> Op<C, R> {
    /// Summarizes the operation for the activity check.
    pub fn request(&self) -> Request {
        let result = match &self.outcome {
            Outcome::Ok(_) => RequestOutcome::Ok,
            Outcome::Failed(_) => RequestOutcome::Failed,
            Outcome::Unknown(_) => RequestOutcome::Unknown,
        };
        Request { start_us: self.start_us, result }
    }

    /// Returns the response, if there was one.
    pub fn response(&self) -> Option<&R> {
        match &self.outcome {
            Outcome::Ok(response) => Some(response),
            Outcome::Failed(_) | Outcome::Unknown(_) => None,
        }
    }

    /// Returns whether the outcome is unknown.
    pub fn is_unknown(&self) -> bool {
        matches!(self.outcome, Outcome::Unknown(_))
    }
}

/// Records the operations of all clients in a run. Clones share the same history.
#[derive(Debug)]
pub struct Recorder<C, R> {
    clock: Clock,
    ops: Arc<Mutex<Vec<Op<C, R>>>>,
}

impl<C, R> Clone for Recorder<C, R> {
    fn clone(&self) -> Self {
        Recorder { clock: self.clock, ops: Arc::clone(&self.ops) }
    }
}

/// A handle to an operation that has started but not yet ended.
#[derive(Debug)]
pub struct PendingOp(usize);

impl<C: Clone, R: Clone> Recorder<C, R> {
    /// Creates a recorder with an empty history.
    pub fn new(clock: Clock) -> Recorder<C, R> {
        Recorder { clock, ops: Arc::default() }
    }

    fn ops(&self) -> MutexGuard<'_, Vec<Op<C, R>>> {
        // Ignore poisoning: the list stays consistent even if a client panics.
        self.ops.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a request is about to be sent. Its outcome is unknown until
    /// [`end`](Recorder::end) is called.
    pub fn begin(&self, process: u32, node: u8, call: C) -> PendingOp {
        let mut ops = self.ops();
        let start_us = self.clock.now_us();
        let outcome = Outcome::Unknown("in flight when the run ended".into());
        ops.push(Op { process, node, start_us, end_us: u64::MAX, call, outcome });
        PendingOp(ops.len() - 1)
    }

    /// Records the outcome of a request.
    pub fn end(&self, pending: PendingOp, outcome: Outcome<R>) {
        let mut ops = self.ops();
        let op = &mut ops[pending.0];
        op.end_us = self.clock.now_us();
        op.outcome = outcome;
    }

    /// Returns all operations so far, ordered by start time.
    pub fn history(&self) -> Vec<Op<C, R>> {
        self.ops().clone()
    }
}

/// Writes `values` to `path` as JSON Lines.
pub fn save<T: Serialize>(path: &Path, values: &[T]) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    for value in values {
        serde_json::to_writer(&mut file, value)?;
        file.write_all(b"\n")?;
    }
    file.flush()
}

/// Reads a file that [`save`] wrote. A parse error includes the path and the line number.
pub fn load<T: DeserializeOwned>(path: &Path) -> io::Result<Vec<T>> {
    let mut values = Vec::new();
    for (index, line) in BufReader::new(File::open(path)?).lines().enumerate() {
        let value = serde_json::from_str(&line?).map_err(|err| {
            let message = format!("{}, line {}: {err}", path.display(), index + 1);
            io::Error::new(io::ErrorKind::InvalidData, message)
        })?;
        values.push(value);
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::kv::{KvCall, KvResponse};
    use super::{Clock, Op, Outcome, Recorder, load, save};

    #[test]
    fn unfinished_ops_are_unknown_and_a_history_round_trips_through_a_file() {
        let recorder: Recorder<KvCall, KvResponse> = Recorder::new(Clock::start());
        let first = recorder.begin(1, 2, KvCall::Read { key: "/a".into() });
        recorder.begin(2, 1, KvCall::Create { key: "/a".into(), value: 7 });
        recorder.end(first, Outcome::Ok(KvResponse::Read { zxid: 3, seen: None }));
        let history = recorder.history();
        assert!(history[1].is_unknown() && history[1].end_us == u64::MAX);
        assert!(history[0].end_us >= history[1].start_us, "{history:?}");

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history.jsonl");
        save(&path, &history).unwrap();
        let loaded: Vec<Op<KvCall, KvResponse>> = load(&path).unwrap();
        assert_eq!(loaded, history);

        std::fs::write(&path, "{\"process\":").unwrap();
        let error = load::<Op<KvCall, KvResponse>>(&path).unwrap_err().to_string();
        assert!(error.contains("line 1"), "{error}");
    }
}
