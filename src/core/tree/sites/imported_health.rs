//! Writes the health records of imported instances.
//!
//! They are the same records that local instances have, so every protocol applies its usual rules.
//! Only their source differs: this site never probes an imported instance.

use crate::registry::{Absence, Health, HealthRecord};
use crate::tree::Tree;
use crate::types::{Feature, ReportedHealth, ZnodePath, Zxid};

impl Tree {
    /// Returns what the instance's own site knows about the instance at `path`. For a copy, this
    /// disregards whether it is stale.
    pub fn reported_health(&self, path: &ZnodePath) -> ReportedHealth {
        let record = self.get(path.as_str()).and_then(|znode| self.finding(path, znode.czxid));

        match record.unwrap_or_default().0 {
            HealthRecord { absence: Some(Absence::Refused), .. } => ReportedHealth::Refused,
            HealthRecord { absence: Some(Absence::Silent), .. } => ReportedHealth::Silent,
            HealthRecord { unhealthy: true, .. } => ReportedHealth::Unhealthy,
            HealthRecord { suspect: true, .. } => ReportedHealth::Suspect,
            _ => ReportedHealth::Healthy,
        }
    }

    /// Iterates over the failover instances that are suspect. Takes O(health records).
    pub fn suspect_failover_instances(&self) -> impl Iterator<Item = ZnodePath> {
        let suspect = self.instances_matching(|record| record.health() == Health::Suspect);
        let is_imported =
            |path: &ZnodePath| self.get(path.as_str()).is_some_and(|znode| znode.site().is_some());
        suspect.map(|(path, _)| path).filter(is_imported)
    }

    /// See [`ImportChange::SetHealth`](crate::types::ImportChange::SetHealth).
    pub(in crate::tree) fn import_health(
        &mut self,
        site: &str,
        path: &ZnodePath,
        health: ReportedHealth,
    ) {
        let Some(czxid) = self.imported_czxid(site, path) else { return };

        let current = self.finding_or_default(path, czxid);
        let record = HealthRecord {
            suspect: health == ReportedHealth::Suspect,
            unhealthy: health == ReportedHealth::Unhealthy,
            ..current
        };
        if record != current {
            self.write_health_record(path, record);
        }

        let absence = match health {
            ReportedHealth::Refused => Absence::Refused,
            ReportedHealth::Silent => Absence::Silent,
            _ => Absence::Back,
        };
        self.record_absence(path, czxid, absence);
    }

    /// See [`ImportChange::SetStale`](crate::types::ImportChange::SetStale).
    pub(in crate::tree) fn set_stale(&mut self, site: &str, path: &ZnodePath, stale: bool) {
        let Some(czxid) = self.imported_czxid(site, path) else { return };

        let current = self.finding_or_default(path, czxid);
        if current.stale != stale {
            self.write_health_record(path, HealthRecord { stale, ..current });
        }
    }

    /// Returns the zxid that created the znode at `path`, if `site` may record its health.
    fn imported_czxid(&self, site: &str, path: &ZnodePath) -> Option<Zxid> {
        let znode = self.get(path.as_str()).filter(|_| self.has(Feature::SiteHealth))?;
        (znode.site() == Some(site)).then_some(znode.czxid)
    }
}
