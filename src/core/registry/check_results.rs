//! What the results of an instance's checks mean for its health.
//!
//! If an instance has a TTL check, a failure is stored in its registration and changes its status,
//! but leaves no health record. Whatever reports health to users must therefore consult both.

use super::checks::{CheckStatus, CheckedService, HealthCheck};
use super::health::Health;

impl HealthCheck {
    /// Returns whether the check has failed. A new check is critical too, but only because it has
    /// no result yet.
    pub(crate) fn has_failed(&self) -> bool {
        let has_failed_probe = self.probe.is_some() && self.failing_since_ms.is_some();
        self.status == CheckStatus::Critical && (!self.pending || has_failed_probe)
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
    pub fn into_results(mut self, recorded: Health) -> impl Iterator<Item = HealthCheck> {
        self.apply_health(recorded);
        self.checks.into_iter()
    }
}
