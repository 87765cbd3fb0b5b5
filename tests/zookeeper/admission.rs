//! Tests admission policies over the ZooKeeper protocol: which clients may register or subscribe to
//! which providers. Policy changes are audited the same way whichever API they came through.

use roost::jute::{Create, Ops, Request, Response, SetWatches, WriteOp};
use roost::node::AuditLine;
use roost::types::Code;

use crate::client::{Client, add_watch, children, cluster, create, delete, exists, get, set};
use crate::harness::{Cluster, PATIENCE};

/// Allows only providers whose host is the client's own address, which here is this machine.
const POLICY: &str = r#"{"set_by":"a test","reason":"no strangers","pattern":"/dubbo/*/providers/*",
    "allow":[{"id":"hall","who":["anyone"],"host":["peer"]}]}"#;
const NO_AUTH: i32 = -102;

fn create_op(path: &str, data: &str, flags: i32) -> WriteOp {
    WriteOp::Create(Create::open(path, data.as_bytes(), flags))
}

fn provider(host: &str) -> String {
    format!("/dubbo/Demo/providers/dubbo%3A%2F%2F{host}%3A20880%2FDemo")
}

/// Returns the audit lines of the node `id` that match `filter`, without their sequence numbers.
fn audit(cluster: &Cluster, id: u64, filter: impl Fn(&AuditLine) -> bool) -> Vec<AuditLine> {
    let lines = cluster.node(id).access().audit_after(0, usize::MAX);
    let without_seq = |line: &AuditLine| AuditLine { seq: 0, ..line.clone() };
    lines.iter().map(|line| without_seq(line)).filter(|line| filter(line)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_provider_with_an_address_that_is_not_allowed_is_not_registered() {
    let (cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    for path in ["/roost", "/roost/policies", "/roost/policies/admission"] {
        client.call(create(path, 0)).await.unwrap();
    }
    for path in ["/dubbo", "/dubbo/Demo", "/dubbo/Demo/providers"] {
        client.call(create(path, 0)).await.unwrap();
    }
    let policy = create_op("/roost/policies/admission/dubbo", POLICY, 0);
    client.call(Request::Write(policy)).await.unwrap();

    let good = Request::Write(create_op(&provider("127.0.0.1"), "", 1));
    let bad = || create_op(&provider("10.9.9.9"), "", 1);
    client.call(good).await.unwrap();
    assert_eq!(client.call(Request::Write(bad())).await, Err(NO_AUTH));
    let multi = Ops(vec![create_op("/dubbo/other", "", 0), bad()]);
    let rejected = Response::failed_multi(2, 1, Code::NoAuth);
    assert_eq!(client.call(Request::Multi(multi)).await, Ok(rejected));

    let listed = client.call(children("/dubbo/Demo/providers", false)).await;
    let only = provider("127.0.0.1").rsplit('/').next().unwrap().to_owned();
    assert_eq!(listed, Ok(Response::Names(vec![only])));
    assert!(cluster.node(1).local().get("/dubbo/other").is_none(), "a multi is atomic");

    let denied = audit(&cluster, 1, |line| line.result == "denied");
    assert_eq!(denied.len(), 2, "{denied:?}");
    for line in denied {
        assert_eq!((line.rule.as_deref(), line.path), (Some("dubbo"), provider("10.9.9.9")));
        assert!(line.why.unwrap().contains("hall") && line.session.is_some());
    }
}

/// Allows only subscribers from 10.0.0.0/8, which excludes the test's client.
const READERS: &str = r#"{"set_by":"a test","reason":"only the shop","pattern":"/dubbo/*/providers/*",
    "allow":[{"what":"subscribe","who":["10.0.0.0/8"]}]}"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_may_not_subscribe_to_a_list_cannot_watch_it_with_any_request() {
    let (cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    for path in ["/roost", "/roost/policies", "/roost/policies/admission"] {
        client.call(create(path, 0)).await.unwrap();
    }

    let list = "/dubbo/Demo/providers";
    for path in ["/dubbo", "/dubbo/Demo", list] {
        client.call(create(path, 0)).await.unwrap();
    }
    let policy = "/roost/policies/admission/readers";
    client.call(Request::Write(create_op(policy, READERS, 0))).await.unwrap();
    let entry = provider("127.0.0.1");
    client.call(Request::Write(create_op(&entry, "", 1))).await.unwrap();

    let watch_requests = || {
        let one_shot = [children(list, true), get(&entry, true), exists(&entry, true)];
        let persistent = [add_watch(list, 0), add_watch(&entry, 0), add_watch("/dubbo", 1)];
        one_shot.into_iter().chain(persistent)
    };
    for request in watch_requests() {
        assert_eq!(client.call(request.clone()).await, Err(NO_AUTH), "{request:?}");
    }

    // Restoring watches does not bypass the policy. The client only keeps the watches that it is
    // allowed to have.
    let restored = SetWatches {
        relative_zxid: i64::MAX,
        data: vec![entry.clone()],
        exist: vec![],
        child: vec![list.to_owned(), "/dubbo".to_owned()],
    };
    client.call(Request::SetWatches(restored)).await.unwrap();
    assert_eq!(cluster.node(1).watching().watch_counts(), (1, 1, 1));
    assert!(
        client.call(children(list, false)).await.is_ok(),
        "a one-time read is not a subscription"
    );
    client.call(delete(&entry)).await.unwrap();
    assert_eq!(client.events, []);

    let audited = |result: &'static str| {
        audit(&cluster, 1, |line| line.op == "subscribe" && line.result == result)
    };
    let denied = audited("denied");
    assert_eq!(denied.len(), watch_requests().count() + 2, "{denied:?}");
    assert!(denied.iter().all(|line| line.rule.as_deref() == Some("readers")), "{denied:?}");

    // In observe mode, the same requests succeed and are only audited.
    let observing = READERS.replacen('{', r#"{"mode":"observe","#, 1);
    client.call(set(policy, &observing)).await.unwrap();
    client.call(Request::Write(create_op(&entry, "", 1))).await.unwrap();
    for request in watch_requests() {
        assert!(client.call(request.clone()).await.is_ok(), "{request:?}");
    }
    client.call(delete(&entry)).await.unwrap();
    assert!(client.events.iter().any(|(.., path)| path == list), "{:?}", client.events);
    assert_eq!(audited("observed").len(), watch_requests().count());
}

#[tokio::test(flavor = "multi_thread")]
async fn policy_changes_through_either_api_are_audited_on_every_node_with_the_same_zxid() {
    let (cluster, servers) = cluster(3).await;
    let http_address = cluster
        .on(2, |node| async move {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let annex = Default::default();
            let closing = Default::default();
            tokio::spawn(roost::http::serve(listener, node, annex, closing));
            address
        })
        .await;

    let http = roost::client::Client::new(vec![format!("http://{http_address}")]).unwrap();
    let http = http.with_timeout(PATIENCE);
    let policy: serde_json::Value = serde_json::from_str(POLICY).unwrap();
    let done = http.set_policy("admission", "over-http", &policy).await.unwrap();
    let mut client = Client::new(servers[0]).await;
    client
        .call(Request::Write(create_op("/roost/policies/admission/over-zk", POLICY, 0)))
        .await
        .unwrap();
    let zxid = cluster.settled().await;

    let all = [1, 2, 3].map(|id| audit(&cluster, id, |line| line.op != "restore"));
    assert!(all[0] == all[1] && all[1] == all[2], "{zxid:?}: {all:?}");

    let line_for = |name: &str| {
        let path = format!("/roost/policies/admission/{name}");
        all[0].iter().find(|line| line.path == path).unwrap_or_else(|| panic!("{all:?}")).clone()
    };
    let over_http = line_for("over-http");
    let over_zk = line_for("over-zk");
    assert_eq!((over_http.zxid, over_http.node), (done.zxid, 2));
    assert_eq!((over_zk.node, over_zk.session.clone()), (1, Some(client.session.to_string())));
    for line in [over_http, over_zk] {
        assert_eq!(line.who, ["ip:127.0.0.1"]);
        assert_eq!(
            (line.set_by.as_deref(), line.reason.as_deref()),
            (Some("a test"), Some("no strangers"))
        );
    }
}
