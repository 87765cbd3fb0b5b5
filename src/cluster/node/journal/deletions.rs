//! Remembers what clients have deleted in the last few hours, so that it can be restored.
//!
//! This covers persistent znodes, ephemeral znodes that were not deleted by their own session, and
//! replaced policies. It excludes messages that consumers take from queues, and everything that
//! only the registry writes.

pub(super) mod legacy;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use roost_core::api::KeyName;
use roost_core::codec;
use roost_core::identity::{client_display_name, request_reason};
use roost_core::registry::CheckedService;
use roost_core::tree::{Lifetime, PastValue, Tree, Znode};
use roost_core::types::{
    Acl, AclId, AclList, CreateMode, Data, Event, EventKind, Op, Perms, SessionId, ZnodePath, Zxid,
};

use super::change::AppliedChange;
use super::purge::PastValues;
use super::{Journal, TxnPosition};
use crate::node::NodeMonitoring;

/// How long deletions are remembered, in milliseconds.
pub(super) const RETENTION_MS: u64 = 12 * 3_600_000;
/// The longest gap between two transactions of one client that still count as a single deletion, in
/// milliseconds.
const GROUP_GAP_MS_MAX: u64 = 60_000;
/// The fewest znodes in a batch of `roost rm -r` that is not its last one.
const FULL_BATCH_ZNODES: usize = 200;
/// The estimated memory that a znode needs besides its path and data, in bytes.
const ZNODE_BYTES: usize = 150;
/// The scheme of the ACL entry that marks a znode whose value was dropped. Clients cannot use it.
const FORGOTTEN_SCHEME: &str = "forgotten";

/// A deleted znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedZnode {
    /// The znode's path.
    pub path: ZnodePath,
    /// The znode's data. For a policy, `None` means that it did not exist before it was set.
    pub data: Option<Data>,
    /// The znode's ACL.
    pub acl: AclList,
    /// The mode in which to create the znode again.
    pub mode: CreateMode,
    /// The session that owned the znode, if it was ephemeral.
    pub session: SessionId,
}

impl DeletedZnode {
    /// Returns the estimated size. Znodes share their ACLs in memory, but not once they are stored.
    fn bytes(&self) -> usize {
        let data_bytes = self.data.as_ref().map_or(0, |data| data.len());
        ZNODE_BYTES.max(codec::encoded_len(&self.acl)) + self.path.as_str().len() + data_bytes
    }

    /// Drops the value after a purge, or under a `history` policy. The path remains, so that an
    /// undo does not mistake an earlier deletion for the latest one.
    ///
    /// Nodes exchange this type in a fixed format, so the mark is a last entry in the ACL.
    fn forget(&mut self) {
        let mark = Acl { perms: Perms(0), id: AclId::new(FORGOTTEN_SCHEME, "") };
        self.acl = self.acl.iter().cloned().chain([mark]).collect();
        self.data = None;
    }

    fn is_forgotten(&self) -> bool {
        self.acl.last().is_some_and(|rule| rule.id.scheme == FORGOTTEN_SCHEME)
    }
}

/// Information that cannot be added to [`DeletedZnode`], because released versions exchange that
/// type in a fixed format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct DeletionDetails {
    /// The sequence counters of the deleted znodes that have had children.
    counters: BTreeMap<ZnodePath, u32>,
    /// The deleted etcd keys that were created by a conditional transaction.
    conditional_keys: BTreeSet<ZnodePath>,
    /// The owners of deleted znodes whose providers were dead.
    dead_sessions: BTreeSet<SessionId>,
}

impl DeletionDetails {
    fn add(&mut self, event: &Event) {
        if event.is_conditional() {
            self.conditional_keys.insert(event.path.clone());
        }

        // `cversion` counts both the creation and the deletion of each child, and none is left.
        let counter = event.stat.cversion.cast_unsigned() / 2;
        if event.kind == EventKind::Deleted && counter > 0 {
            self.counters.insert(event.path.clone(), counter);
        }
    }
}

/// The znodes that one transaction deleted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TxnDeletions {
    at: TxnPosition,
    authority: Vec<AclId>,
    session: SessionId,
    znodes: Vec<DeletedZnode>,
    pub(super) bytes: usize,
    details: DeletionDetails,
    /// Whether an etcd or Consul request deleted the znodes.
    is_key_request: bool,
}

impl TxnDeletions {
    /// Returns a small record without values, and its size. It has just enough paths to tell
    /// whether the transaction began a deletion that later ones have continued.
    pub(super) fn outline(&self) -> (usize, TxnDeletions) {
        let (batch, rest) = self.znodes.split_at(FULL_BATCH_ZNODES.min(self.znodes.len()));

        // One more znode is enough to give the outline the same root.
        let root = self.common_root();
        let farthest = rest.iter().find(|znode| {
            ZnodePath::common_ancestor([&batch[0].path, &znode.path].into_iter()) == root
        });

        let mut znodes: Vec<DeletedZnode> = batch.iter().chain(farthest).cloned().collect();
        for znode in &mut znodes {
            znode.acl = AclList::default();
            znode.forget();
        }

        let bytes = znodes.iter().map(DeletedZnode::bytes).sum();
        let authority = self.authority.clone();
        let details = DeletionDetails::default();
        (bytes, TxnDeletions { authority, znodes, bytes, details, ..*self })
    }

    /// Returns whether the transaction can be a step of a recursive deletion that continues with
    /// `next`. Otherwise it was a decision of its own, such as revoking a token, which undoing
    /// `next` must not revert.
    fn can_continue_with(&self, next: &TxnDeletions) -> bool {
        // ZooKeeper clients delete one znode after the other.
        if !self.session.is_none() {
            return true;
        }

        // One request deletes any number of keys, unless they are deleted as znodes.
        let is_of_key = |znode: &DeletedZnode| {
            KeyName::from_path(&znode.path).is_some()
                || KeyName::owner_of_part(&znode.path).is_some()
        };
        if self.znodes.iter().any(is_of_key) {
            return !self.is_key_request && self.znodes.len() >= FULL_BATCH_ZNODES;
        }

        // A client that deletes in batches does not begin with a single znode.
        self.znodes.len() > 1 || next.znodes.len() == 1
    }

    /// Yields the znodes that still have their values.
    fn restorable(&self) -> impl Iterator<Item = &DeletedZnode> {
        self.znodes.iter().filter(|znode| !znode.is_forgotten())
    }

    /// Returns the deepest path that contains all of the deleted znodes.
    fn common_root(&self) -> &str {
        ZnodePath::common_ancestor(self.znodes.iter().map(|znode| &znode.path))
    }
}

/// One logical deletion by a client: a subtree that it removed in one or more transactions.
#[derive(Clone, Debug)]
pub struct Deletion {
    /// The transactions, newest first.
    parts: Vec<Arc<TxnDeletions>>,
    /// The details of all `parts`, which would otherwise be searched for each znode.
    conditional_keys: BTreeSet<ZnodePath>,
    dead_sessions: BTreeSet<SessionId>,
    /// Whether the earliest transactions have already been evicted.
    pub is_partial: bool,
}

impl Deletion {
    fn new(newest: &Arc<TxnDeletions>) -> Deletion {
        let (parts, conditional_keys, dead_sessions) = Default::default();
        let mut deletion = Deletion { parts, conditional_keys, dead_sessions, is_partial: false };
        deletion.push(newest);
        deletion
    }

    /// Adds a transaction that is older than the others.
    fn push(&mut self, part: &Arc<TxnDeletions>) {
        self.conditional_keys.extend(part.details.conditional_keys.iter().cloned());
        self.dead_sessions.extend(&part.details.dead_sessions);
        self.parts.push(part.clone());
    }

    /// Returns whether `earlier` was too long before this deletion to be a part of it.
    fn began_long_after(&self, earlier: &TxnDeletions) -> bool {
        let first = self.parts.last();
        first.is_none_or(|first| first.at.at_ms.saturating_sub(earlier.at.at_ms) > GROUP_GAP_MS_MAX)
    }

    /// Returns the zxid of the newest transaction, which identifies the deletion. `parts` is
    /// ordered newest first.
    pub fn zxid(&self) -> u64 {
        self.parts.first().map_or(0, |part| part.at.zxid)
    }

    /// Returns the time of the last transaction, in milliseconds since the Unix epoch.
    pub fn at_ms(&self) -> u64 {
        self.parts.first().map_or(0, |part| part.at.at_ms)
    }

    /// Returns the display name of the client that made the deletion.
    pub fn by(&self) -> String {
        self.parts.first().map_or_else(String::new, |part| client_display_name(&part.authority))
    }

    /// Returns the reason that the client gave.
    pub fn reason(&self) -> Option<&str> {
        request_reason(&self.parts.first()?.authority)
    }

    /// Yields the deleted znodes that still have their values.
    pub fn znodes(&self) -> impl Iterator<Item = &DeletedZnode> {
        self.parts.iter().flat_map(|part| part.restorable())
    }

    /// Yields the deleted znodes whose values were purged or not kept, without data.
    pub fn forgotten_znodes(&self) -> impl Iterator<Item = DeletedZnode> {
        let znodes = self.parts.iter().flat_map(|part| &part.znodes);
        znodes.filter(|znode| znode.is_forgotten()).map(|znode| {
            let without_mark = &znode.acl[..znode.acl.len() - 1];
            DeletedZnode { acl: without_mark.into(), ..znode.clone() }
        })
    }

    /// Like [`Deletion::znodes`], with what [`Tree::may_read_past`] needs to know about each.
    pub fn values(&self) -> impl Iterator<Item = (&DeletedZnode, PastValue<'_>)> {
        self.parts.iter().flat_map(|part| {
            let zxid = Zxid(part.at.zxid);
            let znodes = part.restorable();
            znodes.map(move |znode| (znode, PastValue { path: &znode.path, acl: &znode.acl, zxid }))
        })
    }

    /// Yields the sequence counters of the deleted znodes that have had children.
    pub fn counters(&self) -> impl Iterator<Item = (&ZnodePath, u32)> {
        let counters = self.parts.iter().flat_map(|part| &part.details.counters);
        counters.map(|(path, counter)| (path, *counter))
    }

    /// Returns whether a conditional transaction created the deleted etcd key at `path`.
    pub fn is_conditional(&self, path: &ZnodePath) -> bool {
        self.conditional_keys.contains(path)
    }

    /// Returns whether the providers of `session` were dead when its znodes were deleted.
    pub fn was_dead(&self, session: SessionId) -> bool {
        self.dead_sessions.contains(&session)
    }

    /// Yields the zxids of the deletion's transactions.
    pub fn zxids(&self) -> impl Iterator<Item = u64> {
        self.parts.iter().map(|part| part.at.zxid)
    }
}

/// Returns the restorable znodes that a transaction deleted, if any.
///
/// `before` returns an earlier tree that still contains them, except for those that the transaction
/// itself created. Without deletions, this costs O(events) comparisons.
pub(super) fn restorable_deletions(
    change: &AppliedChange<'_>,
    before: impl FnOnce() -> Arc<Tree>,
) -> Option<TxnDeletions> {
    let AppliedChange { txn, applied, .. } = change;
    if change.is_expiry() {
        return None;
    }

    // Once its session is closed, an instance can only be restored if its provider is unaware of
    // sessions, as Consul clients are.
    let is_closed = matches!(txn.op, Op::CloseSession { .. });
    let is_sessionless =
        |event: &Event| event.data.as_deref().and_then(CheckedService::parse_data).is_some();
    let is_restorable = |event: &&Event| {
        if is_closed {
            change.is_intervention(event) && is_sessionless(event)
        } else {
            change.is_restorable_deletion(event) || change.is_policy_set(event)
        }
    };

    let mut events = applied.events.iter().filter(is_restorable).peekable();
    events.peek()?;
    let before = before();

    let mut znodes = Vec::new();
    let mut details = DeletionDetails::default();
    for event in events {
        znodes.push(deleted_znode(&before, event));
        details.add(event);
    }

    details.dead_sessions = znodes.iter().map(|znode| znode.session).collect();
    details.dead_sessions.retain(|session| !session.is_none() && before.is_dead(*session));

    let at = change.position();
    let bytes = znodes.iter().map(DeletedZnode::bytes).sum();
    let authority = txn.authority.clone();
    let session = txn.session;
    let is_key_request = change.writes_keys();
    Some(TxnDeletions { at, authority, session, znodes, bytes, details, is_key_request })
}

impl PastValues for TxnDeletions {
    fn position(&self) -> TxnPosition {
        self.at
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn paths(&self) -> impl Iterator<Item = &ZnodePath> {
        self.restorable().map(|znode| &znode.path)
    }

    fn is_empty(&self) -> bool {
        self.znodes.is_empty()
    }

    fn retain(&mut self, is_kept: impl Fn(&ZnodePath) -> bool) {
        for znode in &mut self.znodes {
            if !znode.is_forgotten() && !is_kept(&znode.path) {
                let freed = znode.data.as_ref().map_or(0, |data| data.len());
                self.bytes = self.bytes.saturating_sub(freed);
                znode.forget();
            }
        }
    }
}

/// Captures what is needed to undo `event`, from the tree `before` the transaction.
fn deleted_znode(before: &Tree, event: &Event) -> DeletedZnode {
    let owner = event.stat.ephemeral_owner;
    let previous = before.get(event.path.as_str());
    let (previous, data) = match event.kind {
        EventKind::Deleted => {
            let is_same = |znode: &&Arc<Znode>| znode.stat().czxid == event.stat.czxid;
            let previous = previous.filter(is_same);

            // `before` lacks the changes of earlier transactions in the same batch.
            if previous.is_some_and(|znode| znode.stat().version == event.stat.version) {
                (previous, before.restorable_data(&event.path))
            } else {
                (previous, event.data.clone())
            }
        }
        _ => (previous, previous.and_then(|znode| znode.data().cloned())),
    };

    let mode = match previous.map(|znode| znode.lifetime()) {
        _ if !owner.is_none() => CreateMode::Ephemeral,
        Some(Lifetime::Container) => CreateMode::Container,
        Some(Lifetime::Ttl { ttl_ms, .. }) => CreateMode::Ttl(ttl_ms),
        _ => CreateMode::Persistent,
    };
    DeletedZnode { path: event.path.clone(), data, acl: event.acl.clone(), mode, session: owner }
}

type DeletedBy<'a> = (&'a [AclId], SessionId);

/// Groups transactions, given newest first, into logical deletions. A client deletes a subtree from
/// the leaves up, so an earlier transaction joins a deletion if it removed something under that
/// deletion's paths.
///
/// Each deletion goes to `visit` as soon as it and all newer ones are complete, so a caller that
/// only needs the latest ones does not pay for the rest. `last_evicted` is used to detect a
/// deletion whose beginning is no longer remembered.
fn group_deletions<'a>(
    parts: impl Iterator<Item = &'a Arc<TxnDeletions>>,
    last_evicted: Option<&'a Arc<TxnDeletions>>,
    visit: &mut DeletionVisitor<'_>,
) -> ControlFlow<()> {
    // The deletions that have not been visited yet, and the number of those that have.
    let mut pending: VecDeque<(DeletedBy<'_>, Deletion)> = VecDeque::new();
    let mut visited = 0;
    // For each client, the number of the deletion being assembled, and its paths.
    let mut open: HashMap<DeletedBy<'_>, (usize, HashSet<&str>)> = HashMap::new();
    let is_evicted =
        |part: &TxnDeletions| last_evicted.is_some_and(|evicted| evicted.at == part.at);

    for part in parts.chain(last_evicted) {
        while let Some((client, newest)) = pending.front() {
            if open.get(client).is_some_and(|(number, _)| *number == visited) {
                if !newest.began_long_after(part) {
                    break;
                }
                open.remove(client);
            }
            visited += 1;
            pending.pop_front().map_or(ControlFlow::Continue(()), |(_, newest)| visit(newest))?;
        }

        let client = (&part.authority[..], part.session);
        let top = ZnodePath::parse(part.common_root()).unwrap_or_else(|_| ZnodePath::root());
        let paths = part.znodes.iter().map(|znode| znode.path.as_str());

        if let Some((number, group_paths)) = open.get_mut(&client)
            && let (_, deletion) = &mut pending[*number - visited]
            && !deletion.began_long_after(part)
            && top.self_and_ancestors().any(|path| group_paths.contains(path))
            && deletion.parts.last().is_some_and(|last| part.can_continue_with(last))
            // A single deletion never removes the same path twice.
            && !part.znodes.iter().any(|znode| group_paths.contains(znode.path.as_str()))
        {
            if is_evicted(part) {
                deletion.is_partial = true;
                break;
            }
            group_paths.extend(paths);
            deletion.push(part);
            continue;
        }

        if is_evicted(part) {
            break;
        }
        open.insert(client, (visited + pending.len(), paths.collect()));
        pending.push_back((client, Deletion::new(part)));
    }

    pending.into_iter().try_for_each(|(_, deletion)| visit(deletion))
}

type DeletionVisitor<'a> = dyn FnMut(Deletion) -> ControlFlow<()> + 'a;

impl Journal {
    fn visit_deletions(&self, now_ms: u64, visit: &mut DeletionVisitor<'_>) -> u64 {
        let records = self.records.lock();
        let parts: Vec<_> = records.deletions.complete_latest_first().cloned().collect();
        let last_evicted = records.deletions.last_incomplete().cloned();
        let since = records.deletions.coverage.complete_since();
        drop(records);

        let _ = group_deletions(parts.iter(), last_evicted.as_ref(), visit);

        let since_ms = since.map_or(now_ms, |since| since.at_ms);
        since_ms.max(now_ms.saturating_sub(RETENTION_MS))
    }

    fn deletions(&self, now_ms: u64) -> (Vec<Deletion>, u64) {
        let mut deletions = Vec::new();
        let since_ms = self.visit_deletions(now_ms, &mut |deletion| {
            deletions.push(deletion);
            ControlFlow::Continue(())
        });
        (deletions, since_ms)
    }
}

impl NodeMonitoring<'_> {
    /// Returns what clients have deleted in the last few hours, newest first, and the Unix time in
    /// milliseconds from which the list is complete.
    pub fn deletions(self) -> (Vec<Deletion>, u64) {
        let (mut deletions, since_ms) = self.deletions_including_forgotten();
        deletions.retain(|deletion| deletion.znodes().next().is_some());
        (deletions, since_ms)
    }

    /// Like [`NodeMonitoring::deletions`], with those whose values were all purged or not kept.
    pub fn deletions_including_forgotten(self) -> (Vec<Deletion>, u64) {
        self.node.inner.applier.journal.deletions(self.node.wall_ms())
    }

    /// Like [`NodeMonitoring::deletions_including_forgotten`], but passes each deletion to `visit`
    /// until that breaks, and only returns the time.
    pub fn visit_deletions(self, mut visit: impl FnMut(Deletion) -> ControlFlow<()>) -> u64 {
        self.node.inner.applier.journal.visit_deletions(self.node.wall_ms(), &mut visit)
    }

    /// Returns the deletion that the transaction `zxid` belongs to, if this node remembers it.
    pub fn deletion(self, zxid: u64) -> Option<Deletion> {
        let mut found = None;
        self.visit_deletions(|deletion| {
            // Deletions are ordered by their last transaction.
            if deletion.zxid() < zxid {
                return ControlFlow::Break(());
            }
            found = Some(deletion).filter(|deletion| deletion.zxids().any(|other| other == zxid));
            if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        found.filter(|deletion| deletion.znodes().next().is_some())
    }
}

#[cfg(test)]
mod tests {
    use roost_core::limits::{AUDIT_LINES_MAX, DELETED_BYTES_MAX};
    use roost_core::types::{Outcome, Txn, TxnTime};

    use super::*;
    use crate::node::journal::coverage::TxnSpan;
    use crate::node::journal::ring::RecordPage;
    use crate::node::testing::{create, path, put, with_session};

    /// A tree with a journal that records its transactions.
    struct Fixture {
        tree: Tree,
        journal: Journal,
        now_ms: u64,
    }

    impl Fixture {
        fn apply(&mut self, address: &str, session: SessionId, op: Op) {
            let txn = Txn::new(session, vec![AclId::new("ip", address)], op);
            let before = Arc::new(self.tree.clone());
            let time = TxnTime { wall_ms: self.now_ms, cluster_ms: self.now_ms };
            let Outcome::Applied(applied) = self.tree.apply(time, &txn) else { panic!() };
            assert!(applied.result.is_ok(), "{applied:?}");
            self.journal.record(&AppliedChange::new(&self.tree, &txn, &applied), || before);
        }

        fn delete(&mut self, address: &str, paths: &[&str]) {
            let delete = |name: &&str| Op::Delete { path: path(name), version: None };
            self.apply(address, SessionId::NONE, Op::Multi(paths.iter().map(delete).collect()));
        }

        /// Returns the root and the number of znodes of each deletion.
        fn summaries(&self) -> Vec<(String, usize)> {
            let deletions = self.journal.deletions(self.now_ms).0;
            let top = |deletion: &Deletion| {
                ZnodePath::common_ancestor(deletion.znodes().map(|znode| &znode.path)).to_owned()
            };
            deletions.iter().map(|deletion| (top(deletion), deletion.znodes().count())).collect()
        }
    }

    fn fixture() -> (Fixture, SessionId) {
        let (tree, session) = with_session();
        (Fixture { tree, journal: Journal::in_memory(), now_ms: 1_000_000 }, session)
    }

    #[test]
    fn subtree_deleted_in_several_transactions_is_one_deletion() {
        let (mut bed, session) = fixture();
        for at in ["/a/b/c", "/a/b/d", "/a/b/f", "/a/x", "/a/q-0000000001"] {
            put(&mut bed.tree, SessionId::NONE, at, "data");
        }
        put(&mut bed.tree, session, "/a/b/e", "");

        bed.delete("10.0.0.1", &["/a/x"]);
        bed.now_ms += GROUP_GAP_MS_MAX + 1;
        bed.delete("10.0.0.1", &["/a/b/e", "/a/b/d", "/a/q-0000000001"]);
        bed.delete("10.0.0.1", &["/a/b/c", "/a/b/f"]);
        bed.delete("10.0.0.1", &["/a/b", "/a"]);
        assert_eq!(bed.summaries(), [("/a".to_owned(), 7), ("/a/x".to_owned(), 1)]);

        bed.apply("10.0.0.2", SessionId::NONE, create("/a", ""));
        bed.apply("10.0.0.2", SessionId::NONE, create("/a/b", ""));
        bed.delete("10.0.0.2", &["/a/b"]);
        bed.delete("10.0.0.1", &["/a"]);
        assert_eq!(
            bed.summaries()[..2],
            [("/a".to_owned(), 1), ("/a/b".to_owned(), 1)],
            "two clients"
        );
    }

    #[test]
    fn a_single_deletion_does_not_join_the_batch_that_follows_it() {
        let (mut bed, _) = fixture();
        for at in ["/app/token", "/app/port"] {
            put(&mut bed.tree, SessionId::NONE, at, "data");
        }

        bed.delete("10.0.0.1", &["/app/token"]);
        bed.delete("10.0.0.1", &["/app/port", "/app"]);
        assert_eq!(bed.summaries(), [("/app".to_owned(), 2), ("/app/token".to_owned(), 1)]);
    }

    #[test]
    fn the_latest_deletions_are_found_without_grouping_the_others() {
        let (mut bed, _) = fixture();
        for n in 0..100 {
            put(&mut bed.tree, SessionId::NONE, &format!("/a/{n}"), "data");
            bed.delete("10.0.0.1", &[&format!("/a/{n}")]);
        }

        let records = bed.journal.records.lock();
        let mut examined = 0;
        let parts = records.deletions.latest_first().inspect(|_| examined += 1);
        let mut roots = Vec::new();
        let flow = group_deletions(parts, None, &mut |deletion| {
            roots.push(deletion.parts[0].common_root().to_owned());
            if roots.len() == 2 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });

        assert!(flow.is_break());
        assert_eq!(roots, ["/a/99", "/a/98"]);
        assert!(examined < 5, "{examined} transactions");
    }

    #[test]
    fn another_clients_deletions_do_not_split_a_deletion() {
        let (mut bed, _) = fixture();
        for at in ["/a/b", "/x/1", "/x/2", "/x/3"] {
            put(&mut bed.tree, SessionId::NONE, at, "data");
        }

        bed.delete("10.0.0.1", &["/a/b"]);
        bed.delete("10.0.0.2", &["/x/1"]);
        bed.delete("10.0.0.2", &["/x/2"]);
        bed.delete("10.0.0.1", &["/a"]);
        bed.delete("10.0.0.2", &["/x/3"]);

        let expected = [("/x/3", 1), ("/a", 2), ("/x/2", 1), ("/x/1", 1)];
        assert_eq!(bed.summaries(), expected.map(|(root, count)| (root.to_owned(), count)));
    }

    #[test]
    fn deletions_before_a_gap_are_ignored_until_it_is_filled() {
        let (mut bed, _) = fixture();
        for at in ["/before", "/missed", "/after"] {
            put(&mut bed.tree, SessionId::NONE, at, "data");
        }
        bed.delete("10.0.0.1", &["/before"]);

        // Another node applies a deletion, and this one skips it with a snapshot.
        let skipped_after = bed.tree.zxid();
        let own = std::mem::replace(&mut bed.journal, Journal::in_memory());
        bed.delete("10.0.0.1", &["/missed"]);
        let other = std::mem::replace(&mut bed.journal, own);
        bed.journal.on_snapshot(skipped_after, &bed.tree);

        let until = bed.tree.zxid().next().0;
        bed.delete("10.0.0.1", &["/after"]);
        assert_eq!(bed.summaries(), [("/after".to_owned(), 1)]);

        let span = TxnSpan { since: TxnPosition { zxid: skipped_after.next().0, at_ms: 0 }, until };
        let page = other.records.lock().deletions.page(span, usize::MAX).unwrap();
        bed.journal.records.lock().deletions.merge(RecordPage { floor: None, ..page });
        assert_eq!(bed.summaries(), ["/after", "/missed", "/before"].map(|at| (at.to_owned(), 1)));
    }

    #[test]
    fn only_a_consumed_message_is_left_out_because_of_its_number() {
        let (mut bed, session) = fixture();
        let paths = ["/queue/n-0000000000", "/queue/day-1766500000", "/etcd/jobs/=0000000000"];
        for at in paths {
            put(&mut bed.tree, SessionId::NONE, at, "data");
            bed.apply("10.0.0.1", session, Op::Delete { path: path(at), version: None });
        }

        assert_eq!(bed.summaries(), [(paths[2].to_owned(), 1), (paths[1].to_owned(), 1)]);
    }

    #[test]
    fn own_ephemerals_are_not_recorded() {
        let (mut bed, session) = fixture();
        for at in ["/a", "/b"] {
            put(&mut bed.tree, session, at, "");
        }
        bed.apply("10.0.0.1", session, Op::Delete { path: path("/a"), version: None });
        bed.apply("10.0.0.1", session, Op::CloseSession { session, unless_moved_from: None });
        assert_eq!(bed.summaries(), []);
    }

    #[test]
    fn closing_a_session_records_only_sessionless_instances() {
        let (mut bed, session) = fixture();
        for (id, metadata) in [("a", r#"{"consul.service":"{}"}"#), ("b", "{}")] {
            let data = format!(r#"{{"host":"10.0.0.7","port":80,"metadata":{metadata}}}"#);
            put(&mut bed.tree, session, &format!("/services/web/providers/{id}"), &data);
        }

        let close = Op::CloseSession { session, unless_moved_from: None };
        bed.apply("10.0.0.1", SessionId::NONE, close);
        assert_eq!(bed.summaries(), [("/services/web/providers/a".to_owned(), 1)]);
    }

    #[test]
    fn burst_of_other_changes_evicts_no_deletion() {
        let (mut bed, _) = fixture();
        put(&mut bed.tree, SessionId::NONE, "/config/db", "data");
        for folder in ["/roost", "/roost/losses"] {
            bed.apply("10.0.0.2", SessionId::NONE, create(folder, ""));
        }

        bed.delete("10.0.0.1", &["/config/db"]);
        for n in 0..=AUDIT_LINES_MAX {
            bed.apply("10.0.0.2", SessionId::NONE, create(&format!("/roost/losses/{n}"), ""));
            bed.apply("10.0.0.2", SessionId::NONE, create(&format!("/config/{n}"), ""));
        }

        assert_eq!(bed.summaries(), [("/config/db".to_owned(), 1)]);
    }

    #[test]
    fn an_outline_has_the_same_root_and_no_values() {
        let (mut bed, _) = fixture();
        let paths: Vec<String> = (0..600).map(|n| format!("/a/{}/{n}", n / 300)).collect();
        for at in &paths {
            put(&mut bed.tree, SessionId::NONE, at, "data");
        }
        bed.delete("10.0.0.1", &paths.iter().map(String::as_str).collect::<Vec<_>>());

        let (_, outline) = bed.journal.deletions(bed.now_ms).0[0].parts[0].outline();
        assert_eq!((outline.common_root(), outline.znodes.len()), ("/a", FULL_BATCH_ZNODES + 1));
        assert!(outline.znodes.iter().all(|znode| znode.data.is_none()));
    }

    #[test]
    fn evicting_the_start_of_a_deletion_marks_it_partial() {
        let (mut bed, _) = fixture();
        let data = "x".repeat(1_000_000);
        for n in 0..40 {
            put(&mut bed.tree, SessionId::NONE, &format!("/a/{n}"), &data);
        }

        for n in 0..40 {
            bed.delete("10.0.0.1", &[&format!("/a/{n}")]);
        }
        bed.delete("10.0.0.1", &["/a"]);

        assert!(bed.journal.records.lock().deletions.bytes <= DELETED_BYTES_MAX);
        let all = bed.journal.deletions(bed.now_ms).0;
        let [deletion] = &all[..] else { panic!("{all:?}") };
        assert!(deletion.is_partial && deletion.znodes().count() > 30);
    }
}
