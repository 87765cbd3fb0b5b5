//! Parses service and check definitions: the bodies of `PUT /v1/agent/service/register` and
//! `PUT /v1/agent/check/register`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use axum::http::{HeaderName, Method};
use serde_json::{Map, Value, json};

use roost_core::limits::{CONSUL_CHECKS_MAX, PROBE_INTERVAL_MS_MAX, PROBE_INTERVAL_MS_MIN};
use roost_core::registry::{CheckRequest, CheckStatus, CheckedService, HealthCheck, addr};
use roost_core::types::{bare_host, ensure, map_of};

use super::duration;

/// The roost weight that corresponds to a Consul weight of 1.
pub(super) const WEIGHT_SCALE: u32 = 100;
/// The probe timeout for checks that specify none.
const DEFAULT_TIMEOUT_MS: u64 = 10_000;
/// The minimum for `DeregisterCriticalServiceAfter`. Lower values are raised to it.
const DEREGISTER_AFTER_MS_MIN: u64 = 60_000;

/// The caller's address and the node's limits, against which checks are validated.
pub(super) struct CheckContext<'a> {
    /// The request's source address.
    pub(super) client: IpAddr,
    /// The Consul node name of the client's host.
    pub(super) node: &'a str,
    /// Returns whether the configuration allows probing an address.
    pub(super) may_probe: &'a dyn Fn(IpAddr) -> bool,
    /// Whether the leader resolves host names. If not, a name stands for the client's address.
    pub(super) resolves_names: bool,
    /// The maximum TTL of a check.
    pub(super) ttl_ms_max: u32,
}

/// A parsed service definition.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ServiceDefinition {
    pub(super) name: String,
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) weight: Option<u32>,
    pub(super) meta: BTreeMap<String, String>,
    pub(super) service: CheckedService,
}

/// The fields of a JSON object, looked up ignoring case and underscores, because clients send
/// `CheckID`, `checkid` or `check_id`. Null fields count as absent.
pub(super) struct ObjectFields(BTreeMap<String, Value>);

impl ObjectFields {
    fn new(object: Map<String, Value>) -> ObjectFields {
        let fields = object
            .into_iter()
            .map(|(key, value)| (key.replace('_', "").to_ascii_lowercase(), value))
            .filter(|(_, value)| !value.is_null());
        ObjectFields(map_of(fields))
    }

    pub(super) fn from_value(value: Value, label: &str) -> Result<ObjectFields, String> {
        match value {
            Value::Object(object) => Ok(ObjectFields::new(object)),
            _ => Err(format!("{label} must be a JSON object")),
        }
    }

    pub(super) fn take(&mut self, name: &str) -> Option<Value> {
        self.0.remove(&name.to_ascii_lowercase())
    }

    /// Takes a string field. An empty string counts as absent, because some clients send one for
    /// unset fields.
    pub(super) fn take_string(&mut self, name: &str) -> Result<Option<String>, String> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text).filter(|text| !text.is_empty())),
            Some(_) => Err(format!("{name} must be a string")),
        }
    }

    /// Takes an unsigned integer, given as a JSON number or a string.
    pub(super) fn take_u64(&mut self, name: &str) -> Result<Option<u64>, String> {
        let Some(value) = self.take(name) else { return Ok(None) };
        let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
        number.map(Some).ok_or_else(|| format!("{name} is {value}: expected an integer"))
    }

    pub(super) fn take_bool(&mut self, name: &str) -> Result<bool, String> {
        match self.take(name) {
            None | Some(Value::Bool(false)) => Ok(false),
            Some(Value::Bool(true)) => Ok(true),
            Some(_) => Err(format!("{name} must be true or false")),
        }
    }

    fn take_duration_ms(&mut self, name: &str) -> Result<Option<u64>, String> {
        let Some(value) = self.take(name) else { return Ok(None) };
        if value.as_str() == Some("") {
            return Ok(None);
        }

        let ms = duration::from_json(&value);
        ms.map(Some)
            .ok_or_else(|| format!("{name} is {value}: expected a duration such as \"10s\""))
    }

    pub(super) fn take_string_map(
        &mut self,
        name: &str,
    ) -> Result<BTreeMap<String, String>, String> {
        let Some(value) = self.take(name) else { return Ok(BTreeMap::new()) };
        serde_json::from_value(value)
            .map_err(|_| format!("{name} must be an object with string values"))
    }
}

impl ServiceDefinition {
    /// Parses a service definition. The error message names the invalid field.
    pub(super) fn parse(
        body: Value,
        context: &CheckContext<'_>,
    ) -> Result<ServiceDefinition, String> {
        let mut fields = ObjectFields::from_value(body, "the body")?;
        let mut definition = ServiceDefinition::parse_without_checks(&mut fields, "Name")?;

        let ServiceDefinition { name, host, service, .. } = &mut definition;
        let CheckedService { id, node, checks, .. } = service;
        context.node.clone_into(node);
        if host.is_empty() {
            context.node.clone_into(host);
        }

        let definitions = take_check_definitions(&mut fields)?;
        let count = definitions.len();

        // Fill in the default IDs and names that Consul would assign.
        for (index, check) in definitions.into_iter().enumerate() {
            let mut check =
                parse_check(ObjectFields::from_value(check, "a check")?, host, context)?;
            if check.id.is_empty() {
                let number = if count > 1 { format!(":{}", index + 1) } else { String::new() };
                check.id = format!("service:{id}{number}");
            }
            if check.name.is_empty() {
                check.name = format!("Service '{name}' check");
            }
            checks.push(check);
        }

        Ok(definition)
    }

    /// Parses the fields that the agent and catalog endpoints share, with the service's name in
    /// `name_field`. The node stays empty, and so does the host if there is no `Address`.
    pub(super) fn parse_without_checks(
        fields: &mut ObjectFields,
        name_field: &str,
    ) -> Result<ServiceDefinition, String> {
        // Reject service mesh registrations.
        for name in ["Connect", "Proxy"] {
            let is_used = fields.take(name).is_some_and(|value| is_non_empty(&value));
            ensure!(!is_used, "{name}: Connect is not enabled");
        }
        let is_typical = fields.take_string("Kind")?.is_none_or(|kind| kind == "typical");
        ensure!(is_typical, "Kind: Connect is not enabled");

        let name = fields.take_string(name_field)?;
        let name = name.ok_or_else(|| format!("Missing service name in the field {name_field}"))?;
        let id = fields.take_string("ID")?.unwrap_or_else(|| name.clone());
        let host = fields.take_string("Address")?.unwrap_or_default();
        let port = fields.take_u64("Port")?.unwrap_or(0);
        let port = u16::try_from(port)
            .map_err(|_| format!("Port is {port}: it must be between 0 and 65535"))?;

        let tags = serde_json::from_value(fields.take("Tags").unwrap_or_else(|| json!([])));
        let tags: Vec<String> = tags.map_err(|_| "Tags must be a list of strings")?;
        let weights = fields.take("Weights").unwrap_or_else(|| json!({}));
        let mut weights = ObjectFields::from_value(weights, "Weights")?;
        let weight = |number: Option<u64>| number.map(|n| u32::try_from(n).unwrap_or(u32::MAX));
        let passing = weight(weights.take_u64("Passing")?);

        let service = CheckedService {
            id,
            node: String::new(),
            tags,
            tagged_addresses: parse_tagged_addresses(fields)?,
            enable_tag_override: fields.take_bool("EnableTagOverride")?,
            warning_weight: weight(weights.take_u64("Warning")?),
            checks: Vec::new(),
        };
        let meta = fields.take_string_map("Meta")?;
        let weight = passing.map(|weight| weight.saturating_mul(WEIGHT_SCALE));
        Ok(ServiceDefinition { name, host, port, weight, meta, service })
    }
}

/// Takes the fields `Check` and `Checks`, and merges them into one list.
pub(super) fn take_check_definitions(fields: &mut ObjectFields) -> Result<Vec<Value>, String> {
    let listed = match fields.take("Checks") {
        None => Vec::new(),
        Some(Value::Array(checks)) => checks,
        Some(_) => return Err("Checks must be a list".to_owned()),
    };
    // Some clients send an empty `Check` object when there is no check.
    let single = fields.take("Check").filter(is_non_empty);
    let definitions: Vec<Value> = single.into_iter().chain(listed).collect();
    let count = definitions.len();
    ensure!(
        count <= CONSUL_CHECKS_MAX,
        "Checks has {count} entries: the limit is {CONSUL_CHECKS_MAX}"
    );

    Ok(definitions)
}

/// Takes the `Status` of a check, which is critical by default.
pub(super) fn take_check_status(fields: &mut ObjectFields) -> Result<CheckStatus, String> {
    let Some(status) = fields.take_string("Status")? else { return Ok(CheckStatus::Critical) };
    CheckStatus::parse(&status)
        .ok_or_else(|| format!("Status is {status:?}: expected passing, warning or critical"))
}

/// Returns the `ServiceID` of a check definition.
pub(super) fn parse_check_service_id(body: Value) -> Result<String, String> {
    let id = ObjectFields::from_value(body, "the body")?.take_string("ServiceID")?;
    Ok(id.ok_or("ServiceID is missing: roost supports only service checks, not node checks")?)
}

/// Parses a check that is being added to an existing instance at `host`.
pub(super) fn parse_added_check(
    body: Value,
    host: &str,
    context: &CheckContext<'_>,
) -> Result<HealthCheck, String> {
    let mut check = parse_check(ObjectFields::from_value(body, "the body")?, host, context)?;
    ensure!(!check.name.is_empty(), "Missing check name");
    if check.id.is_empty() {
        check.id.clone_from(&check.name);
    }
    Ok(check)
}

/// Returns whether `value` contains anything other than zero values. Some clients send every field,
/// even if it is unset.
fn is_non_empty(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().any(is_non_empty),
        Value::Array(items) => !items.is_empty(),
        Value::String(text) => !text.is_empty(),
        Value::Bool(is_set) => *is_set,
        Value::Number(number) => number.as_u64() != Some(0),
        Value::Null => false,
    }
}

/// Parses `TaggedAddresses`, in which each value is a plain address or an object with `Address` and
/// `Port`.
fn parse_tagged_addresses(
    fields: &mut ObjectFields,
) -> Result<BTreeMap<String, (String, u16)>, String> {
    let Some(value) = fields.take("TaggedAddresses") else { return Ok(BTreeMap::new()) };
    let Value::Object(entries) = value else {
        return Err("TaggedAddresses must be an object".to_owned());
    };

    let mut addresses = BTreeMap::new();
    for (name, value) in entries {
        if let Value::String(address) = value {
            addresses.insert(name, (address, 0));
            continue;
        }

        let mut fields = ObjectFields::from_value(value, &format!("TaggedAddresses.{name}"))?;
        let port = u16::try_from(fields.take_u64("Port")?.unwrap_or(0));
        let port =
            port.map_err(|_| format!("TaggedAddresses.{name}.Port must be between 0 and 65535"))?;
        addresses.insert(name, (fields.take_string("Address")?.unwrap_or_default(), port));
    }
    Ok(addresses)
}

/// Fields of unsupported check types: those that need an agent on the host, and those that roost's
/// probes do not implement.
const UNSUPPORTED: [&str; 10] = [
    "Args",
    "ScriptArgs",
    "Script",
    "DockerContainerID",
    "Shell",
    "UDP",
    "H2PING",
    "AliasNode",
    "AliasService",
    "OSService",
];

/// Parses a check definition, and names the check in any error. The ID and name stay empty if the
/// client omitted them.
fn parse_check(
    mut fields: ObjectFields,
    host: &str,
    context: &CheckContext<'_>,
) -> Result<HealthCheck, String> {
    let id = match fields.take_string("CheckID")? {
        None => fields.take_string("ID")?,
        id => id,
    };
    let name = fields.take_string("Name")?;

    let check = parse_check_settings(fields, host, context).map_err(|reason| {
        match id.as_ref().or(name.as_ref()) {
            Some(check) => format!("check {check:?}: {reason}"),
            None => format!("the check: {reason}"),
        }
    })?;
    Ok(HealthCheck { id: id.unwrap_or_default(), name: name.unwrap_or_default(), ..check })
}

/// Parses everything in a check definition except its ID and name.
fn parse_check_settings(
    mut fields: ObjectFields,
    host: &str,
    context: &CheckContext<'_>,
) -> Result<HealthCheck, String> {
    for unsupported in UNSUPPORTED {
        let is_used = fields.take(unsupported).is_some_and(|value| is_non_empty(&value));
        ensure!(!is_used, "{unsupported} is not supported: use TTL, HTTP, TCP or GRPC");
    }

    // Parse the settings that a TTL check uses.
    let ttl_ms = fields.take_duration_ms("TTL")?.filter(|ttl_ms| *ttl_ms > 0);
    let ttl_ms = ttl_ms.map(|ttl_ms| u32::try_from(ttl_ms).unwrap_or(u32::MAX));
    ensure!(
        ttl_ms.is_none_or(|ttl_ms| ttl_ms <= context.ttl_ms_max),
        "TTL must be at most {}s (sessions.timeout_ms_max)",
        context.ttl_ms_max / 1_000
    );
    let status = take_check_status(&mut fields)?;
    let after_ms = fields.take_duration_ms("DeregisterCriticalServiceAfter")?.filter(|ms| *ms > 0);
    let deregister_after_ms = after_ms.map(|ms| ms.max(DEREGISTER_AFTER_MS_MIN));
    let notes = fields.take_string("Notes")?.unwrap_or_default();
    let base = HealthCheck { notes, ttl_ms, deregister_after_ms, status, ..HealthCheck::default() };

    // Parse the probe settings.
    let request = parse_http_request(&mut fields)?;
    let interval_ms = fields.take_duration_ms("Interval")?.unwrap_or(0);
    let timeout_ms =
        fields.take_duration_ms("Timeout")?.filter(|ms| *ms > 0).unwrap_or(DEFAULT_TIMEOUT_MS);
    let thresholds = (
        fields.take_u64("SuccessBeforePassing")?.unwrap_or(0),
        fields.take_u64("FailuresBeforeCritical")?.unwrap_or(0),
    );
    let skip_verify = fields.take_bool("TLSSkipVerify")?;

    // A check has either a TTL or a probe. Of several probes, Consul runs the first in this order.
    let mut probes = Vec::new();
    for kind in ["HTTP", "TCP", "GRPC"] {
        if let Some(target) = fields.take_string(kind)? {
            // Go programs often use their listen address, in which no host means the local one.
            let target = match target.split_once("://") {
                Some((scheme, rest)) if rest.starts_with(':') => {
                    format!("{scheme}://localhost{rest}")
                }
                None if target.rfind(':') == Some(0) => format!("localhost{target}"),
                _ => target,
            };
            probes.push((kind, target));
        }
    }
    let (kind, target) = match (ttl_ms, probes.into_iter().next()) {
        (Some(_), None) => return Ok(base),
        (None, Some(probe)) => probe,
        (None, None) => return Err("one of TTL, HTTP, TCP or GRPC is required".to_owned()),
        _ => return Err("only one of TTL, HTTP, TCP or GRPC may be set".to_owned()),
    };

    let (probe, tls_server) = resolve_probe(kind, &target, host, &mut fields, context)?;
    ensure!(interval_ms > 0, "Interval is missing");
    let interval_ms = interval_ms.clamp(PROBE_INTERVAL_MS_MIN, PROBE_INTERVAL_MS_MAX);
    let is_http = kind == "HTTP";
    Ok(HealthCheck {
        probe: Some(probe),
        tls_accepts_any: skip_verify && tls_server.is_some(),
        tls_server,
        interval_ms,
        timeout_ms: timeout_ms.min(PROBE_INTERVAL_MS_MAX),
        more: thresholds,
        request: if is_http { request } else { CheckRequest::default() },
        url: is_http.then_some(target),
        ..base
    })
}

/// Parses the method, headers, body and redirect setting of an HTTP check. Clients may send unset
/// fields as empty values.
fn parse_http_request(fields: &mut ObjectFields) -> Result<CheckRequest, String> {
    let mut headers = BTreeMap::new();
    let header_fields = match fields.take("Header") {
        None => Map::new(),
        Some(Value::Object(header_fields)) => header_fields,
        Some(_) => {
            return Err("Header must be an object whose values are lists of strings".to_owned());
        }
    };

    for (name, values) in header_fields {
        let values = match values {
            Value::Null => Vec::new(),
            Value::String(value) => vec![value],
            values => serde_json::from_value(values)
                .map_err(|_| format!("Header.{name} must be a list of strings"))?,
        };
        let is_valid = |value: &String| value.chars().all(|c| c == '\t' || !c.is_control());
        ensure!(
            HeaderName::from_bytes(name.as_bytes()).is_ok() && values.iter().all(is_valid),
            "Header.{name:?} is not a valid HTTP header"
        );
        headers.insert(name, values);
    }

    let method = fields.take_string("Method")?.unwrap_or_default();
    let is_valid = method.is_empty() || Method::from_bytes(method.as_bytes()).is_ok();
    ensure!(
        is_valid && method != "CONNECT",
        "Method is {method:?}: expected an HTTP method, such as GET"
    );

    Ok(CheckRequest {
        method: if method.eq_ignore_ascii_case("GET") { String::new() } else { method },
        headers,
        body: fields.take_string("Body")?.unwrap_or_default(),
        stays: fields.take_bool("DisableRedirects")?,
    })
}

/// Resolves a check's `target` to the URL to probe and, if the check uses TLS, the server name and
/// port.
///
/// The target must be on the client's or the instance's own host. Otherwise a client could make the
/// registry connect to arbitrary addresses.
fn resolve_probe(
    kind: &str,
    target: &str,
    host: &str,
    fields: &mut ObjectFields,
    context: &CheckContext<'_>,
) -> Result<(String, Option<String>), String> {
    let (scheme, rest) = target.split_once("://").unwrap_or(("", target));
    let is_http = kind == "HTTP";
    let is_secure = match scheme.to_ascii_lowercase().as_str() {
        _ if !is_http => fields.take_bool(&format!("{kind}UseTLS"))?,
        "https" => true,
        "http" => false,
        _ => {
            return Err(format!(
                "HTTP is {target:?}: expected a URL that starts with http:// or https://"
            ));
        }
    };

    let end = rest.find(['/', '?']).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(end);
    if authority.contains('@') {
        let hint = "put them in the Header field, such as {\"Authorization\": [\"Basic …\"]}";
        return Err(format!("{kind} contains credentials, which are not supported there: {hint}"));
    }

    // A colon inside the brackets of an IPv6 address does not start a port. Only HTTP has a default
    // port.
    let host_and_port = authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']'));
    let (target_host, port) = match host_and_port {
        Some((target_host, port)) => (target_host, port.parse::<u16>().ok()),
        None => (authority, is_http.then_some(if is_secure { 443 } else { 80 })),
    };
    let port = port.filter(|port| *port != 0);
    let port = port.ok_or_else(|| format!("{kind} is {target:?}: the port is missing"))?;

    let target_host = bare_host(target_host).to_ascii_lowercase();

    // With `prefer-agent-address`, Spring sends no address, and builds the URL of its check from
    // its host name and port. Only its own machine may know that name, so it is never resolved.
    // The name of a cluster member is different: the leader can resolve it, and has to.
    let is_other_name =
        target_host.parse::<IpAddr>().is_err() && !target_host.eq_ignore_ascii_case(host);
    let is_own_name = is_http && is_other_name && host_and_port.is_some() && host == context.node;
    let checked_host = if is_own_name { "localhost" } else { &target_host };

    let probe_addr = addr(&probed_host(kind, target, checked_host, host, context)?, port);
    let probe = match kind {
        "HTTP" => {
            format!("http://{probe_addr}{}{path}", if path.starts_with('/') { "" } else { "/" })
        }
        "TCP" => format!("tcp://{probe_addr}"),
        _ => format!("grpc://{probe_addr}{path}"),
    };
    let server = addr(&fields.take_string("TLSServerName")?.unwrap_or(target_host), port);
    Ok((probe, is_secure.then_some(server)))
}

/// Returns the IP address or name that roost connects to for a check on `target_host`, which is
/// part of `target`. The leader checks the addresses of a name whenever it resolves it.
fn probed_host(
    kind: &str,
    target: &str,
    target_host: &str,
    instance_host: &str,
    context: &CheckContext<'_>,
) -> Result<String, String> {
    let instance_host = bare_host(instance_host).to_ascii_lowercase();
    let parse_ip = |host: &str| host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
    let instance_ip = parse_ip(&instance_host).unwrap_or(context.client);

    let ip = match parse_ip(target_host) {
        // Clients expect an agent on their own host, so a loopback target means the instance.
        Some(ip) if ip.is_loopback() || ip.is_unspecified() => instance_ip,
        None if target_host == "localhost" => instance_ip,
        Some(ip) if ip == context.client || ip == instance_ip => ip,
        None if target_host == instance_host && context.resolves_names => return Ok(instance_host),
        None if target_host == instance_host => context.client,
        _ => {
            return Err(format!(
                "{kind} is {target:?}: a check may only target the registering host ({}) or \
                     the instance's Address",
                context.client
            ));
        }
    };
    ensure!(
        (context.may_probe)(ip),
        "this registry is not allowed to probe {ip}: an operator can add the address to \
             networks in the [probe] section of the configuration"
    );
    Ok(ip.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(body: Value) -> Result<ServiceDefinition, String> {
        let may_probe = |ip: IpAddr| ip.to_string() != "10.0.9.9";
        let client = "10.0.0.7".parse().unwrap();
        let node = "10.0.0.7";
        ServiceDefinition::parse(
            body,
            &CheckContext {
                client,
                node,
                may_probe: &may_probe,
                resolves_names: true,
                ttl_ms_max: 600_000,
            },
        )
    }

    fn checks(checks: Value) -> Vec<HealthCheck> {
        parse(json!({"Name": "web", "Port": 80, "Checks": checks})).unwrap().service.checks
    }

    #[test]
    fn minimal_registration_defaults_to_the_client_host() {
        let web = parse(json!({"Name": "web", "Port": 80})).unwrap();
        assert_eq!((web.name.as_str(), web.host.as_str(), web.port), ("web", "10.0.0.7", 80));
        assert_eq!((web.service.id.as_str(), web.service.node.as_str()), ("web", "10.0.0.7"));
        assert_eq!((web.weight, web.service.checks.len()), (None, 0));
    }

    #[test]
    fn fields_may_be_written_in_snake_case() {
        let web = parse(json!({
            "name": "web", "id": "web-1", "address": "10.0.0.8", "port": 8080, "tags": ["v1"], "meta": {"zone_id": "a"},
            "enable_tag_override": true, "weights": {"passing": 3, "warning": 1}, "connect": {"native": false},
            "check": {"check_id": "c", "ttl": "10s", "deregister_critical_service_after": "10s"},
        }))
        .unwrap();

        assert_eq!((web.weight, web.service.warning_weight), (Some(300), Some(1)));
        assert_eq!((web.host.as_str(), web.meta["zone_id"].as_str()), ("10.0.0.8", "a"));
        assert!(web.service.enable_tag_override);
        let check = &web.service.checks[0];
        assert_eq!((check.id.as_str(), check.ttl_ms), ("c", Some(10_000)));
        assert_eq!(check.deregister_after_ms, Some(60_000), "the minimum is one minute");
    }

    #[test]
    fn checks_without_an_id_are_numbered_if_there_are_several() {
        let one = checks(json!([{"TTL": "10s"}]));
        assert_eq!(
            (one[0].id.as_str(), one[0].name.as_str()),
            ("service:web", "Service 'web' check")
        );
        assert_eq!(one[0].status, CheckStatus::Critical, "critical until the first report");

        let two = checks(
            json!([{"TTL": "10s", "Status": "passing"}, {"TCP": "localhost:80", "Interval": "10s"}]),
        );
        assert_eq!((two[0].id.as_str(), two[1].id.as_str()), ("service:web:1", "service:web:2"));
        assert_eq!(two[0].status, CheckStatus::Passing);
    }

    #[test]
    fn probes_target_the_registering_host() {
        for (check, probe) in [
            (json!({"TCP": "10.0.0.7:80"}), "tcp://10.0.0.7:80"),
            (json!({"TCP": "127.0.0.1:81"}), "tcp://10.0.0.7:81"),
            (json!({"TCP": ":82"}), "tcp://10.0.0.7:82"),
            (
                json!({"HTTP": "http://localhost:8080/health?x=1"}),
                "http://10.0.0.7:8080/health?x=1",
            ),
            (json!({"HTTP": "http://:83/health"}), "http://10.0.0.7:83/health"),
            (json!({"HTTP": "http://10.0.0.7:84", "TCP": "10.0.0.7:85"}), "http://10.0.0.7:84/"),
            (json!({"HTTP": "http://10.0.0.7"}), "http://10.0.0.7:80/"),
            (json!({"GRPC": "10.0.0.7:90/a.B"}), "grpc://10.0.0.7:90/a.B"),
        ] {
            let mut check = check;
            check["Interval"] = json!("10s");
            assert_eq!(checks(json!([check]))[0].probe.as_deref(), Some(probe));
        }

        // The instance's host name is left for the leader to resolve.
        let body = json!({"Name": "web", "Port": 80, "Address": "h1.example",
            "Check": {"HTTP": "http://h1.example:8080/actuator/health", "Interval": "10s"}});
        let check = parse(body).unwrap().service.checks.remove(0);
        assert_eq!(check.probe.as_deref(), Some("http://h1.example:8080/actuator/health"));
        assert_eq!((check.interval_ms, check.timeout_ms), (10_000, 10_000));
    }

    #[test]
    fn a_timeout_may_be_longer_than_the_interval() {
        for (timeout, expected_ms) in [(json!("5s"), 5_000), (Value::Null, DEFAULT_TIMEOUT_MS)] {
            let parsed = checks(json!([{"TCP": ":80", "Interval": "1s", "Timeout": timeout}]));
            assert_eq!((parsed[0].interval_ms, parsed[0].timeout_ms), (1_000, expected_ms));
        }
    }

    #[test]
    fn a_host_name_in_a_url_means_the_registering_host_unless_the_instance_is_elsewhere() {
        let check = json!({"HTTP": "http://laptop:8081/health", "Interval": "1s"});
        let parsed = checks(json!([check]));
        assert_eq!(parsed[0].probe.as_deref(), Some("http://10.0.0.7:8081/health"));

        let elsewhere = json!({"Name": "web", "Port": 80, "Address": "10.0.0.8", "Check": check});
        assert!(parse(elsewhere).unwrap_err().contains("may only target"));
    }

    #[test]
    fn a_client_on_a_member_can_name_that_member_in_its_check() {
        let context = CheckContext {
            client: "127.0.0.1".parse().unwrap(),
            node: "node1.example",
            may_probe: &|ip: IpAddr| !ip.is_loopback(),
            resolves_names: true,
            ttl_ms_max: 600_000,
        };
        let url = "http://node1.example:8081/health";
        let body = json!({"Name": "web", "Port": 80, "Check": {"HTTP": url, "Interval": "1s"}});

        let checks = ServiceDefinition::parse(body, &context).unwrap().service.checks;
        assert_eq!(checks[0].probe.as_deref(), Some(url));
    }

    #[test]
    fn zero_timeout_selects_the_default() {
        let parsed = checks(json!([{"TCP": "localhost:80", "Interval": "30s", "Timeout": "0s"}]));
        assert_eq!(parsed[0].timeout_ms, DEFAULT_TIMEOUT_MS);
    }

    #[test]
    fn http_check_keeps_method_headers_and_body() {
        let url = "http://localhost:8080/health";
        let check = |extra: Value| {
            let mut check = json!({"HTTP": url, "Interval": "1s"});
            check.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            checks(json!([check])).remove(0)
        };

        // Steeltoe and Spring Cloud Consul send unset fields like this.
        let plain = check(json!({"Header": {}, "Method": null, "Body": "", "Args": null}));
        assert_eq!((plain.url.as_deref(), &plain.request), (Some(url), &CheckRequest::default()));

        let custom = check(json!({
            "Method": "POST", "Header": {"X-Token": ["a", "b"]}, "Body": "ping", "DisableRedirects": true,
        }));
        assert_eq!(
            custom.request,
            CheckRequest {
                method: "POST".to_owned(),
                headers: [("X-Token".to_owned(), vec!["a".to_owned(), "b".to_owned()])].into(),
                body: "ping".to_owned(),
                stays: true,
            }
        );

        let empty = json!({"Name": "web", "Port": 80, "Check": {"HTTP": "", "Interval": null}});
        assert_eq!(parse(empty).unwrap().service.checks, []);
    }

    #[test]
    fn tls_check_uses_the_server_name_from_its_definition() {
        for (check, probe, server, accepts_any) in [
            (
                json!({"HTTP": "https://localhost/x"}),
                "http://10.0.0.7:443/x",
                "localhost:443",
                false,
            ),
            (
                json!({"HTTP": "HTTPS://10.0.0.7:8443", "TLSServerName": "web.example", "TLSSkipVerify": true}),
                "http://10.0.0.7:8443/",
                "web.example:8443",
                true,
            ),
            (
                json!({"GRPC": "[::1]:90/a.B", "GRPCUseTLS": true}),
                "grpc://10.0.0.7:90/a.B",
                "[::1]:90",
                false,
            ),
            (
                json!({"TCP": "10.0.0.7:90", "TCPUseTLS": true}),
                "tcp://10.0.0.7:90",
                "10.0.0.7:90",
                false,
            ),
        ] {
            let mut check = check;
            check["Interval"] = json!("10s");
            let check = checks(json!([check])).remove(0);
            assert_eq!(
                (check.probe.as_deref(), check.tls_server.as_deref()),
                (Some(probe), Some(server))
            );
            assert_eq!(check.tls_accepts_any, accepts_any, "{probe}");
        }

        // `TLSSkipVerify` has no effect without TLS.
        let plain = json!([{"HTTP": "http://localhost", "Interval": "1s", "TLSSkipVerify": true}]);
        let plain = checks(plain).remove(0);
        assert_eq!((plain.tls_server, plain.tls_accepts_any), (None, false));
    }

    #[test]
    fn invalid_definitions_are_rejected_with_a_helpful_error() {
        let check = |check: Value| json!({"Name": "web", "Port": 80, "Check": check});
        for (body, expected) in [
            (json!([]), "object"),
            (json!({"Port": 80}), "Missing service name"),
            (json!({"Name": "web", "Port": 70_000}), "Port"),
            (json!({"Name": "web", "Port": 80, "Tags": "a"}), "Tags"),
            (
                json!({"Name": "web", "Port": 80, "Connect": {"SidecarService": {"Port": 1}}}),
                "Connect",
            ),
            (json!({"Name": "web", "Port": 80, "Kind": "connect-proxy"}), "Connect"),
            (check(json!({"Name": "a"})), "is required"),
            (
                check(
                    json!({"HTTP": "http://10.0.0.7/", "Interval": "1s", "Header": {"a b": ["x"]}}),
                ),
                "a b",
            ),
            (
                check(
                    json!({"HTTP": "http://10.0.0.7/", "Interval": "1s", "Header": {"a": ["x\n"]}}),
                ),
                "Header",
            ),
            (
                check(json!({"HTTP": "http://10.0.0.7/", "Interval": "1s", "Header": {"a": 1}})),
                "Header.a",
            ),
            (
                check(json!({"HTTP": "http://10.0.0.7/", "Interval": "1s", "Method": "G T"})),
                "Method",
            ),
            (check(json!({"TTL": "ten"})), "TTL"),
            (check(json!({"TTL": "1h"})), "sessions.timeout_ms_max"),
            (check(json!({"TTL": "1s", "TCP": "10.0.0.7:80"})), "only one"),
            (check(json!({"TCP": "10.0.0.7:80"})), "Interval"),
            (check(json!({"TCP": "10.0.0.7", "Interval": "1s"})), "port"),
            (check(json!({"TCP": "10.0.0.8:80", "Interval": "1s"})), "10.0.0.7"),
            (check(json!({"HTTP": "http://169.254.169.254/", "Interval": "1s"})), "10.0.0.7"),
            (check(json!({"HTTP": "http://other/", "Interval": "1s"})), "10.0.0.7"),
            (check(json!({"HTTP": "http://a:b@10.0.0.7:80/", "Interval": "1s"})), "Header"),
            (check(json!({"HTTP": "ftp://10.0.0.7/", "Interval": "1s"})), "http://"),
            (check(json!({"Args": ["sh"], "Interval": "1s"})), "Args"),
            (check(json!({"TTL": "1s", "Status": "good"})), "Status"),
            (
                json!({"Name": "web", "Port": 80, "Address": "10.0.9.9", "Check": {"TCP": "10.0.9.9:80", "Interval": "1s"}}),
                "[probe]",
            ),
        ] {
            let err = parse(body.clone()).unwrap_err();
            assert!(err.contains(expected), "{body}: {err}");
        }
    }
}
