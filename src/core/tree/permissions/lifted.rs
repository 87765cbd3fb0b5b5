//! Remembers what `history` policies have hidden, so that it stays hidden once they are lifted.
//!
//! A node's recent changes include the values under such a policy, because open watches need them.
//! Those values are never stored or shared, so only a process that has applied them can have them.
//! This record is therefore local: it is part of neither the snapshot nor the digest.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::limits::LIFTED_POLICIES_MAX;
use crate::policy::{Kind, Mode, Pattern, Policies, Policy, PolicySpec};
use crate::tree::Tree;
use crate::types::Zxid;

/// A change after which some paths may keep their history again.
struct LiftedPolicy {
    zxid: Zxid,
    /// Matches all of those paths.
    pattern: Pattern,
    /// The policies before the transaction, including the exceptions within `pattern`.
    before: Policies,
}

#[derive(Clone, Default)]
pub(in crate::tree) struct LiftedPolicies {
    newest_first: VecDeque<Arc<LiftedPolicy>>,
    /// The zxid of the newest entry that has been evicted.
    evicted: Zxid,
    /// The latest transaction that changed a `history` policy, and the policies before it.
    latest: Option<(Zxid, Policies)>,
}

impl LiftedPolicies {
    /// Returns whether a policy that was lifted after `zxid` has hidden the history of a path.
    /// `path` is only called if there is such a policy.
    pub(super) fn hides<'a>(&self, zxid: Zxid, path: impl FnOnce() -> &'a str) -> bool {
        let mut later = self.newest_first.iter().take_while(|lifted| lifted.zxid > zxid).peekable();
        if later.peek().is_none() {
            return false;
        }

        let path = path();
        zxid < self.evicted
            || later.any(|lifted| lifted.pattern.matches(path) && hides_path(&lifted.before, path))
    }
}

/// Returns whether `policies` forbid keeping the past values of `path`.
pub(super) fn hides_path(policies: &Policies, path: &str) -> bool {
    matches!(policies.enforced(Kind::History, path), Some(PolicySpec::History { keep: false }))
}

fn is_hiding(policy: &Policy) -> bool {
    policy.mode == Mode::Enforce && matches!(policy.terms, PolicySpec::History { keep: false })
}

/// Returns the fields that decide where a policy applies, and with what effect.
fn effect(policy: &Policy) -> (&Pattern, bool, bool) {
    (&policy.pattern, policy.expires_at_ms.is_some(), is_hiding(policy))
}

impl Tree {
    /// Records what a change to the `history` policy `name` could reveal. `before` are the policies
    /// before that change.
    pub(in crate::tree) fn record_lifted_policy(&mut self, name: &str, before: Policies) {
        let zxid = self.zxid();
        let policies = self.policies().clone();
        let lifted = Arc::make_mut(&mut self.lifted_policies);

        // A transaction can delete a policy and create it again. Only its outcome counts.
        lifted.latest.take_if(|(latest, _)| *latest != zxid);
        let (_, before) = lifted.latest.get_or_insert((zxid, before));

        let old = before.get(Kind::History, name);
        let new = policies.get(Kind::History, name);
        if old.map(effect) == new.map(effect) {
            return;
        }

        let removed = old.filter(|policy| is_hiding(policy));
        let exception = new.filter(|policy| !is_hiding(policy));
        for policy in removed.into_iter().chain(exception) {
            let entry =
                LiftedPolicy { zxid, pattern: policy.pattern.clone(), before: before.clone() };
            lifted.newest_first.push_front(Arc::new(entry));
        }

        if let Some(newest_evicted) = lifted.newest_first.get(LIFTED_POLICIES_MAX) {
            lifted.evicted = newest_evicted.zxid;
            lifted.newest_first.truncate(LIFTED_POLICIES_MAX);
        }
    }
}
