//! The most recent records of one history, and the pages in which they are stored and shared.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::TxnPosition;
use super::coverage::{Coverage, TxnSpan};

/// What a record adds to the size of a page besides its own accounted bytes.
const PAGE_RECORD_BYTES: usize = 200;

/// A record, with its position and its size in bytes.
pub(super) type SizedRecord<T> = (TxnPosition, usize, T);

/// Reduces a record of any size to a small one without values, and returns that with its size.
type OutlineFn<T> = fn(&T) -> (usize, T);

/// All records that one history has for a span of transactions.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RecordPage<T> {
    pub(super) span: TxnSpan,
    /// See [`Coverage::floor`].
    pub(super) floor: Option<TxnPosition>,
    /// Oldest first.
    pub(super) records: Vec<SizedRecord<T>>,
}

impl<T> RecordPage<T> {
    /// Builds the page for the newest part of `span` that fits into `bytes_max`. A transaction is
    /// never split. `newest_first` must not yield records from outside `span`.
    pub(super) fn collect(
        mut span: TxnSpan,
        floor: Option<TxnPosition>,
        newest_first: impl Iterator<Item = SizedRecord<T>>,
        bytes_max: usize,
    ) -> RecordPage<T> {
        let mut records: Vec<SizedRecord<T>> = Vec::new();
        let mut page_bytes = 0;
        for (at, bytes, record) in newest_first {
            page_bytes += bytes + PAGE_RECORD_BYTES;
            if let Some((newer, ..)) = records.last()
                && page_bytes > bytes_max
                && newer.zxid != at.zxid
            {
                span.since = *newer;
                break;
            }
            records.push((at, bytes, record));
        }

        records.reverse();
        RecordPage { span, floor, records }
    }

    /// Returns the estimated size of the records.
    pub(super) fn bytes(&self) -> usize {
        self.records.iter().map(|(_, bytes, _)| bytes + PAGE_RECORD_BYTES).sum()
    }

    pub(super) fn map<U>(self, mut convert: impl FnMut(T) -> U) -> RecordPage<U> {
        let records = self.records.into_iter();
        let records = records.map(|(at, bytes, record)| (at, bytes, convert(record))).collect();
        RecordPage { span: self.span, floor: self.floor, records }
    }
}

/// The most recent records of one kind, oldest first, bounded by count, size and age.
pub(super) struct Ring<T> {
    pub(super) entries: VecDeque<SizedRecord<Arc<T>>>,
    pub(super) bytes: usize,
    count_max: usize,
    bytes_max: usize,
    age_ms_max: u64,
    pub(super) coverage: Coverage,
    /// `None` if nothing remains of an evicted record.
    outline: Option<OutlineFn<T>>,
    /// The outline of the most recently evicted record.
    last_evicted: Option<SizedRecord<Arc<T>>>,
}

impl<T> Ring<T> {
    pub(super) fn new(count_max: usize, bytes_max: usize, age_ms_max: u64) -> Ring<T> {
        Ring {
            entries: VecDeque::new(),
            bytes: 0,
            count_max,
            bytes_max,
            age_ms_max,
            coverage: Coverage::default(),
            outline: None,
            last_evicted: None,
        }
    }

    /// Makes the ring keep an outline of the last record that it has evicted.
    pub(super) fn with_outline(self, outline: OutlineFn<T>) -> Ring<T> {
        Ring { outline: Some(outline), ..self }
    }

    pub(super) fn push(&mut self, at: TxnPosition, bytes: usize, record: Arc<T>) {
        self.bytes += bytes;
        self.entries.push_back((at, bytes, record));
        self.evict();
    }

    /// Evicts the oldest records until the ring is within all of its limits. Their age is measured
    /// from the newest record, so that all nodes evict the same ones.
    fn evict(&mut self) {
        let newest_ms = self.entries.back().map_or(0, |(at, ..)| at.at_ms);

        // A merged page can show that later records have been evicted than this ring still has.
        let floor = self.coverage.floor().unwrap_or_default();

        let mut evicted = None;
        while let Some(&(at, bytes, _)) = self.entries.front()
            && (self.entries.len() > self.count_max
                || self.bytes > self.bytes_max
                || at.next().zxid < floor.zxid
                || at.at_ms.saturating_add(self.age_ms_max) < newest_ms)
        {
            self.bytes -= bytes;
            self.coverage.raise_floor(at.next());
            evicted = self.entries.pop_front();
        }

        if let Some(((at, _, record), outline)) = evicted.zip(self.outline) {
            let (bytes, outline) = outline(&record);
            self.last_evicted = Some((at, bytes, Arc::new(outline)));
        }
    }

    /// Yields all records, including those from before a gap.
    pub(super) fn latest_first(&self) -> impl Iterator<Item = &Arc<T>> {
        self.entries.iter().rev().map(|(.., record)| record)
    }

    /// Yields the records after the newest gap. An older record may have been superseded by one
    /// that this node lacks, so nothing may be undone on the basis of it.
    pub(super) fn complete_latest_first(&self) -> impl Iterator<Item = &Arc<T>> {
        self.entries.range(self.complete_start()..).rev().map(|(.., record)| record)
    }

    /// Returns the newest record that [`Ring::complete_latest_first`] leaves out, or its outline.
    pub(super) fn last_incomplete(&self) -> Option<&Arc<T>> {
        let before_gap = self.entries.range(..self.complete_start()).next_back();
        before_gap.or(self.last_evicted.as_ref()).map(|(.., record)| record)
    }

    fn complete_start(&self) -> usize {
        self.index_of(self.coverage.complete_since().map_or(0, |since| since.zxid))
    }

    /// Returns the index of the first record of the transaction `zxid` or a later one.
    fn index_of(&self, zxid: u64) -> usize {
        self.entries.partition_point(|(at, ..)| at.zxid < zxid)
    }

    /// Returns the newest page within `span`, or `None` if all of `span` is missing.
    pub(super) fn page(&self, span: TxnSpan, bytes_max: usize) -> Option<RecordPage<Arc<T>>> {
        let span = self.coverage.newest_covered(span)?;
        let kept = self.entries.range(self.index_of(span.since.zxid)..self.index_of(span.until));
        let evicted = self.last_evicted.iter().filter(|(at, ..)| span.zxids().contains(&at.zxid));

        let newest_first = kept.rev().chain(evicted).cloned();
        Some(RecordPage::collect(span, self.coverage.floor(), newest_first, bytes_max))
    }

    /// Adds the records of `page` that fall into a gap.
    pub(super) fn merge(&mut self, page: RecordPage<Arc<T>>) {
        let mut missing = page.records;
        missing.retain(|(at, ..)| self.coverage.lacks(at.zxid));
        self.coverage.fill(page.span, page.floor);

        // Pages arrive newest first, so these insertions are usually at the front.
        for (at, bytes, record) in missing.into_iter().rev() {
            self.bytes += bytes;
            self.entries.insert(self.index_of(at.zxid), (at, bytes, record));
        }
        self.evict();
    }
}
