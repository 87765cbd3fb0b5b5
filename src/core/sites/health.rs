//! Carries the health of an instance from its own site to its copies and failover instances.

use serde_json::Value;

use super::failover::ServiceId;
use super::planner::SiteChange;
use super::records::copy_namespace;
use super::serving::children;
use super::topology::Topology;
use crate::registry::{CheckedService, Health, HealthCheck, STATUS_DEFAULT};
use crate::tree::Tree;
use crate::types::{Data, Feature, ImportChange, ReportedHealth, ZnodePath};

impl From<ReportedHealth> for Health {
    fn from(reported: ReportedHealth) -> Health {
        match reported {
            ReportedHealth::Healthy => Health::Healthy,
            ReportedHealth::Suspect => Health::Suspect,
            ReportedHealth::Unhealthy => Health::Unhealthy,
            ReportedHealth::Refused | ReportedHealth::Silent => Health::Gone,
        }
    }
}

/// Returns the change that gives the imported znode at `path` its `health`, unless it has it. The
/// change must directly follow the one that writes the znode, so that both take effect together.
pub(super) fn health_change(
    tree: &Tree,
    path: &ZnodePath,
    health: ReportedHealth,
) -> Option<ImportChange> {
    let is_needed = tree.has(Feature::SiteHealth) && tree.reported_health(path) != health;
    is_needed.then(|| ImportChange::SetHealth { path: path.clone(), health })
}

/// Returns the changes that mark the copies of `service` as stale while their site does not
/// respond, and as current otherwise.
pub(super) fn staleness_changes(
    tree: &Tree,
    topology: &Topology,
    (namespace, name): &ServiceId,
) -> Vec<SiteChange> {
    let mut changes = Vec::new();

    for site in &topology.remote {
        let is_stale = site.has_stale_copies;
        let lists = tree.services().lists(&copy_namespace(namespace, &site.name), name).iter();

        for (path, znode) in lists.flat_map(|list| children(tree, list)) {
            let record = tree.finding(path, znode.stat().czxid);
            if !znode.is_imported_folder() && record.is_some_and(|(it, _)| it.stale) != is_stale {
                let change = ImportChange::SetStale { path: path.clone(), is_stale };
                changes.push(SiteChange { site: site.name.clone(), change });
            }
        }
    }

    changes
}

/// Removes the definitions of the health checks from a registration, and also their results unless
/// `keeps_results` is set. Only this site runs the checks, and their URLs, headers and output can
/// contain secrets.
pub(super) fn redact_checks(
    path: &ZnodePath,
    data: Option<Data>,
    keeps_results: bool,
) -> Option<Data> {
    let redact = |data: &Data| {
        let mut json: Value = serde_json::from_slice(data).ok()?;
        let (mut service, _) = CheckedService::from_registered_json(path.name(), &json)?;
        service.checks = service.checks.iter().filter(|_| keeps_results).map(result_of).collect();
        service.replace_in(&mut json, STATUS_DEFAULT)?;
        Some(Data::new(json.to_string().as_bytes()))
    };

    let candidate = data.as_ref().filter(|_| CheckedService::is_candidate_name(path.name()));
    candidate.and_then(redact).or(data)
}

/// Reduces a check to its name, its kind and its status.
fn result_of(check: &HealthCheck) -> HealthCheck {
    let probe = check.probe.as_deref().and_then(|probe| probe.split_once("://"));
    HealthCheck {
        id: check.id.clone(),
        name: check.name.clone(),
        ttl_ms: check.ttl_ms,
        probe: probe.map(|(scheme, _)| format!("{scheme}://")),
        status: check.status,
        pending: check.pending,
        ..HealthCheck::default()
    }
}
