//! What the results of an instance's checks mean for its health, and how the API reports them.
//!
//! If an instance has a TTL check, a failure is stored in its registration and changes its status,
//! but leaves no health record. Whatever reports health to users must therefore consult both.

use serde::{Deserialize, Serialize};

use super::checks::{CheckStatus, CheckedService, HealthCheck};
use super::health::Health;

/// A health check of an instance, with its latest result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct InstanceCheck {
    /// The check ID.
    pub id: String,
    /// The name of the check.
    pub name: String,
    /// `ttl`, `http`, `tcp` or `grpc`. Empty for a check that neither expires nor is run by roost.
    pub kind: String,
    /// `passing`, `warning` or `critical`.
    pub status: String,
    /// Whether the check is critical only because it has no result yet.
    pub pending: bool,
    /// The output that accompanied the status.
    pub output: String,
    /// The notes in the check's definition.
    pub notes: String,
}

impl HealthCheck {
    /// Returns whether the check has failed. A new check is critical too, but only because it has
    /// no result yet.
    fn has_failed(&self) -> bool {
        let has_failed_probe = self.probe.is_some() && self.failing_since_ms.is_some();
        self.status == CheckStatus::Critical && (!self.pending || has_failed_probe)
    }

    fn into_result(self) -> InstanceCheck {
        let scheme = self.probe.as_deref().and_then(|probe| probe.split_once("://"));
        let kind = match scheme {
            Some((scheme, _)) => scheme,
            None if self.ttl_ms.is_some() => "ttl",
            None => "",
        };

        InstanceCheck {
            kind: kind.to_owned(),
            status: self.status.name().to_owned(),
            pending: self.status == CheckStatus::Critical && !self.has_failed(),
            id: self.id,
            name: self.name,
            output: self.output,
            notes: self.notes,
        }
    }
}

impl CheckedService {
    /// Returns whether the latest result of any check is a failure.
    pub fn has_failed_check(&self) -> bool {
        self.checks.iter().any(HealthCheck::has_failed)
    }

    /// Returns the health to report for an instance whose health record says `recorded`.
    pub fn reported_health(&self, recorded: Health) -> Health {
        if self.has_failed_check() { recorded.max(Health::Unhealthy) } else { recorded }
    }

    /// Returns the current result of each check of an instance whose health record says `recorded`.
    pub fn into_results(mut self, recorded: Health) -> Vec<InstanceCheck> {
        self.apply_health(recorded);
        self.checks.into_iter().map(HealthCheck::into_result).collect()
    }
}
