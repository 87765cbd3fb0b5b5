//! Tests the requests for etcd keys, Consul keys and Nacos entries.

use serde_json::{Value, json};

use roost_cluster::node::testing::{create, path};
use roost_core::identity::superuser;
use roost_core::types::{
    AclId, ConsulOperation, ConsulVerb, Data, KeyRequest, KeyTxn, Op, SessionId, Txn, Zxid,
};

use super::{TestApi, TestResponse};
use crate::http_server::testing::permissions::start_node_with_users;
use crate::services::{Caller, check_may_close};

const STORES: [&str; 3] = ["consul", "etcd", "nacos"];

/// Returns the op that opens the Consul session `s`.
fn open_consul_session() -> Op {
    let settings = Box::default();
    Op::OpenConsulSession { id: "s".to_owned(), settings, timeout_ms: 600_000, password: [1; 16] }
}

/// Returns the op with which the Consul session `s` acquires `app/lock`.
fn acquire_consul_lock() -> Op {
    let verb = ConsulVerb::Lock { value: Data::new(b"v"), flags: 0, session: "s".to_owned() };
    Op::ConsulKeys(vec![ConsulOperation { key: "app/lock".to_owned(), verb }])
}

impl TestApi {
    async fn put_key(&self, query: &str, value: &str) -> TestResponse {
        self.send(&format!("PUT /v1/key?{query}"), &[], value.to_owned()).await
    }

    async fn delete_at(&self, uri: &str) -> TestResponse {
        self.send(&format!("DELETE {uri}"), &[], "").await
    }

    /// Lists keys in pages of two, and returns each as `store:namespace:key`.
    async fn key_names(&self, query: &str) -> Vec<String> {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let mut names = Vec::new();
        let mut after = String::new();
        loop {
            let page = self.get(&format!("/v1/keys?limit=2&{query}{after}")).await.json();
            for key in page["keys"].as_array().unwrap() {
                names.push(["store", "namespace", "key"].map(|field| text(&key[field])).join(":"));
            }

            let Some(next) = page["next"].as_str() else { return names };
            after = format!("&after={}", roost_client::client::encode_path(next));
        }
    }

    /// Joins the queue of the etcd lock `lock`, and returns the contender's key.
    async fn contend(&self, number: i64) -> String {
        let lease = SessionId::from_lease(number);
        let grant = Op::Grant { lease, timeout_ms: 600_000, password: [1; 16] };
        self.node.submit_ok(SessionId::NONE, grant).await;

        let key = format!("lock/{number:x}");
        let put = KeyRequest::Put {
            key: Data::new(key.as_bytes()),
            value: Some(Data::new(&[])),
            lease: Some(lease),
            wants_former: false,
        };
        self.node.submit_ok(SessionId::NONE, Op::Keys(KeyTxn::from_request(put))).await;
        key
    }
}

#[tokio::test]
async fn folders_stand_for_their_keys_and_are_not_split_across_pages() {
    let api = TestApi::new().await;
    for key in ["/a/1", "/a/b/2", "/a/b/3", "/c"] {
        assert!(api.put_key(&format!("store=etcd&key={key}"), "v").await.status < 300);
    }

    let first = api.get("/v1/keys?folders=true&limit=1").await.json();
    let folder = &first["folders"][0];
    assert_eq!((&folder["prefix"], &folder["keys"]), (&json!("/a/"), &json!(3)));
    assert_eq!(first["keys"], json!([]));

    let after = roost_client::client::encode_path(first["next"].as_str().unwrap());
    let second = api.get(&format!("/v1/keys?folders=true&after={after}")).await.json();
    assert_eq!((&second["folders"], &second["keys"][0]["key"]), (&Value::Null, &json!("/c")));

    let inside = api.get("/v1/keys?folders=true&prefix=/a/").await.json();
    assert_eq!(inside["folders"][0]["prefix"], "/a/b/");
    assert_eq!(api.key_names("folders=true&prefix=/a/").await, ["etcd::/a/1"]);
}

#[tokio::test]
async fn writes_and_deletions_compare_the_revision() {
    let api = TestApi::new().await;
    let conflict = (412, "bad_version".to_owned());

    for store in STORES {
        let key = format!("store={store}&key=G/a");
        let at = |revision: &Value| format!("{key}&revision={revision}");

        let first = api.put_key(&at(&json!(0)), "1").await.json()["revision"].clone();
        assert_eq!(api.put_key(&at(&json!(0)), "x").await.error(), conflict, "{store}");
        let second = api.put_key(&at(&first), "2").await.json()["revision"].clone();
        assert_eq!(api.put_key(&at(&first), "x").await.error(), conflict, "{store}");

        let read = api.get(&format!("/v1/key?{key}")).await.json();
        assert_eq!((&read["value"]["data"], &read["revision"]), (&json!("2"), &second), "{store}");

        let delete = async |query: &str| api.delete_at(&format!("/v1/key?{query}")).await;
        assert_eq!(delete(&at(&first)).await.error(), conflict, "{store}");
        assert_eq!(delete(&at(&second)).await.status, 200, "{store}");
        assert_eq!(delete(&key).await.error(), (404, "no_node".to_owned()), "{store}");
        assert_eq!(api.put_key(&at(&second), "x").await.error(), conflict, "{store}");
    }
}

#[tokio::test]
async fn a_retry_gets_the_original_response() {
    let api = TestApi::new().await;
    for store in STORES {
        for (method, condition) in [("PUT", "&revision=0"), ("DELETE", "")] {
            let request = format!("{method} /v1/key?store={store}&key=G/a{condition}");
            let key = format!("{method}-{store}");
            let headers = [("idempotency-key", key.as_str())];

            let first = api.send(&request, &headers, "1").await;
            let retry = api.send(&request, &headers, "1").await;
            assert_eq!((first.status, retry.json()), (200, first.json()), "{request}");
        }
    }
}

#[tokio::test]
async fn a_write_keeps_flags_and_formats() {
    let api = TestApi::new().await;
    let flags = u64::MAX.to_string();

    for (store, field, value) in [("consul", "flags", flags.as_str()), ("nacos", "format", "yaml")]
    {
        let key = format!("store={store}&key=G/a");
        assert_eq!(api.put_key(&format!("{key}&{field}={value}"), "1").await.status, 200);
        assert_eq!(api.put_key(&key, "2").await.status, 200);
        assert_eq!(api.get(&format!("/v1/key?{key}")).await.json()[field], value);
    }
}

#[tokio::test]
async fn a_lock_survives_edits_and_is_deleted_only_by_force() {
    let api = TestApi::new().await;
    // The holder is the oldest contender, not the first by name.
    let holder = format!("store=etcd&key={}", api.contend(0xb).await);
    let waiter = format!("store=etcd&key={}", api.contend(0xa).await);
    assert_eq!(api.put_key(&holder, "edited").await.status, 200);

    let held = api.get(&format!("/v1/key?{holder}")).await.json();
    let waiting = api.get(&format!("/v1/key?{waiter}")).await.json();
    assert_eq!((&held["lock"]["id"], &held["lock"]["waiting"]), (&json!("b"), &json!(1)));
    assert_eq!((&held["lock"]["session"], &held["lock"]), (&held["session"], &waiting["lock"]));

    for uri in [format!("/v1/key?{holder}"), "/v1/keys?store=etcd&prefix=lock/".to_owned()] {
        assert_eq!(api.delete_at(&uri).await.error(), (409, "refused".to_owned()), "{uri}");
        assert_eq!(api.delete_at(&format!("{uri}&force=true")).await.status, 200, "{uri}");
    }
    assert_eq!(api.key_names("store=etcd").await, [""; 0]);
}

#[tokio::test]
async fn lists_page_through_all_stores_and_a_prefix_is_deleted_in_one() {
    let api = TestApi::new().await;
    for place in ["store=consul", "store=etcd", "store=nacos", "store=nacos&namespace=dev"] {
        for key in ["a/x", "a-b/x", "a/y"] {
            assert_eq!(api.put_key(&format!("{place}&key={key}"), place).await.status, 200);
        }
    }

    let expected = ["consul:", "etcd:", "nacos:", "nacos:dev"]
        .map(|place| ["a-b/x", "a/x", "a/y"].map(|key| format!("{place}:{key}")));
    assert_eq!(api.key_names("prefix=a").await, expected.concat());
    assert_eq!(api.key_names("namespace=public").await, expected[2]);
    assert_eq!(api.key_names("text=ETCD+/y").await, ["etcd::a/y"]);

    for store in STORES {
        let uri = format!("/v1/keys?store={store}&prefix=a/");
        assert_eq!(api.delete_at(&format!("{uri}&dry_run=true")).await.json()["deleted"], 2);
        assert_eq!(api.delete_at(&uri).await.json()["deleted"], 2, "{store}");
        assert_eq!(api.delete_at(&uri).await.json()["deleted"], 0, "{store}");
    }
    assert_eq!(api.key_names("prefix=a/").await, expected[3][1..]);
}

#[tokio::test]
async fn keys_that_clients_could_not_read_are_rejected() {
    let api = TestApi::new().await;
    for (query, value, cause) in [
        ("store=etcd&key=roost/web", "x", "read-only"),
        ("store=etcd&key=a&flags=1", "x", "only Consul"),
        ("store=etcd&key=a&namespace=dev", "x", "no namespaces"),
        ("store=consul&key=/a", "x", "slash"),
        ("store=consul&key=/w==&key_encoding=base64", "x", "UTF-8"),
        ("store=nacos&key=app.yaml", "x", "GROUP/DATA_ID"),
        ("store=nacos&key=G/a", " \n", "blank"),
        ("store=nacos&key=G/a&format=yml", "x", "yaml"),
    ] {
        let response = api.put_key(query, value).await;
        assert_eq!(response.status, 400, "{query}");
        assert!(response.text().contains(cause), "{query}: {}", response.text());
    }
    assert_eq!(api.delete_at("/v1/keys?store=etcd&prefix=").await.status, 400);
}

#[tokio::test]
async fn deleting_a_prefix_spares_a_consul_lock_that_is_acquired_concurrently() {
    let api = TestApi::new().await;
    assert_eq!(api.put_key("store=consul&key=app/held/a", "1").await.status, 200);
    api.node.submit_ok(SessionId::NONE, open_consul_session()).await;

    api.node.submit_before_next_write(SessionId::NONE, acquire_consul_lock());
    let refused = api.delete_at("/v1/keys?store=consul&prefix=app/").await;
    assert!(refused.text().contains("hold 1 of these keys"), "{}", refused.text());
    assert_eq!(api.key_names("store=consul").await.len(), 2);

    // A folder named `held` is not a lock.
    assert_eq!(api.delete_at("/v1/keys?store=consul&prefix=app/h").await.status, 200);
    assert_eq!(api.delete_at("/v1/keys?store=consul&prefix=app/&force=true").await.status, 200);
    assert!(api.key_names("store=consul").await.is_empty());
}

#[tokio::test]
async fn changing_a_consul_lock_as_a_znode_requires_write() {
    let (node, _) = start_node_with_users().await;
    let api = TestApi::with_node(node);
    for op in [open_consul_session(), acquire_consul_lock()] {
        let request = Txn::new(SessionId::NONE, vec![superuser()], op);
        api.node.submit(request).await.unwrap().result.unwrap();
    }
    let (lease, _) = api.node.local().consul_session("s").unwrap();

    let held = path("/consul/kv/app/=lock/held");
    let ops = [
        Op::Delete { path: held.clone(), version: None },
        Op::SetData { path: held.clone(), data: None, version: None },
        Op::Deregister { candidates: vec![(held.clone(), Zxid(1))] },
        Op::Delete { path: path("/consul/sessions/s"), version: None },
        create("/consul/kv/app/=other/held", ""),
    ];
    for (name, is_allowed) in [("register", false), ("write", true)] {
        let caller = Caller::new(vec![AclId::new("sasl", name)]);

        for op in &ops {
            let permitted = api.node.access().permit(SessionId::NONE, &caller.authority, op);
            assert_eq!(permitted.is_ok(), is_allowed, "{name}: {op:?}");
        }
        let permitted = check_may_close(&api.node.local(), &caller, lease);
        assert_eq!(permitted.is_ok(), is_allowed, "{name}");
    }
}

#[tokio::test]
async fn undo_leaves_out_a_consul_key_that_was_held() {
    let api = TestApi::new().await;
    for op in [open_consul_session(), acquire_consul_lock()] {
        api.node.submit_ok(SessionId::NONE, op).await;
    }

    // Delete the znodes as `roost rm -r` does.
    let ops = ["/=lock/held", "/=lock/details", "/=lock", ""]
        .map(|rest| json!({"op": "delete", "path": format!("/consul/kv/app{rest}")}));
    let deleted = api.post("/v1/multi", json!({"ops": ops}).to_string()).await;
    assert!(api.node.local().get("/consul/kv/app").is_none(), "{}", deleted.text());

    let deletions = api.get("/v1/deletions?path=/consul/kv/app").await.json();
    let undo = json!({"deletion": deletions["deletions"][0]["deletion"]});
    let undone = api.post("/v1/undo", undo.to_string()).await;
    assert!(undone.text().contains("Consul lock"), "{}", undone.text());

    assert_eq!(api.node.local().consul_entry("app/lock", &[]), Ok(None));
}
