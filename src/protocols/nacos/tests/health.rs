//! Tests what makes an instance healthy and enabled: its check, its heartbeats, and operators.

use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt;
use futures::future::BoxFuture;
use nix::errno::Errno;

use roost_core::types::ClusterMode;
use roost_net::probe::{ProbeOutcome, ProbeTarget, Probed, Prober};

use super::*;

/// A prober that may connect only to 10.0.0.7. There, port 80 is open until the server is killed,
/// port 53 is always closed, and all others time out.
#[derive(Default)]
struct FailingProber {
    is_killed: AtomicBool,
}

impl Prober for FailingProber {
    fn allows(&self, ip: IpAddr) -> bool {
        ip == IpAddr::from([10, 0, 0, 7])
    }

    fn probe(&self, target: ProbeTarget) -> BoxFuture<'static, Probed> {
        let probed = match target.at.port() {
            80 if !self.is_killed.load(Ordering::Relaxed) => (ProbeOutcome::Answers, String::new()),
            53 | 80 => (ProbeOutcome::Refuses, io::Error::from(Errno::ECONNREFUSED).to_string()),
            _ => (ProbeOutcome::Silent, "no answer".to_owned()),
        };
        std::future::ready(probed).boxed()
    }
}

impl NacosFixture {
    /// Sends a request for the instance `SHOP`, with `extra` parameters. It must succeed.
    async fn send_for_shop(&self, request_line: &str, extra: &[(&str, &str)]) -> TestResponse {
        let response = self.request(request_line, &[&SHOP[..], extra].concat()).await;
        assert_eq!(response.status, 200, "{request_line} {extra:?}: {}", response.text());
        response
    }

    /// Returns whether each listed instance is healthy.
    async fn listed_health(&self, extra: &[(&str, &str)]) -> Vec<bool> {
        let list = self.send_for_shop("GET /nacos/v1/ns/instance/list", extra).await.json();
        list["hosts"].as_array().unwrap().iter().map(|host| host["healthy"] == true).collect()
    }
}

const REGISTER: &str = "POST /nacos/v1/ns/instance";
const UPDATE: &str = "PUT /nacos/v1/ns/instance";
const BEAT: &str = "PUT /nacos/v1/ns/instance/beat";

#[tokio::test]
async fn persistent_instances_are_checked_in_every_namespace() {
    let prober = Arc::new(FailingProber::default());
    let node = Node::with_prober(Tree::new(), Some(prober.clone())).await;
    // Protective mode would hide the killed instances altogether.
    node.cluster().set_mode(ClusterMode::Strict).await.unwrap();
    let fixture = NacosFixture::from_node(node);
    let cases = [
        ("public", "10.0.0.7", "80", false),
        ("closed", "10.0.0.7", "80", false),
        ("udp", "10.0.0.7", "53", true),
        ("unreachable", "10.0.0.7", "81", true),
        ("forbidden", "10.0.0.8", "80", true),
    ];

    for (namespace, ip, port, _) in cases {
        let fields =
            [("namespaceId", namespace), ("ip", ip), ("port", port), ("ephemeral", "false")];
        fixture.send_for_shop(REGISTER, &fields).await;
    }
    fixture.node.advance_time(20_000).await;
    prober.is_killed.store(true, Ordering::Relaxed);
    fixture.node.advance_time(20_000).await;

    assert_eq!(fixture.node.local().unhealthy().count(), 4);
    for (namespace, _, _, is_healthy) in cases {
        let listed = fixture.listed_health(&[("namespaceId", namespace)]).await;
        assert_eq!(listed, [is_healthy], "{namespace}");
    }
    fixture.node.stop().await;
}

#[tokio::test]
async fn heartbeat_makes_an_instance_healthy_and_keeps_its_overrides() {
    let fixture = NacosFixture::new().await;
    fixture.send_for_shop(REGISTER, &[("healthy", "false")]).await;
    assert_eq!(fixture.listed_health(&[]).await, [false]);

    fixture.send_for_shop(UPDATE, &[("enabled", "false"), ("weight", "3")]).await;
    fixture.send_for_shop(BEAT, &[]).await;
    assert!(fixture.listed_health(&[]).await.is_empty());

    fixture.send_for_shop(UPDATE, &[("enabled", "true")]).await;
    fixture.send_for_shop(BEAT, &[]).await;
    let instance = fixture.send_for_shop("GET /nacos/v1/ns/instance", &[]).await.json();
    assert_eq!((&instance["healthy"], &instance["weight"]), (&json!(true), &json!(3.0)));
    fixture.node.stop().await;
}

#[tokio::test]
async fn instance_that_registers_as_disabled_is_enabled_only_by_an_update() {
    let fixture = NacosFixture::new().await;
    fixture.send_for_shop(REGISTER, &[("enabled", "false")]).await;
    fixture.send_for_shop(BEAT, &[]).await;
    assert!(fixture.listed_health(&[]).await.is_empty());

    for (enabled, expected) in
        [("true", &[true][..]), ("true", &[true]), ("false", &[]), ("true", &[true])]
    {
        fixture.send_for_shop(UPDATE, &[("enabled", enabled)]).await;
        assert_eq!(fixture.listed_health(&[]).await, expected);
    }

    // The update has left no override, so the provider can disable itself again.
    fixture.send_for_shop(REGISTER, &[("enabled", "false")]).await;
    assert!(fixture.listed_health(&[]).await.is_empty());
    fixture.node.stop().await;
}
