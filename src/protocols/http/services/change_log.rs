//! The log of a service's encoded changes, from which its [streams](super::stream) cut their
//! deltas.
//!
//! In a deployment, streams read at different moments, so each change is a part of many different
//! deltas. The first stream that needs a change reads the instance from the tree and encodes it.
//! The others only copy that text. Clients share a log if they can see the same instances, so no
//! permission has to be checked again either.
//!
//! The [watch hub](roost_core::watch) holds each stream's position. A log is only a cache, which
//! any stream can rebuild from its position on.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::Vector;
use serde_json::value::{RawValue, to_raw_value};

use roost_cluster::node::RecentChange;
use roost_core::api::Opaque;
use roost_core::types::{ZnodePath, Zxid, map_of};

use super::json::{UnparsableBody, to_provider};
use crate::http_server::CachedResponse;
use crate::services::discovery::ServiceView;
use crate::services::discovery::delta::{Delta, RecentChanges};
use crate::services::discovery::view::ListEntry;

/// What a change has made of a registration.
pub(super) enum EntryState {
    /// An instance, as JSON.
    Listed(Box<RawValue>),
    /// A registration that is not an instance for these clients, and the name of its layout.
    Unparsable(Box<(Opaque, String)>),
    /// The registration is no longer listed. `is_silent` says that its heartbeats had stopped.
    Removed { is_silent: bool },
}

pub(super) struct LogEntry {
    zxid: Zxid,
    pub(super) path: ZnodePath,
    /// The length of the path of its list.
    list_len: usize,
    pub(super) state: EntryState,
}

impl LogEntry {
    fn new(zxid: Zxid, path: &ZnodePath, state: EntryState) -> LogEntry {
        let list_len = path.parent_str().map_or(0, str::len);
        LogEntry { zxid, path: path.clone(), list_len, state }
    }

    /// Returns the key that sorts registrations by list and ID.
    fn sort_key(&self) -> (&[u8], &[u8]) {
        self.path.as_str().as_bytes().split_at(self.list_len)
    }

    fn bytes(&self) -> usize {
        let state_bytes = match &self.state {
            EntryState::Listed(json) => json.get().len(),
            EntryState::Unparsable(entry) => size_of_val(&**entry) + 2 * entry.0.path.len(),
            EntryState::Removed { .. } => 0,
        };
        size_of::<LogEntry>() + self.path.as_str().len() + state_bytes
    }
}

/// The changes to a service after one zxid, and up to another. Cloning is O(1).
#[derive(Clone, Default)]
pub(crate) struct ChangeLog {
    after: Zxid,
    upto: Zxid,
    /// In zxid order. A registration can have several entries, of which the last one counts.
    entries: Vector<Arc<LogEntry>>,
    bytes: usize,
    /// The last change to a registration, whether or not it has led to an entry.
    pub(super) last_change: Zxid,
    /// The revision and the checksum of the service after that change, if it still exists.
    pub(super) version: Option<(Zxid, u64)>,
}

impl CachedResponse for ChangeLog {
    fn bytes(&self) -> usize {
        self.bytes
    }
}

impl ChangeLog {
    /// Creates an empty log whose first change will be the one at `first`.
    pub(super) fn starting_at(first: Zxid) -> ChangeLog {
        let after = Zxid(first.0.saturating_sub(1));
        ChangeLog { after, upto: after, ..ChangeLog::default() }
    }

    /// Returns the zxid up to which the log has all changes.
    pub(super) fn upto(&self) -> Zxid {
        self.upto
    }

    /// Returns whether the log begins early enough for a stream that continues at `first`.
    pub(super) fn reaches_back_to(&self, first: Zxid) -> bool {
        self.after < first
    }

    /// Appends `changes`, which are all changes to registrations from the end of the log up to
    /// `upto`. `service` is their result, or `None` if they have deleted the service.
    pub(super) fn extend(
        &mut self,
        service: Option<&ServiceView<'_>>,
        changes: Vec<RecentChange>,
        upto: Zxid,
    ) {
        let since = std::mem::replace(&mut self.upto, upto);
        let Some(last) = changes.last() else { return };
        self.last_change = last.zxid;
        self.version = service.map(|service| service.revision_and_checksum(true));

        let past = RecentChanges { changes, is_complete: true };
        let mut entries = encode_changes(service, &past, since, upto);
        entries.sort_by_key(|entry| entry.zxid);

        self.bytes += entries.iter().map(LogEntry::bytes).sum::<usize>();
        self.entries.extend(entries.into_iter().map(Arc::new));
    }

    /// Drops the changes before `first`, because no stream needs them any more.
    pub(super) fn drop_before(&mut self, first: Zxid) {
        while let Some(oldest) = self.entries.front().filter(|entry| entry.zxid < first) {
            self.bytes -= oldest.bytes();
            self.entries.pop_front();
        }
        self.after = self.after.max(Zxid(first.0.saturating_sub(1)));
    }

    /// Returns the last entry of each registration that has changed from `first` on, sorted by list
    /// and ID.
    pub(super) fn entries_from(&self, first: Zxid) -> Vec<&LogEntry> {
        let newest_first = self.entries.iter().rev().take_while(|entry| entry.zxid >= first);
        let mut entries = Vec::from_iter(newest_first.map(Arc::as_ref));

        // The sort is stable, so the newest entry of a registration stays in front.
        entries.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        entries.dedup_by(|older, newer| older.path == newer.path);
        entries
    }
}

/// Returns an entry for each registration that `past` has changed after `since`.
fn encode_changes(
    service: Option<&ServiceView<'_>>,
    past: &RecentChanges,
    since: Zxid,
    upto: Zxid,
) -> Vec<LogEntry> {
    let last_changes: BTreeMap<&str, &RecentChange> =
        map_of(past.changes.iter().map(|change| (change.path.as_str(), change)));
    let removal = |change: &RecentChange, is_silent| {
        LogEntry::new(change.zxid, &change.path, EntryState::Removed { is_silent })
    };
    let Some(service) = service else {
        return last_changes.values().map(|change| removal(change, change.is_silent)).collect();
    };

    let encode = |entry: &ListEntry<'_>| encode_instance(service, entry);
    let Delta { changed, removed, .. } = Delta::new(service, Some(since), Some(past), upto, encode);

    let mut entries = Vec::with_capacity(changed.len() + removed.len());
    for (entry, json) in changed {
        let state = json.map_or_else(|reason| unparsable(&entry, reason), EntryState::Listed);

        // A later change to its health record may have left the instance as it was.
        let modified = entry.stat().mzxid.max(entry.health.1);
        let last_change = last_changes.get(entry.path.as_str()).map_or(upto, |it| it.zxid);
        entries.push(LogEntry::new(modified.min(last_change), entry.path, state));
    }
    for (path, is_silent) in removed {
        entries.extend(last_changes.get(path).map(|change| removal(change, is_silent)));
    }
    entries
}

/// Encodes `entry`, or returns `None` if the selection leaves it out. Fails with the reason if it
/// is not an instance, or if the client may not read it.
fn encode_instance(
    service: &ServiceView<'_>,
    entry: &ListEntry<'_>,
) -> Result<Option<Box<RawValue>>, String> {
    let instance = service.instance(entry)?.instance;
    if !service.selection.matches(&instance) {
        return Ok(None);
    }

    let provider = to_provider(entry.path, &entry.stat(), entry.health, instance);
    Ok(Some(to_raw_value(&provider).expect("texts and numbers always encode")))
}

fn unparsable(entry: &ListEntry<'_>, reason: String) -> EntryState {
    let UnparsableBody { base, layout } = UnparsableBody::new(entry, reason);
    EntryState::Unparsable(Box::new((base, layout.to_owned())))
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::testing::{apply, create, path, put, with_session};
    use roost_core::tree::Tree;
    use roost_core::types::{Acl, AclId, Data, Op, Perms, SessionId};

    use super::super::json::ServiceDelta;
    use super::*;
    use crate::services::discovery::Selection;

    const LIST: &str = "/services/web/providers";
    const DATA: &str = r#"{"host":"10.0.0.1","port":80}"#;

    /// A tree, and the changes to the instances of its service.
    struct History {
        tree: Tree,
        changes: Vec<RecentChange>,
    }

    impl History {
        fn new() -> History {
            let (mut tree, _) = with_session();
            put(&mut tree, SessionId::NONE, &format!("{LIST}/old"), DATA);
            History { tree, changes: Vec::new() }
        }

        fn apply(&mut self, id: &str, op: impl FnOnce(ZnodePath) -> Op) -> RecentChange {
            let path = path(&format!("{LIST}/{id}"));
            apply(&mut self.tree, SessionId::NONE, op(path.clone()));
            self.changes.push(RecentChange { zxid: self.tree.zxid(), path, is_silent: false });
            self.changes.last().unwrap().clone()
        }

        fn service(&self) -> ServiceView<'_> {
            ServiceView::new(&self.tree, &[], Selection::new("", "web")).unwrap()
        }
    }

    fn register(path: ZnodePath) -> Op {
        create(path.as_str(), DATA)
    }

    fn register_hidden(path: ZnodePath) -> Op {
        let Op::Create { parent, name, data, mode, .. } = register(path) else { unreachable!() };
        let acl = vec![Acl { perms: Perms::ALL, id: AclId::new("ip", "10.9.9.9") }];
        Op::Create { parent, name, data, acl, mode }
    }

    fn corrupt(path: ZnodePath) -> Op {
        Op::SetData { path, data: Some(Data::new(b"{}")), version: None }
    }

    fn delete(path: ZnodePath) -> Op {
        Op::Delete { path, version: None }
    }

    #[test]
    fn every_range_of_the_log_equals_the_delta_that_is_built_from_the_tree() {
        type Step = (&'static str, fn(ZnodePath) -> Op);
        let steps: [Step; 8] = [
            ("b", register),
            ("a", register),
            ("old", delete),
            ("b", corrupt),
            ("hidden", register_hidden),
            ("a", delete),
            ("a", register),
            ("b", delete),
        ];

        for steps_per_extension in 1..=3 {
            let mut history = History::new();
            let mut log = ChangeLog::starting_at(history.tree.zxid().next());

            for steps in steps.chunks(steps_per_extension) {
                let changes = steps.iter().map(|(id, op)| history.apply(id, op)).collect();
                let (service, to) = (history.service(), history.tree.zxid());
                log.extend(Some(&service), changes, to);

                for (index, first) in history.changes.iter().enumerate() {
                    let since = Some(Zxid(first.zxid.0 - 1));
                    let changes = history.changes[index..].to_vec();
                    let past = RecentChanges { changes, is_complete: true };

                    let direct = ServiceDelta::new(&service, since, Some(&past), to);
                    let cut = ServiceDelta::from_log(&service.selection, since, &log, first.zxid);
                    assert_eq!(
                        serde_json::to_string(&cut).unwrap(),
                        serde_json::to_string(&direct).unwrap()
                    );
                }
            }
        }
    }

    #[test]
    fn the_log_keeps_only_what_a_stream_still_needs() {
        let mut history = History::new();
        let changes = vec![history.apply("a", register), history.apply("b", register)];
        let (first, second) = (changes[0].zxid, changes[1].zxid);
        let mut log = ChangeLog::starting_at(first);
        log.extend(Some(&history.service()), changes, second);
        let bytes = log.bytes();

        log.drop_before(second);
        assert!(log.reaches_back_to(second) && !log.reaches_back_to(first));
        assert_eq!((log.entries.len(), log.bytes()), (1, bytes / 2));
    }
}
