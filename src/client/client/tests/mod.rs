//! Tests the client against an in-process server that sends scripted responses.

mod balancer;
mod late_writes;
mod names;
mod slow_nodes;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::model::{Create, Mode, ServiceEvent, WatchEvent, WatchedService};
use super::{Client, Error, ReadOptions, StreamUpdate, WatchFilter, WatchKind};

const NO_LEADER: &str = r#"{"code":"no_leader","message":"none","retry_after_ms":1}"#;
const STAT: &str = r#"{"czxid":1,"mzxid":1,"ctime_ms":0,"mtime_ms":0,"version":0,"cversion":0,"aversion":0,
    "ephemeral_owner":null,"data_length":0,"num_children":0,"pzxid":1}"#;

/// A request as the server received it.
#[derive(Clone, Debug)]
struct RecordedRequest {
    line: String,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl RecordedRequest {
    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }
}

/// The responses that the server will send, as status, content type and body.
type Script = VecDeque<(u16, &'static str, String)>;

#[derive(Clone, Default)]
struct Shared {
    script: Arc<Mutex<Script>>,
    seen: Arc<Mutex<Vec<RecordedRequest>>>,
}

/// A server that responds to each request with the next entry of its script. It stops when dropped.
struct Server {
    endpoint: String,
    shared: Shared,
    task: JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Server {
    async fn start(script: &[(u16, &str)]) -> Server {
        let json = |&(status, body): &(u16, &str)| (status, "application/json", body.to_owned());
        Server::start_with(script.iter().map(json).collect()).await
    }

    async fn start_with(script: Script) -> Server {
        let shared = Shared { script: Arc::new(Mutex::new(script)), ..Shared::default() };
        let router = axum::Router::new().fallback(handle).with_state(shared.clone());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let task = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Server { endpoint, shared, task }
    }

    fn requests(&self) -> Vec<RecordedRequest> {
        self.shared.seen.lock().clone()
    }

    fn lines(&self) -> Vec<String> {
        self.requests().into_iter().map(|seen| seen.line).collect()
    }
}

async fn handle(State(shared): State<Shared>, request: Request) -> Response {
    let line = format!("{} {}", request.method(), request.uri());
    let headers = request.headers().clone();
    let body = axum::body::to_bytes(request.into_body(), 1 << 20).await.unwrap().to_vec();
    shared.seen.lock().push(RecordedRequest { line, headers, body });

    match shared.script.lock().pop_front() {
        Some((status, content_type, body)) => {
            let headers = [("content-type", content_type), ("roost-node", "1")];
            (StatusCode::from_u16(status).unwrap(), headers, body).into_response()
        }
        None => StatusCode::IM_A_TEAPOT.into_response(),
    }
}

/// An endpoint that refuses connections: port 1 of an unused loopback address.
const DEAD: &str = "127.255.255.254:1";

fn client(servers: &[&str]) -> Client {
    Client::new(servers.iter().map(|&endpoint| endpoint.to_owned()).collect()).unwrap()
}

/// Moves the clock forward. It does not stay paused, because it would jump ahead during real I/O.
pub(crate) async fn skip(duration: Duration) {
    tokio::time::pause();
    tokio::time::advance(duration).await;
    tokio::time::resume();
}

#[tokio::test]
async fn write_rejected_with_503_is_retried_with_the_same_idempotency_key() {
    let done = format!(r#"{{"stat":{STAT},"zxid":7}}"#);
    let server = Server::start(&[(503, NO_LEADER), (503, NO_LEADER), (200, &done)]).await;
    let changed = client(&[&server.endpoint]).set("/a b", b"x".to_vec(), Some(3)).await.unwrap();
    assert_eq!(changed.zxid, 7);

    let seen = server.requests();
    assert_eq!(server.lines(), ["PUT /v1/znodes/a%20b"; 3]);
    let key = seen[0].header("idempotency-key").unwrap();
    assert!(key.len() >= 16 && seen.iter().all(|seen| seen.header("idempotency-key") == Some(key)));
    assert!(seen.iter().all(|seen| seen.header("if-match") == Some("\"3\"") && seen.body == b"x"));
}

#[tokio::test]
async fn a_linearizable_read_of_a_list_says_so_for_caching_proxies() {
    let server = Server::start(&[(200, "{}"), (200, "{}"), (200, "{}")]).await;
    let client = client(&[&server.endpoint]);

    // Only the requests matter here.
    let _ = client.services().await;
    let _ = client.service("web").await;
    let _ = client.service_with("web", ReadOptions::Stale).await;
    assert_eq!(
        server.lines(),
        [
            "GET /v1/services?consistency=linearizable",
            "GET /v1/services/web?consistency=linearizable",
            "GET /v1/services/web?consistency=stale",
        ]
    );
}

#[tokio::test]
async fn fails_over_from_a_dead_endpoint_and_sticks_to_the_next() {
    let body = format!(r#"{{"path":"/a","data":"x","stat":{STAT},"zxid":7}}"#);
    let server = Server::start(&[(200, &body), (200, &body)]).await;
    let client = client(&[DEAD, &server.endpoint]);

    for _ in 0..2 {
        let znode = client.get("/a", ReadOptions::Stale).await.unwrap();
        assert_eq!(znode.payload.0.as_deref(), Some(&b"x"[..]));
    }
    assert_eq!(server.lines(), ["GET /v1/znodes/a?consistency=stale"; 2]);
    assert_eq!(client.endpoint(), format!("http://{}", server.endpoint));
}

#[tokio::test]
async fn client_waits_for_a_busy_node_only_after_a_minority_has_timed_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent = listener.local_addr().unwrap().to_string();
    let next = Server::start(&[(200, "7")]).await;
    let ask = async |endpoints: &[&str]| {
        let client = client(endpoints).with_timeout(Duration::from_millis(20));
        client.waiting_if_busy().ask::<u8>("/", &[]).await
    };

    // The first node uses up the timeout. In a cluster of five, the second one could hang too.
    let five = [&silent, &next.endpoint, "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"];
    assert!(matches!(ask(&five).await, Err(Error::Timeout(_))));
    assert_eq!(ask(&five[..3]).await, Ok(7));
    assert_eq!(next.requests().len(), 1);
}

#[tokio::test]
async fn unknown_outcome_is_retried_elsewhere_but_a_rejection_is_final() {
    let unknown = r#"{"code":"outcome_unknown","message":"?"}"#;
    let exists = r#"{"code":"node_exists","message":"it exists","zk_code":-110}"#;
    let one = Server::start(&[(500, unknown)]).await;
    let two = Server::start(&[(409, exists)]).await;
    let client = client(&[&one.endpoint, &two.endpoint]).with_session("0x1.s");
    let create = Create { path: "/e".to_owned(), mode: Mode::Ephemeral, ..Create::default() };

    let error = client.create(&create).await.unwrap_err();
    assert_eq!(
        (error.code(), error.status(), error.message()),
        ("node_exists", Some(409), "it exists")
    );

    let first = one.requests().remove(0);
    let second = two.requests().remove(0);
    assert_eq!(first.line, "POST /v1/znodes/e?mode=ephemeral");
    assert_eq!(first.header("idempotency-key"), second.header("idempotency-key"));
    assert_eq!(second.header("roost-session"), Some("0x1.s"));
}

#[tokio::test]
async fn most_informative_error_is_reported_and_an_unknown_outcome_stays_unknown() {
    // The kernel accepts connections to this listener, but nothing responds.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hanging = listener.local_addr().unwrap().to_string();
    let rejecting = Server::start(&[(503, NO_LEADER), (503, NO_LEADER)]).await;

    for endpoints in
        [[&*rejecting.endpoint, &*hanging, DEAD], [&*hanging, DEAD, &*rejecting.endpoint]]
    {
        let client = client(&endpoints).with_timeout(Duration::from_secs(2)).impatient();
        let error = client.services().await.unwrap_err();
        assert!(error.is("no_leader"), "{error}");
    }

    let unknown = r#"{"code":"outcome_unknown","message":"?"}"#;
    let mut script = [(503, NO_LEADER); 20];
    script[0] = (500, unknown);
    let writes = Server::start(&script).await;
    let client = client(&[&writes.endpoint]).with_timeout(Duration::from_secs(10));

    // A retry proves that the client has seen the first response. From then on, simulated time
    // runs to the client's deadline.
    let skip_to_deadline = async {
        while writes.requests().len() < 2 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        tokio::time::pause();
    };

    let (result, ()) = tokio::join!(client.set("/a", b"x".to_vec(), None), skip_to_deadline);
    let error = result.unwrap_err();
    assert!(error.is("outcome_unknown"), "it may have been done: {error}");
}

#[tokio::test]
async fn cluster_call_is_not_retried_after_an_unknown_outcome() {
    let unknown = r#"{"code":"outcome_unknown","message":"?"}"#;
    let server = Server::start(&[(500, unknown), (200, "{}")]).await;
    let error = client(&[&server.endpoint]).promote(2).await.unwrap_err();
    assert!(error.is("outcome_unknown"));
    assert_eq!(server.lines().len(), 1);
}

#[tokio::test]
async fn closed_port_fails_as_unreachable_long_before_the_timeout() {
    let client = client(&[DEAD]).with_timeout(Duration::from_secs(3600));
    let error = client.get("/", ReadOptions::Linearizable).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable(_)), "{error}");
}

#[tokio::test]
async fn url_credentials_are_sent_but_not_shown() {
    let server = Server::start(&[(401, "no"), (401, "no")]).await;
    let url = format!("http://ann:secret@{}", server.endpoint);
    let client = client(&[&url]);
    // The full URL is exposed, because applications may use it for their own connections.
    assert_eq!((client.endpoint(), client.endpoints()), (&*url, &[url.clone()][..]));

    // Member addresses reported by the cluster have no credentials, so they inherit them.
    let members = client.with_endpoints(vec![server.endpoint.clone()]).unwrap();
    for client in [client, members] {
        assert_eq!(client.address(), format!("http://{}", server.endpoint));
        let error = client.services().await.unwrap_err().to_string();
        assert!(error.contains(&server.endpoint) && !error.contains("secret"), "{error}");
    }

    let seen = server.requests();
    let sent: Vec<_> = seen.iter().map(|request| request.header("authorization")).collect();
    assert_eq!(sent, [Some("Basic YW5uOnNlY3JldA=="); 2]);
}

#[tokio::test]
async fn uninitialized_cluster_fails_immediately_and_busy_is_retried() {
    let server =
        Server::start(&[(503, r#"{"code":"not_initialized","message":"run init"}"#)]).await;
    let error = client(&[&server.endpoint]).services().await.unwrap_err();
    assert!(error.is("not_initialized"));
    assert_eq!(server.lines().len(), 1);

    let busy = r#"{"code":"busy","message":"full","retry_after_ms":1}"#;
    let server = Server::start(&[(429, busy), (200, r#"{"services":[],"zxid":1}"#)]).await;
    assert!(client(&[&server.endpoint]).services().await.is_ok());
}

#[tokio::test]
async fn a_read_follows_the_redirect_of_a_proxy_and_a_write_does_not() {
    let znode = format!(r#"{{"path":"/a","data":"x","stat":{STAT},"zxid":7}}"#);
    let server = Server::start(&[(200, &znode)]).await;
    let redirect = Redirect::temporary(&format!("http://{}/v1/znodes/a", server.endpoint));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = listener.local_addr().unwrap().to_string();
    let router = axum::Router::new().fallback(redirect);
    let task = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });

    let client = client(&[&proxy]).with_session("1").with_credentials("ann", "secret");
    assert_eq!(client.get("/a", ReadOptions::Stale).await.unwrap().zxid, 7);
    let write = client.set("/a", Vec::new(), None).await.unwrap_err();
    assert!(write.to_string().contains("307"), "{write}");

    let seen = server.requests();
    let headers = ["roost-session", "authorization"].map(|name| seen[0].header(name));
    assert_eq!(
        (seen.len(), headers),
        (1, [None, None]),
        "the credentials are meant for the proxy only"
    );
    task.abort();
}

#[tokio::test]
async fn children_are_gathered_from_all_pages() {
    let page = |name: &str, next: &str| {
        format!(r#"{{"path":"/a","stat":{STAT},"children":[{{"name":"{name}"}}]{next},"zxid":4}}"#)
    };
    let one = page("b", r#","next":"b""#);
    let two = page("c", "");
    let server = Server::start(&[(200, &one), (200, &two)]).await;

    let children = client(&[&server.endpoint])
        .children("/a", true, false, ReadOptions::Linearizable)
        .await
        .unwrap();
    let names: Vec<_> = children.children.iter().map(|child| child.name.as_str()).collect();
    assert_eq!(names, ["b", "c"]);
    assert_eq!(
        server.lines(),
        ["GET /v1/children/a?values=true", "GET /v1/children/a?values=true&after=b"]
    );
}

fn stream(body: &str) -> (u16, &'static str, String) {
    (200, "text/event-stream", body.to_owned())
}

fn filter() -> [WatchFilter; 1] {
    [WatchFilter { kind: WatchKind::ChildrenData, path: "/s".to_owned() }]
}

#[tokio::test]
async fn broken_watch_resumes_on_another_endpoint_after_the_last_returned_event() {
    let first = "retry: 100\n\nid: 41\nevent: snapshot\ndata: {\"zxid\":41,\"watches\":[]}\n\n\
                 id: 42\nevent: change\ndata: {\"zxid\":42,\"changes\":[{\"kind\":\"deleted\",\"path\":\"/s/a\"}]}\n\n\
                 id: 43\nevent: change\ndata: {\"zxid\":43,";
    let second = "id: 45\nevent: progress\n\n: comment\n\nid: 46\nevent: change\ndata: {\"zxid\":46,\"changes\":[]}\n\n";
    let one = Server::start_with(VecDeque::from([stream(first)])).await;
    let two = Server::start_with(VecDeque::from([stream(second)])).await;

    let mut watch = client(&[&one.endpoint, &two.endpoint]).watch(&filter(), None);
    let mut zxids = Vec::new();
    for _ in 0..4 {
        zxids.push(match watch.next().await.unwrap() {
            WatchEvent::Snapshot(snapshot) => ("snapshot", snapshot.zxid),
            WatchEvent::Change(change) => ("change", change.zxid),
            WatchEvent::Progress { zxid } => ("progress", zxid),
            WatchEvent::Reset(reset) => ("reset", reset.zxid),
        });
    }

    assert_eq!(zxids, [("snapshot", 41), ("change", 42), ("progress", 45), ("change", 46)]);
    assert_eq!(watch.since(), Some(46));
    assert_eq!(one.requests()[0].header("last-event-id"), None);
    assert_eq!(one.requests()[0].line, "GET /v1/watch?watch=children_data%3A/s");
    assert_eq!(two.requests()[0].header("last-event-id"), Some("42"));
}

#[tokio::test]
async fn watch_leaves_a_stale_node_and_is_current_after_the_missed_changes() {
    let first = "id: 41\nevent: snapshot\ndata: {\"zxid\":41,\"watches\":[]}\n\n\
                 event: stale\ndata: {\"age_ms\":2500}\n\n\
                 id: 42\nevent: progress\n\n";
    let second = "id: 46\nevent: change\ndata: {\"zxid\":46,\"changes\":[]}\n\n";
    let one = Server::start_with(VecDeque::from([stream(first)])).await;
    let two = Server::start_with(VecDeque::from([stream(second)])).await;
    let mut watch = client(&[&one.endpoint, &two.endpoint]).watch(&filter(), None);

    assert!(matches!(watch.next().await, Ok(WatchEvent::Snapshot(_))));
    assert_eq!(watch.next_update().await, Ok(StreamUpdate::Stale { age_ms: Some(2_500) }));
    assert!(matches!(watch.next().await, Ok(WatchEvent::Change(_))));
    assert!(watch.is_stale());

    assert_eq!(watch.next_update().await, Ok(StreamUpdate::Current));
    assert!(!watch.is_stale());
    assert_eq!(two.requests()[0].header("last-event-id"), Some("41"));
}

#[tokio::test]
async fn stale_watch_is_repeated_without_consistency_for_a_node_that_rejects_it() {
    let rejection = r#"{"code":"bad_request","message":"unknown field \"consistency\""}"#;
    let script =
        [(400, "application/json", rejection.to_owned()), stream("id: 7\nevent: progress\n\n")];
    let server = Server::start_with(VecDeque::from(script)).await;

    let client = client(&[&server.endpoint]).with_reads(ReadOptions::Stale);
    assert_eq!(client.watch(&filter(), None).next().await, Ok(WatchEvent::Progress { zxid: 7 }));
    let plain = "GET /v1/watch?watch=children_data%3A/s";
    assert_eq!(server.lines(), [format!("{plain}&consistency=stale"), plain.to_owned()]);
}

#[tokio::test]
async fn watch_broken_between_reset_and_snapshot_requests_the_snapshot_again() {
    let first = "id: 90\nevent: reset\ndata: {\"zxid\":90,\"reason\":\"too_old\"}\n\n";
    let second = "id: 91\nevent: snapshot\ndata: {\"zxid\":91,\"watches\":[]}\n\n";
    let server = Server::start_with(VecDeque::from([stream(first), stream(second)])).await;
    let mut watch = client(&[&server.endpoint]).watch(&filter(), Some(5));

    assert!(
        matches!(watch.next().await, Ok(WatchEvent::Reset(reset)) if reset.reason == "too_old")
    );
    assert!(
        matches!(watch.next().await, Ok(WatchEvent::Snapshot(snapshot)) if snapshot.zxid == 91)
    );

    let ids: Vec<_> = server
        .requests()
        .iter()
        .map(|seen| seen.header("last-event-id").map(str::to_owned))
        .collect();
    assert_eq!(ids, [Some("5".to_owned()), None]);
}

#[tokio::test]
async fn broken_service_watch_resumes_after_the_last_complete_state() {
    let delta = |event: &str, service: &str, to: u64| {
        format!(
            "event: {event}\ndata: {{\"service\":\"{service}\",\"namespace\":\"\",\"to\":{to},\"upsert\":[],\
             \"unparsable\":[],\"remove\":[\"/x\"]}}\n\n"
        )
    };
    let partial = delta("snapshot", "a", 41);
    let reset = "event: reset\ndata: {\"zxid\":50,\"reason\":\"too_old\"}\n\n";
    let complete =
        format!("{reset}{}id: 50\n{}", delta("snapshot", "a", 50), delta("snapshot", "b", 50));
    let later = format!(
        "{}id: 52\n{}id: 60\nevent: progress\n\n",
        delta("delta", "a", 52),
        delta("delta", "b", 52)
    );
    let refused =
        "event: error\ndata: {\"service\":\"b\",\"namespace\":\"\",\"code\":\"no_auth\"}\n\n";

    let server = Server::start_with(VecDeque::from(
        [partial, complete, delta("delta", "a", 51), later, refused.to_owned()]
            .map(|text| stream(&text)),
    ))
    .await;

    let services = [("a", None), ("b", Some(7))]
        .map(|(name, since)| WatchedService { name: name.to_owned(), since });
    let mut watch = client(&[&server.endpoint]).watch_services(&services);
    let mut events = Vec::new();
    for _ in 0..9 {
        let event = watch.next().await.unwrap();
        events.push((
            match event {
                ServiceEvent::Snapshot(snapshot) => format!("{}={}", snapshot.service, snapshot.to),
                ServiceEvent::Delta(delta) => {
                    format!("{}+{}{}", delta.service, delta.to, delta.remove[0])
                }
                ServiceEvent::Reset(reset) => reset.reason,
                ServiceEvent::Refused(refusal) => refusal.code,
                ServiceEvent::Progress { zxid } => zxid.to_string(),
            },
            watch.since(),
        ));
    }

    let expected = [
        ("a=41", None),
        ("too_old", None),
        ("a=50", None),
        ("b=50", Some(50)),
        ("a+51/x", Some(50)),
        ("a+52/x", Some(50)),
        ("b+52/x", Some(52)),
        ("60", Some(60)),
        ("no_auth", Some(60)),
    ];
    assert_eq!(events, expected.map(|(text, since)| (text.to_owned(), since)));

    let seen = server.requests();
    let ids: Vec<_> =
        seen.iter().map(|seen| seen.header("last-event-id").map(str::to_owned)).collect();
    assert_eq!(ids[..5], [None, None, Some("50".into()), Some("50".into()), Some("60".into())]);
    for seen in seen {
        assert_eq!(seen.line, "POST /v1/watch");
        assert_eq!(seen.body, br#"{"services":[{"name":"a"},{"name":"b","since":7}]}"#);
    }
}

#[tokio::test]
async fn watch_reports_a_rejection_and_times_out_without_a_cluster() {
    let server = Server::start(&[(400, r#"{"code":"bad_request","message":"no"}"#)]).await;
    let error = client(&[&server.endpoint]).watch(&filter(), None).next().await.unwrap_err();
    assert!(error.is("bad_request"));

    let client = client(&[DEAD]).with_timeout(Duration::from_millis(1));
    let error = client.watch(&filter(), None).next().await.unwrap_err();
    assert!(matches!(error, Error::Unreachable(_)), "{error}");
}

#[test]
fn only_http_addresses_are_endpoints() {
    for bad in ["", "ftp://a:1", "http://", "https://", "a b:1", "a:80810", "a:http"] {
        assert!(Client::new(vec![bad.to_owned()]).is_err(), "{bad:?}");
    }
    assert!(Client::new(Vec::new()).is_err());

    let client = client(&["a:1", "http://b:2/", ""]);
    assert_eq!(client.endpoints(), ["http://a:1", "http://b:2"]);
    let internationalized = client.with_endpoints(vec!["bücher.example:8080".to_owned()]).unwrap();
    assert_eq!(internationalized.endpoint(), "http://bücher.example:8080");
    assert_eq!(internationalized.address(), "http://xn--bcher-kva.example:8080");

    let other = client.with_endpoints(vec![" ".to_owned(), "c:3".to_owned()]).unwrap();
    assert_eq!(other.endpoints(), ["http://c:3"]);
}

#[tokio::test]
async fn prefer_ready_endpoint_skips_a_hanging_endpoint() {
    // The kernel accepts connections to this listener, but nothing responds.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hanging = format!("http://{}", listener.local_addr().unwrap());
    let healthy = Server::start(&[(200, "{}")]).await;
    let client = Client::new(vec![hanging.clone(), healthy.endpoint.clone()]).unwrap();
    client.prefer_ready_endpoint().await;
    assert_eq!(client.endpoint(), format!("http://{}", healthy.endpoint));

    let client = Client::new(vec![hanging.clone(), hanging.clone()]).unwrap();
    client.prefer_ready_endpoint().await;
    assert_eq!(client.endpoint(), hanging);
}

#[tokio::test]
async fn empty_node_is_chosen_only_if_no_other_node_is_ready() {
    const NOT_READY: (u16, &str) = (503, r#"{"code":"not_ready","message":"no cluster"}"#);
    let empty = Server::start(&[NOT_READY, NOT_READY]).await;
    let member = Server::start(&[(200, "{}")]).await;
    let client = client(&[&empty.endpoint, &member.endpoint]);
    client.prefer_ready_endpoint().await;
    assert_eq!(client.endpoint(), format!("http://{}", member.endpoint));

    let alone = Client::new(vec![DEAD.to_owned(), empty.endpoint.clone()]).unwrap();
    alone.prefer_ready_endpoint().await;
    assert_eq!(alone.endpoint(), format!("http://{}", empty.endpoint));
}
