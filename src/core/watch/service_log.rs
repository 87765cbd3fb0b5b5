//! Keeps track of how far the subscribers of a service have read its changes.
//!
//! In a deployment, each consumer of a service would get hundreds of messages that it only turns
//! into one delta. A [log reader](super::Hub::read_logs) has a position in the service's log
//! instead, and a change costs nothing for the readers that are already behind. The changes
//! themselves stay in the [`Ring`](super::Ring), which indexes them by service.

use std::collections::{BTreeMap, BTreeSet};

use super::subscriber::MessageSource;
use super::{ServiceName, Subscriber, SubscriberId, Timing};
use crate::types::Zxid;

/// The changes to one service that a log reader has not read before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreadChanges {
    /// The service.
    pub service: ServiceName,
    /// The zxid of the first of these changes.
    pub first: Zxid,
    /// The zxid of the last one.
    pub last: Zxid,
    /// The number of changes.
    pub count: usize,
    /// The first change that any reader still needs. It is never later than `first`.
    pub oldest_needed: Zxid,
}

/// Where a reader that is behind continues in one log.
pub(super) struct LogPosition {
    pub(super) service: ServiceName,
    /// The number of the first unread change.
    number: usize,
}

/// The readers that continue at the same change.
struct Cohort {
    zxid: Zxid,
    readers: usize,
}

/// The readers of one service, and their positions. Its changes are numbered from 1.
#[derive(Default)]
pub(super) struct ServiceLog {
    /// All readers, in sorted order.
    pub(super) readers: Vec<SubscriberId>,
    /// The readers that have no position, because they lack nothing or do not read at the moment.
    idle: BTreeSet<SubscriberId>,
    /// The other readers, by the number of their first unread change.
    cohorts: BTreeMap<usize, Cohort>,
    /// The number of the last change.
    length: usize,
    last: Zxid,
    /// The pacing window of the last change, or `None` if that change had waves.
    last_window_ms: Option<u64>,
}

impl ServiceLog {
    pub(super) fn add_reader(&mut self, id: SubscriberId) {
        if let Err(index) = self.readers.binary_search(&id) {
            self.readers.insert(index, id);
            self.idle.insert(id);
        }
    }

    /// Removes a reader, which must not have a position.
    pub(super) fn remove_reader(&mut self, id: SubscriberId) {
        if let Ok(index) = self.readers.binary_search(&id) {
            self.readers.remove(index);
            self.idle.remove(&id);
        }
    }

    /// Appends the change at `zxid`, and returns the readers for which it makes a difference. A
    /// reader may fall behind by up to `backlog_max` changes.
    ///
    /// A reader that is behind has a delivery ahead of it anyway. It only matters if that delivery
    /// may now be due earlier, or if it has fallen too far behind.
    pub(super) fn append(
        &mut self,
        zxid: Zxid,
        timing: &Timing<'_>,
        backlog_max: usize,
    ) -> Vec<SubscriberId> {
        self.length += 1;
        self.last = zxid;

        let window_ms = timing.waves.is_empty().then_some(timing.window_ms);
        let previous_ms = std::mem::replace(&mut self.last_window_ms, window_ms);
        let is_due_no_earlier = previous_ms.is_some() && previous_ms <= window_ms;

        let has_exceeded = |backlog: usize| {
            self.length.checked_sub(backlog).is_some_and(|first| self.cohorts.contains_key(&first))
        };
        if is_due_no_earlier && !has_exceeded(backlog_max / 2) && !has_exceeded(backlog_max) {
            self.idle.iter().copied().collect()
        } else {
            self.readers.clone()
        }
    }

    /// Records that `reader` has not read the last change of `service`, which is this log. Returns
    /// how many changes it is behind.
    pub(super) fn mark_unread(&mut self, service: &ServiceName, reader: &mut Subscriber) -> usize {
        // Any other reader will get the change from the ring, or with a snapshot.
        let is_live = matches!(reader.source, MessageSource::Live(_));
        if is_live && self.idle.remove(&reader.id) {
            let cohort = Cohort { zxid: self.last, readers: 0 };
            self.cohorts.entry(self.length).or_insert(cohort).readers += 1;
            reader.positions.push(LogPosition { service: service.clone(), number: self.length });
            return 1;
        }

        let position = reader.positions.iter().find(|position| position.service == *service);
        position.map_or(0, |position| self.length - position.number + 1)
    }

    /// Moves `reader` to the end of the log of `service`, which is this one, without reading.
    pub(super) fn skip(&mut self, service: &ServiceName, reader: &mut Subscriber) {
        if let Some(index) = reader.positions.iter().position(|it| it.service == *service) {
            self.read(reader.id, reader.positions.remove(index));
        }
    }

    /// Moves the reader `id` from `position` to the end of the log, and returns what lies between.
    pub(super) fn read(&mut self, id: SubscriberId, position: LogPosition) -> UnreadChanges {
        let LogPosition { service, number } = position;
        let oldest_needed = self.cohorts.values().next().map_or(self.last, |cohort| cohort.zxid);

        let cohort = self.cohorts.get_mut(&number).expect("every position belongs to a cohort");
        let first = cohort.zxid;
        cohort.readers -= 1;
        if cohort.readers == 0 {
            self.cohorts.remove(&number);
        }
        self.idle.insert(id);

        let count = self.length - number + 1;
        UnreadChanges { service, first, last: self.last, count, oldest_needed }
    }
}
