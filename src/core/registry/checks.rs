//! The Consul-specific fields of an instance: tags, checks and IDs.
//!
//! They are stored as JSON in the metadata of a registration in roost's native layout, because
//! older versions preserve metadata.

use core::net::IpAddr;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::health::Health;
use super::instance::{Instance, STATUS_DEFAULT, WEIGHT_DEFAULT, is_protocol_specific_key};
use crate::types::{bare_host, escape_name, table};

/// The metadata key under which the JSON is stored. Consul does not allow dots in metadata keys, so
/// it cannot collide with a client's key.
pub(super) const CONSUL: &str = "consul.service";

/// The znode name suffix of an instance that a Nacos client registered as persistent.
pub const PERSISTENT: &str = "@persistent";

/// How the output of such an instance's check ends if its port has accepted a connection, and now
/// refuses them. A port that has always refused may use UDP, or be behind a firewall.
pub const PORT_HAS_CLOSED: &str = ", although the port was open before";

/// The session timeout of an instance without TTL checks, in ms.
const NO_TTL_SESSION_TIMEOUT_MS: u32 = 30_000;

/// The metadata key that holds the tags of any instance.
const TAGS: &str = "tags";

/// The status of an instance that has not become ready yet.
pub const STARTING: &str = "starting";
/// The status of an instance that its provider or an operator has taken out of rotation.
pub const OUT_OF_SERVICE: &str = "out_of_service";

/// The maximum length of a check's stored output, in bytes. Longer output is truncated.
const OUTPUT_BYTES_MAX: usize = 4 << 10;

table! {
    /// The status of a check, ordered from best to worst.
    #[derive(
        Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
    )]
    #[serde(rename_all = "lowercase")]
    pub enum CheckStatus {
        /// The instance is healthy.
        Passing = "passing",
        /// The instance works, but has a problem.
        Warning = "warning",
        /// The instance is failing, or there is no result yet.
        #[default]
        Critical = "critical",
    }

    /// Returns the name of the status, as used in Consul's API.
    pub fn name(self) -> &'static str;
}

impl CheckStatus {
    /// Looks up a status by name.
    pub fn parse(name: &str) -> Option<CheckStatus> {
        CheckStatus::ALL.into_iter().find(|status| status.name() == name)
    }
}

/// The definition and the latest result of a health check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthCheck {
    /// The check ID, unique among the checks of its Consul node.
    pub id: String,
    /// A human-readable name.
    pub name: String,
    /// Human-readable notes.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub notes: String,
    /// For a TTL check, the maximum time between the provider's reports, in ms.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u32>,
    /// The target that the registry probes: `tcp://…`, `http://…` or `grpc://…` with a port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probe: Option<String>,
    /// For a TLS probe, the server name and port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_server: Option<String>,
    /// Whether the probe skips certificate verification.
    #[serde(skip_serializing_if = "is_default")]
    pub tls_accepts_any: bool,
    /// For an HTTP probe, the URL as the client specified it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// For an HTTP probe, the remaining request options.
    #[serde(skip_serializing_if = "is_default")]
    pub request: CheckRequest,
    /// The interval between probes, in ms.
    #[serde(skip_serializing_if = "is_default")]
    pub interval_ms: u64,
    /// The probe timeout, in ms.
    #[serde(skip_serializing_if = "is_default")]
    pub timeout_ms: u64,
    /// The number of additional consecutive successes and failures, after the first, that are
    /// needed to change the status.
    #[serde(skip_serializing_if = "is_default")]
    pub more: (u64, u64),
    /// How long the check may stay critical before the instance is deregistered, in ms.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deregister_after_ms: Option<u64>,
    /// The last reported status.
    pub status: CheckStatus,
    /// The output that accompanied the last status.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub output: String,
    /// When the check became critical, in ms on the cluster clock. `None` if it is not critical or
    /// has no result yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing_since_ms: Option<u64>,
    /// Whether the instance is still starting: the provider has not reported yet, or no probe has
    /// succeeded yet.
    #[serde(skip_serializing_if = "is_default")]
    pub pending: bool,
}

/// The options of an HTTP check's request, apart from the URL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckRequest {
    /// The HTTP method. Empty means GET.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub method: String,
    /// The request headers.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, Vec<String>>,
    /// The request body.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub body: String,
    /// Whether a redirect is treated as the final response instead of being followed.
    #[serde(skip_serializing_if = "is_default")]
    pub stays: bool,
}

/// The result of a probe: `Ok(None)` if it passed, `Ok(Some(reason))` for a warning, and
/// `Err(reason)` for a failure.
pub type CheckResult = Result<Option<String>, String>;

impl HealthCheck {
    /// Initializes the state of a newly defined check at `cluster_ms`, inheriting the result of its
    /// `previous` definition if there is one.
    fn init_state(&mut self, previous: Option<&HealthCheck>, cluster_ms: u64) {
        self.pending = self.status == CheckStatus::Critical;
        if let Some(previous) = previous {
            self.status = previous.status;
            self.pending = previous.pending;
            self.output.clone_from(&previous.output);
            let is_same_kind = self.probe.is_some() == previous.probe.is_some();
            self.failing_since_ms = previous.failing_since_ms.filter(|_| is_same_kind);
        }

        if self.ttl_ms.is_some() && self.status == CheckStatus::Critical {
            // A TTL check counts as failing until its first report.
            self.failing_since_ms.get_or_insert(cluster_ms);
        }
    }

    /// Returns whether the check has neither a TTL nor a probe. Its status changes only when a
    /// client sets it in Consul's catalog.
    pub fn is_external(&self) -> bool {
        self.ttl_ms.is_none() && self.probe.is_none()
    }

    /// Truncates `output` to the stored length, at a character boundary.
    pub fn truncate_output(output: &str) -> &str {
        let mut end = output.len().min(OUTPUT_BYTES_MAX);
        while !output.is_char_boundary(end) {
            end -= 1;
        }
        &output[..end]
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The fields that only instances registered through the Consul API have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckedService {
    /// The service ID, unique within its Consul node.
    pub id: String,
    /// The address that the instance was registered from, or the name of its node in the catalog.
    /// Consul clients assume one agent per host, so IDs are only unique per host.
    pub node: String,
    /// The Consul tags.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// Additional addresses, keyed by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tagged_addresses: BTreeMap<String, (String, u16)>,
    /// Whether other clients may change the tags.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub enable_tag_override: bool,
    /// The weight to use while a check has the status `warning`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning_weight: Option<u32>,
    /// The instance's health checks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<HealthCheck>,
}

impl CheckedService {
    /// Parses the Consul fields from an instance's metadata. Returns `None` if the instance was not
    /// registered through the Consul API.
    pub fn from_metadata(metadata: &BTreeMap<String, String>) -> Option<CheckedService> {
        serde_json::from_slice(metadata.get(CONSUL)?.as_bytes()).ok()
    }

    /// Parses the data of a znode into the instance and its Consul fields.
    pub fn parse_data(data: &[u8]) -> Option<(Instance, CheckedService)> {
        let provider: Instance = serde_json::from_slice(data).ok()?;
        let service = CheckedService::from_metadata(&provider.metadata)?;
        Some((provider, service))
    }

    /// Writes the Consul fields into a registration's `metadata`. The tags are also stored under
    /// `tags`, where the other protocols look for them.
    pub fn store(&self, metadata: &mut BTreeMap<String, String>) {
        if !self.tags.is_empty() {
            metadata.entry(TAGS.to_owned()).or_insert_with(|| self.joined_tags());
        }

        let text = serde_json::to_string(self).expect("texts and numbers always encode");
        metadata.insert(CONSUL.to_owned(), text);
    }

    /// Returns the weight of an instance that has `weight` while all of its checks pass. During a
    /// warning it is lower, and a Consul weight of 1 stands for [`WEIGHT_DEFAULT`].
    pub fn current_weight(&self, weight: u32) -> u32 {
        if self.checks.iter().all(|check| check.status != CheckStatus::Warning) {
            return weight;
        }
        weight.min(self.warning_weight.unwrap_or(1).saturating_mul(WEIGHT_DEFAULT))
    }

    /// If `host` is an IP address, returns the instance's address in the other IP version: its
    /// tagged address `lan_ipv4` or `lan_ipv6`.
    pub fn other_lan_address(&self, host: &str) -> Option<IpAddr> {
        let parse = |host: &str| Some(bare_host(host).parse::<IpAddr>().ok()?.to_canonical());
        let is_ipv4 = parse(host)?.is_ipv4();

        let (other, _) =
            self.tagged_addresses.get(if is_ipv4 { "lan_ipv6" } else { "lan_ipv4" })?;
        parse(other).filter(|other| other.is_ipv4() != is_ipv4)
    }

    /// Returns the metadata that the client registered, without the keys that the registry added.
    pub fn client_metadata(&self, metadata: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let mut result = metadata.clone();
        result.retain(|key, _| !is_protocol_specific_key(key));
        if result.get(TAGS).is_some_and(|tags| self.is_generated_tags_value(tags)) {
            result.remove(TAGS);
        }
        result
    }

    fn joined_tags(&self) -> String {
        self.tags.join(",")
    }

    /// Returns whether the metadata value `tags` was written by [`CheckedService::store`], as
    /// opposed to the client or an override.
    fn is_generated_tags_value(&self, tags: &str) -> bool {
        // Version 0.3 omitted tags that contain commas.
        let legacy = self.tags.iter().filter(|tag| !tag.contains(',')).map(String::as_str);
        tags == self.joined_tags() || tags == legacy.collect::<Vec<_>>().join(",")
    }

    /// Returns the tags of an instance from any protocol. Tags registered through the Consul API
    /// may contain commas.
    pub fn instance_tags(instance: &Instance) -> Vec<String> {
        let tags = instance.metadata.get(TAGS).map_or("", String::as_str);
        match CheckedService::from_metadata(&instance.metadata) {
            Some(service) if service.is_generated_tags_value(tags) => service.tags,
            _ => instance.tags().map(str::to_owned).collect(),
        }
    }

    /// Returns the znode name for an instance. It includes the Consul node, because IDs are only
    /// unique within a node.
    pub fn znode_name(id: &str, node: &str) -> String {
        format!("{}@{node}", escape_name(id))
    }

    /// Returns whether `name` could be the znode name of a Consul instance.
    pub fn is_candidate_name(name: &str) -> bool {
        name.contains('@')
    }

    /// Returns the status that the provider itself registered, given the znode `name` and the
    /// `stored` status.
    ///
    /// Versions before 0.5.0 also wrote the status derived from the checks into that field. They
    /// did not track pending checks, so a stored `starting` marks all critical checks as pending.
    pub(super) fn recover_registered_status(&mut self, name: &str, stored: &str) -> &'static str {
        if stored == STARTING && !self.checks.iter().any(|check| check.pending) {
            for check in &mut self.checks {
                if check.status == CheckStatus::Critical {
                    check.pending = true;
                }
            }
        }

        // Consul providers have no status of their own, but Nacos clients can disable persistent
        // instances.
        let is_disabled = stored == OUT_OF_SERVICE && name.ends_with(PERSISTENT);
        if is_disabled { OUT_OF_SERVICE } else { STATUS_DEFAULT }
    }

    /// Parses the Consul fields and the provider's own status from `json`, a registration's data
    /// without any overrides applied.
    pub fn from_registered_json(
        name: &str,
        json: &Value,
    ) -> Option<(CheckedService, &'static str)> {
        let record = json.get("metadata")?.get(CONSUL)?.as_str()?;
        let mut service: CheckedService = serde_json::from_slice(record.as_bytes()).ok()?;
        let stored = json.get("status").and_then(Value::as_str).unwrap_or(STATUS_DEFAULT);
        let status = service.recover_registered_status(name, stored);
        Some((service, status))
    }

    /// Replaces the Consul fields and the status in a registration's `json`. Returns `None` if it
    /// is not a registration.
    pub fn replace_in(&self, json: &mut Value, status: &str) -> Option<()> {
        json.as_object_mut()?.insert("status".to_owned(), status.into());
        let text = serde_json::to_string(self).expect("texts and numbers always encode");
        json.get_mut("metadata")?.as_object_mut()?.insert(CONSUL.to_owned(), text.into());
        Some(())
    }

    /// Derives an instance's status from its checks and from the status `declared` by its provider
    /// or an operator. This is the only place where the two are combined.
    ///
    /// A critical check takes the instance out of service if the check is external, or if the
    /// instance has a TTL check. Otherwise the failure is reflected in its health instead.
    pub fn status<'a>(&self, declared: &'a str) -> &'a str {
        let is_critical = |check: &&HealthCheck| check.status == CheckStatus::Critical;
        let mut critical = self.checks.iter().filter(is_critical).peekable();
        match declared {
            STATUS_DEFAULT if critical.peek().is_none() => declared,
            STATUS_DEFAULT if critical.clone().any(|check| check.pending) => STARTING,
            STATUS_DEFAULT if critical.any(HealthCheck::is_external) => OUT_OF_SERVICE,
            STATUS_DEFAULT if self.has_ttl() => OUT_OF_SERVICE,
            declared => declared,
        }
    }

    /// Marks checks as critical to reflect `health`. A dead provider fails all of its checks, and
    /// an unresponsive one has missed the reports of its TTL checks.
    pub(super) fn apply_health(&mut self, health: Health) {
        for check in &mut self.checks {
            let has_ttl = check.ttl_ms.is_some();
            let is_failing = health == Health::Gone || health == Health::Unhealthy && has_ttl;

            if is_failing && check.status != CheckStatus::Critical {
                check.status = CheckStatus::Critical;
                let reason = if has_ttl {
                    "TTL expired"
                } else {
                    "the port of the instance refuses connections"
                };
                reason.clone_into(&mut check.output);
            }
        }
    }

    /// Carries the results of the `known` checks over to a new registration. Known checks that the
    /// registration does not mention are kept, unless `replaces` is set.
    pub fn inherit_results(&mut self, known: &[HealthCheck], replaces: bool, cluster_ms: u64) {
        let is_redefined =
            |known: &&HealthCheck| self.checks.iter().any(|check| check.id == known.id);
        let retained: Vec<HealthCheck> =
            known.iter().filter(|known| !replaces && !is_redefined(known)).cloned().collect();

        for check in &mut self.checks {
            let known = known.iter().find(|known| known.id == check.id);
            check.init_state(known, cluster_ms);
        }
        self.checks.extend(retained);
    }

    /// Adds a check, or replaces the definition of the check with the same ID. `cluster_ms` is the
    /// current time on the cluster clock.
    pub fn add(&mut self, mut check: HealthCheck, cluster_ms: u64) {
        let known = self.checks.iter_mut().find(|known| known.id == check.id);
        check.init_state(known.as_deref(), cluster_ms);

        match known {
            Some(known) => *known = check,
            None => self.checks.push(check),
        }
    }

    /// Returns the worst status among the checks.
    pub fn worst_status(&self) -> CheckStatus {
        self.checks.iter().map(|check| check.status).max().unwrap_or(CheckStatus::Passing)
    }

    /// Returns whether the instance has a TTL check, which requires the provider to report
    /// regularly.
    pub fn has_ttl(&self) -> bool {
        self.checks.iter().any(|check| check.ttl_ms.is_some())
    }

    /// Returns whether any check is known to be critical. An instance without TTL checks is then
    /// unhealthy.
    pub fn is_failing(&self) -> bool {
        self.checks.iter().any(|check| check.failing_since_ms.is_some())
    }

    /// Returns the session timeout in ms: the longest TTL among the checks, or a fixed value if
    /// there are no TTL checks.
    pub fn timeout_ms(&self) -> u32 {
        self.checks
            .iter()
            .filter_map(|check| check.ttl_ms)
            .max()
            .unwrap_or(NO_TTL_SESSION_TIMEOUT_MS)
    }

    /// Returns when critical checks will deregister the instance, in ms on the cluster clock.
    /// `gone_since_ms` is when its provider was marked as dead, if it was.
    pub fn removed_at_ms(&self, gone_since_ms: Option<u64>) -> Option<u64> {
        let removed_at_ms = |check: &HealthCheck| {
            let is_late = gone_since_ms.is_some() && check.ttl_ms.is_some();
            let is_critical = is_late || check.status == CheckStatus::Critical;
            let since_ms = check.failing_since_ms.or(gone_since_ms).filter(|_| is_critical)?;
            Some(since_ms.saturating_add(check.deregister_after_ms?))
        };
        self.checks.iter().filter_map(removed_at_ms).min()
    }

    /// Records a new result for check `id` at `cluster_ms`. A check that keeps passing retains its
    /// previous output.
    pub fn report(&mut self, id: &str, (status, output): (CheckStatus, &str), cluster_ms: u64) {
        let keeps_passing = |check: &HealthCheck| {
            status == CheckStatus::Passing && check.status == CheckStatus::Passing
        };

        for check in self.checks.iter_mut().filter(|check| check.id == id && !keeps_passing(check))
        {
            // A TTL report ends the starting phase even if it reports a failure. A failed probe
            // does not.
            check.pending &= status == CheckStatus::Critical && check.ttl_ms.is_none();

            let since_ms = check.failing_since_ms.unwrap_or(cluster_ms);
            check.failing_since_ms = (status == CheckStatus::Critical).then_some(since_ms);
            check.status = status;
            check.output = output.to_owned();
        }
    }

    /// Records the result of a probe for check `id`, as [`CheckedService::report`] does.
    pub fn record_probe_result(&mut self, id: &str, result: &CheckResult, cluster_ms: u64) {
        let (status, output) = match result {
            Ok(None) => (CheckStatus::Passing, ""),
            Ok(Some(reason)) => (CheckStatus::Warning, reason.as_str()),
            Err(reason) => (CheckStatus::Critical, reason.as_str()),
        };

        self.report(id, (status, output), cluster_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(id: &str, status: CheckStatus) -> HealthCheck {
        HealthCheck { id: id.to_owned(), status, ..HealthCheck::default() }
    }

    #[test]
    fn consul_fields_round_trip_through_metadata() {
        let service = CheckedService {
            id: "web/1".to_owned(),
            node: "10.0.0.7".to_owned(),
            tags: vec!["v1".to_owned(), "rule=Host(`a`,`b`)".to_owned()],
            checks: vec![HealthCheck { ttl_ms: Some(9_000), ..check("a", CheckStatus::Warning) }],
            ..CheckedService::default()
        };

        let mut provider: Instance = serde_json::from_str(r#"{"host":"h","port":80}"#).unwrap();
        service.store(&mut provider.metadata);
        let data = serde_json::to_vec(&provider).unwrap();
        assert_eq!(CheckedService::parse_data(&data), Some((provider.clone(), service.clone())));
        assert_eq!(
            provider.metadata["tags"], "v1,rule=Host(`a`,`b`)",
            "for clients of other protocols"
        );

        for stored in ["v1,rule=Host(`a`,`b`)", "v1"] {
            provider.metadata.insert("tags".to_owned(), stored.to_owned());
            assert_eq!(CheckedService::instance_tags(&provider), service.tags, "{stored}");
            assert!(service.client_metadata(&provider.metadata).is_empty(), "{stored}");
        }

        provider.metadata.insert("tags".to_owned(), "v2, v3".to_owned());
        assert_eq!(
            CheckedService::instance_tags(&provider),
            ["v2", "v3"],
            "an override has changed it"
        );
        assert_eq!(CheckedService::parse_data(br#"{"host":"h","port":80}"#), None);

        let other = CheckedService { tags: Vec::new(), ..service };
        let data = br#"{"host":"h","port":80,"metadata":{"a":"b"},"status":"starting","later":1}"#;
        let mut changed = serde_json::from_slice(data).unwrap();
        other.replace_in(&mut changed, "up").unwrap();
        assert_eq!(changed["later"], 1, "a later version has written it");

        let (provider, read) = CheckedService::parse_data(changed.to_string().as_bytes()).unwrap();
        assert_eq!((provider.status.as_str(), provider.metadata["a"].as_str()), ("up", "b"));
        assert_eq!(read, other);
    }

    #[test]
    fn two_hosts_may_use_the_same_id() {
        assert_eq!(CheckedService::znode_name("redis", "10.0.0.7"), "redis@10.0.0.7");
        assert_eq!(CheckedService::znode_name("a/b%", "::1"), "a%2Fb%25@::1");
    }

    #[test]
    fn only_checks_that_are_critical_remove_an_instance() {
        let after = |id: &str, status, after_ms| HealthCheck {
            deregister_after_ms: Some(after_ms),
            ..check(id, status)
        };
        let ttl = HealthCheck { ttl_ms: Some(1), ..after("ttl", CheckStatus::Passing, 60_000) };
        let failing_since_ms = Some(5_000);
        let probe =
            HealthCheck { failing_since_ms, ..after("probe", CheckStatus::Critical, 90_000) };
        let mut service = CheckedService { checks: vec![ttl, probe], ..CheckedService::default() };

        assert_eq!(service.removed_at_ms(None), Some(95_000));
        assert_eq!(service.removed_at_ms(Some(20_000)), Some(80_000), "it has missed a report");

        service.report("probe", (CheckStatus::Passing, ""), 30_000);
        assert_eq!(service.removed_at_ms(None), None);
    }

    #[test]
    fn check_records_when_its_probe_started_failing() {
        let mut service = CheckedService {
            checks: vec![check("a", CheckStatus::Critical), check("b", CheckStatus::Critical)],
            ..CheckedService::default()
        };
        assert!(!service.is_failing(), "nothing is known yet");

        let refused = Err("refused".to_owned());
        for (id, result, at_ms) in [("a", &Ok(None), 1), ("b", &refused, 2), ("b", &refused, 3)] {
            service.record_probe_result(id, result, at_ms);
        }

        let [a, b] = &service.checks[..] else { panic!() };
        assert_eq!((a.status, a.failing_since_ms), (CheckStatus::Passing, None));
        assert_eq!((b.output.as_str(), b.failing_since_ms), ("refused", Some(2)));
        assert!(service.is_failing());

        service.record_probe_result("b", &Ok(Some("slow".to_owned())), 4);
        let b = &service.checks[1];
        assert_eq!((b.status, b.output.as_str()), (CheckStatus::Warning, "slow"));
        assert!(!service.is_failing());
    }

    #[test]
    fn a_check_that_is_registered_again_keeps_its_result() {
        let known = [check("a", CheckStatus::Passing), check("b", CheckStatus::Warning)];
        let checks = vec![check("a", CheckStatus::Critical), check("c", CheckStatus::Critical)];
        let mut service = CheckedService { checks, ..CheckedService::default() };
        service.inherit_results(&known, true, 5);
        let new = HealthCheck { pending: true, ..check("c", CheckStatus::Critical) };
        assert_eq!(service.checks, [known[0].clone(), new.clone()]);

        service.inherit_results(&known, false, 5);
        assert_eq!(service.checks[2], known[1]);

        let ttl = HealthCheck { ttl_ms: Some(9), ..check("c", CheckStatus::Passing) };
        service.add(ttl.clone(), 7);
        let kept = HealthCheck { ttl_ms: Some(9), failing_since_ms: Some(7), ..new };
        assert_eq!(service.checks[1], kept, "a new definition keeps the old result");
    }

    #[test]
    fn long_output_is_truncated_at_a_character_boundary() {
        assert_eq!(HealthCheck::truncate_output("ok"), "ok");
        let long = format!("x{}", "é".repeat(OUTPUT_BYTES_MAX));
        assert_eq!(HealthCheck::truncate_output(&long).len(), OUTPUT_BYTES_MAX - 1);
    }
}
