//! Leaves out of a restore what the admission policies would not let its caller create.

use std::collections::BTreeSet;

use roost_cluster::node::{DeletedZnode, trial_intent};
use roost_core::identity::address_identity;
use roost_core::policy::Kind;
use roost_core::tree::Tree;
use roost_core::types::Error;

use super::Restorer;
use super::plan::{RestorePlan, item_path};

impl Restorer<'_> {
    /// Removes and reports the missing items that a policy denies, and everything under them.
    pub(super) fn select_admitted(&mut self, tree: &Tree, plan: &mut RestorePlan) {
        if tree.policies().has_none(Kind::Admission) {
            return;
        }

        let mut denied = BTreeSet::new();
        for znode in &plan.creations {
            // Values are reverted together or not at all, so their transaction is checked instead.
            let item = item_path(&znode.path);
            if plan.updates.contains_key(&item) || is_within(&denied, znode) {
                continue;
            }

            // One line in the audit log is enough for a request.
            let is_trial = self.response.dry_run || !denied.is_empty();
            if let Err(error @ Error::Forbidden { .. }) = self.check_creation(tree, znode, is_trial)
            {
                self.fail(&item, &error.to_string());
                denied.insert(item.to_string());
            }
        }

        plan.creations.retain(|znode| !is_within(&denied, znode));
    }

    fn check_creation(
        &self,
        tree: &Tree,
        znode: &DeletedZnode,
        is_trial: bool,
    ) -> Result<(), Error> {
        let mut authority = self.caller.authority.clone();
        authority.extend(is_trial.then(trial_intent));

        // Rules about networks are meant for the provider, not for the machine of its operator.
        if let Some(source) = tree.session(znode.session).and_then(|session| session.source()) {
            authority.retain(|id| id.scheme != "ip");
            authority.push(address_identity(source));
        }

        let op = tree.create_op(&znode.path, znode.data.clone(), znode.mode);
        self.node.access().check_policies(&authority, &op)
    }
}

fn is_within(roots: &BTreeSet<String>, znode: &DeletedZnode) -> bool {
    znode.path.self_and_ancestors().any(|path| roots.contains(path))
}
