//! The overview, incidents, metrics and the doctor count the instances that consumers get.

use serde_json::{Value, json};

use super::table::{
    Exception, LONG_TIMEOUT_MS, Table, in_both_modes, map_rows, send, send_for_json,
};
use super::ways::Way;
use crate::harness::{EXPIRING_SESSION_MS, eventually};

const NEVER_EXPIRES: Exception = Exception {
    applies: |row| row.way() == Way::EtcdUnleased,
    reason: "a key without a lease never expires",
};

/// Everything that the node reports about its services.
struct Reports {
    services: Value,
    overview: Value,
    incidents: Value,
    checkup: Value,
    metrics: String,
}

async fn get(table: &Table, path: &str) -> Value {
    send_for_json(table.request("http", &format!("GET {path}"), None)).await.unwrap()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Returns `fields` of the service `name` in the `services` of `report`, or null if it is missing.
fn fields_of(report: &Value, name: &str, fields: &[&str]) -> Value {
    let service = items(&report["services"]).find(|service| service["name"] == name);
    service
        .map_or(Value::Null, |service| fields.iter().map(|field| service[*field].clone()).collect())
}

impl Reports {
    async fn fetch(table: &Table) -> Reports {
        Reports {
            services: get(table, "/v1/services").await,
            overview: get(table, "/v1/overview").await,
            incidents: get(table, "/v1/incidents").await,
            checkup: get(table, "/v1/cluster/checkup").await,
            metrics: send(table.request("http", "GET /metrics", None)).await.unwrap(),
        }
    }

    fn standing(&self, service: &str) -> Value {
        fields_of(&self.overview, service, &["condition", "providers", "lost", "unparsable"])
    }

    /// Returns the condition and the size of `service` according to the first of its incidents.
    fn incident(&self, service: &str) -> Value {
        let incidents = items(&self.incidents["incidents"]);
        let mut found = incidents.map(|it| fields_of(it, service, &["condition", "providers"]));
        found.find(|fields| !fields.is_null()).unwrap_or_default()
    }

    /// Returns the codes of the doctor's findings about `service`.
    fn findings(&self, service: &str) -> Vec<&str> {
        let findings = items(&self.checkup["findings"]);
        let findings = findings.filter(|it| items(&it["services"]).any(|name| name == service));
        findings.map(|finding| finding["code"].as_str().unwrap()).collect()
    }

    /// Returns the samples on which the alerts about `service` depend, such as `lost 1`.
    fn samples(&self, service: &str) -> String {
        let label = format!("{{service=\"{service}\"}}");
        let lines = self.metrics.lines().filter(|line| line.contains(&label));
        let samples = lines.filter_map(|line| line.strip_prefix("roost_service_providers_"));
        Vec::from_iter(samples.map(|sample| sample.trim_end_matches(".0").replace(&label, "")))
            .join(", ")
    }
}

/// Opens a session, and creates an ephemeral znode in it for each path and data.
async fn create_ephemerals(table: &Table, timeout_ms: u64, znodes: &[(&str, &str)]) {
    let session = table.cluster.client_from(0).open_session(timeout_ms).await.unwrap();
    for &(path, data) in znodes {
        let line = format!("POST /v1/znodes{path}?mode=ephemeral&parents=true");
        let request = table.request("http", &line, None).header("roost-session", &session.token);
        send(request.body(data.to_owned())).await.unwrap();
    }
}

#[tokio::test]
async fn an_instance_and_its_loss_are_counted_alike_in_every_layout() {
    in_both_modes(async |table| {
        let mut crashed = table.rows("crashed");
        for row in &mut crashed {
            row.instance.timeout_ms = EXPIRING_SESSION_MS;
        }
        map_rows(&crashed, async |row| {
            // A neighbor that came much later would count as a replacement.
            for instance in row.neighbor.iter().chain([&row.instance]) {
                table.register(instance, None).await.unwrap();
            }
        })
        .await;
        for row in &mut crashed {
            drop(row.instance.listener.take());
        }
        let healthy = table.registered_rows("healthy").await;

        // Consul keeps an instance whose TTL has run out, so wait only until it is unlisted.
        for row in crashed.iter().filter(|row| !(NEVER_EXPIRES.applies)(row)) {
            eventually(&format!("{} has lost its instance", row.service()), async || {
                let has_lost = if row.way() == Way::Consul {
                    let service = get(table, &format!("/v1/services/{}", row.service())).await;
                    items(&service["gone"]).count() == 1
                } else {
                    let path = format!("/v1/departures?service={}", row.service());
                    items(&get(table, &path).await["departures"]).count() == 1
                };
                has_lost.then_some(())
            })
            .await;
        }
        let reports = Reports::fetch(table).await;

        let expected = [1, 2].map(|count| json!([["ok", count, 0, 0], [count], null, [], ""]));
        table.check("healthy", &healthy, expected, &[], async |row| {
            let name = row.service();
            let listed = fields_of(&reports.services, name, &["providers"]);
            json!([reports.standing(name), listed, reports.incident(name), reports.findings(name), reports.samples(name)])
        })
        .await;

        let expected = [json!(["down", 0, 1, 0]), json!(["degraded", 1, 1, 0])];
        table.check("overview", &crashed, expected, &[NEVER_EXPIRES], async |row| reports.standing(row.service())).await;

        let expected = [json!(["down", 0]), json!(["degraded", 1])];
        table.check("incidents", &crashed, expected, &[NEVER_EXPIRES], async |row| reports.incident(row.service())).await;
        table.check("doctor", &crashed, [1, 1], &[NEVER_EXPIRES], async |row| reports.findings(row.service()).len()).await;

        let stays_registered = Exception {
            applies: |row| row.way() == Way::Consul,
            reason: "Consul keeps a critical instance, so `roost_service_unserved` reports an outage",
        };
        let expected = ["lost 1, left 0", "lost 1, left 1"].map(str::to_owned);
        table.check("alerts", &crashed, expected, &[NEVER_EXPIRES, stays_registered], async |row| reports.samples(row.service())).await;
    })
    .await;
}

#[tokio::test]
async fn only_instances_are_counted_and_each_service_is_reported_once() {
    let table = Table::start(true).await;
    let native = r#"{"host":"127.0.0.1","port":1}"#;
    let staying = [
        ("/service/both/provider/127.0.0.1:2", ""),
        ("/pools/both/same", "127.0.0.1:2"),
        ("/services/web/config", "a setting"),
        ("/services/typo/providers/a", r#"{"hots":"127.0.0.1","port":1}"#),
        ("/service/private/provider/a", "v1|a"),
        ("/services/locked/providers/a", native),
    ];
    let expiring = [
        ("/services/both/providers/a", native),
        ("/service/both/provider/127.0.0.1:3", ""),
        ("/ns/red/services/both/providers/a", native),
        ("/services/web/providers/a", native),
        ("/service/private/provider/b", "v1|b"),
        ("/service/vanished/provider/a", "v1|a"),
        ("/services/locked/leader", "a"),
    ];
    create_ephemerals(&table, LONG_TIMEOUT_MS, &staying).await;
    create_ephemerals(&table, EXPIRING_SESSION_MS, &expiring).await;
    eventually("the session has expired", async || {
        let departures = get(&table, "/v1/departures").await;
        (items(&departures["departures"]).count() > 0).then_some(())
    })
    .await;

    let reports = Reports::fetch(&table).await;
    assert_eq!(reports.samples("red/both"), "lost 1, left 0");
    assert_eq!(reports.samples("both"), "lost 2, left 1");
    assert_eq!(fields_of(&reports.services, "both", &["providers"]), json!([1]));

    // The losses form one incident, whose finding is named after its worst service.
    for (service, standing, samples, findings) in [
        ("web", json!(["down", 0, 1, 1]), "lost 1, left 0", &["no_providers", "unparsable"][..]),
        ("typo", json!(["empty", 0, 0, 1]), "", &["unparsable"]),
        (
            "private",
            json!(["degraded", 0, 1, 1]),
            "lost 1, left 1",
            &["no_providers", "unparsable"],
        ),
        ("vanished", json!(["down", 0, 1, 0]), "lost 1, left 0", &["no_providers"]),
        ("locked", json!(["ok", 1, 0, 0]), "", &[]),
    ] {
        assert_eq!(reports.standing(service), standing, "{service}");
        assert_eq!(reports.samples(service), samples, "{service}");
        assert_eq!(reports.findings(service), findings, "{service}");
    }
    assert!(table.shell.ok("services").await.contains("empty (1 unparsable)"));
}
