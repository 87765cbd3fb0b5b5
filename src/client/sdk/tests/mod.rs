//! Tests subscriptions against a fake in-process registry, and pools against fixed targets.

mod cases;
mod heartbeats;
mod registrar;
mod release;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use futures::stream;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use roost_net::testing::{PollDeadline, ReservedPort};

use super::{
    AccrualOptions, Discovery, Instance, LockOptions, LookupError, MergeRule, PoolOptions,
    Providers, Registry, RequestError, ServicePool, Subscription, SubscriptionOptions, sign,
};

/// An endpoint that refuses connections: port 1 of an unused loopback address.
const DEAD: &str = "127.255.255.254:1";
const TIMEOUT: Duration = Duration::from_secs(60);

fn registry(seed: &str) -> Registry {
    Registry::new("test", &[seed.to_owned()]).unwrap()
}

#[tokio::test]
async fn first_request_waits_for_the_list_and_each_call_has_a_timeout() {
    let a = Instance { path: "a".to_owned(), ..Instance::fixed("127.0.0.1", 1) };
    let list = sse_event("snapshot", Some(5), "web", 5, &[&a], sign([&a]));
    let versions = serde_json::json!({"versions": {}, "zxid": 5});
    let fake = FakeRegistry::start([list], versions).await;

    let web = registry(&fake.endpoint).service("web");
    assert!(
        matches!(web.pick(), Err(LookupError::NoKnownProviders { .. })),
        "it has only just started"
    );
    let response = web.request(|picked| async move { Ok::<_, Infallible>(picked.addr()) }).await;
    assert_eq!(response.as_deref(), Ok("127.0.0.1:1"));

    let web = web.with_timeout(Duration::from_millis(1)).with_attempts(1);
    let timed_out = web.request(|_| std::future::pending::<Result<(), Infallible>>()).await;
    let error = timed_out.unwrap_err();
    assert!(matches!(&error, RequestError::TimedOut { addr, .. } if addr == "127.0.0.1:1"));
}

#[tokio::test]
async fn unknown_service_is_not_reported_as_empty() {
    let lazy = Subscription::start(&[registry(DEAD)], &[], SubscriptionOptions::default()).await;
    let lazy = lazy.unwrap();
    let error = lazy.discover("web", Duration::from_millis(50)).await.unwrap_err();
    assert!(matches!(error, LookupError::NoKnownProviders { .. }), "{error}");

    let discovery = |fail_fast| Discovery::Eager { wait: Duration::from_millis(50), fail_fast };
    let options =
        |fail_fast| SubscriptionOptions { discovery: discovery(fail_fast), ..Default::default() };
    let services = ["web".to_owned()];
    let not_ready =
        Subscription::start(&[registry(DEAD)], &services, options(true)).await.unwrap_err();
    assert_eq!(not_ready.0.len(), 1, "{not_ready}");
    assert!(Subscription::start(&[registry(DEAD)], &services, options(false)).await.is_ok());
}

/// A server that accepts connections until it is stopped or dropped.
struct TestServer(JoinHandle<()>);

impl Drop for TestServer {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl TestServer {
    fn spawn(listener: TcpListener) -> TestServer {
        TestServer(tokio::spawn(async move {
            loop {
                let _ = listener.accept().await;
            }
        }))
    }

    async fn stop(mut self) {
        self.0.abort();
        let _ = (&mut self.0).await;
    }
}

#[tokio::test]
async fn dead_instance_is_ejected_after_three_errors_and_readmitted_when_it_recovers() {
    let ports = [(); 3].map(|()| ReservedPort::reserve());
    let addrs: Vec<String> = ports.iter().map(|port| port.addr().to_string()).collect();
    let mut servers = Vec::new();
    for port in &ports {
        servers.push(TestServer::spawn(port.listen().await));
    }

    let accrual = AccrualOptions { failures: 3, probe_interval_ms: 20 };
    let options = PoolOptions { accrual, ..PoolOptions::default() };
    let pool = ServicePool::fixed(&format!("static://{}", addrs.join(",")), options).unwrap();
    let pool = pool.with_attempts(2);
    let connect = |addr: String| async move { TcpStream::connect(addr).await.map(drop) };

    servers.remove(0).stop().await;

    let mut errors = 0;
    let mut retried = 0;
    for _ in 0..60 {
        let picked = pool.pick().unwrap();
        match connect(picked.addr()).await {
            Ok(()) => picked.succeeded(),
            Err(_) => {
                errors += 1;
                picked.failed();
            }
        }
        // With a second attempt, the failure is invisible to the caller.
        retried += u32::from(pool.request(|picked| connect(picked.addr())).await.is_err());
    }

    assert!(errors <= 3 && retried == 0, "{errors} errors, {retried} retried");
    assert_eq!(pool.unavailable(), addrs[..1]);

    let _healed = TestServer::spawn(ports[0].listen().await);
    let deadline = PollDeadline::start();
    while !pool.unavailable().is_empty() {
        deadline.check();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    let picked: std::collections::BTreeSet<String> =
        (0..3).map(|_| pool.pick().unwrap().addr()).collect();
    assert_eq!(picked.len(), 3);
}

const STALE: &str = "event: stale\ndata: {\"age_ms\":null}\n\n";

/// The state of a fake registry. Each watch request gets the next script as its stream, which then
/// stays open. Version requests get `versions`, and a watch that includes a service listed there as
/// refused is rejected.
struct FakeState {
    scripts: Mutex<VecDeque<String>>,
    versions: Mutex<serde_json::Value>,

    /// The bodies of the watch requests received so far.
    watch_requests: Mutex<Vec<serde_json::Value>>,
    /// The number of version requests received so far.
    compared: watch::Sender<u64>,
}

/// A running fake registry. It stops when dropped.
struct FakeRegistry {
    endpoint: String,
    registry: Arc<FakeState>,
    task: JoinHandle<()>,
}

impl Drop for FakeRegistry {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl FakeRegistry {
    async fn start(
        scripts: impl IntoIterator<Item = String>,
        versions: serde_json::Value,
    ) -> FakeRegistry {
        let registry = Arc::new(FakeState {
            scripts: Mutex::new(scripts.into_iter().collect()),
            versions: Mutex::new(versions),
            watch_requests: Mutex::default(),
            compared: watch::channel(0).0,
        });

        let router = axum::Router::new().fallback(handle).with_state(registry.clone());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let task = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        FakeRegistry { endpoint, registry, task }
    }

    /// Subscribes to `services`, comparing them with the registry at the interval `compare`.
    async fn subscribe(&self, services: &[&str], compare: Duration) -> Subscription {
        let options = SubscriptionOptions { compare, ..SubscriptionOptions::default() };
        let services: Vec<String> = services.iter().map(|&name| name.to_owned()).collect();
        Subscription::start(&[registry(&self.endpoint)], &services, options).await.unwrap()
    }

    /// Responds to version requests with `versions` from now on, and waits until several
    /// comparisons have used them.
    async fn serve_versions(&self, versions: serde_json::Value) {
        *self.registry.versions.lock() = versions;
        let mut compared = self.registry.compared.subscribe();
        let enough = *compared.borrow_and_update() + 4;
        compared.wait_for(|count| *count >= enough).await.unwrap();
    }

    fn watch_requests(&self) -> Vec<serde_json::Value> {
        self.registry.watch_requests.lock().clone()
    }
}

async fn handle(registry: State<Arc<FakeState>>, request: Request) -> Response {
    let path = request.uri().path().to_owned();
    let body = to_bytes(request.into_body(), 1 << 20).await.unwrap();
    match path.as_str() {
        "/v1/watch" => {
            let watch_request: serde_json::Value = serde_json::from_slice(&body).unwrap();
            registry.watch_requests.lock().push(watch_request.clone());

            let refused = registry.versions.lock()["refused"].clone();
            let is_refused = |service: &serde_json::Value| {
                service["name"].as_str().is_some_and(|name| refused.get(name).is_some())
            };
            if watch_request["services"].as_array().unwrap().iter().any(is_refused) {
                let refusal = r#"{"code":"no_auth","message":"one of them is closed"}"#;
                return (StatusCode::FORBIDDEN, refusal).into_response();
            }

            let script = registry.scripts.lock().pop_front().unwrap_or_default();
            let is_stale = script.starts_with(STALE);
            let events = stream::iter([Ok::<_, Infallible>(script)]).chain(stream::pending());
            let mut response = ([("content-type", "text/event-stream")], Body::from_stream(events))
                .into_response();
            if is_stale {
                response.headers_mut().insert("roost-stale", "true".parse().unwrap());
            }
            response
        }
        "/v1/version" => registry.versions.lock().to_string().into_response(),
        "/v1/versions" => {
            registry.compared.send_modify(|count| *count += 1);
            registry.versions.lock().to_string().into_response()
        }
        _ => {
            let refusal = r#"{"code":"not_found","message":"no"}"#;
            (StatusCode::NOT_FOUND, [("roost-node", "1")], refusal).into_response()
        }
    }
}

/// Waits until `condition` holds for the providers of `service`.
async fn wait_until(
    subscription: &Subscription,
    service: &str,
    condition: impl Fn(&Providers) -> bool,
) {
    let mut changes = subscription.changes();
    let waiting = async {
        while !subscription.providers(service).is_ok_and(|providers| condition(&providers)) {
            changes.changed().await.unwrap();
        }
    };
    tokio::time::timeout(TIMEOUT, waiting).await.expect("the condition is met in time");
}

fn version(revision: u64, sign: u64) -> serde_json::Value {
    serde_json::json!({"revision": revision, "sign": format!("{sign:016x}")})
}

/// Formats a stream event about `service` that upserts `instances`.
fn sse_event(
    event: &str,
    id: Option<u64>,
    service: &str,
    to: u64,
    instances: &[&Instance],
    sign: u64,
) -> String {
    let upsert: Vec<_> = instances
        .iter()
        .map(|instance| {
            serde_json::json!({"id": instance.id, "host": instance.host, "port": instance.port, "weight": instance.weight,
                "status": instance.status, "metadata": {}, "path": instance.path, "layout": instance.layout,
                "incarnation": instance.incarnation, "modified": instance.modified, "session": null})
        })
        .collect();

    let data = serde_json::json!({"service": service, "namespace": "", "to": to, "upsert": upsert,
        "unparsable": [], "remove": [], "sign": format!("{sign:016x}")});
    let id = id.map_or_else(String::new, |id| format!("id: {id}\n"));
    format!("{id}event: {event}\ndata: {data}\n\n")
}

#[tokio::test]
async fn expired_instances_are_kept_after_an_outage_only_if_stale_lists_are_allowed() {
    for allows_stale in [true, false] {
        let a = super::instance::tests::instance("a", 1);
        let before = sse_event("snapshot", Some(5), "web", 5, &[&a], sign([&a])) + STALE;
        let expiry = serde_json::json!({"service": "web", "namespace": "", "to": 6, "upsert": [],
            "unparsable": [], "remove": ["a"], "silent": ["a"], "strict": true});
        let after = format!("id: 6\nevent: delta\ndata: {expiry}\n\n")
            + &sse_event("snapshot", Some(7), "marker", 7, &[&a], sign([&a]));
        let fake = FakeRegistry::start([before, after], serde_json::json!({})).await;

        let registry = registry(&fake.endpoint);
        let registry = if allows_stale { registry } else { registry.without_stale_lists() };
        let services = ["web", "marker"].map(str::to_owned);
        let subscription =
            Subscription::open(&[registry], &services, SubscriptionOptions::default());

        wait_until(&subscription, "marker", |_| true).await;
        assert_eq!(subscription.providers("web").is_ok(), allows_stale);
    }
}

#[tokio::test]
async fn diverged_list_is_detected_by_checksum_and_refetched_on_its_own() {
    let a = super::instance::tests::instance("a", 1);
    let b = super::instance::tests::instance("b", 2);
    let only_a = sign([&a]);
    let both = sign([&a, &b]);

    // The event that adds `b` is lost.
    let first = sse_event("snapshot", None, "api", 5, &[&a], only_a)
        + &sse_event("snapshot", Some(5), "web", 5, &[&a], only_a)
        + &sse_event("delta", Some(7), "web", 7, &[], both);
    let second = sse_event("snapshot", Some(7), "web", 7, &[&a, &b], both);
    let versions = serde_json::json!({
        "versions": {"api": version(5, only_a), "web": version(7, both)}, "zxid": 7,
    });

    let fake = FakeRegistry::start([first, second], versions).await;
    let subscription = fake.subscribe(&["web", "api"], Duration::from_secs(3_600)).await;
    wait_until(&subscription, "web", |providers| providers.instances.len() == 2).await;
    assert!(!subscription.providers("api").unwrap().is_stale);
    assert_eq!(
        fake.watch_requests(),
        [
            serde_json::json!({"services": [{"name": "api"}, {"name": "web"}]}),
            serde_json::json!({"services": [{"name": "api", "since": 7}, {"name": "web"}]}),
        ]
    );
}

#[tokio::test]
async fn list_is_stale_until_another_node_confirms_it() {
    let a = super::instance::tests::instance("a", 1);
    let b = super::instance::tests::instance("b", 2);
    let snapshot = sse_event("snapshot", Some(5), "web", 5, &[&a], sign([&a]));
    let versions = serde_json::json!({"versions": {}, "zxid": 7});

    // Without another script, the next stream stays silent.
    let fake = FakeRegistry::start([format!("{snapshot}{STALE}")], versions.clone()).await;
    let subscription = fake.subscribe(&["web"], Duration::from_secs(3_600)).await;
    wait_until(&subscription, "web", |providers| providers.is_stale).await;
    assert!(subscription.is_stale("web") && subscription.failure().is_some());

    // A node that is stale from the start provides a list, but the subscription moves on.
    let delta = sse_event("delta", Some(7), "web", 7, &[&b], sign([&a, &b]));
    let fake = FakeRegistry::start([format!("{STALE}{snapshot}"), delta], versions).await;
    let subscription = fake.subscribe(&["web"], Duration::from_secs(3_600)).await;
    wait_until(&subscription, "web", |providers| !providers.is_stale).await;
    assert_eq!(subscription.providers("web").unwrap().instances.len(), 2);
    assert_eq!(subscription.failure(), None);
}

#[tokio::test]
async fn older_list_is_accepted_only_from_a_cluster_that_was_created_anew() {
    let [a, b, c] = ["a", "b", "c"].map(|id| super::instance::tests::instance(id, 1));
    let snapshot =
        |zxid, only| sse_event("snapshot", Some(zxid), "web", zxid, &[only], sign([only]));

    // The cluster is either past the first list, or has not reached it.
    for (cluster_zxid, expected) in [(9, "c"), (3, "b")] {
        let scripts = [snapshot(5, &a) + &snapshot(3, &b), snapshot(9, &c)];
        let versions = serde_json::json!({"versions": {}, "zxid": cluster_zxid});
        let fake = FakeRegistry::start(scripts, versions).await;
        let subscription = fake.subscribe(&["web"], Duration::from_secs(3_600)).await;

        wait_until(&subscription, "web", |providers| providers.instances[0].id != "a").await;
        assert_eq!(subscription.providers("web").unwrap().instances[0].id, expected);
    }
}

#[tokio::test]
async fn forbidden_service_blocks_no_other_and_is_retried() {
    let a = super::instance::tests::instance("a", 1);
    let b = super::instance::tests::instance("b", 2);
    let api_only = sse_event("snapshot", Some(5), "api", 5, &[&a], sign([&a]));
    let web_snapshot = sse_event("snapshot", Some(9), "web", 9, &[&b], sign([&b]));
    let api = version(5, sign([&a]));
    let versions = serde_json::json!({
        "versions": {"api": api}, "refused": {"web": "only the shop may"}, "zxid": 5,
    });

    let fake = FakeRegistry::start([api_only, web_snapshot], versions).await;
    let subscription = fake.subscribe(&["api", "web"], Duration::from_millis(50)).await;
    wait_until(&subscription, "api", |providers| providers.instances.len() == 1).await;
    assert!(!subscription.providers("api").unwrap().is_stale);
    let error = subscription.providers("web").unwrap_err();
    let LookupError::NoKnownProviders { why: Some(why), .. } = &error else { panic!("{error}") };
    assert_eq!((why.code(), why.message()), ("no_auth", "only the shop may"));

    *fake.registry.versions.lock() = serde_json::json!({
        "versions": {"api": api, "web": version(9, sign([&b]))}, "refused": {}, "zxid": 9,
    });
    wait_until(&subscription, "web", |providers| providers.instances.len() == 1).await;

    assert_eq!(
        fake.watch_requests(),
        [
            serde_json::json!({"services": [{"name": "api"}, {"name": "web"}]}),
            serde_json::json!({"services": [{"name": "api"}]}),
            serde_json::json!({"services": [{"name": "api", "since": 5}, {"name": "web"}]}),
        ]
    );
}

#[tokio::test]
async fn pending_changes_do_not_trigger_a_refetch() {
    let a = super::instance::tests::instance("a", 1);
    let b = super::instance::tests::instance("b", 2);
    let only_a = sign([&a]);
    let both = sign([&a, &b]);
    let first = sse_event("snapshot", None, "api", 5, &[&a], only_a)
        + &sse_event("snapshot", Some(5), "web", 5, &[&a], only_a);
    let second = sse_event("snapshot", Some(5), "api", 5, &[], 0);

    let versions = |api: serde_json::Value, web, zxid: u64| {
        let mut versions = serde_json::json!({"versions": {"web": web}, "zxid": zxid});
        if api.is_object() {
            versions["versions"]["api"] = api;
        }
        versions
    };

    let same = version(5, only_a);
    let fake = FakeRegistry::start([first, second], versions(same.clone(), same.clone(), 5)).await;
    let subscription = fake.subscribe(&["api", "web"], Duration::from_millis(10)).await;
    wait_until(&subscription, "api", |providers| providers.instances.len() == 1).await;
    wait_until(&subscription, "web", |providers| providers.instances.len() == 1).await;

    // Both services have changed, but the events have not arrived yet: `web` has a new instance,
    // and `api` has none left.
    fake.serve_versions(versions(same.clone(), version(9, both), 9)).await;
    fake.serve_versions(versions(serde_json::Value::Null, version(9, both), 9)).await;
    assert_eq!(fake.watch_requests().len(), 1);

    // Now all events up to this zxid have arrived, except for a lost one about `api`.
    fake.serve_versions(versions(same.clone(), same.clone(), 5)).await;
    fake.serve_versions(versions(serde_json::Value::Null, same, 5)).await;
    wait_until(&subscription, "api", |providers| providers.is_guarded).await;
    assert_eq!(
        fake.watch_requests()[1..],
        [serde_json::json!({"services": [{"name": "api"}, {"name": "web", "since": 5}]})]
    );
}

#[tokio::test]
async fn registry_with_live_instances_is_preferred_over_a_guarded_list() {
    let a = super::instance::tests::instance("a", 1);
    let b = super::instance::tests::instance("b", 2);
    let none = serde_json::json!({"versions": {}, "zxid": 6});
    let snapshot = |service: &str, zxid, instances: &[&Instance]| {
        sse_event("snapshot", Some(zxid), service, zxid, instances, 0)
    };

    // At the near registry, all instances of both services have expired.
    let expired = ["api", "web"]
        .map(|service| snapshot(service, 5, &[&a]) + &snapshot(service, 6, &[]))
        .concat();
    let near = FakeRegistry::start([expired], none.clone()).await;
    let far =
        FakeRegistry::start([snapshot("api", 5, &[]) + &snapshot("web", 5, &[&b])], none).await;

    let registries = [registry(&near.endpoint), registry(&far.endpoint)];
    let services = ["api".to_owned(), "web".to_owned()];
    let merge = MergeRule::FirstWithTraffic;
    let compare = Duration::from_secs(3_600);
    let options = SubscriptionOptions { merge, compare, ..SubscriptionOptions::default() };
    let subscription = Subscription::start(&registries, &services, options).await.unwrap();

    let has_only = |providers: &Providers, id: &str, is_guarded: bool| {
        providers.instances.len() == 1
            && providers.instances[0].id == id
            && (providers.is_guarded, providers.is_stale) == (is_guarded, false)
    };

    // The far registry has no instance of `api`, so the guarded list is used. For `web`, its live
    // instance wins.
    wait_until(&subscription, "api", |providers| has_only(providers, "a", true)).await;
    wait_until(&subscription, "web", |providers| has_only(providers, "b", false)).await;
    assert!(has_only(&subscription.providers("api").unwrap(), "a", true));
}

#[tokio::test]
async fn removed_instance_is_no_longer_probed_even_without_picks() {
    let gone = Instance { incarnation: 1, modified: 1, ..Instance::fixed("127.255.255.254", 1) };
    let stays = super::instance::tests::instance("b", 1);
    let only_stays = sign([&stays]);
    let both = sign([&gone, &stays]);
    let first = sse_event("snapshot", Some(5), "web", 5, &[&gone, &stays], both);
    let second = sse_event("snapshot", Some(6), "web", 6, &[&stays], only_stays);
    let versions = serde_json::json!({"versions": {"web": version(5, both)}, "zxid": 5});

    let fake = FakeRegistry::start([first, second], versions).await;
    let subscription = fake.subscribe(&["web"], Duration::from_millis(10)).await;
    wait_until(&subscription, "web", |providers| providers.instances.len() == 2).await;

    let accrual = AccrualOptions { failures: 1, probe_interval_ms: 5 };
    let options = PoolOptions { accrual, ..PoolOptions::default() };
    let pool = ServicePool::new(&subscription, "web", options);
    pool.pick_except(&[stays.addr()]).unwrap().failed();
    assert_eq!(pool.unavailable(), [gone.addr()]);

    *fake.registry.versions.lock() =
        serde_json::json!({"versions": {"web": version(5, only_stays)}, "zxid": 6});
    wait_until(&subscription, "web", |providers| providers.instances.len() == 1).await;
    let forgotten = async {
        while !pool.unavailable().is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, forgotten).await.expect("nothing is left to track");
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_lock_bounds_the_whole_call() {
    // The kernel accepts connections to this listener, but nothing responds.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let registry = registry(&listener.local_addr().unwrap().to_string());
    let wait = Some(Duration::from_secs(2));
    let options = LockOptions { value: Vec::new(), ttl: Duration::from_secs(300), wait };

    let locking = tokio::spawn(async move { registry.lock_with("/l", &options).await });
    let outcome = tokio::time::timeout(Duration::from_millis(4_100), locking).await;
    assert!(outcome.expect("the call has ended").unwrap().is_err());
}
