//! Decides who manages a policy. Whoever may remove a policy may also read it, without any grant on
//! its znode.

use crate::access::Right;
use crate::policy::{self, Kind, Pattern, Policy};
use crate::registry::native_directory;
use crate::tree::{PastValue, Tree};
use crate::types::AclId;

impl Tree {
    /// Returns whether a client's grants let it remove a policy of `kind` that has `pattern`.
    pub fn manages_policy(&self, authority: &[AclId], kind: Kind, pattern: &Pattern) -> bool {
        self.access().covers(authority, pattern, Right::for_policy(kind))
            || (kind == Kind::Overrides && self.steers_all_instances(authority, pattern))
    }

    /// Returns whether there is a policy at `path` that a client may remove.
    pub(in crate::tree) fn manages_policy_at(&self, authority: &[AclId], path: &str) -> bool {
        let Some((kind, name)) = policy::parse_path(path) else { return false };
        let stored = self.policies().get(kind, name);
        stored.is_some_and(|stored| self.manages_policy(authority, kind, &stored.pattern))
    }

    /// Returns whether `value`, which consists of `data`, is a former version of a policy that a
    /// client could have removed. Its name says nothing, because another team may have reused it.
    pub(super) fn manages_past_policy(
        &self,
        authority: &[AclId],
        value: PastValue<'_>,
        data: Option<&[u8]>,
    ) -> bool {
        let path = value.path.as_str();
        let Some((kind, _)) = policy::parse_path(path) else { return false };

        let Some(data) = data else {
            // The transaction created the policy, so undoing it removes the current one.
            return self.get(path).is_some_and(|znode| znode.czxid == value.zxid)
                && self.manages_policy_at(authority, path);
        };
        Policy::parse(kind, data)
            .is_ok_and(|former| self.manages_policy(authority, kind, &former.pattern))
    }

    /// Returns whether `pattern` names one service, and a client may steer all of its current
    /// instances. Such a client may remove the service's overrides, whether they were stored by
    /// name or by path.
    fn steers_all_instances(&self, authority: &[AclId], pattern: &Pattern) -> bool {
        let Some(services) = pattern.services() else { return false };
        let (Some(namespace), Some(name)) = (&services.namespace, &services.name) else {
            return false;
        };
        let native = native_directory(namespace, name, "providers").ok();

        let mut steers_any = false;
        for list in self.instance_lists_of(services).into_iter().chain(&native) {
            let Ok(children) = format!("{list}/*").parse::<Pattern>() else { return false };
            if self.access().covers(authority, &children, Right::Steer) {
                steers_any = true;
            } else if self.holds_instances(list) {
                return false;
            }
        }
        steers_any
    }
}
