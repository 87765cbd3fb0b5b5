use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use super::checks::CheckedService;
use super::instance::Instance;
use crate::types::{PathError, ZnodePath, escape_name, table};

/// The root znode of the instances' health records. It has a folder per instance list, with one
/// record per instance. Only the tree writes there.
pub const HEALTH: &str = "/roost/health";

table! {
    /// The health of an instance as the registry observes it, independent of the status that the
    /// instance reports.
    #[derive(
        Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize,
    )]
    #[serde(rename_all = "lowercase")]
    pub enum Health {
        /// The instance has no known problem.
        #[default]
        Healthy = "healthy",
        /// The instance's session is unresponsive, but is held by removal protection.
        Suspect = "suspect",
        /// The instance is failing the registry's probes.
        Unhealthy = "unhealthy",
        /// The instance's provider is dead (see [`Absence`]), so lists omit it. It is reported as
        /// `unhealthy`, because older clients know no other name for it.
        Gone = "unhealthy",
    }

    /// Returns the name of the health state, as used in the API.
    pub fn name(self) -> &'static str;
}

impl Health {
    /// Returns whether the instance has no known problem.
    pub fn is_healthy(&self) -> bool {
        *self == Health::Healthy
    }
}

/// Removes dead and unhealthy instances from `instances`.
///
/// If all remaining instances are unhealthy, they are kept, because the likely cause is that the
/// registry cannot reach them.
pub fn retain_callable<T>(instances: &mut Vec<T>, health: impl Fn(&T) -> Health) {
    instances.retain(|instance| health(instance) != Health::Gone);

    let is_passing = |instance: &T| health(instance) != Health::Unhealthy;
    if instances.iter().any(is_passing) {
        instances.retain(is_passing);
    }
}

table! {
    /// Whether an instance's provider is dead, and how that was detected.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum Absence {
        /// The provider's port used to accept connections and now refuses them.
        Refused = Some("its port refuses connections"),
        /// The provider did not report in time.
        Silent = Some("it sent no heartbeat in time"),
        /// The provider was considered dead, but has come back.
        Back = None,
    }

    /// Returns a human-readable reason why the provider is considered dead, or `None` if it has
    /// come back.
    pub fn reason(self) -> Option<&'static str>;
}

/// The health record of an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthRecord {
    /// The zxid that created the registration. The record does not apply to a later registration at
    /// the same path.
    pub czxid: u64,
    /// Whether the instance is failing the registry's probes.
    #[serde(default)]
    pub unhealthy: bool,
    /// The zxid that last changed `unhealthy`. Unlike the record's modification zxid, it is not
    /// affected by changes to the other fields. Absent before feature level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probed: Option<u64>,
    /// Whether the instance's session is unresponsive and held by removal protection.
    #[serde(default)]
    pub suspect: bool,
    /// Whether the instance is a copy from a site that has stopped responding.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
    /// Whether the provider is dead. `None` if it has never been.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absence: Option<Absence>,
    /// When the provider died or came back, in ms on the cluster clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
}

impl HealthRecord {
    /// Returns the instance's health. A probe result takes precedence over missed heartbeats.
    pub fn health(self) -> Health {
        match self {
            HealthRecord { absence: Some(Absence::Refused | Absence::Silent), .. } => Health::Gone,
            HealthRecord { unhealthy: true, .. } => Health::Unhealthy,
            HealthRecord { suspect: true, .. } | HealthRecord { stale: true, .. } => {
                Health::Suspect
            }
            _ => Health::Healthy,
        }
    }

    /// Returns a copy of the record with `absence` recorded at `cluster_ms`. `Back` is ignored
    /// unless the provider is currently dead.
    pub fn with_absence(self, absence: Absence, cluster_ms: u64) -> HealthRecord {
        let was_gone = self.health() == Health::Gone;
        if absence == Absence::Back && !was_gone {
            return self;
        }

        let is_still_gone = was_gone && absence != Absence::Back;
        let since_ms = self.since_ms.filter(|_| is_still_gone).or(Some(cluster_ms));
        HealthRecord { absence: Some(absence), since_ms, ..self }
    }

    /// Returns when the provider died, in ms on the cluster clock, or `None` if it is not dead.
    pub fn gone_since_ms(self) -> Option<u64> {
        self.since_ms.filter(|_| self.health() == Health::Gone)
    }

    /// Returns whether a new process may have replaced this provider as of `cluster_ms`.
    ///
    /// A restarted process listens on its port before it registers. If it does not register within
    /// the session timeout (`timeout_ms`), and the session is still sending heartbeats, the
    /// original process was never dead.
    pub fn may_have_successor(self, cluster_ms: u64, timeout_ms: u32) -> bool {
        match self.absence {
            None => false,
            Some(Absence::Refused | Absence::Silent) => true,
            Some(Absence::Back) => {
                let until_ms = self.since_ms.map(|ms| ms.saturating_add(timeout_ms.into()));
                until_ms.is_some_and(|until_ms| cluster_ms < until_ms)
            }
        }
    }
}

/// Returns the parent znode of the health records for `list`. Fails if the path would be too long.
pub fn health_folder_path(list: &str) -> Result<ZnodePath, PathError> {
    ZnodePath::parse(&format!("{HEALTH}/{}", escape_name(list)))
}

/// Returns the path of the health record for `instance`. Fails if the path would be too long, or if
/// `instance` is the root.
pub fn health_record_path(instance: &ZnodePath) -> Result<ZnodePath, PathError> {
    health_folder_path(instance.parent_str().unwrap_or_default())?.child(instance.name())
}

/// Returns whether `path` is under [`HEALTH`].
pub fn is_health_path(path: &str) -> bool {
    path.strip_prefix(HEALTH).is_some_and(|rest| rest.starts_with('/'))
}

/// Maps the path of a health record to its instance, or the path of a health folder to its list.
/// Returns `None` for any other path.
pub fn health_record_target(path: &str) -> Option<ZnodePath> {
    let rest = path.strip_prefix(HEALTH)?.strip_prefix('/')?;
    let (list, name) = match rest.split_once('/') {
        Some((list, name)) => (list, Some(name)),
        None => (rest, None),
    };

    let list = ZnodePath::parse(&percent_decode_str(list).decode_utf8().ok()?).ok()?;
    match name {
        Some(name) => list.child(name).ok(),
        None => Some(list),
    }
}

/// Describes an instance that stays registered after its provider stops sending heartbeats. Other
/// instances are removed with their session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Whether the provider must report within its session timeout.
    pub reports: bool,
    /// Whether the instance no longer receives traffic, because its provider is dead or a check is
    /// failing.
    pub is_critical: bool,
    /// When the instance will be removed, in ms on the cluster clock. `None` if no removal is
    /// scheduled.
    pub removed_at_ms: Option<u64>,
}

impl Retention {
    /// Derives the retention from the data of a registration in the native layout. `gone_since_ms`
    /// is when its provider died, if it is dead.
    ///
    /// Returns `None` if the instance is removed with its session.
    pub fn from_data(data: &[u8], gone_since_ms: Option<u64>) -> Option<Retention> {
        let instance: Instance = serde_json::from_slice(data).ok()?;

        if let Some(service) = CheckedService::from_metadata(&instance.metadata) {
            return Some(Retention {
                reports: service.has_ttl(),
                is_critical: gone_since_ms.is_some() || service.is_failing(),
                removed_at_ms: service.removed_at_ms(gone_since_ms),
            });
        }

        let after_ms = instance.removed_after_ms?;
        Some(Retention {
            reports: true,
            is_critical: gone_since_ms.is_some(),
            removed_at_ms: gone_since_ms.map(|since_ms| since_ms.saturating_add(after_ms)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_record_paths_are_grouped_by_list_and_map_back_to_their_instance() {
        for (instance, record) in [
            ("/services/web/providers/a", "/roost/health/%2Fservices%2Fweb%2Fproviders/a"),
            (
                "/dubbo/org%2FX/providers/d%3A",
                "/roost/health/%2Fdubbo%2Forg%252FX%2Fproviders/d%3A",
            ),
            ("/10.0.0.1:80", "/roost/health/%2F/10.0.0.1:80"),
        ] {
            let instance = ZnodePath::parse(instance).unwrap();
            assert_eq!(health_record_path(&instance).unwrap().as_str(), record);
            assert_eq!(health_record_target(record), Some(instance));
            assert!(is_health_path(record));
        }

        assert_eq!(health_record_target("/roost/health/%2Fa").unwrap().as_str(), "/a");
        for other in [HEALTH, "/roost/health/a", "/roost/healthx/%2Fa/b", "/a/b", "/"] {
            assert_eq!(health_record_target(other), None, "{other}");
        }
        assert!(!is_health_path(HEALTH) && !is_health_path("/roost/healthx/a"));
        assert!(
            health_record_path(&ZnodePath::parse(&format!("/{}/a", "x".repeat(4_090))).unwrap())
                .is_err()
        );
    }

    #[test]
    fn probe_result_takes_precedence_over_missed_heartbeats() {
        let record = |unhealthy, suspect| HealthRecord {
            czxid: 7,
            unhealthy,
            suspect,
            ..HealthRecord::default()
        };
        for (finding, expected) in [
            (record(false, false), Health::Healthy),
            (record(false, true), Health::Suspect),
            (record(true, false), Health::Unhealthy),
            (record(true, true), Health::Unhealthy),
        ] {
            assert_eq!(finding.health(), expected);
            assert_eq!(HealthRecord::read(&finding.to_data()), Some(finding));
        }

        assert_eq!(HealthRecord::read(br#"{"czxid":7}"#), Some(record(false, false)));
        assert!(HealthRecord::read(b"{}").is_none() && HealthRecord::read(b"7").is_none());

        let gone = HealthRecord {
            absence: Some(Absence::Silent),
            since_ms: Some(5),
            ..record(true, true)
        };
        assert_eq!(
            (gone.health(), HealthRecord::read(&gone.to_data())),
            (Health::Gone, Some(gone))
        );
        // Unset fields are omitted, so that nodes running earlier versions write the same bytes.
        assert!(!String::from_utf8(record(true, true).to_data()).unwrap().contains("since"));
    }

    #[test]
    fn instance_is_retained_for_removed_after_ms() {
        assert_eq!(Retention::from_data(br#"{"host":"h","port":80}"#, Some(7)), None);

        let data = br#"{"host":"h","port":80,"removed_after_ms":15000}"#;
        let stay = Retention { reports: true, is_critical: false, removed_at_ms: None };
        assert_eq!(Retention::from_data(data, None), Some(stay));
        let gone = Retention { is_critical: true, removed_at_ms: Some(15_007), ..stay };
        assert_eq!(Retention::from_data(data, Some(7)), Some(gone));
    }

    #[test]
    fn consul_checks_stored_by_earlier_versions_keep_their_retention() {
        let stored = |check: &str| {
            let service = format!(r#"{{"id":"web","node":"10.0.0.7","checks":[{check}]}}"#);
            let metadata = serde_json::json!({ "consul.service": service });
            serde_json::json!({"host": "h", "port": 80, "metadata": metadata}).to_string()
        };

        let ttl =
            stored(r#"{"id":"a","ttl_ms":9000,"deregister_after_ms":60000,"status":"passing"}"#);
        let alive = Retention { reports: true, is_critical: false, removed_at_ms: None };
        assert_eq!(Retention::from_data(ttl.as_bytes(), None), Some(alive));
        let gone = Retention { is_critical: true, removed_at_ms: Some(60_005), ..alive };
        assert_eq!(Retention::from_data(ttl.as_bytes(), Some(5)), Some(gone));

        let probe = stored(
            r#"{"id":"a","probe":"tcp://10.0.0.7:80","deregister_after_ms":60000,"status":"critical","failing_since_ms":9}"#,
        );
        let failing = Retention { reports: false, is_critical: true, removed_at_ms: Some(60_009) };
        assert_eq!(Retention::from_data(probe.as_bytes(), None), Some(failing));
    }
}
