//! Tests the Prometheus and Grafana files in `config/monitoring`.

use std::collections::BTreeSet;

use roost::config::INTERFACES;

use crate::harness::{
    Cluster, EXPIRING_SESSION_MS, Node, Ports, Process, Shell, UNTIL_PARENT_EXITS, create_log,
    eventually, manual_page, roost_with,
};
use crate::tls::{certificates, sections};

const ALERTS: &str = include_str!("../../config/monitoring/prometheus-rules.yml");
const DASHBOARD: &str = include_str!("../../config/monitoring/grafana-dashboard.json");

/// Creates the Prometheus user with the commands from the manual, authenticated as `admin`. Returns
/// its token.
async fn create_prometheus_user(endpoints: &str, admin: &str) -> String {
    let mut token = String::new();
    let manual = manual_page("operations/MONITORING");
    let commands = manual.lines().filter_map(|line| line.strip_prefix("    roost access "));
    for command in commands {
        let words = shlex::split(&format!("access {command}")).unwrap();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let result = roost_with(endpoints, &[("ROOST_AUTH", admin)], &words).await;
        assert_eq!(result.code, 0, "{command}: {result:?}");
        token = result.out.trim().to_owned();
    }
    token
}

/// Returns the metrics of a node with all listeners, as the Prometheus user sees them after a
/// service has lost its provider.
async fn scrape_metrics() -> String {
    let (_dir, certs) = certificates().await;
    let with_all = |node: &mut Node, _: &Ports| {
        let open = INTERFACES
            .iter()
            .map(|listener| format!("[{}]\nlisten = \"127.0.0.1:0\"\n", listener.name));
        node.more = sections(&certs, &open.collect::<String>());
    };
    let cluster = Cluster::start_with(1..=1, with_all).await;
    let endpoints = cluster.endpoints();

    let timeout_ms = EXPIRING_SESSION_MS.to_string();
    let run =
        ["run", "--service", "web", "--timeout-ms", &timeout_ms, "--addr", "127.0.0.1:9001", "--"];
    let log = create_log(cluster.dir.path(), "web.log");
    let mut provider = Process::roost(&[&run[..], &UNTIL_PARENT_EXITS].concat(), &endpoints, &log);
    let client = cluster.client_from(1);
    eventually("the instance is registered", async || {
        client.service("web").await.ok().filter(|service| !service.providers.is_empty())
    })
    .await;
    provider.kill9();

    let open = Shell { endpoints: endpoints.clone() };
    let admin = open.ok("access user admin").await.trim().to_owned();
    open.ok("access grant administer '/**' --to user:admin").await;
    let token = create_prometheus_user(&endpoints, &admin).await;
    let required = ["access", "require", "--force"];
    let result = roost_with(&endpoints, &[("ROOST_AUTH", &admin)], &required).await;
    assert_eq!(result.code, 0, "{result:?}");

    let url = format!("{}/metrics", client.endpoint());
    let http = reqwest::Client::new();
    eventually("the alert about a service without instances", async || {
        let page = http.get(&url).bearer_auth(&token).send().await.unwrap().text().await.unwrap();
        page.contains(r#"roost_service_providers_left{service="web"} 0"#).then_some(page)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_metric_is_documented() {
    let metrics = scrape_metrics().await;
    let helps = metrics.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '));
    let present: BTreeSet<&str> = helps.map(|(name, _)| name).collect();
    let listed: BTreeSet<&str> = roost::metrics::all().map(|(name, _)| name).collect();

    let differences: Vec<_> = listed.symmetric_difference(&present).collect();
    assert!(differences.is_empty(), "metrics.txt is not up to date: {differences:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alerts_and_dashboard_use_metrics_that_a_node_has() {
    let metrics = scrape_metrics().await;
    // Some metrics have only a type and no value on a new node.
    let name = |line: &'_ str| match line.strip_prefix("# TYPE ") {
        Some(rest) => rest.split(' ').next().map(str::to_owned),
        None => line.split(['{', ' ']).next().map(str::to_owned),
    };
    let exported: BTreeSet<String> = metrics.lines().filter_map(name).collect();

    let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let words = ALERTS.split(|c| !is_name_char(c)).chain(DASHBOARD.split(|c| !is_name_char(c)));
    let used: BTreeSet<&str> =
        words.filter(|word| word.starts_with("roost_") || word.starts_with("process_")).collect();
    assert!(used.len() > 20, "{used:?}");

    // The mirror exports its metrics itself, and its own test checks them.
    let of_nodes = used.iter().filter(|name| !name.starts_with("roost_mirror_"));
    let missing: Vec<_> = of_nodes.filter(|name| !exported.contains(**name)).collect();
    assert!(missing.is_empty(), "no node has {missing:?}");
}
