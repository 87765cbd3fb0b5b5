//! What clients have deleted within the last hours, as this node has applied it, so that it can be restored.
//!
//! It contains persistent znodes, ephemeral ones that their session did not delete itself, and policies that were replaced. It lacks the
//! messages that consumers take from queues, and everything that only the registry writes.
//!
//! After a restart, a node gets the deletions that it has not seen from the other members. So they can be undone at each node for the same
//! time, also after an upgrade of all nodes.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::change::AppliedChange;
use super::{Journal, Moment, Ring};
use crate::identity::{called, reason_of};
use crate::node::{Node, NodeMonitoring};
use crate::peer::CallKind;
use crate::registry::CheckedService;
use crate::tree::{Lifetime, Tree, Znode};
use crate::types::{
    AclId, AclList, CreateMode, Data, Event, EventKind, Feature, NodeId, Op, SessionId, ZnodePath,
};

/// How long deletions are remembered, ms.
pub(super) const KEPT_MS: u64 = 12 * 3_600_000;
/// Transactions of a client belong to one deletion only if no more time passes between them, ms.
const PAUSE_MS_MAX: u64 = 60_000;
const ASK_PATIENCE: Duration = Duration::from_secs(5);
/// How often a node that has started looks whether it has caught up with the cluster.
const PAUSE: Duration = Duration::from_secs(1);
/// The size of an answer in bytes, unless one deletion is larger.
const ANSWER_BYTES: usize = 4 << 20;
/// What a znode needs beside its path and data, in bytes.
const ZNODE_BYTES: usize = 150;

/// A deleted znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedZnode {
    /// Its path.
    pub path: ZnodePath,
    /// Its data. A policy without data did not exist before it was set.
    pub data: Option<Data>,
    /// Its access control list.
    pub acl: AclList,
    /// How long it lived.
    pub mode: CreateMode,
    /// The session that it belonged to, if it was ephemeral.
    pub session: SessionId,
}

/// What a [`DeletedZnode`] lacks, because released versions exchange it in a fixed format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct DeletionDetails {
    /// The sequence counters of the deleted znodes that have had children.
    counters: BTreeMap<ZnodePath, u32>,
    /// The deleted etcd keys that were created by a conditional transaction.
    conditional_keys: BTreeSet<ZnodePath>,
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

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TxnDeletions {
    at: Moment,
    authority: Vec<AclId>,
    session: SessionId,
    znodes: Vec<DeletedZnode>,
    pub(super) bytes: usize,
    /// Empty if the record came from a node before [`Feature::RestoredCounters`].
    #[serde(skip)]
    details: DeletionDetails,
}

impl TxnDeletions {
    /// Returns the znode above or at all deleted ones.
    fn top(&self) -> &str {
        ZnodePath::common(self.znodes.iter().map(|znode| &znode.path))
    }
}

/// What a client has deleted at once: a znode with everything below it, in one or more transactions.
#[derive(Clone, Debug)]
pub struct Deletion {
    /// The latest first.
    parts: Vec<Arc<TxnDeletions>>,
    /// Whether the node has forgotten the beginning.
    pub is_partial: bool,
}

impl Deletion {
    /// Returns the last transaction, which identifies the deletion.
    pub fn zxid(&self) -> u64 {
        self.parts.first().map_or(0, |part| part.at.zxid)
    }

    /// Returns the time of the last transaction, ms since 1970.
    pub fn at_ms(&self) -> u64 {
        self.parts.first().map_or(0, |part| part.at.at_ms)
    }

    /// Returns who it was, for people.
    pub fn by(&self) -> String {
        self.parts.first().map_or_else(String::new, |part| called(&part.authority))
    }

    /// Returns the reason that the client gave.
    pub fn reason(&self) -> Option<&str> {
        reason_of(&self.parts.first()?.authority)
    }

    /// Yields the deleted znodes.
    pub fn znodes(&self) -> impl Iterator<Item = &DeletedZnode> {
        self.parts.iter().flat_map(|part| &part.znodes)
    }

    /// Yields the sequence counters of the deleted znodes that have had children.
    pub fn counters(&self) -> impl Iterator<Item = (&ZnodePath, u32)> {
        let counters = self.parts.iter().flat_map(|part| &part.details.counters);
        counters.map(|(path, counter)| (path, *counter))
    }

    /// Returns whether a conditional transaction created the deleted etcd key at `path`.
    pub fn is_conditional(&self, path: &ZnodePath) -> bool {
        self.parts.iter().any(|part| part.details.conditional_keys.contains(path))
    }

    /// Yields its transactions.
    pub fn zxids(&self) -> impl Iterator<Item = u64> {
        self.parts.iter().map(|part| part.at.zxid)
    }
}

/// Deletions, and from which transaction on they are complete.
pub(crate) type Known = (Vec<Arc<TxnDeletions>>, Option<Moment>);

/// Returns what a client has deleted. `before` returns an earlier state, which contains the deleted znodes. Znodes that the transaction itself
/// has created are missing there. Cost without deletions: O(events) comparisons.
pub(super) fn lost(
    change: &AppliedChange<'_>,
    before: impl FnOnce() -> Arc<Tree>,
) -> Option<TxnDeletions> {
    let AppliedChange { txn, applied, .. } = change;
    if change.is_end_by_silence() {
        return None;
    }
    // Without its session, only an instance can return whose program knows none.
    let is_closed = matches!(txn.op, Op::CloseSession { .. });
    let knows_none =
        |event: &Event| event.data.as_deref().and_then(CheckedService::in_data).is_some();
    let is_lost = |event: &&Event| {
        if is_closed {
            change.intervenes(event) && knows_none(event)
        } else {
            change.is_loss(event) || change.is_policy_set(event)
        }
    };
    let mut lost = applied.events.iter().filter(is_lost).peekable();
    lost.peek()?;
    let before = before();

    let mut znodes = Vec::new();
    let mut details = DeletionDetails::default();
    for event in lost {
        znodes.push(deleted_znode(&before, event));
        details.add(event);
    }

    let size = |znode: &DeletedZnode| {
        ZNODE_BYTES + znode.path.as_str().len() + znode.data.as_ref().map_or(0, |it| it.len())
    };
    let (at, bytes) = (change.at(), znodes.iter().map(size).sum());
    let (authority, session) = (txn.authority.clone(), txn.session);
    Some(TxnDeletions { at, authority, session, znodes, bytes, details })
}

impl Ring<TxnDeletions> {
    /// Returns deletions before a transaction, the latest first, and from which transaction on these are complete. An answer has about this
    /// size, or one deletion.
    fn before(&self, zxid: u64, bytes_max: usize) -> Known {
        let (mut found, mut bytes) = (Vec::new(), 0);
        for part in self.latest_first().filter(|part| part.at.zxid < zxid) {
            bytes += part.bytes;
            let last = found.last().map(|it: &Arc<TxnDeletions>| it.at);
            if bytes > bytes_max && last.is_some() {
                return (found, last);
            }
            found.push(part.clone());
        }
        (found, self.since)
    }

    /// Adds deletions that another node has seen before this one, which are complete from `since` on. Returns whether there can be
    /// earlier ones, and room for them.
    fn add(&mut self, parts: Vec<Arc<TxnDeletions>>, since: Moment, now_ms: u64) -> bool {
        if self.since.is_none_or(|own| own.zxid <= since.zxid) {
            return false;
        }
        for part in parts {
            if let Err(index) = self.all.binary_search_by_key(&part.at.zxid, |(it, ..)| it.zxid) {
                self.insert(index, (part.at, part.bytes, part));
            }
        }
        self.since = Some(since);
        self.forget(now_ms);
        self.since == Some(since)
    }
}

/// Asks the other members one after the other for earlier deletions, once this node is ready.
pub(crate) async fn recollect(node: Node) {
    while node.readiness().is_err() {
        tokio::time::sleep(PAUSE).await;
    }
    for status in node.consensus().status().members {
        if status.member.node != node.id() {
            while ask(&node, status.member.node).await == Some(true) {}
        }
    }
}

/// Gets the latest deletions that this node lacks. Returns whether the other one may have earlier ones; `None` if it knows nothing.
async fn ask(node: &Node, other: NodeId) -> Option<bool> {
    let journal = &node.inner.applier.journal;
    let before = journal.kept.lock().deletions.since?.zxid;
    let peers = &node.inner.peers;
    let (parts, since): Known = if node.local().has(Feature::RestoredCounters) {
        let asked = peers.ask(other, CallKind::DetailedDeletions, &before, ASK_PATIENCE);
        let (known, details) = asked.await.ok()?;
        attach_details(known, details)
    } else {
        peers.ask(other, CallKind::Deletions, &before, ASK_PATIENCE).await.ok()?
    };
    Some(journal.kept.lock().deletions.add(parts, since?, node.wall_ms()))
}

pub(crate) fn answer(node: &Node, before: u64) -> Known {
    node.inner.applier.journal.kept.lock().deletions.before(before, ANSWER_BYTES)
}

/// Like [`answer`], with the details of each transaction in the same order.
pub(crate) fn answer_with_details(node: &Node, before: u64) -> (Known, Vec<DeletionDetails>) {
    let known = answer(node, before);
    let details = known.0.iter().map(|part| part.details.clone()).collect();
    (known, details)
}

/// Joins the two halves of a response from [`answer_with_details`] that has just been decoded.
fn attach_details((mut parts, since): Known, details: Vec<DeletionDetails>) -> Known {
    for (part, details) in parts.iter_mut().zip(details) {
        if let Some(part) = Arc::get_mut(part) {
            part.details = details;
        }
    }
    (parts, since)
}

fn deleted_znode(before: &Tree, event: &Event) -> DeletedZnode {
    let owner = event.stat.ephemeral_owner;
    let present = before.get(event.path.as_str());
    let (present, data) = match event.kind {
        EventKind::Deleted => {
            let is_same = |znode: &&Arc<Znode>| znode.stat().czxid == event.stat.czxid;
            let present = present.filter(is_same);

            // `before` lacks the changes of earlier transactions in the same batch.
            if present.is_some_and(|znode| znode.stat().version == event.stat.version) {
                (present, before.restorable_data(&event.path))
            } else {
                (present, event.data.clone())
            }
        }
        _ => (present, present.and_then(|znode| znode.data().cloned())),
    };
    let mode = match present.map(|znode| znode.lifetime()) {
        _ if !owner.is_none() => CreateMode::Ephemeral,
        Some(Lifetime::Container) => CreateMode::Container,
        Some(Lifetime::Ttl { ttl_ms, .. }) => CreateMode::Ttl(ttl_ms),
        _ => CreateMode::Persistent,
    };
    DeletedZnode { path: event.path.clone(), data, acl: event.acl.clone(), mode, session: owner }
}

type DeletedBy<'a> = (&'a [AclId], SessionId);

/// Puts transactions, the latest first, together to deletions, because a client deletes a subtree from its lowest znodes on.
fn grouped<'a>(
    parts: impl Iterator<Item = &'a Arc<TxnDeletions>>,
    forgotten: Option<&'a Arc<TxnDeletions>>,
) -> Vec<Deletion> {
    let mut all: Vec<Deletion> = Vec::new();
    // The previous deletion of each client, with its paths.
    let mut open: HashMap<DeletedBy<'_>, (usize, HashSet<&str>)> = HashMap::new();
    let is_forgotten = |part: &TxnDeletions| forgotten.is_some_and(|it| it.at == part.at);
    for part in parts.chain(forgotten) {
        let client = (&part.authority[..], part.session);
        let top = ZnodePath::parse(part.top()).unwrap_or_else(|_| ZnodePath::root());
        let paths = part.znodes.iter().map(|znode| znode.path.as_str());
        if let Some((index, known)) = open.get_mut(&client)
            && let Some(last) = all[*index].parts.last()
            && last.at.at_ms.saturating_sub(part.at.at_ms) <= PAUSE_MS_MAX
            && top.self_and_ancestors().any(|path| known.contains(path))
            // Nobody deletes a path twice at once.
            && !part.znodes.iter().any(|znode| known.contains(znode.path.as_str()))
        {
            if is_forgotten(part) {
                all[*index].is_partial = true;
                break;
            }
            known.extend(paths);
            all[*index].parts.push(part.clone());
            continue;
        }
        if is_forgotten(part) {
            break;
        }
        open.insert(client, (all.len(), paths.collect()));
        all.push(Deletion { parts: vec![part.clone()], is_partial: false });
    }
    all
}

impl Journal {
    fn deletions(&self, now_ms: u64) -> (Vec<Deletion>, u64) {
        let kept = self.kept.lock();
        let parts: Vec<_> = kept.deletions.latest_first().cloned().collect();
        let (forgotten, since) = (kept.deletions.forgotten.clone(), kept.deletions.since);
        drop(kept);
        let since_ms = since.map_or(now_ms, |since| since.at_ms);
        let since_ms = since_ms.max(now_ms.saturating_sub(KEPT_MS));
        (grouped(parts.iter(), forgotten.as_ref()), since_ms)
    }
}

impl NodeMonitoring<'_> {
    /// Returns what clients have deleted within the last hours, latest first, and the time from which on this is complete, ms since 1970.
    pub fn deletions(self) -> (Vec<Deletion>, u64) {
        self.node.inner.applier.journal.deletions(self.node.wall_ms())
    }

    /// Returns the deletion that this transaction belongs to, if this node remembers it.
    pub fn deletion(self, zxid: u64) -> Option<Deletion> {
        self.deletions().0.into_iter().find(|deletion| deletion.zxids().any(|one| one == zxid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{AUDIT_LINES_MAX, DELETED_BYTES_MAX};
    use crate::node::testing::{create, path, put, with_session};
    use crate::types::{Outcome, Txn, TxnTime};

    /// A tree whose deletions are noted.
    struct Bed {
        tree: Tree,
        journal: Journal,
        now_ms: u64,
    }

    impl Bed {
        fn apply(&mut self, who: &str, session: SessionId, op: Op) {
            let txn = Txn::new(session, vec![AclId::new("ip", who)], op);
            let before = Arc::new(self.tree.clone());
            let time = TxnTime { wall_ms: self.now_ms, cluster_ms: self.now_ms };
            let Outcome::Applied(applied) = self.tree.apply(time, &txn) else { panic!() };
            assert!(applied.result.is_ok(), "{applied:?}");
            self.journal.note(&AppliedChange::new(&self.tree, &txn, &applied), || before);
        }

        fn delete(&mut self, who: &str, paths: &[&str]) {
            let delete = |at: &&str| Op::Delete { path: path(at), version: None };
            self.apply(who, SessionId::NONE, Op::Multi(paths.iter().map(delete).collect()));
        }

        /// Returns the top of each deletion and its number of znodes.
        fn all(&self) -> Vec<(String, usize)> {
            let all = self.journal.deletions(self.now_ms).0;
            let top =
                |one: &Deletion| ZnodePath::common(one.znodes().map(|it| &it.path)).to_owned();
            all.iter().map(|one| (top(one), one.znodes().count())).collect()
        }
    }

    fn bed() -> (Bed, SessionId) {
        let (tree, session) = with_session();
        (Bed { tree, journal: Journal::in_memory(), now_ms: 1_000_000 }, session)
    }

    #[test]
    fn a_subtree_that_a_client_deletes_in_several_transactions_is_one_deletion() {
        let (mut bed, session) = bed();
        for at in ["/a/b/c", "/a/b/d", "/a/x", "/a/q-0000000001"] {
            put(&mut bed.tree, SessionId::NONE, at, "data");
        }
        put(&mut bed.tree, session, "/a/b/e", "");
        bed.delete("10.0.0.1", &["/a/x"]);
        bed.now_ms += PAUSE_MS_MAX + 1;
        bed.delete("10.0.0.1", &["/a/b/e", "/a/b/d", "/a/q-0000000001"]);
        bed.delete("10.0.0.1", &["/a/b/c"]);
        bed.delete("10.0.0.1", &["/a/b", "/a"]);
        assert_eq!(bed.all(), [("/a".to_owned(), 6), ("/a/x".to_owned(), 1)]);
        bed.apply("10.0.0.2", SessionId::NONE, create("/a", ""));
        bed.apply("10.0.0.2", SessionId::NONE, create("/a/b", ""));
        bed.delete("10.0.0.2", &["/a/b"]);
        bed.delete("10.0.0.1", &["/a"]);
        assert_eq!(bed.all()[..2], [("/a".to_owned(), 1), ("/a/b".to_owned(), 1)], "two clients");
    }

    #[test]
    fn a_node_that_has_restarted_gets_what_it_missed_from_another_one() {
        let (mut whole, _) = bed();
        for n in 0..6 {
            put(&mut whole.tree, SessionId::NONE, &format!("/a/{n}"), &"x".repeat(1_000));
        }
        let late = Journal::in_memory();
        let since = |of: &Journal| of.kept.lock().deletions.since.unwrap();
        for n in 0..6 {
            if n == 4 {
                late.restored(whole.tree.zxid(), whole.now_ms);
                let since = since(&late);
                assert!(!late.kept.lock().deletions.add(Vec::new(), since, whole.now_ms));
            }
            whole.delete("10.0.0.1", &[&format!("/a/{n}")]);
        }
        let asked = since(&late);
        let mut pages = 0;
        loop {
            pages += 1;
            let (parts, since) =
                whole.journal.kept.lock().deletions.before(since(&late).zxid, 2_500);
            if !late.kept.lock().deletions.add(parts, since.unwrap(), whole.now_ms) {
                break;
            }
        }
        assert_eq!((pages, since(&late)), (3, since(&whole.journal)));
        assert!(since(&late).zxid < asked.zxid);
        let zxids = |of: &Journal| -> Vec<u64> {
            let kept = of.kept.lock();
            kept.deletions
                .latest_first()
                .map(|it| it.at.zxid)
                .filter(|it| *it < asked.zxid)
                .collect()
        };
        assert_eq!((zxids(&late), zxids(&late).len()), (zxids(&whole.journal), 4));
    }

    #[test]
    fn only_a_consumed_message_is_left_out_because_of_its_number() {
        let (mut bed, session) = bed();
        let paths = ["/queue/n-0000000000", "/queue/day-1766500000", "/etcd/jobs/=0000000000"];
        for at in paths {
            put(&mut bed.tree, SessionId::NONE, at, "data");
            bed.apply("10.0.0.1", session, Op::Delete { path: path(at), version: None });
        }

        assert_eq!(bed.all(), [(paths[2].to_owned(), 1), (paths[1].to_owned(), 1)]);
    }

    #[test]
    fn what_a_session_deletes_of_its_own_need_not_be_restored() {
        let (mut bed, session) = bed();
        for at in ["/a", "/b"] {
            put(&mut bed.tree, session, at, "");
        }
        bed.apply("10.0.0.1", session, Op::Delete { path: path("/a"), version: None });
        bed.apply("10.0.0.1", session, Op::CloseSession { session, unless_moved_from: None });
        assert_eq!(bed.all(), []);
    }

    #[test]
    fn without_its_session_an_instance_can_return_if_its_program_knows_none() {
        let (mut bed, session) = bed();
        for (id, metadata) in [("a", r#"{"consul.service":"{}"}"#), ("b", "{}")] {
            let data = format!(r#"{{"host":"10.0.0.7","port":80,"metadata":{metadata}}}"#);
            put(&mut bed.tree, session, &format!("/services/web/providers/{id}"), &data);
        }
        let close = Op::CloseSession { session, unless_moved_from: None };
        bed.apply("10.0.0.1", SessionId::NONE, close);
        assert_eq!(bed.all(), [("/services/web/providers/a".to_owned(), 1)]);
    }

    #[test]
    fn a_burst_of_other_changes_pushes_out_no_deletion() {
        let (mut bed, _) = bed();
        put(&mut bed.tree, SessionId::NONE, "/config/db", "data");
        for folder in ["/roost", "/roost/losses"] {
            bed.apply("10.0.0.2", SessionId::NONE, create(folder, ""));
        }
        bed.delete("10.0.0.1", &["/config/db"]);
        for n in 0..=AUDIT_LINES_MAX {
            bed.apply("10.0.0.2", SessionId::NONE, create(&format!("/roost/losses/{n}"), ""));
            bed.apply("10.0.0.2", SessionId::NONE, create(&format!("/config/{n}"), ""));
        }
        assert_eq!(bed.all(), [("/config/db".to_owned(), 1)]);
    }

    #[test]
    fn beyond_the_limit_the_oldest_is_forgotten_and_the_rest_is_known_to_be_partial() {
        let (mut bed, _) = bed();
        let data = "x".repeat(1_000_000);
        for n in 0..40 {
            put(&mut bed.tree, SessionId::NONE, &format!("/a/{n}"), &data);
        }
        for n in 0..40 {
            bed.delete("10.0.0.1", &[&format!("/a/{n}")]);
        }
        bed.delete("10.0.0.1", &["/a"]);
        assert!(bed.journal.kept.lock().deletions.bytes <= DELETED_BYTES_MAX);
        let all = bed.journal.deletions(bed.now_ms).0;
        let [one] = &all[..] else { panic!("{all:?}") };
        assert!(one.is_partial && one.znodes().count() > 30);
    }
}
