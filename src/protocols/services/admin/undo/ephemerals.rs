//! Decides which ephemeral znodes may be restored, and gives them back to their sessions.
//!
//! A live instance is restored while its session is open. Anything else may be a lock, for which
//! both possible mistakes are harmful: if a released lock is restored, nobody ever deletes it, and
//! if a held lock is not restored, a second client acquires it. A lock is therefore never restored
//! from a backup, and an undo only restores it if nothing suggests that its holder or anyone else
//! has noticed the deletion.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use roost_cluster::node::{DeletedZnode, Deletion, MissedWrites, Node, on_behalf};
use roost_core::access::Right;
use roost_core::registry::{
    CheckedService, EntryRole, StoredEntry, is_named_after_lease, sequence_number,
};
use roost_core::system::{Tombstone, tombstone_scope};
use roost_core::tree::{Tree, permits};
use roost_core::types::{
    Code, Failure, Feature, Op, Perms, SessionId, Txn, ZnodePath, Zxid, is_consul_path,
};

use super::{Restorer, create_ops};
use crate::services::{Caller, ServiceError};

/// The maximum number of attempts to restore a session's znodes when other clients change them
/// concurrently.
const ATTEMPTS_MAX: usize = 6;

const NOT_FROM_BACKUP: &str =
    "it is ephemeral and not an instance, so it may be a lock that has been released";
const LEASED_KEY: &str =
    "it has a lease and is not an instance, so it may be a lock that has been released";
const DEAD: &str = "it was dead when it was removed: the application must register again";
const CONSUL_LOCK: &str = "it is a Consul lock or session, which its client may have released";
const CONTENDED: &str = "it may be a lock, and another client may hold that lock now";
const WAITER: &str = "it was waiting for a lock, so its client must rejoin the queue";
const RELEASED: &str = "it may be a lock, and its owner has released it or noticed the deletion";
const UNKNOWN: &str =
    "it may be a lock, and this node cannot tell whether it has been released since";

/// Returns the role that a znode had in a deletion, or in a backup if `deletion` is `None`.
pub(crate) fn deleted_znode_role(
    tree: &Tree,
    znode: &DeletedZnode,
    deletion: Option<&Deletion>,
) -> EntryRole {
    tree.role(&StoredEntry {
        path: znode.path.as_str(),
        data: znode.data.as_deref(),
        owner: znode.session,
        is_conditional: deletion.is_some_and(|deletion| deletion.is_conditional(&znode.path)),
    })
}

/// The rules for the ephemeral znodes of one deletion or backup.
pub(super) struct EphemeralRules<'a> {
    node: &'a Node,
    /// `None` for a backup.
    deletion: Option<&'a Deletion>,
    /// The lowest sequence number among the deleted ephemeral znodes of each folder.
    first_in_queue: BTreeMap<&'a str, u32>,
    /// Loaded on first use, because most deletions contain no locks.
    missed_writes: OnceLock<Option<MissedWrites>>,
}

impl<'a> EphemeralRules<'a> {
    pub(super) fn new(node: &'a Node, deletion: Option<&'a Deletion>) -> EphemeralRules<'a> {
        let mut first_in_queue = BTreeMap::new();
        for znode in deletion.into_iter().flat_map(Deletion::znodes) {
            if !znode.session.is_none()
                && let Some(number) = sequence_number(znode.path.name())
                && let Some(parent) = znode.path.parent_str()
            {
                let first = first_in_queue.entry(parent).or_insert(number);
                *first = number.min(*first);
            }
        }

        EphemeralRules { node, deletion, first_in_queue, missed_writes: OnceLock::new() }
    }

    /// Returns the reason that `znode` must not be restored, regardless of who requests it.
    /// Persistent znodes can always be restored.
    pub(super) fn reason_to_skip(&self, tree: &Tree, znode: &DeletedZnode) -> Option<String> {
        if znode.session.is_none() {
            return None;
        }

        let reason = match (deleted_znode_role(tree, znode, self.deletion), self.deletion) {
            // It would return as healthy, although another application may have its port by now.
            // Consul clients are exempt, because they never register again.
            (EntryRole::Instance, Some(deletion))
                if deletion.was_dead(znode.session)
                    && new_session_timeout_ms(tree, znode).is_none() =>
            {
                Some(DEAD)
            }
            (EntryRole::Instance, _) | (EntryRole::Consumer, Some(_)) => None,
            (_, None) => Some(NOT_FROM_BACKUP),
            (_, Some(deletion)) => self.reason_to_skip_lock(tree, znode, deletion),
        };
        if let Some(reason) = reason {
            return Some(reason.to_owned());
        }

        let has_ended = tree.session(znode.session).is_none();
        if has_ended && new_session_timeout_ms(tree, znode).is_none() {
            return Some(session_ended_message(znode.session));
        }
        None
    }

    fn reason_to_skip_lock(
        &self,
        tree: &Tree,
        znode: &DeletedZnode,
        deletion: &Deletion,
    ) -> Option<&'static str> {
        // A Consul client's attempt to release a missing lock leaves no trace in the journal.
        if is_consul_path(znode.path.as_str()) {
            return Some(CONSUL_LOCK);
        }

        // The holder of an etcd lock identifies it by its create revision, which cannot be
        // restored. A key from a plain put excludes nobody, so it is just data with a TTL. Keys
        // from before feature level 5 do not record how they were created, but lock candidates are
        // named after their lease.
        if znode.path.key().is_some() {
            let may_be_lock = !tree.has(Feature::LocksAreNotInstances)
                || deletion.is_conditional(&znode.path)
                || is_named_after_lease(znode.path.name(), znode.session);
            return may_be_lock.then_some(LEASED_KEY);
        }

        let parent = znode.path.parent_str()?;
        let folder = tree.get(parent);
        if folder.is_some_and(|folder| folder.stat().pzxid.0 > deletion.zxid()) {
            return Some(CONTENDED);
        }

        // A waiter watches its predecessor, so the deletion has woken it. It then either took the
        // lock, or found its own znode missing and abandoned it.
        if let Some(number) = sequence_number(znode.path.name()) {
            let mut siblings = folder.into_iter().flat_map(|folder| folder.children());
            if siblings.any(|sibling| sequence_number(sibling.name()).is_some()) {
                return Some(CONTENDED);
            }
            if self.first_in_queue.get(parent) != Some(&number) {
                return Some(WAITER);
            }
        }

        let load = || load_missed_writes(self.node, deletion, tree.zxid().next());
        match self.missed_writes.get_or_init(load) {
            None => Some(UNKNOWN),
            Some(missed) if missed.has_noticed_deletion(&znode.path, znode.session) => {
                Some(RELEASED)
            }
            Some(_) => None,
        }
    }
}

/// Returns the missed writes from the start of a deletion up to the transaction `end`.
fn load_missed_writes(node: &Node, deletion: &Deletion, end: Zxid) -> Option<MissedWrites> {
    node.monitoring().missed_writes(deletion.zxids().min()?..end.0)
}

/// Returns the session timeout for an instance whose client has no session of its own and registers
/// only once, in ms. Such an instance can be restored into a new session.
fn new_session_timeout_ms(tree: &Tree, znode: &DeletedZnode) -> Option<u32> {
    let (_, checked) = CheckedService::parse_data(znode.data.as_deref()?)?;
    tree.has(Feature::SessionInMulti).then(|| checked.timeout_ms())
}

fn session_ended_message(session: SessionId) -> String {
    format!("its session {session} has ended: the application must register again")
}

/// Returns the reason that the caller may not restore an ephemeral znode. For other znodes, the
/// tree checks permissions.
pub(super) fn reason_to_deny(
    tree: &Tree,
    caller: &Caller,
    znode: &DeletedZnode,
    deletion: Option<&Deletion>,
) -> Option<String> {
    let DeletedZnode { path, data, session, .. } = znode;
    if session.is_none() {
        return None;
    }

    let ancestor = path.self_and_ancestors().skip(1).find_map(|path| tree.get(path));
    let may_create = ancestor
        .is_some_and(|znode_above| permits(znode_above.acl(), &caller.authority, Perms::CREATE));
    if !may_create || !tree.may(&caller.authority, path.as_str(), Right::Register) {
        return Some(format!("you may not register anything at {path}"));
    }

    // A block on the znode has to be lifted, which requires the `operate` permission on its scope.
    let block = tree.tombstone_of(path, data.as_ref(), true, &[])?;
    let is_path_block =
        Tombstone::Path(path.clone()).path().is_ok_and(|path_block| path_block == *block);
    let created = tree.get(block.as_str())?.stat().czxid.0;
    let may_lift = if is_path_block {
        tree.may(&caller.authority, path.as_str(), Right::Operate)
    } else {
        // The block is on an address. It may only be lifted if the deregistration that is being
        // undone created it.
        let is_same_request =
            deletion.is_some_and(|deletion| deletion.zxids().any(|zxid| zxid == created));
        let scope = tombstone_scope(block.as_str()).filter(|_| is_same_request);
        scope.is_some_and(|scope| tree.access().covers(&caller.authority, &scope, Right::Operate))
    };
    (!may_lift)
        .then(|| format!("it is blocked from registering by {block}: delete that block first"))
}

impl Restorer<'_> {
    /// Creates ephemeral znodes for the session that owned them.
    pub(super) async fn give_back(
        &mut self,
        session: SessionId,
        znodes: &[DeletedZnode],
    ) -> Result<(), ServiceError> {
        let paths: String = znodes.iter().map(|znode| znode.path.as_str()).collect();
        let step = self.caller.for_step(paths);

        let mut rejection = Code::NodeExists;
        for attempt in 0..ATTEMPTS_MAX {
            let Some(request) = self.plan_request(session, znodes) else {
                rejection = Code::SessionExpired;
                break;
            };

            let request = Txn { idempotency_key: step.key_for(attempt), ..request };
            let response = self.node.submit(request).await?;
            match response.result {
                Ok(_) => {
                    self.record_restored(znodes, response.zxid);
                    return self.remove_released_locks(znodes, response.zxid).await;
                }
                Err(Failure { code, .. }) => rejection = code,
            }

            // The client may have moved to another node, or others have changed the same znodes.
            if !matches!(rejection, Code::SessionMoved | Code::NodeExists | Code::NoNode) {
                break;
            }
        }

        for znode in znodes {
            match rejection {
                Code::SessionExpired => self.skip(&znode.path, &session_ended_message(session)),
                code => self.fail(&znode.path, &code.to_string()),
            }
        }
        Ok(())
    }

    /// Returns the request that creates `znodes`, or `None` if their session has ended and they
    /// cannot get a new one.
    fn plan_request(&self, session: SessionId, znodes: &[DeletedZnode]) -> Option<Txn> {
        let tree = self.node.local();
        let mut ops = create_ops(&tree, znodes, &self.counters);

        // `reason_to_deny` and `select_admitted` have already checked the caller. Act as the
        // registry, because otherwise only the owner could create these znodes.
        let mut authority = self.caller.authority.clone();
        authority.push(on_behalf());

        if let Some(record) = tree.session(session) {
            let request = Txn::new(session, authority, Op::Multi(ops));
            return Some(Txn { owner: record.owner(), ..request });
        }

        let [instance] = znodes else { return None };
        let sessions = self.node.sessions();
        let timeout_ms = sessions.negotiate_timeout_ms(new_session_timeout_ms(&tree, instance)?);
        ops.insert(
            0,
            Op::OpenSession { timeout_ms, password: sessions.new_password(), owner: None },
        );
        Some(Txn::new(SessionId::NONE, authority, Op::Multi(ops)))
    }

    /// Deletes the restored locks that their holders released during the restore. This node has
    /// applied the transaction `created`, so it knows about every earlier release by now.
    async fn remove_released_locks(
        &mut self,
        znodes: &[DeletedZnode],
        created: Zxid,
    ) -> Result<(), ServiceError> {
        let Some(deletion) = self.deletion else { return Ok(()) };
        let tree = self.node.local();
        let mut locks: Vec<&DeletedZnode> = znodes.iter().collect();

        // Any znode that is not known to be an instance or a consumer may be a lock.
        locks.retain(|znode| {
            matches!(
                deleted_znode_role(&tree, znode, self.deletion),
                EntryRole::Unconfirmed | EntryRole::Other
            )
        });
        if locks.is_empty() {
            return Ok(());
        }

        let missed = load_missed_writes(self.node, deletion, created);
        let mut released: Vec<(ZnodePath, Zxid)> = Vec::new();
        for DeletedZnode { path, session, .. } in locks {
            // If this node cannot tell which writes were rejected in the meantime, assume that the
            // lock was released.
            if missed.as_ref().is_none_or(|missed| missed.has_noticed_deletion(path, *session)) {
                released.push((path.clone(), created));
                self.response.restored.retain(|restored| restored != path.as_str());
                self.skip(path, RELEASED);
            }
        }

        if !released.is_empty() {
            let op = Op::Deregister { candidates: released };
            self.node.submit(Txn::new(SessionId::NONE, vec![on_behalf()], op)).await?;
        }
        Ok(())
    }
}
