//! Finds the instances that a write would take away from consumers, by making it on a copy of the
//! tree.
//!
//! A write can do that indirectly, for example by changing a Dubbo rule or by bringing back an
//! override, so comparing the outcome is more reliable than inspecting the write.

use std::collections::BTreeSet;

use roost_cluster::blocking::work_on;
use roost_cluster::node::on_behalf;
use roost_core::identity::{permits, superuser};
use roost_core::overrides;
use roost_core::policy::{self, Kind};
use roost_core::sites::FailoverForecast;
use roost_core::tree::Tree;
use roost_core::types::{Acl, AclId, Op, Perms, SessionId, Txn, ZnodePath};

use super::harm::{Impact, export_harm, instances_below, visible_impact, visible_impact_after};
use crate::services::discovery::{Selection, ServiceView};

/// The maximum number of times that the overrides are planned. One plan has a limited size, so the
/// effects of a broad override can take several.
const PLANS_MAX: usize = 16;

/// The states before and after some writes, each with all overrides applied.
pub(crate) struct Simulation {
    pub(crate) before: Tree,
    pub(crate) after: Tree,
}

impl Simulation {
    /// Applies `ops` to a copy of `tree`, as a client with `authority`. An op that fails has no
    /// effect.
    pub(crate) fn run(tree: &Tree, authority: &[AclId], ops: Vec<Op>) -> Simulation {
        // Effects that the leader has yet to write are not caused by `ops`.
        let mut before = tree.clone();
        apply_overrides(&mut before);

        let mut after = before.clone();
        apply_all(&mut after, authority, ops);
        apply_overrides(&mut after);
        Simulation { before, after }
    }

    /// Applies `ops`, which store policies, without writing the effects of overrides. That is
    /// cheap, and enough for [`Simulation::impact`].
    pub(crate) fn with_policies(tree: &Tree, ops: Vec<Op>) -> Simulation {
        let mut after = tree.clone();
        apply_all(&mut after, &[superuser()], ops);
        Simulation { before: tree.clone(), after }
    }

    /// Returns the impact of losing the `lost` registrations, and whatever else the changed
    /// policies take away from the consumers in this site and in linked ones.
    pub(crate) fn impact(&self, authority: &[AclId], mut lost: Vec<ZnodePath>) -> Impact {
        let Simulation { before, after } = self;
        let changed = after.changed_since(before).into_iter().flatten();
        let kinds: Vec<Kind> =
            changed.filter_map(|path| Some(policy::parse_path(path.as_str())?.0)).collect();

        let mut exports = Vec::new();
        if let Some(forecast) = FailoverForecast::new(before, after) {
            let work = before.znode_count();
            if kinds.contains(&Kind::Failover) || kinds.contains(&Kind::Admission) {
                lost.extend(work_on(work, || forecast.lost_failover_instances()));
            }
            if kinds.contains(&Kind::Export) {
                exports = work_on(work, || forecast.lost_exports());
            }
        }

        let mut impact = visible_impact_after(before, after, authority, &lost);
        impact
            .harmed
            .extend(exports.into_iter().filter_map(|it| export_harm(before, authority, it)));
        impact
    }

    /// Returns the registrations that would stop receiving traffic, or that some of their readers
    /// could no longer read.
    pub(crate) fn lost_instances(&self) -> Vec<ZnodePath> {
        let Simulation { before, after } = self;
        let mut changed: Vec<ZnodePath> =
            after.changed_since(before).into_iter().flatten().cloned().collect();

        let mut lost = Vec::new();
        for path in changed.iter().filter(|path| self.loses_readers(path)) {
            // An ACL is not inherited, so it only matters on an instance or on its list.
            let is_affected = |instance: &ZnodePath| {
                instance == path || instance.parent_str() == Some(path.as_str())
            };
            lost.extend(instances_below(before, path).into_iter().filter(is_affected));
        }

        // Layouts determine what is an instance, so changing them can affect any service.
        if before.layouts() != after.layouts() {
            changed = instances_below(before, &ZnodePath::root());
        }

        let mut services = BTreeSet::new();
        for parent in changed.iter().filter_map(|path| path.parent_str()) {
            if let Some(list) = before.layouts().list_at(parent) {
                services.insert((list.namespace.to_owned(), list.service.to_string()));
            }
        }

        for (namespace, service) in &services {
            let still_serving = serving_registrations(after, namespace, service);
            let serving = serving_registrations(before, namespace, service);
            lost.extend(serving.difference(&still_serving).cloned());
        }
        lost
    }

    /// Returns whether the new ACL of `path` denies reading to someone whom the old one allowed it.
    fn loses_readers(&self, path: &ZnodePath) -> bool {
        let old = self.before.get(path.as_str());
        let Some((old, new)) = old.zip(self.after.get(path.as_str())) else { return false };

        let readers = |acl: &[Acl]| -> Vec<AclId> {
            let rules = acl.iter().filter(|rule| rule.perms.allows(Perms::READ));
            rules.map(|rule| rule.id.clone()).collect()
        };
        let is_public = |acl: &[Acl]| permits(acl, &[], Perms::READ);

        let remaining = readers(new.acl());
        let drops_reader = readers(old.acl()).iter().any(|id| !remaining.contains(id));
        !is_public(new.acl()) && (is_public(old.acl()) || drops_reader)
    }
}

/// Returns the impact of deleting the subtree at `path`, with its registrations and its policies.
pub(crate) fn deletion_impact(tree: &Tree, authority: &[AclId], path: &ZnodePath) -> Impact {
    let mut lost = instances_below(tree, path);
    let mut impact = visible_impact(tree, authority, &lost);

    let policies = tree.subtree(path.as_str()).map(|(path, _)| path).filter(|path| {
        policy::parse_path(path.as_str()).is_some()
            && tree.readable(path.as_str(), authority).is_ok()
    });
    let ops: Vec<Op> =
        policies.map(|path| Op::Delete { path: path.clone(), version: None }).collect();

    if !ops.is_empty() {
        let simulation = Simulation::run(tree, authority, ops);
        lost.extend(simulation.lost_instances());
        impact.harmed = simulation.impact(authority, lost).harmed;
    }
    impact
}

fn apply_all(tree: &mut Tree, authority: &[AclId], ops: Vec<Op>) {
    for op in ops {
        tree.apply(tree.time(), &Txn::new(SessionId::NONE, authority.to_vec(), op));
    }
}

/// Makes the writes with which the leader would bring `tree` in line with its overrides.
fn apply_overrides(tree: &mut Tree) {
    for _ in 0..PLANS_MAX {
        let ops = overrides::plan(tree);
        if ops.is_empty() {
            return;
        }
        apply_all(tree, &[superuser()], ops);
    }
}

/// Returns the registrations of the instances of a service that receive traffic.
fn serving_registrations(tree: &Tree, namespace: &str, service: &str) -> BTreeSet<ZnodePath> {
    let authority = [on_behalf()];
    let mut paths = BTreeSet::new();
    let Ok(view) = ServiceView::new(tree, &authority, Selection::new(namespace, service)) else {
        return paths;
    };

    for (main, others) in view.instances().all {
        if main.instance.wants_traffic() {
            paths.insert(main.path.clone());
            paths.extend(others.iter().map(|other| other.path.clone()));
        }
    }
    paths
}
