//! Long polls that ask for consistent state must fail on a node that has lost its quorum.

use reqwest::{Response, StatusCode};

use crate::harness::{Cluster, Shell, eventually};

async fn get(url: String) -> Response {
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    http.get(url).send().await.unwrap()
}

fn header(response: &Response, name: &str) -> String {
    response.headers()[name].to_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consistent_blocking_query_fails_without_a_quorum() {
    let mut cluster = Cluster::start_with(1..=3, |node, ports| {
        if node.id == 1 {
            node.more = format!("[consul]\nlisten = \"127.0.0.1:{}\"\n", ports.get(10));
        }
    })
    .await;

    let consul = format!("http://127.0.0.1:{}/v1", cluster.ports.get(10));
    let shell = Shell { endpoints: cluster.endpoints() };
    let token = shell.ok("session open --timeout-ms 120000").await;
    shell.ok(&format!("service register web --addr 10.0.0.1:80 --session {}", token.trim())).await;

    let web = format!("{consul}/health/service/web");
    let index = header(&get(format!("{web}?consistent")).await, "x-consul-index");
    let unchanged = get(format!("{web}?consistent&index={index}&wait=1ms")).await;
    assert_eq!(unchanged.status(), StatusCode::OK);
    assert_eq!(header(&unchanged, "x-consul-effective-consistency"), "consistent");

    // This query passes the initial check, and the quorum is lost while it waits.
    let waiting = tokio::spawn(get(format!("{web}?consistent&index={index}&wait=10s")));
    eventually("a waiting query", async || {
        let metrics = get(cluster.nodes[0].url("/metrics")).await.text().await.ok()?;
        metrics.lines().any(|line| line == "roost_consul_queries_waiting 1.0").then_some(())
    })
    .await;

    cluster.nodes[1].kill9();
    cluster.nodes[2].kill9();
    assert_eq!(waiting.await.unwrap().status(), StatusCode::SERVICE_UNAVAILABLE);

    // With an outdated index, a query does not wait at all.
    for query in [
        format!("{web}?consistent&index={index}&wait=1ms"),
        format!("{web}?consistent&index=1"),
        format!("{consul}/catalog/services?consistent&index=1"),
        cluster.nodes[0].url("/v1/services/web?watch=true&consistency=linearizable"),
    ] {
        assert_eq!(get(query.clone()).await.status(), StatusCode::SERVICE_UNAVAILABLE, "{query}");
    }

    let stale = get(format!("{web}?stale&index={index}&wait=1ms")).await;
    assert_eq!(stale.status(), StatusCode::OK);
}
