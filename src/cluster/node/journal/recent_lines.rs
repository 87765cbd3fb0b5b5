//! The audit lines that a node keeps in memory.
//!
//! Most lines follow from a transaction, and are the same on every node. The others, such as
//! denials, are *local*: a node stores them, but does not share them.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use roost_core::limits::{AUDIT_BYTES_MAX, AUDIT_LINES_MAX, AUDIT_NAMES_MAX};
use roost_core::types::{ClusterId, NodeId};

use super::TxnPosition;
use super::audit::{AuditLine, LINE_KINDS, LineKind};
use super::coverage::{Coverage, TxnSpan};
use super::ring::RecordPage;

/// A line, with the kind whose limits apply to it.
pub(super) type KindedLine = (LineKind, Arc<AuditLine>);

/// Where a line comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LineSource {
    Txn,
    /// A local line that is not in the store yet.
    Local,
    /// A local line that has been passed to the store.
    SavedLocal,
}

struct KeptLine {
    line: Arc<AuditLine>,
    bytes: usize,
    source: LineSource,
    kind: LineKind,
}

/// The lines of one kind, in the order of their sequence numbers.
#[derive(Default)]
struct LineQueue {
    lines: VecDeque<KeptLine>,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct RecentLines {
    /// One queue per kind, so that changes to policies and users are never evicted by the
    /// registry's own records after a mass failure, by their removal, or by a client that keeps
    /// repeating a denied request.
    queues: [LineQueue; LINE_KINDS],
    /// The sequence number of the newest line.
    seq: u64,
    /// The number of lines that were added since the node started, without the restored ones.
    pub(super) added: u64,
    pub(super) coverage: Coverage,
}

impl RecentLines {
    /// Numbers a new line and keeps it.
    pub(super) fn add(
        &mut self,
        kind: LineKind,
        source: LineSource,
        line: AuditLine,
    ) -> Arc<AuditLine> {
        self.added += 1;
        self.seq += 1;
        let line = Arc::new(AuditLine { seq: self.seq, ..line });
        self.push(KeptLine { bytes: line.bytes(), line: line.clone(), source, kind });
        line
    }

    fn push(&mut self, kept: KeptLine) {
        let queue = &mut self.queues[kept.kind as usize];
        queue.bytes += kept.bytes;
        queue.lines.push_back(kept);

        while (queue.lines.len() > AUDIT_LINES_MAX || queue.bytes > AUDIT_BYTES_MAX)
            && let Some(oldest) = queue.lines.pop_front()
        {
            queue.bytes -= oldest.bytes;
        }
    }

    /// Returns up to `limit` lines with a sequence number greater than `seq`, oldest first.
    pub(super) fn after(&self, seq: u64, limit: usize) -> Vec<Arc<AuditLine>> {
        let candidates = self.queues.iter().flat_map(|queue| {
            let from = queue.lines.partition_point(|kept| kept.line.seq <= seq);
            queue.lines.range(from..).take(limit).map(|kept| kept.line.clone())
        });

        let mut lines: Vec<_> = candidates.collect();
        lines.sort_unstable_by_key(|line| line.seq);
        lines.truncate(limit);
        lines
    }

    /// Returns the newest page of transactions' lines within `span`.
    pub(super) fn page(&self, span: TxnSpan, bytes_max: usize) -> Option<RecordPage<KindedLine>> {
        let span = self.coverage.newest_covered(span)?;
        let mut lines: Vec<&KeptLine> = self.queues.iter().flat_map(|queue| &queue.lines).collect();
        lines.retain(|kept| {
            kept.source == LineSource::Txn && span.zxids().contains(&kept.line.zxid)
        });
        lines.sort_by_key(|kept| kept.line.seq);

        let newest_first = lines.into_iter().rev().map(|kept| {
            let at = TxnPosition { zxid: kept.line.zxid, at_ms: kept.line.at_ms };
            (at, kept.bytes, (kept.kind, kept.line.clone()))
        });
        Some(RecordPage::collect(span, None, newest_first, bytes_max))
    }

    /// Returns the local lines that are not in the store yet, or all of them with `includes_saved`.
    /// They count as saved from now on.
    pub(super) fn take_local(&mut self, includes_saved: bool) -> Vec<KindedLine> {
        let mut lines = Vec::new();
        for kept in self.queues.iter_mut().flat_map(|queue| &mut queue.lines) {
            let is_saved = kept.source == LineSource::SavedLocal;
            if kept.source == LineSource::Local || (is_saved && includes_saved) {
                kept.source = LineSource::SavedLocal;
                lines.push((kept.kind, kept.line.clone()));
            }
        }

        lines.sort_by_key(|(_, line)| line.seq);
        lines
    }

    /// Adds the lines of `page` that fall into a gap, and returns them.
    pub(super) fn merge(&mut self, page: RecordPage<KindedLine>) -> Vec<KindedLine> {
        let mut missing: Vec<KindedLine> =
            page.records.into_iter().map(|(.., line)| line).collect();
        missing.retain(|(_, line)| self.coverage.lacks(line.zxid));
        self.coverage.fill(page.span, None);

        self.insert_older(&missing, LineSource::Txn);
        missing
    }

    /// Sorts `older` lines in among the others, and numbers all lines again. Numbers only grow, so
    /// a client that is paging forwards may see a line twice, but misses none of the new ones.
    pub(super) fn insert_older(&mut self, older: &[KindedLine], source: LineSource) {
        if older.is_empty() {
            return;
        }

        let queues = std::mem::take(&mut self.queues);
        let mut existing: Vec<KeptLine> =
            queues.into_iter().flat_map(|queue| queue.lines).collect();
        existing.sort_by_key(|kept| kept.line.seq);

        let to_kept = |(kind, line): &KindedLine| KeptLine {
            line: line.clone(),
            bytes: line.bytes(),
            source,
            kind: *kind,
        };
        let mut lines: Vec<KeptLine> = older.iter().map(to_kept).chain(existing).collect();
        // A local line has the zxid of the transaction before it. The sort is stable.
        lines.sort_by_key(|kept| (kept.line.zxid, kept.source != LineSource::Txn));

        self.seq += older.len() as u64;
        let first_seq = self.seq + 1 - lines.len() as u64;
        for (seq, mut kept) in (first_seq..).zip(lines) {
            Arc::make_mut(&mut kept.line).seq = seq;
            self.push(kept);
        }
    }
}

/// An audit line in the form in which it is stored and shared.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoredLine {
    kind: LineKind,
    cluster: ClusterId,
    zxid: u64,
    at_ms: u64,
    node: NodeId,
    who: Vec<String>,
    session: Option<String>,
    op: String,
    path: String,
    set_by: Option<String>,
    reason: Option<String>,
    /// A JSON object.
    policy: Option<String>,
    result: String,
    rule: Option<String>,
    why: Option<String>,
    more: u64,
}

impl StoredLine {
    pub(super) fn new((kind, line): KindedLine) -> StoredLine {
        let line = Arc::unwrap_or_clone(line);
        StoredLine {
            kind,
            cluster: line.cluster,
            zxid: line.zxid,
            at_ms: line.at_ms,
            node: line.node,
            who: line.who,
            session: line.session,
            op: line.op.to_owned(),
            path: line.path,
            set_by: line.set_by,
            reason: line.reason,
            policy: line.policy.map(|policy| serde_json::Value::Object(policy).to_string()),
            result: line.result.to_owned(),
            rule: line.rule,
            why: line.why,
            more: line.more,
        }
    }

    pub(super) fn into_line(self) -> KindedLine {
        let line = AuditLine {
            seq: 0,
            cluster: self.cluster,
            zxid: self.zxid,
            at_ms: self.at_ms,
            node: self.node,
            who: self.who,
            session: self.session,
            op: intern(self.op),
            path: self.path,
            set_by: self.set_by,
            reason: self.reason,
            policy: self.policy.and_then(|policy| serde_json::from_str(&policy).ok()),
            result: intern(self.result),
            rule: self.rule,
            why: self.why,
            more: self.more,
        };
        (self.kind, Arc::new(line))
    }
}

/// Returns `name` as a static string, which the released type of a line's action and result is.
fn intern(name: String) -> &'static str {
    static NAMES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());

    let mut names = NAMES.lock();
    if let Some(known) = names.get(name.as_str()) {
        return known;
    }
    if names.len() >= AUDIT_NAMES_MAX {
        return "unknown";
    }

    let name = name.leak();
    names.insert(name);
    name
}
