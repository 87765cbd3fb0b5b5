//! Tests of the requests that people use for troubleshooting: which services have problems, what
//! has happened, and where something runs.

use std::sync::Arc;

use serde_json::{Value, json};

use roost_cluster::node::Node;
use roost_core::tree::Tree;

use super::health::set_health_at;
use super::{TestApi, advance_until};
use crate::http_server::testing::send;

async fn register_in_zone(api: &TestApi, token: &str, service: &str, id: &str, zone: &str) {
    let provider =
        json!({"id": id, "host": format!("10.0.0.{id}"), "port": 8080, "metadata": {"zone": zone}});
    assert_eq!(api.register(token, service, provider).await.status, 201);
}

/// Returns the string `field` of each item in `list`.
fn pluck<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    list.as_array().unwrap().iter().map(|item| item[field].as_str().unwrap()).collect()
}

async fn three_services() -> (TestApi, String) {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    for (service, id, zone) in
        [("api", "1", "a"), ("db", "2", "a"), ("db", "3", "b"), ("web", "4", "b")]
    {
        register_in_zone(&api, &token, service, id, zone).await;
    }
    (api, token)
}

#[tokio::test]
async fn the_worst_services_come_first() {
    let (api, _) = three_services().await;
    set_health_at(&api, "/services/db/providers/2", false).await;
    set_health_at(&api, "/services/web/providers/4", false).await;

    let overview = api.get("/v1/overview").await.json();
    assert_eq!(pluck(&overview["services"], "name"), ["web", "db", "api"]);
    assert_eq!(pluck(&overview["services"], "condition"), ["down", "degraded", "ok"]);
    assert_eq!(overview["services"][1]["unhealthy"], 1);
    assert_eq!(
        overview["totals"],
        json!({"services": 3, "troubled": 2, "down": 1, "providers": 4, "consumers": 0})
    );

    let troubled = api.get("/v1/overview?troubled=true&skip=1").await.json();
    assert_eq!(
        (pluck(&troubled["services"], "name"), &troubled["matched"]),
        (vec!["db"], &json!(2))
    );
    let named = api.get("/v1/overview?text=AP").await.json();
    assert_eq!(pluck(&named["services"], "name"), ["api"]);

    // Pagination by name skips no service, even while problems come and go.
    let page = api.get("/v1/overview?namespace=&after=api&limit=1").await.json();
    assert_eq!((pluck(&page["services"], "name"), &page["next"]), (vec!["db"], &json!("db")));
    let last = api.get("/v1/overview?namespace=&after=db").await.json();
    assert_eq!((pluck(&last["services"], "name"), last.get("next")), (vec!["web"], None));
}

#[tokio::test]
async fn a_service_whose_providers_report_a_failure_is_not_ok() {
    let (api, token) = three_services().await;
    let set = async |service: &str, id: &str, status: &str| {
        let host = format!("10.0.0.{id}");
        let provider = json!({"id": id, "host": host, "port": 8080, "status": status});
        assert_eq!(api.register(&token, service, provider).await.status, 200);
    };

    set("db", "2", "out_of_service").await;
    set("web", "4", "out_of_service").await;
    set("api", "1", "starting").await;
    for uri in ["/v1/overview", "/v1/services"] {
        let all = api.get(uri).await.json();
        let mut found: Vec<(&str, &str)> = pluck(&all["services"], "name")
            .into_iter()
            .zip(pluck(&all["services"], "condition"))
            .collect();
        found.sort_unstable();
        assert_eq!(found, [("api", "ok"), ("db", "degraded"), ("web", "down")], "{uri}");
    }

    set("db", "2", "up").await;
    assert_eq!(api.get("/v1/overview?troubled=true").await.json()["matched"], 1);

    // An instance that an operator takes out of service does not count as a failure.
    let rule = json!({
        "pattern": "/services/db/providers/*", "instance": "3", "status": "out_of_service", "reason": "disk",
    });
    let set = api.send("PUT /v1/policies/overrides/disk", &[], rule.to_string()).await;
    assert_eq!(set.status, 200, "{}", set.text());
    let has_effect =
        || api.node.local().get("/roost/effects").is_some_and(|all| all.num_children() == 1);
    advance_until(&api.node, "the override takes effect", has_effect).await;
    assert_eq!(api.get("/v1/overview?troubled=true").await.json()["matched"], 1);
}

#[tokio::test]
async fn services_without_instances_do_not_fill_the_list() {
    let (api, token) = three_services().await;

    let leave = "DELETE /v1/services/api/providers/1";
    let left = api.send(leave, &[("roost-session", token.as_str())], "").await;
    assert!(left.status < 300, "{}", left.text());

    for uri in ["/v1/overview", "/v1/services"] {
        let names = async |query: &str| {
            let all = api.get(&format!("{uri}?{query}")).await.json();
            let mut names: Vec<String> =
                pluck(&all["services"], "name").into_iter().map(str::to_owned).collect();
            names.sort_unstable();
            names
        };
        assert_eq!(names("empty=false").await, ["db", "web"], "{uri}");
        assert_eq!(names("empty=true").await, ["api", "db", "web"], "{uri}");
    }
}

#[tokio::test]
async fn search_matches_address_metadata_and_session() {
    let (api, token) = three_services().await;
    let session = token.split('.').next().unwrap();

    for (text, services, instances) in [
        ("10.0.0.3", vec![], vec!["3"]),
        ("10.0.0.3:8080", vec![], vec!["3"]),
        ("zone=b", vec![], vec!["3", "4"]),
        ("zone=b%20DB", vec![], vec!["3"]),
        ("db", vec!["db"], vec![]),
        (session, vec![], vec!["1", "2", "3", "4"]),
        ("zone=%C3%A4", vec![], vec![]),
        // JSON field names are not searchable.
        ("metadata", vec![], vec![]),
    ] {
        let found = api.get(&format!("/v1/search?text={text}")).await.json();
        assert_eq!(pluck(&found["services"], "name"), services, "{text}");
        assert_eq!(pluck(&found["instances"], "id"), instances, "{text}");
    }

    let first = api.get("/v1/search?text=zone=b&limit=1&count=true").await.json();
    assert_eq!(first["instance_count"], 2);
    let rest = format!("/v1/search?text=zone=b&after={}", first["next"].as_str().unwrap());
    assert_eq!(pluck(&api.get(&rest).await.json()["instances"], "id"), ["4"]);
    assert_eq!(api.get("/v1/search?text=%20").await.error(), (400, "bad_arguments".to_owned()));
}

#[tokio::test]
async fn a_search_finds_znodes_by_path_and_data_page_by_page() {
    let (api, _) = three_services().await;
    api.send("POST /v1/znodes/notes?parents=true", &[], "Call Zone=B first").await;
    let find = async |query: &str| api.get(&format!("/v1/search/znodes?{query}")).await;

    let path = "/services/db/providers/2";
    assert_eq!(pluck(&find("text=PROVIDERS/2").await.json()["znodes"], "path"), [path]);
    assert_eq!(pluck(&find("text=zone%20first").await.json()["znodes"], "path"), ["/notes"]);

    let first = find("text=providers&below=/services/db&limit=2").await.json();
    assert_eq!(pluck(&first["znodes"], "path"), ["/services/db/providers", path]);
    // Pagination continues even if the cursor's znode has been deleted.
    api.send(&format!("DELETE /v1{}?force=true", path), &[], "").await;
    assert_eq!(first["next"], path);
    let rest = find(&format!("text=providers&below=/services/db&after={path}")).await.json();
    assert_eq!(pluck(&rest["znodes"], "path"), ["/services/db/providers/3"]);
    assert_eq!(rest["next"], Value::Null);

    assert_eq!(find("text=a&below=/a&after=/b").await.status, 400);
    assert_eq!(find("text=a&below=/nowhere").await.status, 404);
}

#[tokio::test]
async fn watchers_are_listed_by_the_events_they_receive() {
    let api = TestApi::new().await;
    api.send("POST /v1/znodes/a", &[], "").await;
    let counts = async || {
        let watchers = api.get("/v1/watchers/a").await.json();
        ["data", "children"].map(|kind| watchers[kind].as_array().unwrap().len())
    };

    assert_eq!(counts().await, [0, 0]);
    let _data = api.send_streaming("GET /v1/watch?watch=data:/a", &[], "").await;
    assert_eq!(counts().await, [1, 0]);
    let _subtree = api.send_streaming("GET /v1/watch?watch=subtree:/a", &[], "").await;
    assert_eq!(counts().await, [2, 1]);
    let watchers = api.get("/v1/watchers/a").await.json();
    assert_eq!(watchers["children"][0]["address"], "127.0.0.1", "{watchers}");

    // A client that may not read `/` sees the watch without the address.
    let superuser = [("authorization", "Basic c3VwZXI6dGVzdA==")];
    let grant = json!({"may": "register", "pattern": "/a/**", "to": ["anyone"]}).to_string();
    assert!(api.send("PUT /v1/access/grants/a", &superuser, grant).await.status < 300);
    let required = api.send("PUT /v1/access/logins", &superuser, r#"{"required":true}"#).await;
    assert_eq!(required.status, 200);
    let watchers = api.get("/v1/watchers/a").await.json();
    let [watcher] = &watchers["children"].as_array().unwrap()[..] else { panic!("{watchers}") };
    assert_eq!(watcher["address"], Value::Null, "{watchers}");
}

#[tokio::test]
async fn a_shared_address_does_not_identify_a_subscriber() {
    let (api, token) = three_services().await;
    let caller = json!({"host": "127.0.0.1", "port": 80});
    assert_eq!(api.register(&token, "caller", caller).await.status, 201);
    let runs = async || {
        let all = api.get("/v1/services/web/subscribers").await.json();
        let all = all["subscribers"].as_array().unwrap().iter();
        all.map(|subscriber| subscriber["runs"].clone()).collect::<Vec<Value>>()
    };

    let _first = api.send_streaming("GET /v1/services/web/subscribe", &[], "").await;
    assert_eq!(runs().await, [json!(["caller"])]);
    let _second = api.send_streaming("GET /v1/services/web/subscribe", &[], "").await;
    assert_eq!(runs().await, [json!([]), json!([])]);
}

#[tokio::test]
async fn the_overview_returns_304_until_a_service_changes() {
    let (api, token) = three_services().await;
    let response = api.get("/v1/overview").await;
    let known = [("if-none-match", response.header("etag").unwrap())];

    api.send("POST /v1/znodes/other", &[], "").await;
    assert_eq!(api.send("GET /v1/overview", &known, "").await.status, 304);
    register_in_zone(&api, &token, "web", "5", "b").await;
    assert_eq!(api.send("GET /v1/overview", &known, "").await.status, 200);
}

#[tokio::test]
async fn the_history_lists_each_kind_of_change() {
    let (api, token) = three_services().await;
    let auth = [("roost-session", token.as_str())];
    api.send("DELETE /v1/services/db/providers/2", &auth, "").await;
    set_health_at(&api, "/services/db/providers/3", false).await;
    set_health_at(&api, "/services/db/providers/3", true).await;
    let removal = json!({"instance": "/services/db/providers/3"}).to_string();
    assert_eq!(api.post("/v1/deregister", removal).await.status, 200);

    let history = api.get("/v1/history?service=db").await.json();
    let changes = &history["changes"];
    let kinds = ["removed", "recovered", "unhealthy", "left", "registered", "registered"];
    assert_eq!(pluck(changes, "what"), kinds);
    assert_eq!((&changes[0]["left"], &changes[0]["ids"]), (&json!(0), &json!(["3"])));
    assert_eq!(api.get("/v1/history?limit=2").await.json()["changes"].as_array().unwrap().len(), 2);

    // The totals do not depend on how many changes the response lists.
    let sums = api.get("/v1/history?service=db&sums=true&limit=1&minutes_each=2").await.json();
    let registered = sums["minutes"].as_array().unwrap().iter();
    let registered = registered.map(|bucket| bucket["counts"]["registered"].as_u64().unwrap_or(0));
    assert_eq!((registered.sum::<u64>(), pluck(&sums["changes"], "what")), (2, vec!["removed"]));
}

#[tokio::test(start_paused = true)]
async fn the_history_sums_the_changes_of_different_clients() {
    let node = Node::with_commit_time(Tree::new(), None, Arc::new(Default::default)).await;
    let api = TestApi::with_node(node);
    let (_, token) = api.open_session().await;
    let auth = [("roost-session", token.as_str())];

    // Each pod of `web` registers itself, whereas one agent registers all pods of `db`.
    for pod in 1..=8 {
        let host = format!("10.0.0.{pod}");
        for (service, client) in [("web", host.as_str()), ("db", "10.0.1.1")] {
            let request = format!("POST /v1/services/{service}/providers");
            let provider = json!({"host": host, "port": 80}).to_string();
            assert_eq!(send(&api.router, client, &request, &auth, provider).await.status(), 201);
        }
    }

    let history = api.get("/v1/history?sums=true").await.json();
    let sums = history["changes"].as_array().unwrap().iter();
    let sums: Value = sums.map(|sum| json!([sum["service"], sum["count"], sum["by"]])).collect();
    assert_eq!(sums, json!([["db", 8, "ip:10.0.1.1"], ["web", 8, null]]));
}

#[tokio::test]
async fn summaries_omit_unreadable_lists() {
    let (api, _) = three_services().await;
    set_health_at(&api, "/services/db/providers/2", false).await;
    let private_acl = r#"{"acl":[{"perms":"cdrwa","scheme":"ip","id":"10.9.9.9"}]}"#;
    let set = api.send("PUT /v1/acl/services/db/providers", &[], private_acl).await;
    assert_eq!(set.status, 200, "{}", set.json());

    let history = api.get("/v1/history").await.json();
    assert_eq!(pluck(&history["changes"], "service"), ["web", "api"]);
    let overview = api.get("/v1/overview").await.json();
    let services = overview["services"].as_array().unwrap().iter();
    assert!(services.map(|service| &service["unhealthy"]).all(|count| *count == 0), "{overview}");
}

#[tokio::test]
async fn a_client_can_ask_what_it_may_do() {
    let api = TestApi::new().await;
    let me = api.get("/v1/whoami").await.json();
    assert_eq!(
        (&me["name"], &me["user"], &me["path"]),
        (&json!("ip:127.0.0.1"), &Value::Null, &json!("/"))
    );
    assert_eq!(me["may"].as_array().unwrap().len(), 7, "a new cluster is open: {me}");

    let ann = r#"{"password": "correct horse"}"#;
    assert_eq!(api.send("PUT /v1/access/users/ann", &[], ann).await.status, 200);
    // `ann:correct horse`
    let credentials = [("authorization", "Basic YW5uOmNvcnJlY3QgaG9yc2U=")];
    let me = api.send("GET /v1/whoami?path=/services", &credentials, "").await.json();
    assert_eq!((&me["name"], &me["user"]), (&json!("ann"), &json!("ann")));
    assert_eq!(me["patterns"][0]["pattern"], json!("/**"), "{me}");

    let grant = json!({"may": "steer", "pattern": "/services/**", "to": ["user:ann"]}).to_string();
    assert_eq!(api.send("PUT /v1/access/grants/on-call", &[], grant).await.status, 200);
    let superuser = [("authorization", "Basic c3VwZXI6dGVzdA==")];
    let required = api.send("PUT /v1/access/logins", &superuser, r#"{"required":true}"#).await;
    assert_eq!(required.status, 200);
    let me = api.send("GET /v1/whoami", &credentials, "").await.json();
    assert_eq!(me["may"], json!([]), "she has no cluster-wide permissions");
    let steers = json!([{"pattern": "/services/**", "may": ["read", "follow", "steer"]}]);
    assert_eq!(me["patterns"], steers);
}

#[tokio::test]
async fn scripts_get_no_basic_challenge() {
    let api = TestApi::new().await;
    let wrong = ("authorization", "Basic !");
    let response = api.send("GET /v1/services", &[wrong], "").await;
    assert!(
        response.status == 401 && response.header("www-authenticate").unwrap().starts_with("Basic")
    );

    let script = [wrong, ("x-requested-with", "fetch")];
    let response = api.send("GET /v1/services", &script, "").await;
    assert!(
        response.status == 401
            && response.header("www-authenticate").unwrap().starts_with("Bearer")
    );
}

#[tokio::test]
async fn a_node_remembers_its_metrics() {
    let api = TestApi::new().await;
    let count = || api.node.monitoring().samples().len();
    advance_until(&api.node, "there are two samples", || count() >= 2).await;

    let samples = api.get("/v1/cluster/samples").await.json();
    let times = samples["at_ms"].as_array().unwrap().len();
    assert_eq!(samples["metrics"]["roost_zxid"].as_array().unwrap().len(), times);
    let nodes = api.get("/v1/cluster/nodes").await.json();
    assert!(nodes["nodes"][0]["metrics"]["roost_znodes"].as_f64().unwrap() > 0.0, "{nodes}");
}

#[tokio::test]
async fn the_audit_log_can_be_paged_backwards_and_searched() {
    let api = TestApi::new().await;
    for name in ["one", "two", "three"] {
        let policy =
            json!({"reason": format!("because of {name}"), "pattern": "/a/**", "grace_ms": 500});
        let uri = format!("PUT /v1/policies/disconnect/{name}");
        assert_eq!(api.send(&uri, &[], policy.to_string()).await.status, 200);
    }

    let latest = api.get("/v1/audit?latest=true&limit=1").await.json();
    assert_eq!(pluck(&latest["lines"], "reason"), ["because of three"]);
    let before = format!("/v1/audit?latest=true&limit=1&before={}", latest["next"]);
    assert_eq!(pluck(&api.get(&before).await.json()["lines"], "reason"), ["because of two"]);

    let found = api.get("/v1/audit?text=OF%20one").await.json();
    assert_eq!(pluck(&found["lines"], "path"), ["/roost/policies/disconnect/one"]);
    assert_eq!(api.get("/v1/audit?before=3").await.status, 400);
}
