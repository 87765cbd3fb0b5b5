//! Admission control: checks requests from every protocol against the policies.
//!
//! Writes are checked before they reach the log, and subscriptions before they start. Writes of
//! invalid policies are rejected here too. Each node uses the policies in its local state, so a new
//! policy takes effect on a node once that node has applied it.

use std::sync::atomic::Ordering;

use roost_core::access::{self, Right};
use roost_core::identity::{client_address, is_super, permits};
use roost_core::policy::{self, Denial, Kind, Policy, Reach, WriteRequest};
use roost_core::sites;
use roost_core::system::{DRAINS, LOSSES, SITES, SUSPECTS, copy_site, tombstone_scope};
use roost_core::tree::{Lifetime, Tree, is_health_path};
use roost_core::types::{AclId, Error, Feature, KeyRange, Op, Perms, Requirement, SessionId};
use roost_core::watch::{WatchKind, WatchMode};

use super::consul::consul_writes;
use super::intent::{is_restore, is_trial};
use super::keys::{TxnAccesses, check_new_directories, enclosing_path};
use super::{Actor, AuditedAction};
use crate::node::NodeAccess;
use crate::node::journal::audit::identity_names;

/// The name under which log filters know this module.
const LOG_TARGET: &str = "roost_cluster::node::access::admit";

/// Returns the scope of the changes that a subscription of the given `kind` receives.
pub fn reach_of(kind: WatchKind) -> Reach {
    match kind {
        WatchKind::Data => Reach::Znode,
        WatchKind::Children => Reach::Children,
        WatchKind::ChildrenData => Reach::Entries,
        WatchKind::Subtree => Reach::Subtree,
    }
}

/// Returns the scope of the changes that a ZooKeeper watch with the given `mode` receives.
pub(crate) fn reach_of_watch(mode: WatchMode) -> Reach {
    match mode {
        WatchMode::Data => Reach::Znode,
        WatchMode::Child | WatchMode::Persistent => Reach::Children,
        WatchMode::Recursive => Reach::Subtree,
    }
}

impl NodeAccess<'_> {
    /// Checks `op` against the permissions and policies, and records any denial in the audit log.
    /// Fails with `Invalid` or `Forbidden`.
    pub(crate) fn admit(self, actor: Actor<'_>, op: &Op) -> Result<(), Error> {
        let (session, authority) = actor;
        self.permit(session, authority, op)?;

        let root = self.node.local();
        if let Op::Keys(txn) = op {
            check_new_directories(&root, txn)?;
        }

        check_each(&root, op, |op, multi_index| {
            let Some((path, denial)) = find_denial(&root, authority, op, multi_index)? else {
                return Ok(());
            };
            self.deny(&root, actor, ("write", &path), denial, multi_index)
        })
    }

    /// Fails if the permissions or an enforced policy would reject `op`. A request that takes
    /// several writes calls this for the later ones, so that it does not stop halfway.
    pub fn check_in_advance(self, authority: &[AclId], op: &Op) -> Result<(), Error> {
        self.permit(SessionId::NONE, authority, op)?;
        self.check_policies(authority, op)
    }

    /// Like [`NodeAccess::check_in_advance`], for a caller that checks the permissions itself.
    pub fn check_policies(self, authority: &[AclId], op: &Op) -> Result<(), Error> {
        // A denial in `observe` mode is recorded when the op is submitted.
        let root = self.node.local();
        check_each(&root, op, |op, multi_index| {
            let denied = find_denial(&root, authority, op, multi_index)?;
            let Some((path, denial)) = denied.filter(|(_, denial)| denial.is_enforced) else {
                return Ok(());
            };
            self.deny(&root, (SessionId::NONE, authority), ("write", &path), denial, multi_index)
        })
    }

    /// Checks a subscription against the policies, and records any denial in the audit log. Fails
    /// with `Forbidden`.
    pub fn admit_subscription(
        self,
        session: SessionId,
        authority: &[AclId],
        path: &str,
        reach: Reach,
    ) -> Result<(), Error> {
        let root = self.node.local();
        let denial = |path: &str| root.subscribe_denial(path, reach, authority);

        // The view presented to Curator consumers is subject to the same restrictions as the
        // providers behind it.
        let own_path = root.own_path(path, self.node.inner.cluster.membership.shows_to_curator());
        let Some(denial) = denial(path).or_else(|| denial(&own_path?)) else { return Ok(()) };
        self.deny(&root, (session, authority), ("subscribe", path), denial, None)
    }

    /// Like [`NodeAccess::admit_subscription`], for a read or a watch of etcd keys.
    pub fn admit_key_range(
        self,
        session: SessionId,
        authority: &[AclId],
        range: &KeyRange,
    ) -> Result<(), Error> {
        let root = self.node.local();
        let path = enclosing_path(range);
        let Some(denial) = root.key_range_denial(&path, range, authority) else { return Ok(()) };
        self.deny(&root, (session, authority), ("subscribe", &path), denial, None)
    }

    /// Records a request that `policy` would have denied if it were enforced.
    pub(crate) fn record_observed_denial(
        self,
        session: SessionId,
        action: AuditedAction<'_>,
        policy: &str,
        reason: String,
    ) {
        let observed = Denial { rule: policy.to_owned(), why: reason, is_enforced: false };
        drop(self.deny(&self.node.local(), (session, &[]), action, observed, None));
    }

    /// Records a denial in the metrics, the audit log and the log. Fails with `Forbidden` if the
    /// policy is enforced, and succeeds if it is in `observe` mode.
    fn deny(
        self,
        root: &Tree,
        who: Actor<'_>,
        (op, path): AuditedAction<'_>,
        denial: Denial,
        multi_index: Option<u32>,
    ) -> Result<(), Error> {
        if is_trial(who.1) {
            let Denial { rule, why, is_enforced } = denial;
            return if is_enforced {
                Err(Error::Forbidden { rule, why, multi_index })
            } else {
                Ok(())
            };
        }

        let applier = &self.node.inner.applier;
        let now_ms = self.node.wall_ms();
        applier.journal.record_denial((root.zxid(), now_ms), who, (op, path), &denial);

        let Denial { rule, why, is_enforced } = denial;
        let (counter, what) = if is_enforced {
            (&applier.counters.denied, "a policy denied the request")
        } else {
            (&applier.counters.observed, "a policy in observe mode would deny the request")
        };
        counter.fetch_add(1, Ordering::Relaxed);
        tracing::info!(target: LOG_TARGET, op, rule, path, who = ?identity_names(who.1), why, "{what}");

        if !is_enforced {
            return Ok(());
        }

        let name = policy_name(&rule);
        let author = root.policies().get(Kind::Admission, name).map_or("", |policy| &policy.set_by);
        let cause = format!("admission policy {name}, set by {author}: {why}");
        self.node.inner.access.refusals.record(client_address(who.1), &cause, now_ms);
        Err(Error::Forbidden { rule, why, multi_index })
    }
}

/// Calls `check` on a single op, on each op of a multi along with its index, or on each single-key
/// op of an etcd or Consul transaction.
pub(super) fn check_each(
    root: &Tree,
    op: &Op,
    mut check: impl FnMut(&Op, Option<u32>) -> Result<(), Error>,
) -> Result<(), Error> {
    if let Op::Keys(txn) = op {
        return TxnAccesses::from_txn(root, txn).ops.iter().try_for_each(|op| check(op, None));
    }
    if let Op::ConsulKeys(operations) = op {
        return consul_writes(operations).try_for_each(|op| check(&op, None));
    }

    let is_multi = matches!(op, Op::Multi(_));
    let mut parts = op.parts().iter().zip(0..);
    parts.try_for_each(|(op, index)| check(op, is_multi.then_some(index)))
}

/// Returns whether `data` at `path` is a policy or a block that names a service or a group.
fn uses_names(path: &str, data: Option<&[u8]>) -> bool {
    let parsed = policy::parse_path(path).and_then(|(kind, _)| Policy::parse(kind, data?).ok());
    parsed.is_some_and(|policy| policy.uses_names())
        || tombstone_scope(path).is_some_and(|scope| scope.services().is_some())
}

/// Returns the path and the denial if a policy denies `op`. Fails if the write is invalid
/// regardless of any policy.
fn find_denial(
    root: &Tree,
    authority: &[AclId],
    op: &Op,
    multi_index: Option<u32>,
) -> Result<Option<(String, Denial)>, Error> {
    let existing = match op {
        Op::SetData { path, .. } | Op::SetOwn { path, .. } | Op::Delete { path, .. } => {
            root.get(path.as_str())
        }
        _ => None,
    };

    // The tree would reject these writes too, but could not say why.
    if let Op::SetData { path, .. } | Op::Delete { path, .. } = op
        && let Some(site) = existing.and_then(|znode| znode.site())
        && !is_super(authority)
    {
        return Err(Error::NotPermitted { why: sites::imported_message(path, site), multi_index });
    }

    let (path, data, is_ephemeral, is_ttl) = match op {
        Op::Create { parent, name, data, mode, .. } => {
            let parent = if parent.is_root() { "" } else { parent.as_str() };
            // The sequence number is not known yet, and patterns do not depend on it, so use a
            // placeholder that cannot be mistaken for a port.
            let number = if mode.is_sequential() { "0000000001" } else { "" };
            let path = format!("{parent}/{name}{number}");
            (path, data, mode.is_ephemeral(), mode.ttl_ms().is_some())
        }
        Op::SetData { path, data, .. } | Op::SetOwn { path, data } => {
            let lifetime = existing.map(|znode| znode.lifetime());
            let is_ephemeral = matches!(lifetime, Some(Lifetime::Ephemeral(_)));
            let is_ttl = matches!(lifetime, Some(Lifetime::Ttl { .. }));
            (path.as_str().to_owned(), data, is_ephemeral, is_ttl)
        }
        _ => return Ok(None),
    };

    // Only the registry itself may write system znodes.
    let invalid = |why: &str| Err(Error::Invalid { why: why.to_owned(), multi_index });
    let is_super = is_super(authority);
    let is_below = |root: &str| path.strip_prefix(root).is_some_and(|rest| rest.starts_with('/'));
    let is_system_znode =
        [DRAINS, SUSPECTS, LOSSES].into_iter().any(is_below) || is_health_path(&path);
    if is_system_znode && !is_super {
        // The leader acts on these znodes without checking any ACL.
        return invalid(
            "path: only the registry itself can write here. To drain an instance, use POST \
                 /v1/drain",
        );
    }
    if (path == SITES || is_below(SITES)) && !is_super {
        return invalid("path: only the registry itself can write here: use `roost site`");
    }
    if let Some(site) = copy_site(&path).filter(|site| sites::link(root, site).is_some()) {
        let why = format!("{path} is in a read-only copy of the site {site}: write it in {site}");
        return Err(Error::NotPermitted { why, multi_index });
    }
    if access::is_access_path(&path) && !is_super {
        return invalid("path: only the registry itself can write here: use `roost access`");
    }

    if let Some((kind, _)) = policy::parse_path(&path)
        && let Some(feature) = kind.required_feature().filter(|feature| !root.has(*feature))
        && let Some(needed) = Requirement::for_level(feature.level())
    {
        return invalid(&format!(
            "kind: {} policies require roost {} on every member",
            kind.name(),
            needed.version()
        ));
    }

    let data = data.as_deref();
    policy::check_write(&path, data, is_ttl)
        .map_err(|err| Error::Invalid { why: err.to_string(), multi_index })?;

    // An older member would disregard the whole policy because of an unknown field.
    let new_field = match policy::parse_path(&path) {
        Some((Kind::Failover, _)) if !root.has(Feature::SiteHealth) => Some("per"),
        Some((Kind::Export, _)) if !root.has(Feature::ProtectedImports) => Some("protected"),
        _ => None,
    };
    if let Some(field) = new_field
        && serde_json::from_slice(data.unwrap_or_default())
            .is_ok_and(|fields: serde_json::Value| fields.get(field).is_some())
    {
        return invalid(&format!("{field}: this field requires roost 0.7.0 on every member"));
    }

    if !root.has(Feature::ServiceNames) && uses_names(&path, data) {
        return invalid("service:NAME and group:NAME require roost 0.10.0 on every member");
    }

    let proposed = WriteRequest { path: &path, data, is_ephemeral, authority };
    let denial = if is_restore(authority) {
        restore_denial(root, &proposed)
    } else {
        policy::write_denial(root.policies(), &proposed)
    };
    Ok(denial.map(|denial| (path, denial)))
}

/// Like [`policy::write_denial`], without the policies that the client may remove.
fn restore_denial(root: &Tree, proposed: &WriteRequest<'_>) -> Option<Denial> {
    let authority = proposed.authority;
    let folder = root.get(&policy::kind_path(Kind::Admission));
    let may_remove = |policy: &Policy| {
        root.access().covers(authority, &policy.pattern, Right::Operate)
            && folder.is_some_and(|folder| permits(folder.acl(), authority, Perms::DELETE))
    };

    let mut binding = root.policies().clone();
    loop {
        let denial = policy::write_denial(&binding, proposed)?;
        let name = policy_name(&denial.rule);
        if !binding.get(Kind::Admission, name).is_some_and(may_remove) {
            return Some(denial);
        }
        binding.remove(Kind::Admission, name);
    }
}

/// Returns the name of the policy in `rule`, which is either `policy` or `policy/rule-id`.
fn policy_name(rule: &str) -> &str {
    rule.split('/').next().unwrap_or_default()
}
