//! Tests `roost mirror --kubernetes` between a stand-in for the API server and a real node.
//! `tests/kubernetes/scenarios.py` tests it with a real control plane.

mod api_server;

use std::fs;

use axum::http::StatusCode;
use roost::client::model::Create;
use roost::client::{Client, KubernetesApi, ReadOptions};
use serde_json::{Value, json};

use crate::harness::{Cluster, Ports, Process, Shell, create_log, eventually};
use api_server::ApiServer;

const ALERTS: &str = include_str!("../../../config/monitoring/prometheus-rules.yml");

/// Returns the slice `name` of the Service `web`. Each pod has a number and a status.
fn slice(name: &str, pods: &[(u8, &str)]) -> Value {
    let endpoint = |(number, status): &(u8, &str)| {
        json!({
            "addresses": [format!("192.0.2.{number}")],
            "conditions": { "serving": *status != "starting", "terminating": *status == "draining" },
            "targetRef": { "kind": "Pod", "name": format!("web-{number}"), "uid": format!("p{number}") },
        })
    };
    let labels = json!({ "kubernetes.io/service-name": "web" });
    json!({
        "metadata": { "namespace": "shop", "name": name, "labels": labels },
        "addressType": "IPv4",
        "ports": [{ "port": 80 }],
        "endpoints": pods.iter().map(endpoint).collect::<Vec<_>>(),
    })
}

fn in_namespace(namespace: &str, mut slice: Value) -> Value {
    slice["metadata"]["labels"]["roost/namespace"] = namespace.into();
    slice
}

/// Starts a mirror of `api`. `name` names its log.
fn start_mirror(cluster: &Cluster, api: &ApiServer, name: &str, flags: &[&str]) -> Process {
    let args = [&["mirror", "--kubernetes", &api.url], flags].concat();
    Process::roost(&args, &cluster.endpoints(), &create_log(cluster.dir.path(), name))
}

async fn instances(client: &Client) -> Vec<String> {
    let providers = client.service("web").await.map(|web| web.providers).unwrap_or_default();
    providers.iter().map(|provider| format!("{} {}", provider.id, provider.status)).collect()
}

async fn wait_for_instances(client: &Client, expected: &[&str]) {
    let what = format!("the instances {expected:?}");
    eventually(&what, async || (instances(client).await == expected).then_some(())).await;
}

/// Returns the zxids of the last change to the list of `web`, and to each of its instances. The
/// zxid of the whole tree would also count the leader's own writes, such as those about incidents.
async fn last_changes(client: &Client) -> Vec<u64> {
    let list = "/services/web/providers";
    let stat = async |path: &str| client.get(path, ReadOptions::Linearizable).await.unwrap().stat;

    let mut zxids = vec![stat(list).await.pzxid];
    for provider in client.service("web").await.unwrap().providers {
        zxids.push(stat(&format!("{list}/{}", provider.id)).await.mzxid);
    }
    zxids
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_follow_the_pods_outlive_the_mirror_and_leave_other_instances_alone() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let shell = Shell { endpoints: cluster.endpoints() };
    let session = shell.ok("session open --timeout-ms 600000").await;
    for (id, host) in [("vm", "198.51.100.1"), ("p9-80", "198.51.100.2")] {
        let flags = format!("--session {} --id {id} --addr {host}:80", session.trim());
        shell.ok(&format!("service register web {flags}")).await;
    }

    // The name of the second cluster contains that of the first.
    let other_api = ApiServer::start().await;
    other_api.state().put(slice("a", &[(5, "up")]));
    let mut other = start_mirror(&cluster, &other_api, "other", &["--cluster-name", "default2"]);
    other.wait_for_output("current: 1 instance ").await;
    other.kill9();

    let api = ApiServer::start().await;
    api.state().put(slice("a", &[(1, "up"), (2, "starting")]));
    api.state().put(slice("b", &[(3, "up"), (9, "draining")]));
    api.state().put(in_namespace("prod", slice("c", &[(4, "up")])));
    let labels = json!({ "roost/mirror": "true" });
    let external = json!({ "metadata": { "namespace": "shop", "name": "db", "labels": labels } });
    api.state().services.push(external);
    let mut mirror = start_mirror(&cluster, &api, "first", &[]);
    mirror.wait_for_output("Service shop/db: it has no EndpointSlice").await;
    mirror.wait_for_output("p9-80: another instance has this id").await;
    let others = ["p5-80 up", "p9-80 up", "vm up"];
    let with_others = |copies: &[&'static str]| [copies, &others].concat();
    wait_for_instances(&client, &with_others(&["p1-80 up", "p2-80 starting", "p3-80 up"])).await;

    api.state().put(slice("a", &[(1, "draining"), (2, "up")]));
    api.state().delete("b");
    wait_for_instances(&client, &with_others(&["p1-80 draining", "p2-80 up"])).await;

    // A restart writes only what has changed in the meantime, even in a service that is gone.
    mirror.kill9();
    api.state().delete("c");
    let before = last_changes(&client).await;
    let mut mirror = start_mirror(&cluster, &api, "second", &[]);
    mirror.wait_for_output("current: ").await;
    assert_eq!(last_changes(&client).await, before);
    assert!(instances(&client.in_namespace("prod")).await.is_empty());

    mirror.kill9();
    let output = shell.ok("mirror --kubernetes --finish").await;
    assert!(output.contains("deleted 2 copies"), "{output}");
    assert_eq!(instances(&client).await, others);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_resumes_from_a_bookmark_and_only_a_complete_list_removes_copies() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let api = ApiServer::start().await;
    for (name, number) in [("a", 1), ("b", 2), ("c", 3)] {
        api.state().put(slice(name, &[(number, "up")]));
    }

    let token = cluster.dir.path().join("token");
    let rotate = |text: &str| {
        fs::write(&token, format!("{text}\n")).unwrap();
        api.state().token = Some(text.to_owned());
    };
    rotate("first");
    let ports = Ports::reserve();
    let listen = format!("127.0.0.1:{}", ports.get(0));
    let flags = ["--from-auth-file", token.to_str().unwrap(), "--metrics-listen", &listen];
    let mut mirror = start_mirror(&cluster, &api, "mirror", &flags);
    mirror.wait_for_output("current: 3 instances ").await;

    rotate("second");
    api.state().queries.clear();
    let bookmark = api.state().end_watches();
    let last_watch = || api.state().queries.iter().rfind(|query| query.contains("watch")).cloned();
    let query = eventually("a watch", async || last_watch()).await;
    assert!(query.contains("allowWatchBookmarks=true"), "{query}");
    assert!(query.ends_with(&format!("resourceVersion={bookmark}")), "{query}");

    // The watch misses this deletion but looks healthy, and no list gets past its first page.
    api.state().slices.remove("c");
    api.state().later_pages = Some((StatusCode::FORBIDDEN, json!({ "message": "no role" })));
    api.state().end_watches();
    mirror.wait_for_output("403 Forbidden: no role").await;
    api.state().later_pages = Some((StatusCode::OK, json!({})));
    mirror.wait_for_output("not that of a Kubernetes API server").await;

    let scrape = async || {
        reqwest::get(format!("http://{listen}/metrics")).await.unwrap().text().await.unwrap()
    };
    let age_s = async || {
        let text = scrape().await;
        let series = "roost_mirror_sync_age_seconds{kubernetes_cluster=\"default\"} ";
        text.lines().find_map(|line| line.strip_prefix(series)).unwrap().parse::<f64>().unwrap()
    };
    let stale_age_s =
        eventually("the age grows", async || Some(age_s().await).filter(|age| *age > 3.0)).await;
    assert_eq!(instances(&client).await, ["p1-80 up", "p2-80 up", "p3-80 up"]);

    api.state().later_pages = None;
    eventually("the age drops", async || (age_s().await < stale_age_s).then_some(())).await;
    assert_eq!(instances(&client).await, ["p1-80 up", "p2-80 up"]);

    let metrics = scrape().await;
    let words = ALERTS.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let used: Vec<&str> = words.filter(|word| word.starts_with("roost_mirror_")).collect();
    assert!(!used.is_empty());
    for name in used {
        assert!(metrics.contains(&format!("\n{name}{{")), "{name} is not in {metrics}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_with_a_stalled_watch_repairs_copies_but_undoes_no_change() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let api = ApiServer::start().await;
    api.state().put(slice("a", &[(1, "up"), (2, "up"), (3, "up")]));

    let mut stalled = start_mirror(&cluster, &api, "stalled", &["--recheck", "200ms"]);
    stalled.wait_for_output("current: 3 instances ").await;
    let _silent_watch = api.state().watches.pop().unwrap();

    let mut current = start_mirror(&cluster, &api, "current", &[]);
    current.wait_for_output("current: 3 instances ").await;
    api.state().put(slice("a", &[(2, "draining"), (3, "up")]));
    wait_for_instances(&client, &["p2-80 draining", "p3-80 up"]).await;
    current.kill9();

    client.delete("/services/web/providers/p3-80", None).await.unwrap();
    wait_for_instances(&client, &["p2-80 draining", "p3-80 up"]).await;

    // The counters would show any write that has gone back and forth.
    let stat = async |path| client.get(path, ReadOptions::Linearizable).await.unwrap().stat;
    assert_eq!(stat("/services/web/providers/p2-80").await.version, 1);
    assert_eq!(stat("/services/web/providers").await.cversion, 3 + 1 + 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_override_hides_the_status_of_a_copy_only_while_it_lasts() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let shell = Shell { endpoints: cluster.endpoints() };
    let api = ApiServer::start().await;
    api.state().put(slice("a", &[(1, "up"), (2, "up")]));
    let _mirror = start_mirror(&cluster, &api, "mirror", &["--recheck", "200ms"]);
    wait_for_instances(&client, &["p1-80 up", "p2-80 up"]).await;

    let policy = r#"'{"pattern":"/services/web/providers/*","status":"draining"}'"#;
    let output = shell.run(&format!("policy set overrides web {policy} --reason test")).await;
    assert_eq!(output.code, 0, "{output:?}");
    wait_for_instances(&client, &["p1-80 draining", "p2-80 draining"]).await;

    // The mirror now writes the very status that the override shows.
    let mark =
        async || client.service("web").await.unwrap().providers[0].metadata["roost-mirror"].clone();
    let before = mark().await;
    api.state().put(slice("a", &[(1, "draining"), (2, "up")]));
    eventually("the copy changes", async || (mark().await != before).then_some(())).await;

    assert_eq!(shell.run("policy rm overrides web --reason test").await.code, 0);
    wait_for_instances(&client, &["p1-80 draining", "p2-80 up"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_can_be_drained_by_its_address() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let shell = Shell { endpoints: cluster.endpoints() };
    let api = ApiServer::start().await;
    api.state().put(slice("a", &[(1, "up"), (2, "up")]));
    let _mirror = start_mirror(&cluster, &api, "mirror", &[]);
    wait_for_instances(&client, &["p1-80 up", "p2-80 up"]).await;

    let output = shell.run("drain --ip 192.0.2.1 --force --no-wait").await;
    assert_eq!(output.code, 0, "{output:?}");
    wait_for_instances(&client, &["p1-80 draining", "p2-80 up"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocks_and_admission_rules_keep_copies_out_of_service() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let shell = Shell { endpoints: cluster.endpoints() };
    let api = ApiServer::start().await;
    api.state().put(slice("a", &[(1, "up"), (2, "up")]));
    let mut mirror = start_mirror(&cluster, &api, "mirror", &["--recheck", "200ms"]);
    wait_for_instances(&client, &["p1-80 up", "p2-80 up"]).await;

    // A new pod at the blocked address is rejected too.
    for address in ["192.0.2.1", "192.0.2.3"] {
        let line = format!("deregister --ip {address} --block 10m --reason test --force");
        let output = shell.run(&line).await;
        assert_eq!(output.code, 0, "{output:?}");
    }
    api.state().put(slice("a", &[(1, "up"), (2, "up"), (3, "up"), (4, "up")]));
    wait_for_instances(&client, &["p2-80 up", "p4-80 up"]).await;
    mirror.wait_for_output("wait for the block /roost/tombstones/ip=192.0.2.").await;

    // The rule rejects the new status, so the mirror deletes the copy instead.
    let policy =
        r#"'{"pattern":"/services/web/**","deny":[{"who":["anyone"],"host":["192.0.2.2"]}]}'"#;
    let output =
        shell.run(&format!("policy set admission web {policy} --reason test --force")).await;
    assert_eq!(output.code, 0, "{output:?}");
    api.state().put(slice("a", &[(2, "draining"), (4, "up")]));
    wait_for_instances(&client, &["p4-80 up"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_register_permission_covers_copies_and_no_other_persistent_znodes() {
    let cluster = Cluster::start(1).await;
    let shell = Shell { endpoints: cluster.endpoints() };
    let admin_login = shell.ok("access user admin").await.trim().to_owned();
    let mirror_login = shell.ok("access user mirror").await.trim().to_owned();
    let other_login = shell.ok("access user other").await.trim().to_owned();
    for line in [
        "access grant administer '/**' --to user:admin",
        "access grant register '/ns/prod/services/web/**' --to user:mirror",
        "access grant register '/services/other/**' --to user:other",
        "create --parents /ns/prod",
        "setacl /ns/prod ip:127.0.0.1:cdrwa",
        "access require --force",
    ] {
        let output = shell.run(&format!("--auth {admin_login} {line}")).await;
        assert_eq!(output.code, 0, "{line}: {output:?}");
    }
    let client_of = |login: &str| {
        cluster.client_from(0).in_namespace("prod").with_login(login.parse().unwrap())
    };
    let admin = client_of(&admin_login);

    let api = ApiServer::start().await;
    api.state().put(in_namespace("prod", slice("a", &[(1, "up"), (2, "up")])));
    api.state().put(slice("b", &[(3, "up")]));
    let mut mirror = start_mirror(&cluster, &api, "mirror", &["--to-auth", &mirror_login]);
    mirror.wait_for_output("not copied: /services/web/providers/p3-80: no_auth").await;
    api.state().put(in_namespace("prod", slice("a", &[(1, "draining")])));
    wait_for_instances(&admin, &["p1-80 draining"]).await;
    mirror.kill9();

    let service = "/ns/prod/services/web";
    let copy_path = format!("{service}/providers/p1-80");
    let acl = admin.acl(&copy_path, ReadOptions::Linearizable).await.unwrap().acl;
    assert_eq!(acl[0].scheme, "ip", "the copy inherits the ACL of a private namespace");

    let copy = admin.get(&copy_path, ReadOptions::Linearizable).await.unwrap().payload.0.unwrap();
    let plain = br#"{"host":"198.51.100.1","port":80}"#.to_vec();
    let create = |name: &str, data: &[u8]| Create {
        path: format!("{service}/{name}"),
        data: data.to_vec(),
        parents: true,
        ..Create::default()
    };
    let fixed = admin.create(&create("providers/fixed", &plain)).await.unwrap().path;

    let user = client_of(&mirror_login);
    let errors = [
        user.create(&create("providers/plain", &plain)).await.err(),
        user.create(&create("consumers/copy", &copy)).await.err(),
        user.create(&create("copy", &copy)).await.err(),
        user.set(&copy_path, plain.clone(), None).await.err(),
        user.set(&fixed, copy.clone(), None).await.err(),
        user.delete(&fixed, None).await.err(),
    ];
    assert_eq!(errors.map(|err| err.and_then(|err| err.status())), [Some(403); 6]);

    // A user who cannot see the copy must not conclude that there is none.
    let output = shell.run(&format!("--auth {other_login} mirror --kubernetes --finish")).await;
    assert!(output.code != 0 && output.err.contains("still has 1 copy "), "{output:?}");
    let mut blind = start_mirror(&cluster, &api, "blind", &["--to-auth", &other_login]);
    blind.wait_for_output("failing: cannot confirm the copies in roost: no_auth").await;
    blind.kill9();

    let finish = format!("--auth {mirror_login} mirror --kubernetes --finish");
    assert!(shell.ok(&finish).await.contains("deleted 1 copy "));
    assert_eq!(instances(&admin).await, ["fixed up"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for several mirrors, and for the delay of their removals"]
async fn a_mirror_recognizes_its_cluster_under_any_name_and_its_removals_are_departures() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let shell = Shell { endpoints: cluster.endpoints() };
    let sync = async |api: &ApiServer, log: &str, name: &str, pods: &[(u8, &str)]| {
        api.state().put(slice("a", pods));
        let mut mirror = start_mirror(&cluster, api, log, &["--cluster-name", name]);
        mirror.wait_for_output("current: ").await;
        mirror.kill9();
        instances(&client).await
    };

    // The first copies have no ID, like those of version 0.8.0.
    let (east, west) = (ApiServer::start().await, ApiServer::start().await);
    let east_id = east.state().cluster_id.take();
    sync(&east, "old", "default", &[(1, "up"), (2, "up")]).await;
    east.state().cluster_id = east_id;
    assert_eq!(sync(&east, "upgraded", "default", &[(2, "up")]).await, ["p2-80 up"]);

    assert_eq!(sync(&west, "west", "default", &[(5, "up")]).await, ["p2-80 up", "p5-80 up"]);
    let output = shell.run("mirror --kubernetes --finish").await;
    assert!(output.code != 0 && output.err.contains("--cluster-id"), "{output:?}");

    assert_eq!(sync(&east, "renamed", "east", &[(3, "up")]).await, ["p3-80 up", "p5-80 up"]);
    let clusters = client.mirrored_clusters().await.unwrap().clusters;
    let confirmed = clusters.iter().filter(|found| found.confirmed_at_ms.is_some());
    assert!(confirmed.map(|found| &found.cluster.name).eq(["default", "east"]), "{clusters:?}");

    // A mirror without an ID cannot tell whether the copies with its name are its own.
    let west_id = west.state().cluster_id.take().unwrap();
    let mut doubtful = start_mirror(&cluster, &west, "doubtful", &[]);
    doubtful.wait_for_output("have an ID, so this mirror leaves them alone").await;
    doubtful.kill9();

    let finish = format!("mirror --kubernetes --finish --cluster-name x --cluster-id {west_id}");
    assert!(shell.ok(&finish).await.contains("deleted 1 copy "));
    assert!(sync(&east, "empty", "east", &[]).await.is_empty());
    let history = client.history(Some("web"), None).await.unwrap().to_string();
    assert!(history.contains(r#""left""#) && !history.contains(r#""removed""#), "{history}");
    let deletions: Value = client.ask("/v1/deletions", &[]).await.unwrap();
    assert_eq!(deletions["deletions"], json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for the backoff, and for the delay of two removals"]
async fn a_new_list_follows_a_watch_that_has_expired_or_has_missed_a_change() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_from(0);
    let api = ApiServer::start().await;
    for (name, number) in [("a", 1), ("b", 2), ("c", 3)] {
        api.state().put(slice(name, &[(number, "up")]));
    }
    let mut mirror = start_mirror(&cluster, &api, "mirror", &[]);
    mirror.wait_for_output("current: 3 instances ").await;

    api.state().slices.remove("c");
    api.state().expire_watches();
    wait_for_instances(&client, &["p1-80 up", "p2-80 up"]).await;

    api.state().slices.remove("b");
    api.state().end_watches();
    wait_for_instances(&client, &["p1-80 up"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_arguments_are_explained() {
    let api = ApiServer::start().await;
    let shell = Shell { endpoints: api.url.clone() };
    let url = &api.url;
    let address = url.strip_prefix("http://").unwrap();

    for (flags, expected) in [
        (format!("--kubernetes ftp://{address}"), "expected https://HOST:PORT"),
        (format!("--kubernetes {url} --from-auth-file /nowhere"), "cannot read /nowhere"),
        (format!("--kubernetes {url} --from-auth token"), "use --from-auth-file"),
        (format!("--kubernetes {url} --cluster-name 'a b'"), "use letters, digits"),
        ("--kubernetes --kubeconfig /nowhere".to_owned(), "cannot read /nowhere"),
        (format!("--kubernetes {url} --follow"), "cannot be used with"),
        (format!("--kubernetes {url} --consul {url}"), "cannot be used with"),
        (format!("--kubernetes {url} --metrics-listen {address}"), "cannot listen on"),
        (format!("--finish --to {address} --cluster-name east"), "need --kubernetes"),
        (format!("--to {address}"), "--kubernetes"),
        ("--finish".to_owned(), "--to"),
    ] {
        let output = shell.run(&format!("mirror {flags}")).await;
        assert!(output.code != 0 && output.err.contains(expected), "{flags}: {output:?}");
    }
}

#[tokio::test]
async fn a_kubeconfig_file_is_read_again_after_a_401_but_never_changes_the_cluster() {
    let server = ApiServer::start().await;
    let other = ApiServer::start().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("config");
    let rotate = |token: &str, current_context: &str, url: &str| {
        server.state().token = Some(token.to_owned());
        let config = json!({
            "current-context": current_context,
            "contexts": [{ "name": "east", "context": { "cluster": "east", "user": "mirror" } }],
            "clusters": [{ "name": "east", "cluster": { "server": url } }],
            "users": [{ "name": "mirror", "user": { "token": token } }],
        });
        fs::write(&file, config.to_string()).unwrap();
    };

    rotate("first", "east", &server.url);
    let api = KubernetesApi::from_kubeconfig(&file, None).unwrap();
    let list = || api.get("/api/v1/services");
    list().await.unwrap();

    rotate("second", "west", &server.url);
    tokio::try_join!(list(), list(), list()).unwrap();

    // A damaged file only matters once the credentials are rejected.
    fs::write(&file, "users: [").unwrap();
    list().await.unwrap();
    server.state().token = Some("third".to_owned());
    let error = list().await.unwrap_err();
    assert!(error.status() == Some(401) && error.message().contains("invalid YAML"), "{error}");

    // The token for another server must not be sent to this one.
    rotate("third", "east", &other.url);
    let error = list().await.unwrap_err();
    assert!(error.message().contains("names another server"), "{error}");

    rotate("third", "east", &server.url);
    list().await.unwrap();
}
