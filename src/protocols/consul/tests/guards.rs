//! Requests that are invalid, too numerous, or never finish.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use roost_core::limits::HTTP_BODY_MS_MAX;

use super::super::testing::check as check_request;
use super::*;
use crate::consul::limits::CONSUL_WRITES_MAX;

#[tokio::test]
async fn unsupported_features_fail_instead_of_returning_empty_results() {
    let bed = TestBed::new().await;
    for (request_line, status, expected) in [
        ("GET /v1/query", 501, "prepared queries"),
        ("GET /v1/connect/ca/roots", 500, "Connect must be enabled"),
        ("GET /v1/health/connect/web", 500, "Connect must be enabled"),
        ("GET /v1/acl/tokens", 401, "ACL support disabled"),
        ("GET /v1/health/service/web?dc=other", 500, "No path to datacenter"),
        ("GET /v1/nothing", 404, "Invalid URL path"),
        ("POST /v1/agent/service/register", 405, "method"),
        ("GET /v1/health/service/web?index=x", 400, "Invalid index"),
        ("GET /v1/health/service/web?filter=Colour+==+red", 400, "Colour"),
        ("GET /v1/health/state/odd", 400, "odd"),
        ("PUT /v1/agent/service/register", 400, "decode"),
    ] {
        let response = bed.send(HOST, request_line, "").await;
        assert_eq!(response.status, status, "{request_line}: {}", response.text());
        assert!(response.text().contains(expected), "{request_line}: {}", response.text());
    }

    let probe =
        json!({"Name": "web", "Port": 80, "Check": {"TCP": "10.0.0.7:80", "Interval": "1s"}});
    let rejected = bed.put("/v1/agent/service/register", probe).await;
    assert_eq!(rejected.status, 400);
    assert!(rejected.text().contains("[probe]"), "{}", rejected.text());

    // Some clients call this only as a liveness check.
    assert_eq!(bed.get("/v1/agent/host").await.json()["Host"]["hostname"], HOST);

    let agent = bed.get("/v1/agent/self").await.json();
    // Nomad requires at least 1.7.0, and takes the build's version from the `build` tag.
    assert_eq!(agent["Config"]["Version"], "1.20.0");
    let revision = concat!("roost-", env!("CARGO_PKG_VERSION"));
    assert_eq!(agent["Config"]["Revision"], revision);
    assert_eq!(agent["Member"]["Tags"]["build"], format!("1.20.0:{revision}"));
    assert_eq!(
        (&agent["Config"]["Datacenter"], &agent["Config"]["NodeName"]),
        (&json!("dc1"), &json!(HOST))
    );

    let local = bed.send("127.0.0.1", "GET /v1/agent/self", "").await.json();
    assert_eq!(local["Config"]["NodeName"], "1", "the host of this node");
    assert_eq!(bed.get("/v1/status/leader").await.json(), json!("1:1"));
    assert_eq!(bed.get("/v1/catalog/datacenters").await.json(), json!(["dc1"]));
    bed.node.stop().await;
}

/// Mostly values that real clients never send, mixed with a few valid ones.
const ODD_VALUES: [&str; 16] = [
    "",
    "0",
    "-1",
    "1e99",
    "null",
    "true",
    "\"\"",
    "\"10s\"",
    "[]",
    "[{}]",
    "{}",
    "{\"a\":{}}",
    "\"\\u0000\"",
    "\"a/../b\"",
    "\"10.0.0.7:80\"",
    "18446744073709551616",
];
const FIELDS: [&str; 12] = [
    "Name",
    "ID",
    "Port",
    "Address",
    "Tags",
    "Meta",
    "Check",
    "Checks",
    "Weights",
    "TTL",
    "TCP",
    "TaggedAddresses",
];
const PATHS: [&str; 12] = [
    "health/service/web",
    "health/state/any",
    "health/node/x",
    "catalog/services",
    "catalog/service/%00",
    "catalog/nodes",
    "agent/services",
    "agent/checks",
    "agent/service/register",
    "agent/check/update/service:web",
    "agent/check/pass/%2F..",
    "agent/service/maintenance/web",
];
const QUERIES: [&str; 12] = [
    "index=1&wait=1ms",
    "index=99999999999999999999",
    "wait=1e9h",
    "passing=%FF",
    "filter=((((",
    "filter=a+in+b",
    "filter=Service.Meta[\"x\"]+is+empty",
    "tag=%00&tag=",
    "dc=dc1&stale",
    "token=a:b",
    "enable=true",
    "near=_agent&node-meta=a:b",
];

#[tokio::test]
async fn no_request_breaks_the_node() {
    let bed = TestBed::new().await;
    let mut rng = StdRng::seed_from_u64(7);

    for _ in 0..600 {
        let method = ["GET", "PUT", "DELETE"].choose(&mut rng).unwrap();
        let mut pick = |choices: &[&'static str]| *choices.choose(&mut rng).unwrap();
        let request_line =
            format!("{method} /v1/{}?{}", pick(&PATHS), pick(&QUERIES).replace('"', "%22"));
        let fields: Vec<String> = (0..4)
            .map(|_| {
                let value = pick(&ODD_VALUES);
                format!(
                    "\"{}\":{}",
                    pick(&FIELDS),
                    if value.is_empty() { "\"web\"" } else { value }
                )
            })
            .collect();

        // Occasionally truncate the body.
        let cut = rng.random_range(0..40);
        let mut body = format!("{{{}}}", fields.join(","));
        if cut < 4 {
            body.truncate(cut);
        }

        check_request(format!("{}\n{body}", request_line.split_once('?').unwrap().1).as_bytes());
        let sending = bed.send(HOST, &request_line, body.clone());
        let response = tokio::time::timeout(TEST_TIMEOUT, sending).await.unwrap();
        assert!(
            response.status < 500,
            "{request_line} {body}: {} {}",
            response.status,
            response.text()
        );
    }

    bed.register(json!({"Name": "fine", "Port": 80})).await;
    assert_eq!(bed.statuses("/v1/health/service/fine").await, only("fine", "passing"));
    bed.node.stop().await;
}

#[tokio::test]
async fn blocking_queries_do_not_retain_old_states() {
    let bed = TestBed::new().await;
    bed.register(json!({"Name": "web", "ID": "a", "Port": 80})).await;
    let index = bed.get("/v1/catalog/services").await.index();
    let hash = bed.get("/v1/agent/service/a").await.json()["ContentHash"].take();
    let hash = hash.as_str().unwrap();

    for uri in [
        format!("/v1/catalog/services?index={index}&wait=20s"),
        format!("/v1/agent/service/a?hash={hash}&wait=20s"),
    ] {
        let state = Arc::downgrade(&bed.node.local());
        let changing = async {
            for _ in 0..10 {
                bed.node.advance_time(500).await;
                if state.strong_count() == 0 {
                    return true;
                }
            }
            false
        };

        // The query's wait time is longer than the loop above can take.
        let waiting = bed.get(&uri);
        tokio::pin!(waiting);
        let is_released = tokio::select! {
            biased;
            response = &mut waiting => panic!("{uri} does not wait: {}", response.text()),
            is_released = changing => is_released,
        };
        assert!(is_released, "{uri}");
    }
    bed.node.stop().await;
}

#[tokio::test]
async fn request_whose_body_never_arrives_times_out() {
    let bed = TestBed::new().await;
    let stalled = futures::stream::pending::<Result<Vec<u8>, std::io::Error>>();
    let request_line = "PUT /v1/agent/service/register";
    let sending = bed.send(HOST, request_line, Body::from_stream(stalled));

    // Jump past the deadline in one step, as on a stalled machine, so that every timer of the
    // request has expired when it is polled again.
    let stalling = async {
        bed.node.advance_time(1_000).await;
        tokio::time::pause();
        tokio::time::advance(std::time::Duration::from_millis(HTTP_BODY_MS_MAX)).await;
        tokio::time::resume();
    };

    let (response, ()) = tokio::join!(tokio::time::timeout(TEST_TIMEOUT * 2, sending), stalling);
    assert_eq!(response.expect("a response arrives").status, 408);
    bed.node.stop().await;
}

#[tokio::test]
async fn host_with_stalled_requests_does_not_block_other_hosts() {
    let bed = TestBed::new().await;
    let unfinished = (0..=CONSUL_WRITES_MAX).map(|_| {
        let stalled = futures::stream::pending::<Result<Vec<u8>, std::io::Error>>();
        bed.send("10.0.0.1", "PUT /v1/agent/service/register", Body::from_stream(stalled))
    });

    let other_host = bed.put("/v1/agent/service/register", json!({"Name": "web", "Port": 80}));
    let response = tokio::select! {
        biased;
        _ = futures::future::join_all(unfinished) => panic!("the requests finished unexpectedly"),
        response = other_host => response,
    };
    assert_eq!(response.status, 200, "{}", response.text());
    bed.node.stop().await;
}
