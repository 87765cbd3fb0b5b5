//! Applies a transaction: checks its place in the sequence, gives it a zxid, and executes its op.
//!
//! ZooKeeper's ops are here, in `create.rs` and in `sessions.rs`. They check a request, and leave
//! the edit to the store. Everything that the other parts of the tree add is in `hooks.rs`.

use std::cmp::Ordering;
use std::sync::Arc;

use super::{BUILT_IN, CONFIG, Lifetime, Tree, Znode, idempotency};
use crate::identity::{normalize_acl, permits};
use crate::limits::{ASSIGNED_NODE_ID_MAX, MULTI_OPS_MAX, NODE_ID_MAX};
use crate::types::{
    Acl, AclId, Applied, Code, Data, Failure, Feature, FeatureLevel, NodeId, Op, Origin, Outcome,
    Perms, Reply, SessionId, Txn, TxnTime, ZnodePath, Zxid,
};

/// The client on whose behalf an op runs.
#[derive(Clone, Copy)]
pub(super) struct OpClient<'a> {
    pub(super) session: SessionId,
    pub(super) authority: &'a [AclId],
    /// Whether the op is part of a conditional transaction on keys. See
    /// [`KeyState::is_conditional`](crate::types::KeyState::is_conditional).
    pub(super) is_conditional: bool,
}

impl<'a> OpClient<'a> {
    pub(super) fn new(session: SessionId, authority: &'a [AclId]) -> OpClient<'a> {
        OpClient { session, authority, is_conditional: false }
    }
}

impl Tree {
    /// Applies one transaction from the log and returns its outcome. Takes O(log n) for each
    /// changed znode.
    ///
    /// `time` is the time of the transaction's batch. The cluster clock never goes backwards, even
    /// if `time` does. Transactions whose origin is node 0 skip the sequence check and are always
    /// applied.
    pub fn apply(&mut self, time: TxnTime, txn: &Txn) -> Outcome {
        if let Some(outcome) = self.check_sequence(txn.origin) {
            return outcome;
        }

        if (1..=self.node_id_max()).contains(&txn.origin.node) {
            self.origins.record(txn.origin);
        }

        let wall_ms = if self.has(Feature::TimestampsFollowClock) {
            time.wall_ms
        } else {
            self.wall_ms().max(time.wall_ms)
        };
        self.store.advance_time(TxnTime { wall_ms, ..time });

        self.store.advance_zxid();
        Outcome::Applied(self.process_txn(txn))
    }

    /// Returns the highest node id from which transactions are accepted.
    pub(super) fn node_id_max(&self) -> NodeId {
        if self.has(Feature::AutomaticMembership) { ASSIGNED_NODE_ID_MAX } else { NODE_ID_MAX }
    }

    /// Checks the sequence number of `origin`. Returns `Duplicate` or `Gap` if the transaction must
    /// be ignored, and `None` if it should be applied.
    fn check_sequence(&self, origin: Origin) -> Option<Outcome> {
        if !(1..=self.node_id_max()).contains(&origin.node) {
            return None;
        }
        let expected = match self.origin_last(origin.node) {
            None => 1,
            Some((incarnation, last)) => match origin.incarnation.cmp(&incarnation) {
                Ordering::Less => return Some(Outcome::Duplicate),
                Ordering::Equal if origin.seq <= last => return Some(Outcome::Duplicate),
                Ordering::Equal => last.saturating_add(1),
                Ordering::Greater => 1,
            },
        };

        if origin.seq != expected {
            return Some(Outcome::Gap { expected });
        }
        None
    }

    /// Processes a transaction that has been assigned its zxid: deduplicates it by idempotency key,
    /// validates it, executes it and stores the result.
    fn process_txn(&mut self, txn: &Txn) -> Applied {
        let zxid = self.zxid();
        let key = txn.idempotency_key.as_deref();

        if let Some((first_zxid, result)) = key.and_then(|key| self.first_result(txn.session, key))
        {
            debug_assert!(first_zxid < zxid, "a stored result must be from an earlier transaction");
            return Applied { zxid: first_zxid, result: result.clone(), events: Vec::new() };
        }
        if let Err(failure) = self.check_request(txn) {
            return Applied { zxid, result: Err(failure), events: Vec::new() };
        }

        self.store.begin_events();
        let result = self.check_not_recreated(txn).and_then(|()| self.execute(txn));

        // `RaiseZxid` changes the zxid of its own transaction.
        let zxid = self.zxid();
        self.record_source(txn, &result);

        self.after_op();
        debug_assert_eq!(self.zxid(), zxid, "a transaction must consume exactly one zxid");

        if let Some(key) = key {
            let cluster_ms = self.has(Feature::Guards).then_some(self.cluster_ms());
            self.results.insert(zxid, cluster_ms, txn.session, key, &result);
        }
        Applied { zxid, result, events: self.store.take_events() }
    }

    /// Validates the transaction's envelope, but not its op.
    ///
    /// A failure here is not stored under the idempotency key, because the op was not attempted and
    /// the same request may succeed over the right connection.
    fn check_request(&self, txn: &Txn) -> Result<(), Failure> {
        let is_valid_key = idempotency::is_valid(txn.idempotency_key.as_deref());
        if txn.origin.node > self.node_id_max() || !is_valid_key {
            return Err(Code::BadArguments.into());
        }

        self.check_not_late(txn)?;
        Ok(self.check_session(txn.session, txn.owner)?)
    }

    /// Executes the transaction's op atomically.
    fn execute(&mut self, txn: &Txn) -> Result<Reply, Failure> {
        let client = OpClient::new(txn.session, &txn.authority);

        match &txn.op {
            Op::Multi(ops) => return self.multi(client, txn.origin.node, ops),
            Op::OpenSession { timeout_ms, password, owner } => {
                self.open_session(txn.origin.node, *timeout_ms, *password, *owner)
            }
            Op::AttachSession { session, password, owner, timeout_ms } => {
                self.attach_session(*session, password, *owner, *timeout_ms)
            }
            Op::CloseSession { session, unless_moved_from } => {
                self.close_session(*session, *unless_moved_from)
            }
            Op::Expire { session, unless_moved_from, why, .. } => {
                self.expire_session(*session, *unless_moved_from, *why)
            }
            Op::Reap { paths } => Ok(self.reap(paths)),
            Op::SetMembers { lines } => self.set_members(lines),
            Op::RaiseLevel { to, .. } => {
                self.raise_level(to.level());
                Ok(Reply::Checked)
            }
            Op::RaiseZxid { to } if self.has(Feature::MigratedTokens) => {
                self.raise_zxid(client, *to)
            }
            op => {
                self.execute_for_part(client, op).unwrap_or_else(|| self.change_znode(client, op))
            }
        }
        .map_err(Failure::from)
    }

    /// See [`Op::RaiseLevel`].
    pub(super) fn raise_level(&mut self, level: FeatureLevel) {
        let had_unique_ids = self.has(Feature::UniqueSessionIds);
        self.level = self.level.max(level);
        if !had_unique_ids && self.has(Feature::UniqueSessionIds) {
            self.seed_session_numbers();
        }

        self.after_level_raise();
    }

    /// Executes an op that is allowed in a multi, and fails with `BadArguments` for any other op. A
    /// rejected op changes nothing.
    pub(super) fn change_znode(&mut self, client: OpClient<'_>, op: &Op) -> Result<Reply, Code> {
        match op {
            Op::Create { parent, name, data, acl, mode } => {
                self.create(client, parent, name, data.as_ref(), acl, *mode)
            }
            Op::Delete { path, version } => self.delete(client, path, *version),
            Op::DeleteOwn { path } => {
                self.check_own(client, path)?;
                self.delete(client, path, None)
            }
            Op::SetOwn { path, data } => {
                self.check_own(client, path)?;
                let reply = self.set_data(client, path, data.as_ref(), None, None)?;
                self.after_write_by_owner(path);
                Ok(reply)
            }
            Op::SetData { path, data, version } => {
                self.set_data(client, path, data.as_ref(), *version, None)
            }
            Op::SetAcl { path, acl, aversion } => self.set_acl(client, path, acl, *aversion),
            Op::Check { path, version } => self.check(client, path, *version),
            Op::CheckDue { path } => self.check_due(client, path),
            Op::CheckUnmodified { path, mzxid } if self.has(Feature::ExactConditions) => {
                let is_unmodified = self.require_znode(path)?.mzxid == *mzxid;
                is_unmodified.then_some(Reply::Checked).ok_or(Code::BadVersion)
            }
            Op::RaiseCounter { path, next } => self.raise_counter(client, path, *next),
            Op::RaiseVersion { path, to } if self.has(Feature::MigratedTokens) => {
                self.raise_version(path, *to)
            }
            op => self.change_znode_for_part(client, op),
        }
    }

    /// Deletes a childless znode. Follows the `delete` case of ZooKeeper's
    /// `PrepRequestProcessor.pRequest2Txn`.
    fn delete(
        &mut self,
        client: OpClient<'_>,
        path: &ZnodePath,
        version: Option<i32>,
    ) -> Result<Reply, Code> {
        if BUILT_IN.contains(&path.as_str()) {
            return Err(Code::BadArguments);
        }
        Tree::check_writable(path)?;

        let parent = path.parent_str().and_then(|parent| self.get(parent)).ok_or(Code::NoNode)?;
        check_permitted(parent, client, Perms::DELETE)?;

        let znode = self.require_znode(path)?;
        Tree::check_delete(znode, client)?;
        check_version(version, znode.version)?;
        if znode.num_children() != 0 {
            return Err(Code::NotEmpty);
        }

        self.before_delete(client, path);
        self.unlink(path);
        Ok(Reply::Deleted)
    }

    /// Checks that the client's session owns the ephemeral znode at `path`.
    ///
    /// The proposer cannot check this, because the session may end and another one may take over
    /// the path before the op is applied.
    fn check_own(&self, client: OpClient<'_>, path: &ZnodePath) -> Result<(), Code> {
        if self.require_znode(path)?.ephemeral_owner() != Some(client.session) {
            return Err(Code::NoAuth);
        }
        Ok(())
    }

    /// Sets a znode's data on behalf of `client`, and its lifetime if `lifetime` is given.
    pub(super) fn set_data(
        &mut self,
        client: OpClient<'_>,
        path: &ZnodePath,
        data: Option<&Data>,
        version: Option<i32>,
        lifetime: Option<Lifetime>,
    ) -> Result<Reply, Code> {
        self.check_data_size(path.parent_str().unwrap_or("/"), data)?;
        Tree::check_writable(path)?;

        let znode = self.require_znode(path)?;
        check_permitted(znode, client, Perms::WRITE)?;
        let added_bytes = data.map_or(0, |data| data.len()).saturating_sub(znode.data_len());
        self.check_quota(path, 0, added_bytes as u64)?;
        check_version(version, znode.version)?;
        self.check_set_data(client, path, data, lifetime)?;

        let data = self.data_to_store(path, data);
        let data = self.before_set_data(client, path, znode.czxid, znode.ephemeral_owner(), data);
        self.replace_data(path, data, lifetime)
    }

    /// See [`Op::SetMembers`].
    fn set_members(&mut self, lines: &str) -> Result<Reply, Code> {
        if self.shows_members(lines) {
            return Ok(Reply::Checked);
        }

        let data = Some(members_data(lines, self.zxid()));
        self.check_data_size("/zookeeper", data.as_ref())?;
        let (path, _) = self.store.znodes().get_key_value(CONFIG).ok_or(Code::NoNode)?;
        self.replace_data(&path.clone(), data, None)
    }

    /// Returns whether `/zookeeper/config` lists exactly the members in `lines`.
    pub fn shows_members(&self, lines: &str) -> bool {
        let config = self.get(CONFIG);
        config.is_some_and(|znode| znode.data == Some(members_data(lines, znode.mzxid)))
    }

    fn set_acl(
        &mut self,
        client: OpClient<'_>,
        path: &ZnodePath,
        rules: &[Acl],
        aversion: Option<i32>,
    ) -> Result<Reply, Code> {
        Tree::check_writable(path)?;
        let rules = normalize_acl(rules, client.authority, self.has(Feature::Users))?;

        let znode = self.require_znode(path)?;
        check_permitted(znode, client, Perms::ADMIN)?;
        Tree::check_set_acl(znode)?;
        check_version(aversion, znode.aversion)?;

        self.replace_acl(path, rules);
        self.after_set_acl(path);
        Ok(Reply::AclSet { stat: self.require_znode(path)?.stat() })
    }

    fn check(
        &self,
        client: OpClient<'_>,
        path: &ZnodePath,
        version: Option<i32>,
    ) -> Result<Reply, Code> {
        let znode = self.require_znode(path)?;
        check_permitted(znode, client, Perms::READ)?;
        check_version(version, znode.version)?;
        Ok(Reply::Checked)
    }

    fn check_due(&self, client: OpClient<'_>, path: &ZnodePath) -> Result<Reply, Code> {
        let znode = self.require_znode(path)?;
        check_permitted(znode, client, Perms::READ)?;
        if !self.is_due(znode) {
            return Err(Code::BadVersion);
        }
        Ok(Reply::Checked)
    }

    /// Returns the znode at `path`, or fails with `NoNode`.
    pub(super) fn require_znode(&self, path: &ZnodePath) -> Result<&Znode, Code> {
        self.get(path.as_str()).map(Arc::as_ref).ok_or(Code::NoNode)
    }
}

/// Formats the contents of `/zookeeper/config`, with the zxid `since` as the configuration version.
/// Follows ZooKeeper's `QuorumMaj.toString`.
fn members_data(lines: &str, since: Zxid) -> Data {
    match lines {
        "" => Data::new(&[]),
        lines => Data::new(format!("{lines}version={:x}", since.0).as_bytes()),
    }
}

pub(super) fn check_permitted(
    znode: &Znode,
    client: OpClient<'_>,
    wanted: Perms,
) -> Result<(), Code> {
    if !permits(&znode.acl, client.authority, wanted) {
        return Err(Code::NoAuth);
    }
    Ok(())
}

fn check_version(expected: Option<i32>, current: i32) -> Result<(), Code> {
    if expected.is_some_and(|expected| expected != current) {
        return Err(Code::BadVersion);
    }
    Ok(())
}

impl Tree {
    /// Returns whether the feature level allows a multi with `count` ops.
    pub fn allows_multi_of(&self, count: usize) -> bool {
        count <= MULTI_OPS_MAX || self.has(Feature::LongMultis)
    }

    /// Executes `ops` in order, so that each op sees the effects of the earlier ones. If one fails,
    /// rolls the tree back to its state before the first.
    pub(super) fn multi(
        &mut self,
        mut client: OpClient<'_>,
        node: NodeId,
        ops: &[Op],
    ) -> Result<Reply, Failure> {
        if !self.allows_multi_of(ops.len()) {
            return Err(Failure::from(Code::BadArguments));
        }

        // Cloning is O(1), which makes the rollback cheap.
        let before = self.clone();
        let mut replies = Vec::with_capacity(ops.len());
        for (index, op) in ops.iter().enumerate() {
            let result = match op {
                // A client without a session may open one in the first op. The remaining ops then
                // run in that session.
                Op::OpenSession { timeout_ms, password, owner }
                    if index == 0
                        && client.session.is_none()
                        && self.has(Feature::SessionInMulti) =>
                {
                    let opened = self.open_session(node, *timeout_ms, *password, *owner);
                    if let Ok(Reply::Session { session, .. }) = &opened {
                        client.session = *session;
                    }
                    opened
                }
                op => self.change_znode(client, op),
            };

            match result {
                Ok(reply) => replies.push(reply),
                Err(code) => {
                    *self = before;
                    return Err(Failure { code, multi_index: Some(index as u32) });
                }
            }
        }

        Ok(Reply::Multi(replies))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::PARENT_PATH_BYTES_MAX;
    use crate::tree::testing::apply_op;
    use crate::types::{CreateMode, Requirement};

    fn apply(tree: &mut Tree, op: Op) -> Reply {
        apply_op(tree, SessionId::NONE, op).expect("the op is applied")
    }

    fn create(tree: &mut Tree, mode: CreateMode, name: &str) -> String {
        let op = Op::Create {
            parent: ZnodePath::root(),
            name: name.to_owned(),
            data: None,
            acl: Vec::new(),
            mode,
        };
        match apply(tree, op) {
            Reply::Created { path, .. } => path.as_str().to_owned(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn sequence_numbers_wrap_to_negative_ones_as_in_zookeeper() {
        let mut tree = Tree::new();
        tree.store.set_counter(&ZnodePath::root(), i32::MAX.cast_unsigned());
        assert_eq!(create(&mut tree, CreateMode::PersistentSequential, "n"), "/n2147483647");
        assert_eq!(create(&mut tree, CreateMode::PersistentSequential, "n"), "/n-2147483648");

        tree.store.set_counter(&ZnodePath::root(), (-7_i32).cast_unsigned());
        assert_eq!(create(&mut tree, CreateMode::PersistentSequential, "n"), "/n-000000007");
        assert_eq!(tree.digest(), tree.recomputed_digest());
    }

    #[test]
    fn a_multi_can_have_any_number_of_ops_from_feature_level_9() {
        let check = Op::Check { path: ZnodePath::root(), version: None };
        let multi = Op::Multi(vec![check; MULTI_OPS_MAX + 1]);

        for (level, expected) in [(8, Some(Code::BadArguments)), (9, None)] {
            let mut tree = Tree::new();
            apply(
                &mut tree,
                Op::RaiseLevel { to: Requirement::for_level(level).unwrap(), term: 1 },
            );
            let result = apply_op(&mut tree, SessionId::NONE, multi.clone());
            assert_eq!(result.err().map(|failure| failure.code), expected);
        }
    }

    #[test]
    fn long_names_need_the_feature() {
        let mut tree = Tree::new();
        let name = "n".repeat(PARENT_PATH_BYTES_MAX);
        let op = Op::Create {
            parent: ZnodePath::root(),
            name: name.clone(),
            data: None,
            acl: Vec::new(),
            mode: CreateMode::Persistent,
        };
        assert_eq!(op.path_bytes(), PARENT_PATH_BYTES_MAX + 1);
        assert_eq!(apply_op(&mut tree, SessionId::NONE, op).unwrap_err().code, Code::BadArguments);

        apply(&mut tree, Op::RaiseLevel { to: Requirement::for_level(1).unwrap(), term: 1 });
        assert_eq!(create(&mut tree, CreateMode::Persistent, &name), format!("/{name}"));
    }

    fn multi(tree: &mut Tree, session: SessionId, ops: Vec<Op>) -> Result<Reply, Failure> {
        apply_op(tree, session, Op::Multi(ops))
    }

    fn open() -> Op {
        Op::OpenSession { timeout_ms: 1_000, password: [7; 16], owner: None }
    }

    fn ephemeral(name: &str) -> Op {
        let parent = ZnodePath::root();
        let name = name.to_owned();
        Op::Create { parent, name, data: None, acl: Vec::new(), mode: CreateMode::Ephemeral }
    }

    #[test]
    fn a_multi_opens_a_session_and_uses_it_atomically() {
        let mut tree = Tree::new().with_all_features();
        let result =
            multi(&mut tree, SessionId::NONE, vec![open(), ephemeral("a"), ephemeral("b")]);
        let Ok(Reply::Multi(replies)) = result else { panic!("{result:?}") };
        let Reply::Session { session, .. } = replies[0] else { panic!("{replies:?}") };
        assert_eq!(tree.get("/b").unwrap().ephemeral_owner(), Some(session));
        assert_eq!(tree.session(session).unwrap().num_ephemerals(), 2);

        let conflict =
            multi(&mut tree, SessionId::NONE, vec![open(), ephemeral("c"), ephemeral("a")]);
        assert_eq!(conflict, Err(Failure { code: Code::NodeExists, multi_index: Some(2) }));
        assert_eq!(tree.sessions_after(SessionId::NONE).count(), 1);
        assert_eq!(tree.digest(), tree.recomputed_digest());

        let rejected_at =
            |index| Err(Failure { code: Code::BadArguments, multi_index: Some(index) });
        assert_eq!(multi(&mut tree, SessionId::NONE, vec![open(), open()]), rejected_at(1));
        assert_eq!(multi(&mut tree, session, vec![open()]), rejected_at(0));
        let mut older = Tree::new();
        assert_eq!(
            multi(&mut older, SessionId::NONE, vec![open(), ephemeral("a")]),
            rejected_at(0)
        );
    }
}
