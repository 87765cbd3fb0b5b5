//! Draining: marks an instance as draining, notifies all of its consumers, and removes it at a
//! deadline.
//!
//! A single transaction records the drain ([`Drain`]) and reflects it
//! in the instance's data, as an override would. From then on, every client sees the instance with
//! weight 0, through every protocol.
//!
//! Each node tracks which of its clients must be notified, and reports how many are still
//! outstanding ([`NodeInstances::drain_progress`]). A stream counts as notified once it has taken
//! the change, and a ZooKeeper connection once it has taken its notifications.
//!
//! The record has a TTL. When it expires, the leader removes the registration, even if leadership
//! has changed in the meantime.
//!
//! Some clients register again as soon as their registration is removed. The record therefore
//! outlives the deadline as an *overdue* drain, and such a client stays drained until its session
//! or lease ends. If its registration has a run ID, it stays drained in later sessions too.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use roost_core::access::Right;
use roost_core::identity::permits;
use roost_core::overrides::{self, InstanceLocation, is_registered, is_same_provider, read_drain};
use roost_core::registry::{DUBBO_APPLICATION, PERSISTENT, Protocol, STARTING};
use roost_core::system::{
    BY_HEARTBEAT_FIELD, DRAINS, Drain, DrainedClient, DrainedRun, STARTS_HEALTHY_FIELD,
    WARMS_UP_AGAIN_FIELD, read_run_id,
};
use roost_core::tree::{Guard, Tree, Znode, drained_client};
use roost_core::types::{
    AclId, Code, CreateMode, Data, Error, Feature, NodeId, Op, Perms, SessionId, Txn, ZnodePath,
    Zxid,
};

use crate::node::apply::subscribers::drains::LocalDrainProgress;
use crate::node::journal::change::on_behalf;
use crate::node::{Consistency, NodeInstances};
use crate::peer::CallKind;

/// The maximum number of attempts to plan a drain while other clients are changing the same znodes.
const ATTEMPTS_MAX: usize = 6;
/// How long after the deadline a new registration by the same session continues the drain, in ms.
///
/// A session can serve several runs of an application, so a later registration may be a restart.
/// This limit does not apply to a lease, which belongs to one run.
const REREGISTRATION_WINDOW_MS: u64 = 5_000;
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// A request to drain an instance.
#[derive(Clone, Debug)]
pub struct DrainRequest {
    /// The path of the instance.
    pub path: ZnodePath,
    /// The client's session. A client that may deregister an instance of this session may also
    /// drain it.
    pub session: SessionId,
    /// The client's authenticated identities.
    pub authority: Vec<AclId>,
    /// The time until the registration is removed, in milliseconds on the cluster clock.
    pub deadline_ms: u64,
    /// The name of the person who requested the drain, shown to other operators.
    pub set_by: String,
    /// The reason for the drain, shown to other operators.
    pub reason: String,
}

/// Identifies a drain in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveDrain {
    /// The path of the instance.
    pub path: ZnodePath,
    /// The creation zxid of the instance, which distinguishes it from later registrations at the
    /// same path.
    pub czxid: Zxid,
    /// The transaction that started the drain.
    pub zxid: Zxid,
}

/// How many consumers have been notified of a drain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainProgress {
    /// The number of subscribers and connections that have been notified.
    pub notified: u64,
    /// The number of connected consumers that have not been notified yet.
    pub lagging: u64,
    /// The nodes whose progress is unknown, because they do not respond, are behind, or have
    /// installed a snapshot since the drain started.
    pub unknown: Vec<NodeId>,
}

impl DrainProgress {
    /// Adds the `progress` of the member `id`, which is `None` if it is unknown.
    pub(super) fn add(&mut self, id: NodeId, progress: Option<LocalDrainProgress>) {
        match progress {
            Some(LocalDrainProgress { notified, lagging }) => {
                self.notified += notified;
                self.lagging += lagging;
            }
            None => self.unknown.push(id),
        }
    }
}

impl NodeInstances<'_> {
    /// Starts draining an instance, and waits until that is committed and applied on this node.
    /// Repeating the request sets a new deadline.
    ///
    /// The outer result fails like [`Node::submit`](crate::node::Node::submit). The inner one fails
    /// with:
    ///
    /// - `NoNode` if the znode does not exist,
    /// - `BadArguments` if it is not an instance,
    /// - `NoAuth` if the client may not drain the instance,
    /// - `Unimplemented` if consumers would have no way to see the drain before the instance is
    ///   removed.
    pub async fn drain(self, leaving: &DrainRequest) -> Result<Result<ActiveDrain, Code>, Error> {
        self.drain_with_keys(leaving, |_| None).await
    }

    /// Like [`Self::drain`], with the idempotency key that `key` returns for each attempt.
    pub async fn drain_with_keys(
        self,
        leaving: &DrainRequest,
        key: impl Fn(usize) -> Option<String>,
    ) -> Result<Result<ActiveDrain, Code>, Error> {
        self.node.sessions().wait_for_storm_batch().await;

        for attempt in 0..ATTEMPTS_MAX {
            let tree = self.node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
            let (draining, op) = match plan(&tree, leaving, self.node.wall_ms()) {
                Ok(planned) => planned,
                Err(code) => return Ok(Err(code)),
            };

            let mut authority = leaving.authority.clone();

            // A client that may drain the instance need not have write permission on the znodes
            // that consumers read.
            authority.push(on_behalf());
            Guard::PlannedAt(tree.zxid()).attach(&tree, &mut authority);
            let request =
                Txn { idempotency_key: key(attempt), ..Txn::new(leaving.session, authority, op) };
            let response = self.node.submit(request).await?;
            match response.result {
                Ok(_) => return Ok(Ok(ActiveDrain { zxid: response.zxid, ..draining })),
                // The znodes changed after planning, so plan again.
                Err(failure)
                    if matches!(
                        failure.code,
                        Code::NoNode | Code::NodeExists | Code::BadVersion | Code::NotEmpty
                    ) => {}
                Err(failure) => return Ok(Err(failure.code)),
            }
        }

        let what =
            "the quota of attempts to update this instance, which other clients keep changing,";
        Err(Error::Busy { what, retry_after_ms: 50 })
    }

    /// Returns the drain of the instance at `path` in the local state, if there is one.
    pub fn draining(self, path: &ZnodePath) -> Option<ActiveDrain> {
        let tree = self.node.local();
        let (record, drain) = find_drain(&tree, path)?;
        let zxid = tree.get(record.as_str())?.stat().czxid;
        Some(ActiveDrain { path: Drain::target_path(&record)?, czxid: Zxid(drain.czxid), zxid })
    }

    /// Asks every member how many of its consumers have been notified. Costs one call per member.
    pub async fn drain_progress(self, draining: &ActiveDrain) -> DrainProgress {
        let local = Some(self.local_drain_progress(draining));
        let responses =
            self.node.query_members(CallKind::DrainProgress, draining, QUERY_TIMEOUT, local).await;

        let mut total = DrainProgress::default();
        for (id, progress) in responses {
            total.add(id, progress.flatten());
        }
        total
    }

    /// Returns how many of this node's consumers have been notified of a drain and how many have
    /// not. Returns `None` if this node has not applied the drain or is not tracking it.
    pub(crate) fn local_drain_progress(self, draining: &ActiveDrain) -> Option<LocalDrainProgress> {
        self.node.inner.applier.subscribers.drain_progress(&draining.path, draining.czxid)
    }
}

/// Returns whether a client may drain another client's instance at `path`. That takes either the
/// permission to steer it, or the permission and the ACL entry that deregistering it would take.
pub fn may_drain(tree: &Tree, authority: &[AclId], path: &ZnodePath) -> bool {
    let parent = path.parent_str().and_then(|parent| tree.get(parent));
    let may_delete = || parent.is_some_and(|znode| permits(znode.acl(), authority, Perms::DELETE));
    let may = |right| tree.may(authority, path.as_str(), right);

    // Without authentication, everyone has every permission, so only the ACL decides.
    let may_steer = tree.access().are_logins_required() && may(Right::Steer);
    may_steer || (may(Right::for_ephemeral(path.as_str())) && may_delete())
}

/// Like [`may_drain`], for a client that sends the token of `session`.
///
/// Draining one's own instance needs the same permission as deregistering it. The token alone is
/// not enough, because it can be copied, and it outlives the grants of its owner.
pub fn may_drain_in_session(
    tree: &Tree,
    session: SessionId,
    authority: &[AclId],
    path: &ZnodePath,
) -> bool {
    let owner = tree.get(path.as_str()).and_then(|znode| znode.ephemeral_owner());
    let is_provider = owner == Some(session) && tree.may(authority, path.as_str(), Right::Register);
    is_provider || may_drain(tree, authority, path)
}

/// Returns the drain of the instance at `path`, along with the path of its record.
///
/// A Dubbo provider may have moved to `path` after its drain started. Finding that drain costs
/// O(drains).
pub fn find_drain(tree: &Tree, path: &ZnodePath) -> Option<(ZnodePath, Drain)> {
    let read = |record: ZnodePath| {
        let drain = Drain::read(tree.get(record.as_str())?.data()?)?;
        Some((record, drain))
    };

    if let Some((record, drain)) = Drain::record_path(path).ok().and_then(read) {
        // An overdue drain is invisible unless the instance has registered again.
        if drain.is_overdue && !is_registered(tree, path, &drain) {
            return None;
        }
        return Some((record, drain));
    }

    if !is_same_provider(path, path) {
        // Only Dubbo providers change their path.
        return None;
    }

    let owner = tree.get(path.as_str())?.ephemeral_owner()?.to_string();
    let is_here = |(record, drain): &(ZnodePath, Drain)| {
        let original_path = Drain::target_path(record).filter(|_| drain.session == owner);
        let found = original_path
            .map(|original_path| overrides::locate_instance(tree, &original_path, drain));
        matches!(found, Some(InstanceLocation::At(current_path, _)) if current_path == *path)
    };
    let mut records = tree.get(DRAINS)?.children().cloned().filter_map(read);
    records.find(is_here)
}

/// Validates a drain request, and returns the multi that starts the drain. The caller fills in the
/// zxid of the returned handle.
fn plan(tree: &Tree, leaving: &DrainRequest, wall_ms: u64) -> Result<(ActiveDrain, Op), Code> {
    let path = &leaving.path;

    // Do not reveal whether the znode exists to a client without permission.
    let may = |right| tree.may(&leaving.authority, path.as_str(), right);
    let is_permitted = may(Right::Steer) || may(Right::Register);
    let missing_code = if is_permitted { Code::NoNode } else { Code::NoAuth };
    let Some(znode) = tree.get(path.as_str()) else {
        return plan_exit(tree, leaving, wall_ms).filter(|_| is_permitted).ok_or(missing_code);
    };

    if path.is_root() {
        return Err(Code::BadArguments);
    }
    if !may_drain_in_session(tree, leaving.session, &leaving.authority, path) {
        return Err(Code::NoAuth);
    }
    // An imported instance would come back right after the deadline.
    if tree.named_claim(path, znode).is_none() || znode.site().is_some() {
        return Err(Code::BadArguments);
    }

    let czxid = znode.stat().czxid;
    let record = Drain::record_path(path).map_err(|_| Code::BadArguments)?;
    let drain = Drain {
        czxid: czxid.0,
        session: znode.ephemeral_owner().map_or(String::new(), |owner| owner.to_string()),
        set_by: leaving.set_by.clone(),
        reason: leaving.reason.clone(),
        expires_at_ms: wall_ms.saturating_add(leaving.deadline_ms),
        is_overdue: false,
    };

    let mut ops = vec![Op::Check { path: path.clone(), version: Some(znode.stat().version) }];
    let run_id = znode.bytes().and_then(read_run_id).filter(|_| tree.has(Feature::RunIds));
    let is_exiting = znode.ephemeral_owner() == Some(leaving.session);

    // A run ID or the URL of a Dubbo provider already tells a restart from a reconnect.
    let is_identified = run_id.is_some() || is_same_provider(path, path);
    let mut data = match run_id {
        _ if !tree.is_instance(path, znode) => drain.to_confirmed_data(),
        Some(run_id) => DrainedRun { run_id, is_exiting }.to_data(&drain),
        None => drain.to_data(),
    };
    if !is_identified && let Some(client) = drained_client(tree, path) {
        data = DrainedClient { removed: None, ..client }.add_to(&data);
    }

    let mode = CreateMode::Ttl(leaving.deadline_ms);
    // Replace an earlier drain that was recorded under another path, since its deadline no longer
    // applies.
    let earlier =
        find_drain(tree, path).map(|(earlier, _)| earlier).filter(|other| *other != record);
    ops.extend(earlier.map(|path| Op::Delete { path, version: None }));
    ops.extend(tree.replace_ops(&record, Data::new(&data), mode));
    ops.extend(overrides::drain_ops(tree, path, &drain).ok_or(Code::Unimplemented)?);

    let draining = ActiveDrain { path: path.clone(), czxid, zxid: Zxid(0) };
    Ok((draining, Op::Multi(overrides::dedup_creates(ops))))
}

/// Like [`plan`], for a provider that drains itself after an earlier drain has removed its
/// registration. That drain is renewed, because some consumers may still not have confirmed it.
fn plan_exit(tree: &Tree, leaving: &DrainRequest, wall_ms: u64) -> Option<(ActiveDrain, Op)> {
    let record = Drain::record_path(&leaving.path).ok()?;
    let (path, earlier) = read_drain(tree, &record)?;
    if earlier.session != leaving.session.to_string() {
        return None;
    }

    let run = DrainedRun { is_exiting: true, ..tree.drained_run(&path)? };
    let expires_at_ms = wall_ms.saturating_add(leaving.deadline_ms);
    let drain = Drain { expires_at_ms, is_overdue: false, ..earlier };

    let mode = CreateMode::Ttl(leaving.deadline_ms);
    let ops = tree.replace_ops(&record, Data::new(&run.to_data(&drain)), mode);
    Some((ActiveDrain { path, czxid: Zxid(drain.czxid), zxid: Zxid(0) }, Op::Multi(ops)))
}

/// Splits the `due` znodes into drain records and the rest. Returns the ops that handle the drains'
/// deadlines, and the remaining paths.
pub(crate) fn split_due_drains(tree: &Tree, due: Vec<ZnodePath>) -> (Vec<Op>, Vec<ZnodePath>) {
    let mut ops = Vec::new();
    let mut others = Vec::new();

    for path in due {
        match read_drain(tree, &path) {
            Some((target, drain)) => ops.push(deadline_op(tree, &path, &target, drain)),
            None => others.push(path),
        }
    }
    (ops, others)
}

/// Returns the op for a drain whose record is due.
fn deadline_op(tree: &Tree, record: &ZnodePath, target: &ZnodePath, mut drain: Drain) -> Op {
    // A client may set a new deadline before this op is applied. The new record would have the same
    // version, so check that it is still due instead.
    let mut ops = vec![Op::CheckDue { path: record.clone() }];

    let record_data = tree.get(record.as_str()).and_then(|znode| znode.bytes());
    let is_confirmed = drain.is_overdue || record_data.is_some_and(Drain::is_confirmed);

    // A run stays drained even if it is not registered at the moment.
    let run = tree.drained_run(target).filter(|run| !run.is_exiting);
    let mut lifetime = run.clone().filter(|_| !drain.is_overdue).map(OverdueLifetime::Run);

    // Consumers list a textbook provider by its name, even if its data has lost the address.
    let is_removable = |path: &ZnodePath, znode: &Znode| {
        tree.is_textbook_provider(path)
            || tree.named_claim(path, znode).is_some()
                && (is_confirmed || tree.is_instance(path, znode))
    };

    if let InstanceLocation::At(path, znode) = overrides::locate_instance(tree, target, &drain)
        && is_removable(&path, znode)
    {
        lifetime =
            run.map(OverdueLifetime::Run).or_else(|| overdue_lifetime(tree, &path, znode, &drain));

        // A run may have opened another session since the drain started.
        if let Some(owner) = znode.ephemeral_owner() {
            drain.session = owner.to_string();
        }

        if !drain.is_overdue {
            ops.push(Op::Deregister { candidates: vec![(path, znode.stat().czxid)] });
        }
    }

    // Curator's window has passed, but it can reconnect for as long as its session lives.
    if drain.is_overdue
        && let Some(client) = record_data.and_then(DrainedClient::read)
    {
        lifetime = Some(OverdueLifetime::Reconnects(client));
    }

    match lifetime {
        Some(lifetime) => {
            let overdue = Drain { is_overdue: true, ..drain };
            let window = CreateMode::Ttl(REREGISTRATION_WINDOW_MS);
            let (data, mode) = match lifetime {
                OverdueLifetime::Window => (overdue.to_data(), window),
                OverdueLifetime::CuratorWindow(client) => {
                    (client.add_to(&overdue.to_data()), window)
                }
                OverdueLifetime::Reconnects(client) => {
                    (client.add_to(&overdue.to_lasting_data()), CreateMode::Persistent)
                }
                OverdueLifetime::Registration => (overdue.to_data(), CreateMode::Persistent),
                OverdueLifetime::Session => (overdue.to_lasting_data(), CreateMode::Persistent),
                OverdueLifetime::HealthySession => {
                    (healthy_session_data(&overdue), CreateMode::Persistent)
                }
                OverdueLifetime::Run(run) => (run.to_data(&overdue), CreateMode::Persistent),
            };
            ops.extend(tree.replace_ops(record, Data::new(&data), mode));
        }
        None => ops.push(Op::Delete { path: record.clone(), version: None }),
    }
    Op::Multi(ops)
}

/// Encodes the record of an `overdue` drain for [`OverdueLifetime::HealthySession`].
fn healthy_session_data(overdue: &Drain) -> Vec<u8> {
    let mut fields: serde_json::Map<_, _> =
        serde_json::from_slice(&overdue.to_lasting_data()).unwrap_or_default();
    fields.insert(STARTS_HEALTHY_FIELD.to_owned(), true.into());
    serde_json::Value::Object(fields).to_string().into_bytes()
}

/// How long the record of a drain outlives its deadline.
enum OverdueLifetime {
    /// For [`REREGISTRATION_WINDOW_MS`].
    Window,
    /// For the same time, after which [`OverdueLifetime::Reconnects`] follows.
    CuratorWindow(DrainedClient),
    /// For as long as the session, unless it registers a restarted instance.
    Reconnects(DrainedClient),
    /// For as long as the restored or remaining registration, or the lease of a key.
    Registration,
    /// For as long as the session, which belongs to a single run of the process.
    Session,
    /// The same, for a Nacos provider with [`STARTS_HEALTHY_FIELD`].
    HealthySession,
    /// Until another run registers, or this one has been without a session for a long time.
    Run(DrainedRun),
}

/// Returns how long a drain's record outlives the deadline that has just passed, or `None` if the
/// drain ends now. The instance is still registered at `path`.
fn overdue_lifetime(
    tree: &Tree,
    path: &ZnodePath,
    znode: &Znode,
    drain: &Drain,
) -> Option<OverdueLifetime> {
    // Older members do not know overdue drains.
    if !tree.has(Feature::OverridesInWrites) {
        return None;
    }

    // The deadline does not delete an instance that has children. It must not get traffic again.
    if znode.num_children() > 0 {
        return Some(OverdueLifetime::Registration);
    }

    let session = tree.session(znode.ephemeral_owner()?)?;
    if drain.is_overdue || path.key().is_some() {
        return Some(OverdueLifetime::Registration);
    }

    // Dubbo and Spring Cloud run inside the provider, and register again whenever they reconnect.
    let layouts = tree.layouts();
    let instance = layouts
        .entry_at(path)
        .and_then(|(list, _)| layouts.parse_instance(&list, path.name(), znode.bytes()).ok());
    let layout = instance.as_ref().map(|instance| &*instance.layout);
    if is_same_provider(path, path) || matches!(layout, Some("spring" | DUBBO_APPLICATION)) {
        return Some(OverdueLifetime::Session);
    }

    // ZooKeeper recipes such as Curator's `PersistentNode` restore a deleted znode.
    // Its service discovery only does so when it reconnects, which can be much later.
    if session.owner().is_some() {
        let is_curator = tree.registered(path).is_some_and(|it| it["registrationTimeUTC"].is_u64());
        return Some(match drained_client(tree, path) {
            _ if !is_curator => OverdueLifetime::Window,
            Some(client) => OverdueLifetime::CuratorWindow(client),
            // Older members cannot tell a reconnect from a restart.
            None => OverdueLifetime::Session,
        });
    }

    let instance = instance?;
    let is_lasting = match Protocol::detect(path.name(), &instance.metadata) {
        Protocol::Nacos if path.name().ends_with(PERSISTENT) => false,
        Protocol::Nacos => {
            let registered = tree.registered(path)?;
            if registered.get(STARTS_HEALTHY_FIELD).is_some() {
                return Some(OverdueLifetime::HealthySession);
            }

            // A provider that is warming up again has probably restarted during the drain.
            let has_restarted =
                registered.get(WARMS_UP_AGAIN_FIELD).is_some() && registered["status"] == STARTING;
            !has_restarted && registered.get(BY_HEARTBEAT_FIELD).is_none()
        }
        Protocol::Eureka => true,
        // A new registration is an explicit request, and it ends the drain.
        Protocol::Roost | Protocol::Consul => false,
    };
    is_lasting.then_some(OverdueLifetime::Session)
}

#[cfg(test)]
mod tests {
    mod restarts;

    use roost_core::types::{Failure, Outcome, Owner, Reply, Txn, TxnTime};

    use super::*;
    use crate::node::Node;
    use crate::node::testing::{create, path};
    use crate::raft::ApplySink;

    const INSTANCE: &str = r#"{"host":"10.0.0.5","port":80,"weight":3,"status":"up"}"#;

    const PROVIDER: &str = "/services/web/providers/a";
    const CONNECTION: Owner = Owner { node: 1, generation: 1 };

    fn drain_request(deadline_ms: u64) -> DrainRequest {
        DrainRequest {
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
    fn op_for_a_superseded_deadline_does_not_end_the_drain() {
        let mut tree = Tree::new();
        for (znode, data) in [("/s", ""), ("/s/a", INSTANCE)] {
            apply(&mut tree, 0, create(znode, data)).unwrap();
        }

        let (_, op) = plan(&tree, &drain_request(1_000), 0).unwrap();
        apply(&mut tree, 0, op).unwrap();
        let (deadline_ops, others) = split_due_drains(&tree, tree.reapable(1_001, 0, 9));
        assert_eq!((deadline_ops.len(), others.len()), (1, 0));

        // Extend the drain before the op for its first deadline is applied.
        let (_, op) = plan(&tree, &drain_request(5_000), 0).unwrap();
        apply(&mut tree, 1_001, op).unwrap();
        let failure = apply(&mut tree, 1_002, deadline_ops[0].clone()).unwrap_err();
        assert_eq!((failure.code, failure.multi_index), (Code::BadVersion, Some(0)));
        assert!(tree.get("/s/a").is_some() && tree.reapable(6_001, 0, 9).is_empty());

        let (deadline_ops, _) = split_due_drains(&tree, tree.reapable(6_002, 0, 9));
        apply(&mut tree, 6_002, deadline_ops[0].clone()).unwrap();
        assert!(tree.get("/s/a").is_none());
        assert_eq!(tree.get(DRAINS).unwrap().num_children(), 0);
    }

    fn register(tree: &mut Tree, session: SessionId, instance: &ZnodePath, data: &str) {
        let ops =
            tree.create_ops(instance, Some(Data::new(data.as_bytes())), CreateMode::Ephemeral);
        let owner = tree.session(session).unwrap().owner();
        let txn = Txn { owner, ..Txn::new(session, Vec::new(), Op::Multi(ops)) };

        let outcome = tree.apply(TxnTime::default(), &txn);
        assert!(
            matches!(&outcome, Outcome::Applied(applied) if applied.result.is_ok()),
            "{outcome:?}"
        );
    }

    /// Opens a session with `open`, registers and drains an instance, and returns the tree after
    /// the deadline.
    fn overdue(open: Op, instance: &ZnodePath, data: &str) -> (Tree, SessionId) {
        let mut tree = Tree::new().with_all_features();
        let Ok(Reply::Session { session, .. }) = apply(&mut tree, 0, open) else { panic!() };
        register(&mut tree, session, instance, data);

        let (_, op) =
            plan(&tree, &DrainRequest { path: instance.clone(), ..drain_request(1_000) }, 0)
                .unwrap();
        apply(&mut tree, 0, op).unwrap();
        pass_deadlines(&mut tree, 1_001);

        assert!(tree.get(instance.as_str()).is_none() && find_drain(&tree, instance).is_none());
        (tree, session)
    }

    fn pass_deadlines(tree: &mut Tree, cluster_ms: u64) {
        for op in split_due_drains(tree, tree.reapable(cluster_ms, u64::MAX, 9)).0 {
            apply(tree, cluster_ms, op).unwrap();
        }
        for op in overrides::plan(tree) {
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
            assert!(find_drain(&tree, &instance).is_some());

            apply(&mut tree, 0, Op::CloseSession { session, unless_moved_from: None }).unwrap();
            pass_deadlines(&mut tree, 3_600_000);
            assert_eq!(tree.get(DRAINS).unwrap().num_children(), 0, "{at}");
        }
    }

    #[tokio::test]
    async fn drain_progress_is_unknown_after_a_snapshot_install() {
        let node = Node::in_memory().await;
        for (znode, data) in [("/s", ""), ("/s/a", INSTANCE)] {
            node.submit_ok(SessionId::NONE, create(znode, data)).await;
        }

        let draining = node.instances().drain(&drain_request(600_000)).await.unwrap().unwrap();
        assert_eq!(node.instances().drain_progress(&draining).await, DrainProgress::default());

        let index = node.inner.applier.progress().borrow_and_update().index;
        node.inner.applier.restored(index, &node.local());
        assert_eq!(node.instances().drain_progress(&draining).await.unknown, [1]);
        node.stop().await;
    }
}
