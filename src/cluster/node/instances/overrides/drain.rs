//! Draining: an instance is marked as draining, all its consumers are informed, and it is removed at a deadline.
//!
//! One transaction records the drain ([`Drain`](crate::traffic::Drain)) and shows it in the instance's data, as an override
//! would. So every client that reads the instance from then on sees it without weight, through every protocol. Each node
//! remembers which of its clients had to be informed, and answers how many are left ([`NodeInstances::drain_progress`]). A stream is
//! informed when it has taken the change, a ZooKeeper connection when it has taken its notices. The record has a TTL. When that
//! is over, the leader removes the registration together with it, also if the leader has changed in between.
//!
//! Some clients register again as soon as their registration is removed. The record therefore outlives
//! the deadline as an *overdue* drain, and such a client stays drained until its session or lease ends.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::configurators::is_same_provider;
use super::effects::{self, Whereabouts};
use crate::access::Right;
use crate::identity::permits;
use crate::node::journal::change::on_behalf;
use crate::node::{Consistency, NodeInstances, Request};
use crate::peer::CallKind;
use crate::traffic::{DRAINS, Drain};
use crate::tree::{Lifetime, Tree, Znode};
use crate::types::{
    AclId, Code, CreateMode, Data, Error, Feature, NodeId, Op, Perms, SessionId, ZnodePath, Zxid,
};

/// How often a drain is planned again if others change the same znodes at the same time.
const ATTEMPTS_MAX: usize = 6;
/// How long after the deadline a new registration by the same session continues the drain, in ms.
///
/// A session can serve several runs of an application, so a later registration may be a restart.
/// This limit does not apply to a lease, which belongs to one run.
const REREGISTRATION_WINDOW_MS: u64 = 5_000;
const ASK_PATIENCE: Duration = Duration::from_secs(1);

/// A request to drain an instance.
#[derive(Clone, Debug)]
pub struct Leaving {
    /// The registration.
    pub path: ZnodePath,
    /// The client's session. A client may always drain its own instances.
    pub session: SessionId,
    /// The client's proved identities.
    pub authority: Vec<AclId>,
    /// Time until the registration is removed, ms by the cluster clock.
    pub deadline_ms: u64,
    /// The name of the person, for others.
    pub set_by: String,
    /// The reason, for others.
    pub reason: String,
}

/// A drain in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Draining {
    /// The registration.
    pub path: ZnodePath,
    /// The incarnation of the instance: the zxid of its registration.
    pub czxid: Zxid,
    /// The transaction that announced it.
    pub zxid: Zxid,
}

/// How many consumers have been notified of a drain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainProgress {
    /// Notified subscribers and connections.
    pub notified: u64,
    /// Connected consumers that have not been notified yet.
    pub lagging: u64,
    /// Nodes without an answer: they do not respond, are behind, or have installed a snapshot since.
    pub unknown: Vec<NodeId>,
}

impl NodeInstances<'_> {
    /// Announces that an instance leaves. Returns when that is committed and applied on this node. Repeating it sets another
    /// deadline. Errors: the code `NoNode` without such a znode, `BadArguments` if it is not an instance, `NoAuth` for an
    /// instance of another session if its parent does not permit the deletion, `Unimplemented` if consumers could not see the
    /// drain before the instance is removed, and the errors of [`Node::submit`](crate::node::Node::submit).
    pub async fn drain(self, leaving: &Leaving) -> Result<Result<Draining, Code>, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let tree = self.node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
            let (draining, op) = match plan(&tree, leaving, self.node.wall_ms()) {
                Ok(planned) => planned,
                Err(code) => return Ok(Err(code)),
            };
            let mut authority = leaving.authority.clone();
            authority.push(on_behalf());
            let request = Request::new(leaving.session, authority, op);
            let answer = self.node.submit(request).await?;
            match answer.result {
                Ok(_) => return Ok(Ok(Draining { zxid: answer.zxid, ..draining })),
                // The znodes have changed since it was planned.
                Err(failure)
                    if matches!(
                        failure.code,
                        Code::NoNode | Code::NodeExists | Code::BadVersion | Code::NotEmpty
                    ) => {}
                Err(failure) => return Ok(Err(failure.code)),
            }
        }
        let what = "the number of attempts, because other clients keep changing this instance,";
        Err(Error::Busy { what, retry_after_ms: 50 })
    }

    /// Returns the drain of a registration in this node's state, if there is one.
    pub fn draining(self, path: &ZnodePath) -> Option<Draining> {
        let tree = self.node.local();
        let (note, drain) = drain_of(&tree, path)?;
        let zxid = tree.get(note.as_str())?.stat().czxid;
        Some(Draining { path: Drain::target_of(&note)?, czxid: Zxid(drain.czxid), zxid })
    }

    /// Asks every member how many consumers have been notified. Cost: a call to each.
    pub async fn drain_progress(self, draining: &Draining) -> DrainProgress {
        let own = Some(self.progress_here(draining));
        let all = self.node.ask_members(CallKind::DrainProgress, draining, ASK_PATIENCE, own).await;
        let mut sum = DrainProgress::default();
        for (id, progress) in all {
            match progress.flatten() {
                Some((notified, lagging)) => {
                    sum.notified += notified;
                    sum.lagging += lagging;
                }
                None => sum.unknown.push(id),
            }
        }
        sum
    }

    /// Returns how many consumers on this node are notified of a drain and how many are not. `None` if this node has not applied
    /// it or does not know its consumers.
    pub(crate) fn progress_here(self, draining: &Draining) -> Option<(u64, u64)> {
        let mut subscribers = self.node.inner.applier.subscribers.lock();
        let subscribers = &mut *subscribers;
        let (hub, channels) = (&subscribers.hub, &subscribers.channels);
        subscribers.drains.progress(&draining.path, draining.czxid, hub, channels)
    }
}

/// Returns whether a client may drain instances of others at a path. If logins are not required, the access control list of the parent
/// decides, as for a deletion.
pub fn may_drain(tree: &Tree, authority: &[AclId], path: &ZnodePath) -> bool {
    let parent = path.parent_str().and_then(|parent| tree.get(parent));
    let may_delete = || parent.is_some_and(|it| permits(it.acl(), authority, Perms::DELETE));
    tree.may(authority, path.as_str(), Right::Steer)
        && (tree.access().are_logins_required() || may_delete())
}

/// Returns the drain of the registration at a path, and its note. A Dubbo provider may have moved to this path since the drain began. Cost
/// then: O(drains).
pub fn drain_of(tree: &Tree, path: &ZnodePath) -> Option<(ZnodePath, Drain)> {
    let read = |note: ZnodePath| {
        let drain = Drain::read(tree.get(note.as_str())?.data()?)?;
        Some((note, drain))
    };
    if let Some((note, drain)) = Drain::note_of(path).ok().and_then(read) {
        // An overdue drain is invisible unless the instance has registered again.
        let is_over = drain.is_overdue && !is_registered(tree, path, &drain);
        return (!is_over).then_some((note, drain));
    }
    if !is_same_provider(path, path) {
        // Instances of other frameworks keep their names.
        return None;
    }
    let owner = tree.get(path.as_str())?.ephemeral_owner()?.to_string();
    let is_here = |(note, drain): &(ZnodePath, Drain)| {
        let began_at = Drain::target_of(note).filter(|_| drain.session == owner);
        let found = began_at.map(|began_at| effects::whereabouts(tree, &began_at, drain));
        matches!(found, Some(Whereabouts::At(at, _)) if at == *path)
    };
    let mut notes = tree.get(DRAINS)?.children().cloned().filter_map(read);
    notes.find(is_here)
}

fn plan(tree: &Tree, leaving: &Leaving, wall_ms: u64) -> Result<(Draining, Op), Code> {
    let path = &leaving.path;
    let is_missing = match tree.may(&leaving.authority, path.as_str(), Right::Steer) {
        true => Code::NoNode,
        false => Code::NoAuth,
    };
    let znode = tree.get(path.as_str()).ok_or(is_missing)?;
    let is_own = !leaving.session.is_none()
        && matches!(znode.lifetime(), Lifetime::Ephemeral(owner) if owner == leaving.session);
    if path.is_root() {
        return Err(Code::BadArguments);
    }
    if !is_own && !may_drain(tree, &leaving.authority, path) {
        return Err(Code::NoAuth);
    }
    if tree.named_claim(path, znode).is_none() {
        return Err(Code::BadArguments);
    }
    let czxid = znode.stat().czxid;
    let note = Drain::note_of(path).map_err(|_| Code::BadArguments)?;
    let drain = Drain {
        czxid: czxid.0,
        session: znode.ephemeral_owner().map_or(String::new(), |owner| owner.to_string()),
        set_by: leaving.set_by.clone(),
        reason: leaving.reason.clone(),
        expires_at_ms: wall_ms.saturating_add(leaving.deadline_ms),
        is_overdue: false,
    };
    let mut ops = vec![Op::Check { path: path.clone(), version: Some(znode.stat().version) }];
    let (data, mode) = (Data::new(&drain.to_data()), CreateMode::Ttl(leaving.deadline_ms));
    // The deadline of an earlier drain no longer counts.
    let earlier = drain_of(tree, path).map(|(earlier, _)| earlier).filter(|it| *it != note);
    ops.extend(earlier.map(|path| Op::Delete { path, version: None }));
    ops.extend(tree.replace_ops(&note, data, mode));
    ops.extend(effects::of_drain(tree, path, &drain).ok_or(Code::Unimplemented)?);
    let draining = Draining { path: path.clone(), czxid, zxid: Zxid(0) };
    Ok((draining, Op::Multi(effects::each_once(ops))))
}

/// Returns whether the instance of a drain that began at `path` is registered.
fn is_registered(tree: &Tree, path: &ZnodePath, drain: &Drain) -> bool {
    matches!(effects::whereabouts(tree, path, drain), Whereabouts::At(..))
}

/// Returns the target and the content of a drain's note.
fn read_note(tree: &Tree, note: &ZnodePath) -> Option<(ZnodePath, Drain)> {
    Some((Drain::target_of(note)?, Drain::read(tree.get(note.as_str())?.data()?)?))
}

/// Separates the due znodes into the notes of drains, each with the op that handles its deadline,
/// and the others.
pub(crate) fn ends(tree: &Tree, due: Vec<ZnodePath>) -> (Vec<Op>, Vec<ZnodePath>) {
    let mut ops = Vec::new();
    let mut others = Vec::new();

    for path in due {
        match read_note(tree, &path) {
            Some((target, drain)) => ops.push(at_deadline(tree, &path, &target, drain)),
            None => others.push(path),
        }
    }
    (ops, others)
}

/// Returns the op for a drain whose note is due.
fn at_deadline(tree: &Tree, note: &ZnodePath, target: &ZnodePath, drain: Drain) -> Op {
    // Someone may set another deadline before this is applied. That note has the same version.
    let mut ops = vec![Op::CheckDue { path: note.clone() }];

    let mut next_mode = None;
    if let Whereabouts::At(path, znode) = effects::whereabouts(tree, target, &drain)
        && tree.named_claim(&path, znode).is_some()
    {
        next_mode = overdue_lifetime(tree, &path, znode, &drain);

        if !drain.is_overdue {
            ops.push(Op::Deregister { candidates: vec![(path, znode.stat().czxid)] });
        }
    }

    match next_mode {
        Some(mode) => {
            let overdue = Drain { is_overdue: true, ..drain };
            ops.extend(tree.replace_ops(note, Data::new(&overdue.to_data()), mode));
        }
        None => ops.push(Op::Delete { path: note.clone(), version: None }),
    }
    Op::Multi(ops)
}

/// Returns how long the note of a drain outlives the deadline that has just passed, or `None` if the
/// drain ends now. The instance is still registered, at `path`.
fn overdue_lifetime(
    tree: &Tree,
    path: &ZnodePath,
    znode: &Znode,
    drain: &Drain,
) -> Option<CreateMode> {
    // Older members do not know overdue drains.
    if !tree.has(Feature::OverridesInWrites) {
        return None;
    }
    let session = tree.session(znode.ephemeral_owner()?)?;

    if drain.is_overdue || path.key().is_some() {
        return Some(CreateMode::Persistent);
    }

    // ZooKeeper recipes such as Curator's `PersistentNode` restore a deleted znode, but Dubbo does
    // not. Over HTTP, a new registration is an explicit request, and it ends the drain.
    let is_zookeeper_client = session.owner().is_some();
    let is_dubbo = is_same_provider(path, path);
    (is_zookeeper_client && !is_dubbo).then_some(CreateMode::Ttl(REREGISTRATION_WINDOW_MS))
}

/// Yields the ops that delete overdue drains which are no longer needed. Their notes have no TTL.
pub(super) fn finished(tree: &Tree) -> impl Iterator<Item = Op> {
    let notes = tree.get(DRAINS).into_iter().flat_map(|all| all.children());

    notes.filter_map(|note| {
        let znode =
            tree.get(note.as_str()).filter(|znode| znode.lifetime() == Lifetime::Persistent)?;
        let (target, drain) = read_note(tree, note).filter(|(_, drain)| drain.is_overdue)?;

        let is_needed = if target.key().is_some() {
            drain.session.parse().is_ok_and(|lease| tree.session(lease).is_some())
        } else {
            is_registered(tree, &target, &drain)
        };

        // With the zxid, this cannot delete a drain that someone starts in the meantime.
        (!is_needed)
            .then(|| Op::Deregister { candidates: vec![(note.clone(), znode.stat().czxid)] })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Node;
    use crate::node::testing::{create, path};
    use crate::raft::ApplySink;
    use crate::types::{Failure, Outcome, Owner, Reply, Txn, TxnTime};

    const INSTANCE: &str = r#"{"host":"10.0.0.5","port":80,"weight":3,"status":"up"}"#;

    const PROVIDER: &str = "/services/web/providers/a";
    const CONNECTION: Owner = Owner { node: 1, generation: 1 };

    fn leaving(deadline_ms: u64) -> Leaving {
        Leaving {
            path: path("/s/a"),
            session: SessionId::NONE,
            authority: vec![on_behalf()],
            deadline_ms,
            set_by: "a test".to_owned(),
            reason: "a restart".to_owned(),
        }
    }

    fn apply(tree: &mut Tree, cluster_ms: u64, op: Op) -> Result<Reply, Failure> {
        let txn = Txn::new(SessionId::NONE, vec![on_behalf()], op);
        match tree.apply(TxnTime { wall_ms: 0, cluster_ms }, &txn) {
            Outcome::Applied(applied) => applied.result,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn what_was_to_end_a_drain_at_its_first_deadline_does_not_end_it_before_another_one() {
        let mut tree = Tree::new();
        for (at, data) in [("/s", ""), ("/s/a", INSTANCE)] {
            apply(&mut tree, 0, create(at, data)).unwrap();
        }
        let (_, op) = plan(&tree, &leaving(1_000), 0).unwrap();
        apply(&mut tree, 0, op).unwrap();
        let (ended, others) = ends(&tree, tree.reapable(1_001, 0, 9));
        assert_eq!((ended.len(), others.len()), (1, 0));
        let (_, op) = plan(&tree, &leaving(5_000), 0).unwrap();
        apply(&mut tree, 1_001, op).unwrap();
        let failure = apply(&mut tree, 1_002, ended[0].clone()).unwrap_err();
        assert_eq!((failure.code, failure.multi_index), (Code::BadVersion, Some(0)));
        assert!(tree.get("/s/a").is_some() && tree.reapable(6_001, 0, 9).is_empty());
        let (ended, _) = ends(&tree, tree.reapable(6_002, 0, 9));
        apply(&mut tree, 6_002, ended[0].clone()).unwrap();
        assert!(tree.get("/s/a").is_none());
        assert_eq!(tree.get(DRAINS).unwrap().num_children(), 0);
    }

    fn register(tree: &mut Tree, session: SessionId, instance: &ZnodePath, data: &str) {
        let ops =
            tree.create_ops(instance, Some(Data::new(data.as_bytes())), CreateMode::Ephemeral);
        let txn = Txn { owner: Some(CONNECTION), ..Txn::new(session, Vec::new(), Op::Multi(ops)) };

        let outcome = tree.apply(TxnTime::default(), &txn);
        assert!(matches!(&outcome, Outcome::Applied(it) if it.result.is_ok()), "{outcome:?}");
    }

    /// Drains an instance of this session, and returns the tree after the deadline.
    fn overdue(open: Op, instance: &ZnodePath, data: &str) -> (Tree, SessionId) {
        let mut tree = Tree::new().with_all_features();
        let Ok(Reply::Session { session, .. }) = apply(&mut tree, 0, open) else { panic!() };
        register(&mut tree, session, instance, data);

        let (_, op) =
            plan(&tree, &Leaving { path: instance.clone(), ..leaving(1_000) }, 0).unwrap();
        apply(&mut tree, 0, op).unwrap();
        pass_deadlines(&mut tree, 1_001);

        assert!(tree.get(instance.as_str()).is_none() && drain_of(&tree, instance).is_none());
        (tree, session)
    }

    fn pass_deadlines(tree: &mut Tree, cluster_ms: u64) {
        for op in ends(tree, tree.reapable(cluster_ms, u64::MAX, 9)).0 {
            apply(tree, cluster_ms, op).unwrap();
        }
        for op in effects::plan(tree) {
            apply(tree, cluster_ms, op).unwrap();
        }
    }

    #[test]
    fn a_client_that_restores_its_registration_stays_drained_until_its_session_ends() {
        let connected =
            Op::OpenSession { timeout_ms: 1_000, password: [0; 16], owner: Some(CONNECTION) };
        let lease = Op::Grant { lease: SessionId::NONE, timeout_ms: 1_000, password: [0; 16] };

        for (open, at, data) in
            [(connected, PROVIDER, INSTANCE), (lease, "/etcd/web/=1", "10.0.0.5:80")]
        {
            let instance = path(at);
            let (mut tree, session) = overdue(open, &instance, data);

            register(&mut tree, session, &instance, data);
            pass_deadlines(&mut tree, 3_600_000);
            assert_eq!(tree.patched(&instance).shown["/status"], "draining", "{at}");
            assert!(drain_of(&tree, &instance).is_some());

            apply(&mut tree, 0, Op::CloseSession { session, unless_moved_from: None }).unwrap();
            pass_deadlines(&mut tree, 3_600_000);
            assert_eq!(tree.get(DRAINS).unwrap().num_children(), 0, "{at}");
        }
    }

    #[tokio::test]
    async fn after_a_snapshot_a_node_does_not_know_which_clients_it_has_to_notify() {
        let node = Node::in_memory().await;
        for (at, data) in [("/s", ""), ("/s/a", INSTANCE)] {
            node.done(SessionId::NONE, create(at, data)).await;
        }
        let draining = node.instances().drain(&leaving(600_000)).await.unwrap().unwrap();
        assert_eq!(node.instances().drain_progress(&draining).await, DrainProgress::default());
        let index = node.inner.applier.progress().borrow_and_update().index;
        node.inner.applier.restored(index, &node.local());
        assert_eq!(node.instances().drain_progress(&draining).await.unknown, [1]);
        node.stop().await;
    }
}
