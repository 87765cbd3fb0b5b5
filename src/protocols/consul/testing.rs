//! Invariants that must hold for any request. The `consul` fuzz target includes this file and the
//! files that it uses.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde_json::{Value, json};

use roost_core::limits::{POLL_ANSWERED_MS_MAX, PROBE_INTERVAL_MS_MAX, PROBE_INTERVAL_MS_MIN};
use roost_core::registry::{CheckedService, HealthCheck, Instance};

use super::definition::{CheckContext, ServiceDefinition, parse_added_check};
use super::filter::Filter;
use super::query_options::QueryOptions;

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 7));

/// Checks the invariants for `request`: a query string up to the first newline, followed by a body.
pub(super) fn check(request: &[u8]) {
    let end = request.iter().position(|byte| *byte == b'\n').unwrap_or(request.len());
    let (query, body) = request.split_at(end);

    if let Ok(query) = std::str::from_utf8(query) {
        let pair = |text: &str| {
            let (name, value) = text.split_once('=').unwrap_or((text, ""));
            (name.to_owned(), value.to_owned())
        };
        if let Ok(QueryOptions { filter: Some(filter), wait_ms, .. }) =
            QueryOptions::parse(query.split('&').map(pair).collect())
        {
            assert!(wait_ms <= POLL_ANSWERED_MS_MAX, "{wait_ms}");
            check_filter(filter);
        }
    }

    let Ok(body) = serde_json::from_slice::<Value>(body) else { return };
    // Allow probes of only one private network.
    let may_probe = |ip: IpAddr| ip.to_string().starts_with("10.");
    let context = CheckContext {
        client: CLIENT,
        node: "h1",
        may_probe: &may_probe,
        resolves_names: false,
        ttl_ms_max: 600_000,
    };
    if let Ok(check) = parse_added_check(body.clone(), "10.0.0.8", &context) {
        assert_safe_check(&check, "10.0.0.8");
    }

    let Ok(definition) = ServiceDefinition::parse(body, &context) else { return };
    for check in &definition.service.checks {
        assert_safe_check(check, &definition.host);
    }

    // The definition survives a round trip through the znode's data.
    let mut provider = Instance::with_optional_port("roost", &definition.host, definition.port)
        .expect("the instance is valid");
    provider.metadata.clone_from(&definition.meta);
    definition.service.store(&mut provider.metadata);
    let (_, stored) = CheckedService::parse_data(&provider.to_data(Default::default()))
        .expect("the registration can be read back");
    assert_eq!(stored, definition.service);
}

/// Asserts that a check probes only the registering host or the instance's host, and at a bounded
/// rate.
fn assert_safe_check(check: &HealthCheck, host: &str) {
    let Some(probe) = &check.probe else {
        assert!(check.ttl_ms.is_some(), "{check:?}");
        return;
    };

    let (_, rest) = probe.split_once("://").expect("the probe has a scheme");
    let end = rest.find(['/', '?']).unwrap_or(rest.len());
    let addr: SocketAddr = rest[..end].parse().unwrap_or_else(|err| panic!("{err}: {probe:?}"));

    assert!(addr.ip() == CLIENT || host.contains(&addr.ip().to_string()), "{probe:?} of {host:?}");
    assert!(addr.ip().to_string().starts_with("10.") && addr.port() != 0, "{probe:?}");
    assert!((PROBE_INTERVAL_MS_MIN..=PROBE_INTERVAL_MS_MAX).contains(&check.interval_ms));
    assert!((1..=PROBE_INTERVAL_MS_MAX).contains(&check.timeout_ms), "{check:?}");
}

fn check_filter(filter: Filter) {
    let entry = json!({
        "Node": {"Node": "h1", "Meta": {}}, "Checks": [{"Status": "passing"}],
        "Service": {"ID": "shop-1", "Port": 8080, "Tags": ["v1"], "Meta": {"zone": "a"}},
    });
    // Only the absence of a panic matters here, not whether the fields exist.
    drop(filter.validate_selectors(&entry));
    let is_match = filter.matches(&entry);
    assert_ne!(Filter::Not(Box::new(filter)).matches(&entry), is_match);
}
