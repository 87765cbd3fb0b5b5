//! The recent history of each service: which instances came, went or changed their health.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use roost_core::registry::{
    Absence, CheckedService, Health, HealthRecord, health_record_target, is_health_path,
};
use roost_core::types::{Event, EventKind, Op, ZnodePath, table};

use super::change::{AppliedChange, Author};
use super::departures::{self, Departure};
use crate::node::NodeMonitoring;

/// How long changes are remembered, in milliseconds.
pub(super) const RETENTION_MS: u64 = 3_600_000;

/// The maximum number of instance ids that one entry lists.
const IDS_MAX: usize = 5;

table! {
    /// The kind of a change to instances.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    pub enum Happened {
        /// The instances registered.
        Registered = "registered",
        /// The instances deregistered, or closed their session.
        Left = "left",
        /// Their session expired for lack of heartbeats.
        Expired = "expired",
        /// Another client removed them.
        Removed = "removed",
        /// They are unresponsive, but removal protection is holding them.
        Suspect = "suspect",
        /// Their health probes or checks are failing.
        Unhealthy = "unhealthy",
        /// Their processes have exited.
        Died = "died",
        /// Their heartbeats have resumed, or their probes succeed again.
        Recovered = "recovered",
    }

    /// Returns the name that the API uses.
    pub fn name(self) -> &'static str;
}

impl Happened {
    /// Returns whether the instances are no longer registered.
    pub fn is_departure(self) -> bool {
        matches!(self, Happened::Left | Happened::Expired | Happened::Removed)
    }

    /// Returns how an update of a registration changed the outcome of its checks. Instances with
    /// only probed checks do not count, because they get a health record when a check fails.
    fn from_check_results(event: &Event) -> Option<Happened> {
        if !CheckedService::is_candidate_name(event.path.name()) {
            return None;
        }

        let (former, _) = event.former.as_deref()?;
        let (_, before) = CheckedService::parse_data(former.as_deref()?)?;
        let (_, after) = CheckedService::parse_data(event.data.as_deref()?)?;

        let is_reported = |it: &CheckedService| it.checks.iter().any(|check| check.probe.is_none());
        match (before.has_failed_check(), after.has_failed_check()) {
            (false, true) if is_reported(&after) => Some(Happened::Unhealthy),
            (true, false) if is_reported(&before) => Some(Happened::Recovered),
            _ => None,
        }
    }

    /// Returns the instance that `event` concerns, what happened to it, and the reason if the
    /// registry determined one.
    fn from_event(change: &AppliedChange<'_>, event: &Event) -> Option<(ZnodePath, ChangeCause)> {
        let path = &event.path;
        let op = &change.txn.op;

        if is_health_path(path.as_str()) {
            let finding = HealthRecord::read(event.data.as_deref()?)?;
            let kind = match (finding.health(), event.kind) {
                (_, EventKind::Deleted) => return None,
                (Health::Gone, _) => Happened::Died,
                (Health::Unhealthy, _) => Happened::Unhealthy,
                (Health::Suspect, _) => Happened::Suspect,
                // A health record that is created as healthy only exists for a Dubbo rule.
                (Health::Healthy, EventKind::Created) => return None,
                (Health::Healthy, _) => Happened::Recovered,
            };
            let reason =
                finding.absence.and_then(Absence::reason).filter(|_| kind == Happened::Died);
            return Some((health_record_target(path.as_str())?, (kind, reason)));
        }

        if event.kind == EventKind::DataChanged {
            let kind = Happened::from_check_results(event)?;
            change.tree.layouts().list_for_event(event)?;
            return Some((path.clone(), (kind, None)));
        }
        let list = change.tree.layouts().list_for_event(event)?;
        let kind = match (event.kind, op) {
            _ if !list.category.is_instances() => return None,
            (EventKind::Created, _) => Happened::Registered,
            (_, Op::Expire { .. } | Op::ExpireSession { .. }) => Happened::Expired,
            _ if change.is_intervention(event) => Happened::Removed,
            _ => Happened::Left,
        };

        let reason = match op {
            Op::Expire { why, .. } => Some(why.reason()),
            _ => None,
        };
        Some((path.clone(), (kind, reason)))
    }
}

/// What happened to an instance, and the reason if the registry determined one.
pub(super) type ChangeCause = (Happened, Option<&'static str>);

/// Returns who caused a change, and why. Changes that the registry detected by itself have no
/// author.
pub(super) fn attribute((kind, reason): ChangeCause, author: &Author) -> Author {
    let detected = reason.map(str::to_owned);
    if kind == Happened::Registered || kind.is_departure() {
        Author { reason: detected.or_else(|| author.reason.clone()), ..author.clone() }
    } else {
        Author { reason: detected, ..Author::default() }
    }
}

/// What one transaction did to the instances of one list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// The zxid of the transaction.
    pub zxid: u64,
    /// The leader's time, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The path of the list.
    pub list: ZnodePath,
    /// The kind of change.
    pub what: Happened,
    /// The number of affected instances.
    pub count: u64,
    /// The ids of the first few affected instances.
    pub ids: Vec<String>,
    /// The number of instances in the list after the change.
    pub left: u64,
    /// Who caused the change, or `None` if the registry did.
    pub by: Option<String>,
    /// The reason that the client gave, or that the registry determined.
    pub reason: Option<String>,
}

impl HistoryEntry {
    /// Creates an entry that summarizes all changes of one kind within a minute. `what` is the kind
    /// and the number of affected instances.
    pub fn from_totals(
        at_ms: u64,
        list: &ZnodePath,
        what: (Happened, u64),
        left: u32,
    ) -> HistoryEntry {
        let (what, count) = what;
        HistoryEntry {
            zxid: 0,
            at_ms,
            list: list.clone(),
            what,
            count,
            ids: Vec::new(),
            left: u64::from(left),
            by: None,
            reason: None,
        }
    }
}

/// Returns what a transaction did to the instances of each list, and the departures that it caused.
pub(super) fn instance_changes(change: &AppliedChange<'_>) -> (Vec<HistoryEntry>, Vec<Departure>) {
    let mut lists: BTreeMap<(ZnodePath, ChangeCause), (u64, Vec<String>)> = BTreeMap::new();
    let mut ended = Vec::new();

    // Skip replacements, which occur when a restarted provider takes over its own registration.
    for event in change.applied.events.iter().filter(|event| !change.is_replaced(event)) {
        let Some((instance, what)) = Happened::from_event(change, event) else { continue };
        let Some(list) = instance.parent() else { continue };
        if what.0.is_departure() {
            ended.push((event, what));
        }

        let (count, ids) = lists.entry((list, what)).or_default();
        *count += 1;
        if ids.len() < IDS_MAX {
            ids.push(instance.name().to_owned());
        }
    }

    let is_removal = |(_, (what, _)): &(&Event, ChangeCause)| *what == Happened::Removed;

    // The leader can remove an instance on a person's behalf when a drain ends, so removals have an
    // author even without a client.
    let has_author = change.is_from_client && !lists.is_empty() || ended.iter().any(is_removal);
    let author = if has_author { change.author() } else { Author::default() };

    let zxid = change.applied.zxid.0;
    let at_ms = change.tree.wall_ms();
    let happenings = lists.into_iter().map(|((list, what), (count, ids))| {
        let state = change.tree.services().list(list.as_str());
        let left = state.map_or(0, |state| state.entries as u64);
        let (Author { by, reason }, what) = (attribute(what, &author), what.0);
        HistoryEntry { zxid, at_ms, list, what, count, ids, left, by, reason }
    });

    let silence = match change.txn.op {
        Op::Expire { why: silence, .. } => Some(silence),
        _ => None,
    };
    let departures = if ended.is_empty() {
        Vec::new()
    } else {
        departures::from_events(change.position(), silence, &author, &change.applied.events, &ended)
    };
    (happenings.collect(), departures)
}

impl NodeMonitoring<'_> {
    /// Returns the changes of the last hour, newest first, and the Unix time in milliseconds from
    /// which the list is complete.
    pub fn history(self) -> (Vec<Arc<HistoryEntry>>, u64) {
        let now_ms = self.node.wall_ms();
        let from_ms = now_ms.saturating_sub(RETENTION_MS);

        let records = self.node.inner.applier.journal.records.lock();
        let since = records.history.coverage.complete_since();
        let since_ms = since.map_or(now_ms, |since| since.at_ms).max(from_ms);
        let entries = records.history.latest_first().take_while(|entry| entry.at_ms >= from_ms);
        (entries.cloned().collect(), since_ms)
    }
}
