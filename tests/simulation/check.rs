//! The properties that every history must have, regardless of the faults injected.
//!
//! The checker receives the clients' observations and the state of the nodes after each step, and
//! describes each violation in a sentence.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Bound::{Excluded, Included};

use roost::tree::Tree;
use roost::types::{EventKind, NodeId, SessionId};
use roost::watch::Message;

use crate::timeline;

/// How much of a znode's data the checker keeps. This is enough to tell all values apart.
pub(crate) const KEPT_BYTES: usize = 32;

fn kept(data: Option<&[u8]>) -> Vec<u8> {
    let data = data.unwrap_or_default();
    data[..data.len().min(KEPT_BYTES)].trim_ascii_end().to_vec()
}

/// A change of one znode, as a subscriber received it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) kind: EventKind,
    pub(crate) path: String,
    pub(crate) data: Vec<u8>,
    pub(crate) version: i32,
}

/// What a subscriber received between one snapshot, or its start, and the next.
#[derive(Debug)]
struct Span {
    node: NodeId,
    from: u64,
    upto: u64,
    zxids: Vec<u64>,
}

/// The lifetime that a client was promised for its session.
#[derive(Debug)]
struct Promise {
    /// The zxid at which the session was opened.
    opened: u64,
    lives_until_us: u64,
    gone_at_us: Option<u64>,
    /// Whether the client has asked to close the session.
    closing: bool,
}

/// A znode whose existence is tied to a session or a TTL.
#[derive(Debug)]
struct TrackedZnode {
    path: String,

    /// The zxid at which the znode was created.
    since: u64,
    /// `Ok` with the owning session, or `Err` with the earliest time at which the TTL may expire.
    owner: Result<SessionId, u64>,
}

/// What a read saw of one znode: its path, and its data and version if it existed.
pub(crate) type ObservedZnode = (String, Option<(Vec<u8>, i32)>);

/// Everything that is known about one run.
#[derive(Default)]
pub(crate) struct Checker {
    pub(crate) violations: Vec<String>,
    pub(crate) acknowledged: u64,
    pub(crate) reads_checked: u64,
    pub(crate) changes_delivered: u64,
    trace: DefaultHasher,
    /// For each completed request, its completion time and the highest zxid that any client had
    /// seen by then.
    completed: Vec<(u64, u64)>,

    /// The digest of the state at each zxid.
    digests: BTreeMap<u64, u64>,

    /// The leader of each term.
    leaders: BTreeMap<u64, NodeId>,

    /// The start number and zxid that each node was last seen with.
    last_seen: BTreeMap<NodeId, (u64, u64)>,

    /// The changes that subscribers received, by zxid.
    pub(crate) log: BTreeMap<u64, Vec<Change>>,
    spans: Vec<Span>,

    /// The index of each node's current span.
    open: BTreeMap<NodeId, usize>,
    promises: BTreeMap<SessionId, Promise>,
    tracked: Vec<TrackedZnode>,

    /// The zxid, path and data of each acknowledged write.
    writes: Vec<(u64, String, Vec<u8>)>,
    observed: Vec<(u64, Vec<ObservedZnode>)>,
}

impl Checker {
    pub(crate) fn violation(&mut self, message: String) {
        timeline::note(format!("VIOLATION: {message}"));

        // Keep only the first violations, since the later ones tend to follow from them.
        if self.violations.len() < 20 {
            self.violations.push(message);
        }
    }

    /// Returns a hash that identifies this run.
    pub(crate) fn trace(&self) -> u64 {
        self.trace.finish()
    }

    /// Adds `event` to the trace.
    pub(crate) fn record(&mut self, event: impl Hash) {
        event.hash(&mut self.trace);
    }

    /// Records that an operation completed with `zxid`. A linearizable operation must not be older
    /// than any operation that completed before it began.
    pub(crate) fn record_completion(
        &mut self,
        operation: &str,
        call_us: u64,
        now_us: u64,
        zxid: u64,
        linearizable: bool,
    ) {
        self.record((operation, call_us, now_us, zxid));

        let before = self.completed.partition_point(|(ended_us, _)| *ended_us < call_us);
        let seen = before.checked_sub(1).map_or(0, |index| self.completed[index].1);
        if linearizable && zxid < seen {
            self.violation(format!(
                "{operation} that began at {call_us} is of zxid {zxid}, {seen} had been seen before"
            ));
        }

        self.completed.push((now_us, self.highest_completed().max(zxid)));
    }

    /// Records an acknowledged write of `data` to `path`.
    pub(crate) fn record_write(&mut self, zxid: u64, path: &str, data: &[u8]) {
        self.acknowledged += 1;
        self.writes.push((zxid, path.to_owned(), data.to_vec()));
    }

    /// Records what a read at `zxid` saw.
    pub(crate) fn record_read(&mut self, zxid: u64, seen: Vec<ObservedZnode>) {
        self.observed.push((zxid, seen));
    }

    /// Records that `session` was promised to live until `until_us`.
    pub(crate) fn record_promise(&mut self, session: SessionId, opened: u64, until_us: u64) {
        let promise = self.promises.entry(session).or_insert(Promise {
            opened,
            lives_until_us: 0,
            gone_at_us: None,
            closing: false,
        });
        promise.lives_until_us = promise.lives_until_us.max(until_us);

        if let Some(gone_us) = promise.gone_at_us.filter(|gone_us| *gone_us < until_us)
            && !promise.closing
        {
            self.violation(format!(
                "session {session} was promised until {until_us}, it ended at {gone_us}"
            ));
        }
    }

    /// Records that the client has asked to close `session`.
    pub(crate) fn record_close_request(&mut self, session: SessionId) {
        if let Some(promise) = self.promises.get_mut(&session) {
            promise.closing = true;
        }
    }

    /// Tracks a znode that must live exactly as long as a session, or at least until a given time.
    pub(crate) fn track_znode(&mut self, path: String, since: u64, owner: Result<SessionId, u64>) {
        self.tracked.push(TrackedZnode { path, since, owner });
    }

    /// Checks the current state of `node`, in its `start`-th run.
    pub(crate) fn check_node(&mut self, now_us: u64, node: NodeId, start: u64, tree: &Tree) {
        let zxid = tree.zxid().0;
        let digest = tree.digest().0;

        // This also finds a state that has changed without getting a new zxid.
        if *self.digests.entry(zxid).or_insert(digest) != digest {
            self.violation(format!("node {node} differs at zxid {zxid}"));
        }

        let last = self.last_seen.insert(node, (start, zxid));
        if last == Some((start, zxid)) {
            return;
        }

        if let Some((last_start, last_zxid)) = last
            && last_start == start
            && last_zxid > zxid
        {
            self.violation(format!("node {node} went back from zxid {last_zxid} to {zxid}"));
        }

        self.record((now_us, node, zxid, digest));
        self.check_lifetimes(now_us, tree);
        let data_at = |path| tree.get(path).map(|znode| znode.data().map(|data| data.to_vec()));
        if data_at("/m/a") != data_at("/m/b") {
            self.violation(format!("at zxid {zxid} half of a multi is there"));
        }
    }

    /// Checks that no session or tracked znode has disappeared early, and that ephemeral znodes
    /// match their sessions.
    fn check_lifetimes(&mut self, now_us: u64, tree: &Tree) {
        let zxid = tree.zxid().0;
        let mut violations = Vec::new();
        for (session, promise) in &mut self.promises {
            let should_exist = promise.gone_at_us.is_none() && promise.opened <= zxid;
            if should_exist && tree.session(*session).is_none() {
                promise.gone_at_us = Some(now_us);
                if !promise.closing && now_us < promise.lives_until_us {
                    violations.push(format!(
                        "session {session} ended at {now_us}, it was promised until {}",
                        promise.lives_until_us
                    ));
                }
            }
        }

        let mut gone = Vec::new();
        for (index, guarded) in
            self.tracked.iter().enumerate().filter(|(_, znode)| znode.since <= zxid)
        {
            let exists = tree.get(&guarded.path).is_some();
            let path = &guarded.path;
            match guarded.owner {
                Ok(session) if exists != tree.session(session).is_some() => {
                    violations
                        .push(format!("{path} is there: {exists}, its session is not the same"));
                }
                Err(until_us) if !exists && now_us < until_us => {
                    violations
                        .push(format!("{path} is gone at {now_us}, its TTL ends at {until_us}"));
                }
                _ => {}
            }
            if !exists {
                gone.push(index);
            }
        }

        // Stop tracking the znodes that are gone, because a lagging node may legitimately still
        // have them.
        for index in gone.into_iter().rev() {
            self.tracked.swap_remove(index);
        }
        for message in violations {
            self.violation(message);
        }
    }

    /// Records that `node` reports itself as the leader of `term`.
    pub(crate) fn record_leader(&mut self, node: NodeId, term: u64) {
        let known = *self.leaders.entry(term).or_insert(node);
        if known != node {
            self.violation(format!("nodes {known} and {node} both led in term {term}"));
        }
    }

    /// Returns the zxid at which `node` was last seen.
    pub(crate) fn zxid_of(&self, node: NodeId) -> u64 {
        self.last_seen.get(&node).map_or(0, |(_, zxid)| *zxid)
    }

    /// Returns the highest zxid that any client has seen.
    pub(crate) fn highest_completed(&self) -> u64 {
        self.completed.last().map_or(0, |(_, zxid)| *zxid)
    }

    /// Returns the number of terms that had a leader.
    pub(crate) fn terms(&self) -> usize {
        self.leaders.len()
    }

    /// Records that the subscriber on `node` starts, or restarts from a snapshot, knowing
    /// everything up to `zxid`.
    pub(crate) fn record_snapshot(&mut self, node: NodeId, zxid: u64) {
        self.record(("snapshot", node, zxid));
        self.open.insert(node, self.spans.len());
        self.spans.push(Span { node, from: zxid, upto: zxid, zxids: Vec::new() });
    }

    /// Records that the subscriber on `node` received `messages`, which should be all changes up to
    /// `upto`.
    pub(crate) fn record_delivery(&mut self, node: NodeId, messages: &[Message], upto: u64) {
        self.record(("told", node, messages.len(), upto));
        let Some(span_index) = self.open.get(&node).copied() else {
            return self.violation(format!(
                "the subscriber of node {node} gets messages before it begins"
            ));
        };

        for message in messages {
            let zxid = message.change.zxid().0;
            let last =
                self.spans[span_index].zxids.last().copied().unwrap_or(self.spans[span_index].from);
            if zxid <= last {
                self.violation(format!("node {node} sends zxid {zxid} after {last}"));
            }

            let changes: Vec<Change> = message
                .events()
                .map(|(_, event)| Change {
                    kind: event.kind,
                    path: event.path.to_string(),
                    data: kept(event.data.as_deref()),
                    version: event.stat.version,
                })
                .collect();
            self.changes_delivered += changes.len() as u64;
            if *self.log.entry(zxid).or_insert_with(|| changes.clone()) != changes {
                self.violation(format!(
                    "node {node} and another node send different changes for zxid {zxid}"
                ));
            }
            self.spans[span_index].zxids.push(zxid);
        }

        let span = &mut self.spans[span_index];
        if upto < span.upto || span.zxids.last().is_some_and(|last| *last > upto) {
            self.violation(format!("node {node} is at {upto} after it has sent more"));
        } else {
            span.upto = upto;
        }
    }

    /// Checks the whole history against the final `tree`.
    pub(crate) fn finish(&mut self, tree: &Tree) {
        let mut violations = Vec::new();

        // Every subscriber received all changes within its span.
        for span in &self.spans {
            let expected: Vec<u64> = self
                .log
                .range((Excluded(span.from), Included(span.upto)))
                .map(|(zxid, _)| *zxid)
                .collect();
            if let Some(lost) = expected.iter().find(|zxid| span.zxids.binary_search(zxid).is_err())
            {
                violations
                    .push(format!("the subscriber of node {} has missed zxid {lost}", span.node));
            }
        }

        // Every acknowledged write was delivered, wherever subscribers cover its zxid.
        let covered = self.covered();
        let is_covered =
            |zxid: u64| covered.iter().any(|(from, upto)| *from < zxid && zxid <= *upto);
        for (zxid, path, data) in &self.writes {
            let changes = self.log.get(zxid).into_iter().flatten();
            let is_delivered =
                changes.into_iter().any(|change| change.path == *path && change.data == *data);
            if is_covered(*zxid) && !is_delivered {
                violations.push(format!(
                    "the write of {path} that was acknowledged with zxid {zxid} is lost"
                ));
            }
        }

        for message in violations {
            self.violation(message);
        }

        self.replay(&covered, tree);
        if tree.digest() != tree.recomputed_digest() {
            self.violation("the digest is not that of the state".into());
        }
    }

    /// Returns the zxid intervals `(from, upto]` in which some subscriber received every change.
    /// Intervals that touch are merged.
    pub(crate) fn covered(&self) -> Vec<(u64, u64)> {
        let mut spans: Vec<(u64, u64)> =
            self.spans.iter().map(|span| (span.from, span.upto)).collect();
        spans.sort_unstable();

        let mut joined: Vec<(u64, u64)> = Vec::new();
        for (from, upto) in spans {
            match joined.last_mut() {
                Some(last) if from <= last.1 => last.1 = last.1.max(upto),
                _ => joined.push((from, upto)),
            }
        }
        joined
    }

    /// Replays the delivered changes of each znode. They must be consistent with each other, agree
    /// with every read, and lead to the final state.
    fn replay(&mut self, covered: &[(u64, u64)], tree: &Tree) {
        let mut observed = std::mem::take(&mut self.observed);
        observed.sort_by_key(|(zxid, _)| *zxid);
        let mut observed = observed.into_iter().peekable();
        let mut violations = Vec::new();

        for (from, upto) in covered {
            // The known state of each znode: its data and version, or `None` if it was deleted.
            let mut known: BTreeMap<&str, Option<(&[u8], i32)>> = BTreeMap::new();
            let changes = self.log.range((Excluded(*from), Included(*upto)));
            let mut changes = changes.map(|(zxid, changes)| (*zxid, changes)).peekable();
            loop {
                // Check the reads that precede the next change.
                let next = changes.peek().map_or(u64::MAX, |(zxid, _)| *zxid);
                while let Some((zxid, seen)) =
                    observed.next_if(|(zxid, _)| *zxid < next && *zxid <= *upto)
                {
                    if zxid <= *from {
                        continue;
                    }
                    for (path, value) in seen {
                        let Some(state) = known.get(path.as_str()) else { continue };
                        self.reads_checked += 1;
                        if value.as_ref().map(|(data, version)| (data.as_slice(), *version))
                            != *state
                        {
                            violations.push(format!(
                                "a read of {path} at zxid {zxid} saw {value:?}, not {state:?}"
                            ));
                        }
                    }
                }

                // Apply that change, which must follow from the previous state.
                let Some((zxid, changes)) = changes.next() else { break };
                for change in changes {
                    let before = known.get(change.path.as_str()).copied();
                    let is_consistent = match (change.kind, before) {
                        (_, None) => true,
                        (EventKind::Created, Some(state)) => state.is_none() && change.version == 0,
                        (EventKind::DataChanged, Some(state)) => {
                            state.is_some_and(|(_, version)| change.version == version + 1)
                        }
                        (EventKind::Deleted, Some(state)) => state.is_some(),
                    };
                    if !is_consistent {
                        violations
                            .push(format!("{change:?} at zxid {zxid} does not follow {before:?}"));
                    }
                    let is_gone = change.kind == EventKind::Deleted;
                    let state = (!is_gone).then_some((change.data.as_slice(), change.version));
                    known.insert(&change.path, state);
                }
            }

            // If the interval reaches the end of the run, it must match the final state.
            if *upto == tree.zxid().0 {
                for (path, state) in known {
                    let actual =
                        tree.get(path).map(|znode| (kept(znode.bytes()), znode.stat().version));
                    if actual.as_ref().map(|(data, version)| (data.as_slice(), *version)) != state {
                        violations.push(format!(
                            "{path} ends as {actual:?}, but subscribers received {state:?}"
                        ));
                    }
                }
            }
        }

        for message in violations {
            self.violation(message);
        }
    }
}
