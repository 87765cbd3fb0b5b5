use std::collections::BTreeMap;

use serde_json::Value;

use super::checks::CheckedService;
use super::health::Health;
use super::instance::Instance;

/// Who determines the status of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusSource {
    /// The provider itself.
    Program,
    /// The instance's health checks.
    Checks,
    /// An operator, through an override, a drain or a rule.
    Operator,
}

/// An instance as clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveInstance {
    /// The registered values with operator overrides applied, and the status adjusted for health
    /// checks.
    pub instance: Instance,
    /// Who determines the status.
    pub status_by: StatusSource,
    /// The Consul-specific fields, with the current status of each check. `None` if the instance
    /// has none.
    pub checked: Option<CheckedService>,
}

/// The JSON pointers to the status in a registration's data, in the native layout, in Spring
/// Cloud's and in plain Curator's.
const STATUS_POINTERS: [&str; 3] = ["/status", "/payload/metadata/instance_status", "/enabled"];

/// Computes the instance that clients see.
///
/// `registered` is the instance stored in the znode `name`, with operator overrides already
/// applied. `hidden` contains the provider's original values for the overridden fields, keyed by
/// JSON pointer. `health` is whether the provider is alive.
///
/// An operator can take a healthy instance out of service, but cannot make a failing check pass.
pub fn effective(
    name: &str,
    registered: Instance,
    hidden: &BTreeMap<String, Value>,
    health: Health,
) -> EffectiveInstance {
    let is_overridden = STATUS_POINTERS.iter().any(|status| hidden.contains_key(*status));
    let source = if is_overridden { StatusSource::Operator } else { StatusSource::Program };
    let mut instance = registered;
    let mut status_by = source;

    let mut checked = CheckedService::from_metadata(&instance.metadata);
    if let Some(checked) = &mut checked {
        // If an operator has overridden the status, the provider's original is in `hidden`.
        let hidden = hidden.get("/status").and_then(Value::as_str);
        let stored = hidden.unwrap_or(&instance.status).to_owned();
        let registered_status = checked.recover_registered_status(name, &stored);
        let declared = if is_overridden { instance.status.as_str() } else { registered_status };

        let status = checked.status(declared);
        if status != declared {
            status_by = StatusSource::Checks;
        }
        instance.status = status.to_owned();
        checked.apply_health(health);
    }

    EffectiveInstance { instance, status_by, checked }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::registry::{CheckStatus, HealthCheck};

    const CRITICAL: CheckStatus = CheckStatus::Critical;

    fn check(status: CheckStatus, has_ttl: bool) -> HealthCheck {
        let ttl_ms = has_ttl.then_some(1);
        let probe = (!has_ttl).then(|| "tcp://10.0.0.7:80".to_owned());
        HealthCheck { id: "a".to_owned(), status, ttl_ms, probe, ..HealthCheck::default() }
    }

    /// Returns the status that clients see, and who determines it. `overridden` is the status set
    /// by an operator.
    fn effective_status(
        name: &str,
        stored: &str,
        overridden: Option<&str>,
        check: Option<&HealthCheck>,
    ) -> (String, StatusSource) {
        let mut registered = Instance::new("roost", "h", 80).unwrap();
        overridden.unwrap_or(stored).clone_into(&mut registered.status);
        if let Some(check) = check {
            let checks = vec![check.clone()];
            CheckedService { checks, ..CheckedService::default() }.store(&mut registered.metadata);
        }

        let hidden =
            overridden.map(|_| ("/status".to_owned(), json!(stored))).into_iter().collect();
        let shown = effective(name, registered, &hidden, Health::Healthy);
        (shown.instance.status, shown.status_by)
    }

    #[test]
    fn status_combines_provider_checks_and_operator() {
        use StatusSource::{Checks, Operator, Program};
        let failing = check(CRITICAL, true);
        let pending = HealthCheck { pending: true, ..check(CRITICAL, true) };
        let passing = check(CheckStatus::Passing, true);
        let probe = check(CRITICAL, false);

        for (stored, overridden, check, expected) in [
            ("up", None, None, ("up", Program)),
            ("starting", None, None, ("starting", Program)),
            ("starting", Some("up"), None, ("up", Operator)),
            ("up", None, Some(&passing), ("up", Program)),
            ("up", None, Some(&failing), ("out_of_service", Checks)),
            ("up", None, Some(&pending), ("starting", Checks)),
            // A failing probe affects the instance's health, not its status.
            ("up", None, Some(&probe), ("up", Program)),
            ("up", Some("draining"), Some(&failing), ("draining", Operator)),
            ("up", Some("out_of_service"), Some(&passing), ("out_of_service", Operator)),
            // An operator cannot make a failing check pass.
            ("up", Some("up"), Some(&failing), ("out_of_service", Checks)),
        ] {
            let expected = (expected.0.to_owned(), expected.1);
            assert_eq!(
                effective_status("a@h", stored, overridden, check),
                expected,
                "{stored} {overridden:?} {check:?}"
            );
        }
    }

    #[test]
    fn status_stored_by_earlier_versions_is_not_the_providers_own() {
        let failing = check(CRITICAL, true);
        let passing = check(CheckStatus::Passing, true);
        let status = |name, stored, check| effective_status(name, stored, None, Some(check)).0;
        assert_eq!(status("a@h", "out_of_service", &passing), "up");
        assert_eq!(status("a@h", "starting", &passing), "up");
        assert_eq!(
            status("a@h", "starting", &failing),
            "starting",
            "the instance has never been healthy"
        );

        let name = "10.0.0.7#80#DEFAULT#G@persistent";
        let probe = check(CRITICAL, false);
        assert_eq!(status(name, "out_of_service", &probe), "out_of_service", "it is disabled");
        assert_eq!(status(name, "starting", &probe), "starting");
    }

    #[test]
    fn dead_provider_fails_all_checks() {
        let mut registered = Instance::new("roost", "h", 80).unwrap();
        let checks = vec![check(CheckStatus::Passing, true), check(CheckStatus::Passing, false)];
        CheckedService { checks, ..CheckedService::default() }.store(&mut registered.metadata);

        for (health, expected) in [
            (Health::Healthy, [CheckStatus::Passing, CheckStatus::Passing]),
            (Health::Unhealthy, [CRITICAL, CheckStatus::Passing]),
            (Health::Gone, [CRITICAL, CRITICAL]),
        ] {
            let shown = effective("a@h", registered.clone(), &BTreeMap::new(), health);
            let checks = shown.checked.unwrap().checks;
            assert_eq!([checks[0].status, checks[1].status], expected);
        }
    }
}
