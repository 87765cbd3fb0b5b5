//! Authorization: decides which permission an op or a subscription requires, and checks it.

use std::net::IpAddr;
use std::sync::LazyLock;

use roost_core::access::{self, Access, Right};
use roost_core::checkup::RejectedClient;
use roost_core::identity::{client_address, is_super, permits};
use roost_core::policy::{self, Denial, Pattern, Policy, Reach};
use roost_core::registry::{Category, is_etcd_path};
use roost_core::system::{BlockExtension, Drain, Effect, TOMBSTONES, tombstone_scope};
use roost_core::tree::{Lifetime, Tree};
use roost_core::types::{
    Acl, AclId, Error, KeyTxn, Op, Perms, SessionId, ZnodePath, is_consul_path,
};

use super::admission::check_each;
use super::consul::missing_consul_permission;
use super::intent::is_trial;
use super::keys::{TxnAccesses, enclosing_path, writes_registration};
use super::{Actor, AuditedAction};
use crate::node::NodeAccess;

/// Metadata znodes that providers write alongside their registrations, in any namespace.
static PROVIDER_METADATA_PATTERNS: LazyLock<[Pattern; 3]> = LazyLock::new(|| {
    ["/services/*/metadata/*", "/dubbo/metadata/**", "/dubbo/mapping/**"]
        .map(|text| text.parse::<Pattern>().expect("the pattern is valid"))
});

pub(crate) fn is_provider_metadata(path: &str) -> bool {
    let in_namespace =
        path.strip_prefix("/ns/").and_then(|rest| rest.find('/').map(|index| &rest[index..]));
    let path = in_namespace.unwrap_or(path);
    PROVIDER_METADATA_PATTERNS.iter().any(|pattern| pattern.matches(path))
}

/// The op of a request that is reported as lacking a permission.
struct RejectedOp {
    path: String,
    right: Right,

    /// The op's index within a multi.
    index: Option<u32>,
    /// Whether the op merely creates a parent znode.
    is_parent: bool,
}

impl RejectedOp {
    /// Returns whether this parent is being created for the sake of `path`. A parent under `/roost`
    /// may relate to any path.
    fn leads_to(&self, path: &str) -> bool {
        let rest = path.strip_prefix(&self.path);
        rest.is_some_and(|rest| rest.starts_with('/')) || self.path.starts_with("/roost/")
    }
}

/// Returns whether `op` creates a znode that only serves as a parent.
fn creates_parent(op: &Op) -> bool {
    matches!(op, Op::Create { data, mode, .. } if !mode.is_ephemeral() && is_folder(data.as_deref()))
}

/// A permission that an op requires, and whether the client has it.
struct RequiredPermission {
    path: String,
    right: Right,
    is_met: bool,
}

impl NodeAccess<'_> {
    /// Checks that a client has the permissions that `op` requires.
    pub fn permit(self, session: SessionId, authority: &[AclId], op: &Op) -> Result<(), Error> {
        let root = self.node.local();
        if !root.access().are_logins_required() || is_super(authority) {
            return Ok(());
        }

        if let Some((path, right)) = missing_consul_permission(&root, authority, op) {
            let action = (right.name(), path.as_str());
            return Err(self.reject_not_permitted((session, authority), action, right, None));
        }

        let is_key_txn = matches!(op, Op::Keys(_));
        let mut rejected: Option<RejectedOp> = None;
        check_each(&root, op, |op, index| {
            let Some((path, right)) = missing_permission(&root, authority, op, is_key_txn) else {
                return Ok(());
            };
            let Some(right) = self.missing_as_consumer(&root, (session, authority), op, right)
            else {
                return Ok(());
            };

            let index = match &rejected {
                None => index,
                // Report the znode that the client really wants rather than its parent. That names
                // the required permission better, and the error must not reveal which parents
                // exist.
                Some(parent) if parent.is_parent && parent.leads_to(&path) => parent.index,
                Some(_) => return Ok(()),
            };
            rejected = Some(RejectedOp { path, right, index, is_parent: creates_parent(op) });
            Ok(())
        })?;

        if let Some(RejectedOp { path, right, index, is_parent }) = rejected {
            // A grant on a shared folder such as `/services` would reveal all the other services.
            let name = root.access().granted_name_below(authority, &path);
            let name = name.filter(|_| is_parent && right == Right::Follow);
            let path = name.map_or(path, str::to_owned);
            return Err(self.reject_not_permitted(
                (session, authority),
                ("write", &path),
                right,
                index,
            ));
        }

        // An etcd transaction also needs permission for the whole of each range that it accesses.
        let Op::Keys(txn) = op else { return Ok(()) };
        let access = root.access();
        let ranges = TxnAccesses::from_txn(&root, txn).ranges;
        let mut subtrees = ranges.iter().map(|(range, right)| (enclosing_path(range), *right));
        let missing = subtrees.find(|(top, right)| !access.may_below(authority, top, *right));
        if let Some((top, right)) = &missing {
            return Err(self.reject_not_permitted(
                (session, authority),
                (right.name(), top),
                *right,
                None,
            ));
        }
        Ok(())
    }

    /// Reconsiders an `op` for which the client lacks `right`, because `Follow` is enough for the
    /// writes of a consumer. Returns the least right that is still missing, if any.
    fn missing_as_consumer(
        self,
        root: &Tree,
        (session, authority): Actor<'_>,
        op: &Op,
        right: Right,
    ) -> Option<Right> {
        let access = root.access();
        let follows = |path: &ZnodePath| access.may(authority, path.as_str(), Right::Follow);
        let is_entry = |path: &ZnodePath| root.ephemeral_right(path.as_str()) == Right::Follow;

        // Entries could use up a hard quota that the providers need, unless their list has its own.
        let has_hard_quota = |path: &str| {
            let quota = ZnodePath::parse(path).ok().and_then(|path| root.quota(&path));
            quota.is_some_and(|it| it.limits.znodes_hard.or(it.limits.bytes_hard).is_some())
        };
        let shares_quota = |entry: &ZnodePath| {
            entry.self_and_ancestors().any(has_hard_quota)
                && !entry.parent_str().is_some_and(has_hard_quota)
        };

        match op {
            Op::SetOwn { path, .. } | Op::SetData { path, .. } if shares_quota(path) => Some(right),
            Op::Create { parent, name, acl, mode, .. } => {
                let number = if mode.is_sequential() { "0" } else { "" };
                let Ok(path) = parent.child(&format!("{name}{number}")) else { return Some(right) };
                if !root.is_consumer_znode(&path, acl, *mode)
                    || mode.is_ephemeral() && shares_quota(&path)
                {
                    return Some(right);
                }

                if mode.is_ephemeral() {
                    (!follows(&path)).then_some(Right::Follow)
                } else if !creates_parent(op) {
                    Some(right)
                } else if access.may_traverse(authority, path.as_str(), Right::Follow) {
                    let has_view = self.node.inner.cluster.membership.shows_to_curator();
                    root.disturbs_curator(&path, has_view).then_some(right)
                } else {
                    Some(Right::Follow)
                }
            }
            Op::SetOwn { path, .. } | Op::DeleteOwn { path } if is_entry(path) => {
                (!follows(path)).then_some(Right::Follow)
            }
            Op::SetData { path, .. } | Op::Delete { path, .. } if is_entry(path) => {
                // A consumer that cleans up after an expiry must learn that its entry is gone.
                let is_own = match root.get(path.as_str()) {
                    Some(znode) => znode.ephemeral_owner() == Some(session),
                    None => matches!(op, Op::Delete { .. }),
                };
                (!is_own || !follows(path)).then_some(right)
            }
            _ => Some(right),
        }
    }

    /// Checks that a client may perform the reads of an etcd transaction. Subscription policies
    /// apply to them too, because a client can emulate a subscription by polling. Writes are
    /// checked on submission regardless.
    pub fn permit_keys(
        self,
        session: SessionId,
        authority: &[AclId],
        txn: &KeyTxn,
    ) -> Result<(), Error> {
        let root = self.node.local();
        if root.access().are_logins_required() {
            self.permit(session, authority, &Op::Keys(txn.clone()))?;
        }
        if root.policies().has_no_subscribe_rules() {
            return Ok(());
        }

        let TxnAccesses { ops, ranges } = TxnAccesses::from_txn(&root, txn);
        for op in &ops {
            if let Op::Check { path, .. } = op {
                self.admit_subscription(session, authority, path.as_str(), Reach::Znode)?;
            }
        }
        ranges.iter().try_for_each(|(range, _)| self.admit_key_range(session, authority, range))
    }

    /// Checks that a client may subscribe to `path`.
    pub fn permit_subscription(
        self,
        session: SessionId,
        authority: &[AclId],
        path: &str,
        reach: Reach,
    ) -> Result<(), Error> {
        let is_allowed = may_subscribe(self.node.local().access(), authority, path, reach);
        self.require(is_allowed, (session, authority), ("subscribe", path), Right::Follow)
    }

    /// Checks that a client has the permission `right` on `path`.
    pub fn permit_at(
        self,
        session: SessionId,
        authority: &[AclId],
        path: &str,
        right: Right,
    ) -> Result<(), Error> {
        let is_allowed = self.node.local().may(authority, path, right);
        self.require(is_allowed, (session, authority), (right.name(), path), right)
    }

    /// Checks that a client has the permission `right` on at least one path.
    pub fn permit_anywhere(self, authority: &[AclId], right: Right) -> Result<(), Error> {
        let is_allowed = self.node.local().access().may_anywhere(authority, right);
        self.require(is_allowed, (SessionId::NONE, authority), (right.name(), "/"), right)
    }

    fn require(
        self,
        is_allowed: bool,
        actor: Actor<'_>,
        action: AuditedAction<'_>,
        right: Right,
    ) -> Result<(), Error> {
        if is_allowed { Ok(()) } else { Err(self.reject_not_permitted(actor, action, right, None)) }
    }

    /// Records the rejection of a request that lacks `right`, and returns the error for the client.
    fn reject_not_permitted(
        self,
        actor: Actor<'_>,
        action: AuditedAction<'_>,
        right: Right,
        multi_index: Option<u32>,
    ) -> Error {
        let reason = self.node.local().denial_message(actor.1, action.1, right);
        self.record_rejection(actor, action, &reason);
        Error::NotPermitted { why: reason, multi_index }
    }

    /// Returns whether this node has rejected any client for its credentials or permissions within
    /// the last hour.
    pub fn has_recent_rejections(self) -> bool {
        let latest = self.node.inner.access.refusals.latest(self.node.wall_ms());
        latest.iter().any(|client| client.contested_path().is_none())
    }

    /// Records, for `roost doctor`, that the client at `address` cannot register at `path` because
    /// another live process has registered the same address there.
    pub fn record_address_conflict(self, address: &str, path: &ZnodePath) {
        let reason = format!("{}{path}", RejectedClient::ADDRESS_CONFLICT);
        self.node.inner.access.refusals.record(address, &reason, self.node.wall_ms());
    }

    /// Records, for the audit log and `roost doctor`, that a client was rejected for its
    /// credentials or permissions.
    pub(super) fn record_rejection(
        self,
        actor: Actor<'_>,
        action: AuditedAction<'_>,
        reason: &str,
    ) {
        if is_trial(actor.1) {
            return;
        }

        let at_ms = self.node.wall_ms();
        let journal = &self.node.inner.applier.journal;
        self.node.inner.access.refusals.record(client_address(actor.1), reason, at_ms);

        // `access` cannot be confused with the name of a policy rule.
        let denial =
            Denial { rule: "access".to_owned(), why: reason.to_owned(), is_enforced: true };
        journal.record_denial((self.node.local().zxid(), at_ms), actor, action, &denial);
    }
}

/// Returns whether a client may subscribe to `path`. It needs permission for everything that the
/// subscription would reveal.
pub fn may_subscribe(access: &Access, authority: &[AclId], path: &str, reach: Reach) -> bool {
    let may = |path: &str| access.may(authority, path, Right::Follow);
    match reach {
        Reach::Znode | Reach::Children => may(path),
        // No znode is named `*`, so only a pattern that covers all children matches.
        Reach::Entries => may(path) && may(&format!("{}/*", path.trim_end_matches('/'))),
        Reach::Subtree => access.may_below(authority, path, Right::Follow),
    }
}

/// Returns the path and the permission that `op` requires but the client lacks, if any.
/// `is_key_txn` is whether the op stands for a part of an etcd transaction.
pub(in crate::node) fn missing_permission(
    root: &Tree,
    authority: &[AclId],
    op: &Op,
    is_key_txn: bool,
) -> Option<(String, Right)> {
    let access = root.access();
    let need = |path: &str, right: Right| RequiredPermission {
        path: path.to_owned(),
        right,
        is_met: access.may(authority, path, right)
            || (access.may_by_name(authority, path, right)
                && writes_registration(root, op, path, is_key_txn)),
    };
    let ephemeral_need = |path: &str| need(path, Right::for_ephemeral(path));
    let is_registration = |path: &ZnodePath| {
        let lifetime = root.get(path.as_str()).map(|znode| znode.lifetime());
        matches!(lifetime, Some(Lifetime::Ephemeral(_)))
    };

    // The copies of Kubernetes endpoints are persistent, so that they outlive their mirror.
    // `Register` is enough for them, as it is for other instances that never expire, such as
    // Consul's.
    let is_copy = |path: &str, data: Option<&[u8]>| root.layouts().is_endpoint_copy(path, data);
    let holds_copy = |path: &ZnodePath| {
        root.get(path.as_str()).is_some_and(|znode| is_copy(path.as_str(), znode.bytes()))
    };

    // Requires `Write`, but accepts `Register` if `is_register_enough`. The error always names
    // `Write`, so it does not reveal whether the znode exists.
    let or_write = |path: &ZnodePath, is_register_enough: bool| {
        let path = path.as_str();
        let is_met = is_register_enough && ephemeral_need(path).is_met;
        let write = need(path, Right::Write);
        RequiredPermission { is_met: is_met || write.is_met, ..write }
    };
    let system_need = |path: &str, data: Option<&[u8]>, is_new: bool| {
        system_znode_permission(root, authority, path, data, is_new)
    };

    let need = match op {
        Op::Create { parent, name, data, acl, mode } => {
            let is_restricted = || adds_restriction(root, parent, acl);
            let parent = if parent.is_root() { "" } else { parent.as_str() };
            let path = format!("{parent}/{name}{}", if mode.is_sequential() { "0" } else { "" });
            match system_need(&path, data.as_deref(), true) {
                Some(need) => need,
                None if is_dubbo_rule(root, &path) => need(&path, Right::Operate),
                None if mode.is_ephemeral() => ephemeral_need(&path),
                // Even an empty znode is data if it is a Consul key or the child of one.
                None if is_consul_path(&path) && path.contains("/=") => need(&path, Right::Write),
                // A client that may register may also create the parents of its registrations.
                None if is_folder(data.as_deref()) => {
                    let right = Right::for_ephemeral(&path);
                    let is_met = if is_restricted() {
                        access.may_restrict_parent(authority, &path, right)
                    } else {
                        access.may_traverse(authority, &path, right)
                    };
                    RequiredPermission { path, right, is_met }
                }
                None if is_provider_metadata(&path) => need(&path, Right::Register),
                None if is_copy(&path, data.as_deref()) => need(&path, Right::Register),
                None => need(&path, Right::Write),
            }
        }
        Op::SetData { path, data, .. } => system_need(path.as_str(), data.as_deref(), false)
            .unwrap_or_else(|| {
                // A mirror must learn that its copy is gone, instead of being denied.
                let updates_copy = is_copy(path.as_str(), data.as_deref())
                    && (holds_copy(path) || root.get(path.as_str()).is_none());
                let is_metadata = is_provider_metadata(path.as_str());
                or_write(path, is_registration(path) || is_metadata || updates_copy)
            }),
        Op::Delete { path, .. } => system_need(path.as_str(), None, false).unwrap_or_else(|| {
            let is_missing = root.get(path.as_str()).is_none();
            or_write(path, is_registration(path) || is_missing || holds_copy(path))
        }),
        Op::SetAcl { path, .. } => system_need(path.as_str(), None, false)
            .unwrap_or_else(|| need(path.as_str(), Right::Write)),
        Op::SetOwn { path, .. } | Op::DeleteOwn { path } => ephemeral_need(path.as_str()),
        Op::Check { path, .. } => need(path.as_str(), Right::Read),
        Op::PurgeHistory { root: top, .. } => RequiredPermission {
            path: format!("{}/**", top.as_str().trim_end_matches('/')),
            right: Right::Operate,
            is_met: access.may_below(authority, top.as_str(), Right::Operate),
        },
        // A consumer may restore a missing folder, but must not use up its sequence numbers.
        Op::RaiseCounter { path, .. }
            if root.get(path.as_str()).is_none() && root.is_service_folder(path) =>
        {
            let is_met = access.may_traverse(authority, path.as_str(), Right::Register);
            RequiredPermission { path: path.to_string(), right: Right::Register, is_met }
        }
        Op::RaiseZxid { .. } => need("/", Right::Operate),
        Op::Deregister { candidates } => {
            let mut needs = candidates.iter().map(|(path, _)| ephemeral_need(path.as_str()));
            needs.find(|need| !need.is_met)?
        }
        _ => return None,
    };

    if need.is_met {
        return None;
    }
    Some((need.path, need.right))
}

/// Returns whether `acl` keeps some clients from using a new folder under `parent`, other than by
/// repeating the list of the nearest existing ancestor.
fn adds_restriction(root: &Tree, parent: &ZnodePath, acl: &[Acl]) -> bool {
    let needed = [Perms::READ, Perms::CREATE, Perms::DELETE];
    let is_open = needed.into_iter().all(|perms| permits(acl, &[], perms));
    let ancestor = parent.self_and_ancestors().find_map(|path| root.get(path));
    !is_open && ancestor.is_none_or(|znode| !znode.acl().iter().eq(acl))
}

/// Returns whether a new znode with `data` is only a parent for other znodes. Curator stores the
/// client's IP address in the parents that it creates.
pub(crate) fn is_folder(data: Option<&[u8]>) -> bool {
    let text = data.map_or(Ok(""), std::str::from_utf8);
    text.is_ok_and(|text| text.is_empty() || text.parse::<IpAddr>().is_ok())
}

/// Returns whether `path` is a Dubbo configurator or router rule, which changes how other instances
/// are called.
fn is_dubbo_rule(root: &Tree, path: &str) -> bool {
    let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
    let list = root.layouts().list_at(parent);
    list.is_some_and(|list| matches!(list.category, Category::Configurator | Category::Router))
}

/// Returns whether `tombstone` blocks just the etcd key at `key`, and a grant on the name of its
/// service lets a client write it. The key must be a registration when the block is set, and is
/// normally gone when the block is lifted.
fn may_block_key(
    root: &Tree,
    authority: &[AclId],
    tombstone: &str,
    key: &str,
    is_new: bool,
) -> bool {
    tombstone.strip_prefix(TOMBSTONES).is_some_and(|name| name.starts_with("/path="))
        && is_etcd_path(key)
        && root.access().may_by_name(authority, key, Right::Operate)
        && (root.is_key_registration(key) || (!is_new && root.get(key).is_none()))
}

/// Returns the permission required to write a system znode, or `None` if `path` is not one.
///
/// For a policy or a record, the permission must cover everything that it applies to, both before
/// and after the write.
fn system_znode_permission(
    root: &Tree,
    authority: &[AclId],
    path: &str,
    data: Option<&[u8]>,
    is_new: bool,
) -> Option<RequiredPermission> {
    let access = root.access();
    let need = |path: &str, right: Right| {
        let is_met = root.may(authority, path, right);
        Some(RequiredPermission { path: path.to_owned(), right, is_met })
    };

    if access::is_access_path(path) {
        return need(path, Right::Administer);
    }

    let is_at_or_below = |top: &str| {
        path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    if is_at_or_below("/zookeeper") {
        return need("/", Right::Operate);
    }
    if !is_at_or_below("/roost") {
        return None;
    }

    // Tombstones and policies require a permission on the patterns that they apply to.
    let mut patterns: Vec<Pattern> = tombstone_scope(path).into_iter().collect();
    if let Some(scope) = patterns.first() {
        let other_layouts = data.and_then(BlockExtension::parse);
        if other_layouts.is_none() && may_block_key(root, authority, path, scope.as_str(), is_new) {
            return Some(RequiredPermission {
                path: path.to_owned(),
                right: Right::Operate,
                is_met: true,
            });
        }
        patterns.extend(other_layouts.map(|other| other.service));
    }

    let mut right = Right::Operate;
    if let Some((kind, name)) = policy::parse_path(path) {
        right = Right::for_policy(kind);
        let current = root.policies().get(kind, name).map(|policy| &policy.pattern);
        let proposed = data.and_then(|data| Policy::parse(kind, data).ok());

        let unmanaged = current.filter(|pattern| !root.manages_policy(authority, kind, pattern));
        patterns
            .extend(unmanaged.cloned().into_iter().chain(proposed.map(|policy| policy.pattern)));
        if current.is_some() && patterns.is_empty() {
            return Some(RequiredPermission { path: path.to_owned(), right, is_met: true });
        }
    }
    if let Some(first) = patterns.first().cloned() {
        let is_covered = |pattern: &Pattern| access.covers(authority, pattern, right);

        // Report the first pattern that is not covered, if there is one.
        let path = patterns.iter().find(|pattern| !is_covered(pattern)).unwrap_or(&first);
        let is_met = is_covered(path);
        return Some(RequiredPermission { path: path.as_str().to_owned(), right, is_met });
    }

    // Drain and effect records require a permission on their target.
    let record = ZnodePath::parse(path).ok();
    match record
        .and_then(|record| Drain::target_path(&record).or_else(|| Effect::target_path(&record)))
    {
        Some(target) => need(target.as_str(), Right::Steer),
        // Anyone who may steer something may create the parents of such records.
        None if is_new && is_folder(data) => {
            let is_met = access.may_anywhere(authority, Right::Steer);
            Some(RequiredPermission { path: path.to_owned(), right: Right::Steer, is_met })
        }
        None => need("/", Right::Operate),
    }
}
