//! Two linked sites, operated through the command line.

use std::time::Duration;

use serde_json::Value;

use crate::agent::{HeldRender, wait_for_lagging};
use crate::harness::{Cluster, Shell, eventually};

/// Long enough for a linked site to send its report, which it does every second.
const REPORT_WAIT: Duration = Duration::from_millis(2_500);

/// Registers an instance of `web` that stays until it is deleted.
pub(crate) async fn register(site: &Shell, id: &str, host: &str) {
    let data = format!(r#"{{"host":"{host}","port":80}}"#);
    site.ok(&format!("create --parents /services/web/providers/{id} '{data}'")).await;
}

/// Waits until `service get web OPTIONS` lists exactly the `expected` IDs with the status `up`.
pub(crate) async fn wait_for_instances(site: &Shell, options: &str, expected: &[&str]) {
    eventually(&format!("web {options} lists {expected:?}"), async || {
        let output = site.run(&format!("--json service get web {options}")).await;
        let service: Value = serde_json::from_str(&output.out).ok()?;
        let up = service["providers"].as_array()?.iter().filter(|it| it["status"] == "up");
        let ids: Vec<&str> = up.filter_map(|provider| provider["id"].as_str()).collect();
        (ids == expected).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sites_link_fail_over_evacuate_survive_an_outage_and_unlink() {
    let mut east_cluster = Cluster::start(1).await;
    let west_cluster = Cluster::start(1).await;
    let east = Shell { endpoints: east_cluster.endpoints() };
    let west = Shell { endpoints: west_cluster.endpoints() };

    // On an overloaded machine, `link` can give up waiting while the link is still coming up.
    let token = east.ok("site invite west --as east").await;
    west.run(&format!("site link {}", token.trim())).await;
    for site in [&east, &west] {
        site.ok(r#"policy set export all '{"pattern":"/**"}' --reason test"#).await;
        site.ok(r#"policy set failover all '{"pattern":"/**","back_after_s":0}' --reason test"#)
            .await;
    }

    register(&east, "a", "10.0.0.1").await;
    wait_for_instances(&west, "", &["a@east"]).await;
    assert_eq!(west.json("service get web").await["providers"][0]["site"], "east");
    assert_eq!(west.json("services").await["services"][0]["failover_only"], true);
    assert_eq!(east.json("services").await["services"][0]["failover_only"], false);

    west.fails(1, "rm /services/web/providers/a@east", &["imported from the site east"]).await;
    let drain = west.run("drain --force --service web a@east").await;
    assert!(drain.code == 1 && drain.err.contains("imported from the site east"), "{drain:?}");

    let off = r#"policy set failover all '{"pattern":"/**","mode":"off"}' --reason test"#;
    west.fails(1, &format!("--require-force {off}"), &["web would lose a@east"]).await;
    for removal in ["policy rm export all", "rm -r /roost/policies/export"] {
        east.fails(1, &format!("--require-force {removal}"), &["@west/web would lose a"]).await;
    }

    // A drain waits for the consumers in the other site.
    let render = HeldRender::start(&west_cluster, "a@east").await;
    east.run("drain --service web a --force --no-wait --deadline 1h").await;
    render.wait_for_file("").await;
    let east_client = east_cluster.client_from(0);
    let progress = east_client.drain_progress("/services/web/providers/a", REPORT_WAIT).await;
    assert_eq!(progress.unwrap().lagging, 1);
    render.release();
    wait_for_lagging(&east_client, 0).await;
    drop(render);
    east.ok("drain --service web a --end").await;

    register(&west, "b", "10.1.0.1").await;
    wait_for_instances(&west, "", &["b"]).await;
    wait_for_instances(&west, "--site east", &["a"]).await;

    // A link credential is good for nothing else, even in an open cluster.
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let request = http.get(west_cluster.nodes[0].url("/v1/znodes/"));
    let response = request.bearer_auth("roost-link.east.secret").send().await.unwrap();
    assert_eq!(response.status(), reqwest::StatusCode::FORBIDDEN);

    let report = east.ok("site evacuate east --reason test --deadline 5m").await;
    assert!(report.contains("west: 0 consumers notified"), "{report}");
    wait_for_instances(&east, "", &["b@west"]).await;
    east.ok("site resume east --reason test").await;
    wait_for_instances(&east, "", &["a"]).await;
    eventually("west knows that east has resumed", async || {
        (west.json("sites").await["links"][0]["evacuated"] == false).then_some(())
    })
    .await;

    // Silence deletes no copy, and west still accepts writes and fails over.
    east_cluster.nodes[0].kill9();
    eventually("east is unreachable", async || {
        (west.json("sites").await["links"][0]["state"] == "unreachable").then_some(())
    })
    .await;
    let drain = west.run("drain --force --service web b").await;
    assert!(drain.err.contains("cannot reach the consumers in site east"), "{drain:?}");
    assert_eq!(west.run("rm /services/web/providers/b").await.code, 0);
    wait_for_instances(&west, "", &["a@east"]).await;

    // Operators and consumers can see the outage.
    assert!(west.ok("sites").await.contains("unreachable"));
    let service = http.get(west_cluster.nodes[0].url("/v1/services/web")).send().await.unwrap();
    let service: Value = service.json().await.unwrap();
    assert_eq!(service["sites"]["east"]["state"], "unreachable", "{service}");
    assert_eq!(service["providers"][0]["health"], "suspect", "{service}");

    let incidents = west.ok("incidents").await;
    assert!(incidents.contains("from another site became suspect"), "{incidents}");
    assert!(incidents.contains("these instances run in another site"), "{incidents}");
    assert!(!incidents.contains("policy"), "{incidents}");

    let doctor = west.run("--json doctor").await.out;
    assert!(doctor.contains("site_unreachable") && doctor.contains("site_failover"), "{doctor}");
    let metrics = http.get(west_cluster.nodes[0].url("/metrics")).send().await.unwrap();
    let metrics = metrics.text().await.unwrap();
    assert!(metrics.contains(r#"roost_site_reachable{site_name="east"} 0"#), "{metrics}");

    east_cluster.nodes[0].spawn();
    east_cluster.wait_until_all_ready().await;
    register(&east, "c", "10.0.0.2").await;
    wait_for_instances(&west, "", &["a@east", "c@east"]).await;

    west.ok("site unlink east --reason test").await;
    wait_for_instances(&west, "", &[]).await;
    west.fails(4, "service get web --site east", &["no link"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sites_warn_administrators_about_services_that_they_cannot_read() {
    let clusters = [Cluster::start(1).await, Cluster::start(1).await];
    let [east, west] = clusters.each_ref().map(|it| Shell { endpoints: it.endpoints() });

    // On an overloaded machine, `link` can give up waiting while the link is still coming up.
    let token = east.ok("site invite west --as east").await;
    west.run(&format!("site link {}", token.trim())).await;
    register(&east, "a", "127.0.0.1").await;
    east.ok("setacl /services/web/providers/a ip:192.0.2.1:r").await;
    east.ok("setacl /services/web/providers ip:192.0.2.1:r").await;
    east.ok("setacl /services/web ip:192.0.2.1:r").await;
    east.ok(r#"policy set export all '{"pattern":"/**","protected":true}' --reason test"#).await;

    let add_administrator = async |site: &Shell| {
        let auth = format!("--auth {}", site.ok("access user admin").await.trim());
        site.ok("access grant administer '/**' --to user:admin").await;
        site.ok("access grant read '/**' --to anyone").await;
        assert_eq!(site.run(&format!("{auth} access require --force")).await.code, 0);
        auth
    };
    let east_admin = add_administrator(&east).await;
    let west_admin = add_administrator(&west).await;

    eventually("west names the service that has failed over", async || {
        west.ok(&format!("{west_admin} sites")).await.contains("web (1)").then_some(())
    })
    .await;

    let loss = ["web would lose 1 of its instances, leaving no instance"];
    let off = r#"policy set failover all '{"pattern":"/**","mode":"off"}' --reason test"#;
    east.fails(1, &format!("{east_admin} --require-force policy rm export all"), &loss).await;
    west.fails(1, &format!("{west_admin} --require-force {off}"), &["web would lose"]).await;

    let evacuate = format!("{east_admin} site evacuate east --reason test --deadline 5m");
    assert!(east.ok(&evacuate).await.contains("stays: web"));

    // Other clients do not learn the name, even in an open cluster.
    assert!(!west.ok("sites").await.contains("web"));
    assert_eq!(west.run(&format!("{west_admin} access open")).await.code, 0);
    assert!(!west.ok("sites").await.contains("web"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_for_a_service_covers_its_failover_instances_in_every_layout() {
    let clusters = [Cluster::start(1).await, Cluster::start(1).await];
    let [east, west] = clusters.each_ref().map(|it| Shell { endpoints: it.endpoints() });

    // On an overloaded machine, `link` can give up waiting while the link is still coming up.
    let token = east.ok("site invite west --as east").await;
    west.run(&format!("site link {}", token.trim())).await;
    east.ok(r#"policy set export all '{"pattern":"/**"}' --reason test"#).await;
    register(&west, "b", "10.1.0.1").await;

    let admin = format!("--auth {}", west.ok("access user admin").await.trim());
    west.ok("access grant administer '/**' --to user:admin").await;
    let app = format!("--auth {}", west.ok("access user app").await.trim());
    west.ok("access grant follow '/services/**' --to anyone").await;
    assert_eq!(west.run(&format!("{admin} access require --force")).await.code, 0);

    let endpoint = r#"'{"Op":0,"Addr":"10.0.0.1:80"}'"#;
    east.ok(&format!("create --parents /etcd/web/=e {endpoint}")).await;
    wait_for_instances(&west, "", &["=e@east", "b"]).await;

    // The grant covers neither the key itself, nor its copy, nor a local instance in that layout.
    let denial = ["requires the read permission"];
    for read in ["get /etcd/web/=e@east", "service get web --site east"] {
        west.fails(1, &format!("{app} {read}"), &denial).await;
    }
    west.ok(&format!("{admin} create /etcd/web/=w {}", endpoint.replace("10.0.", "10.1."))).await;
    west.fails(1, &format!("{app} service get web"), &denial).await;
}
