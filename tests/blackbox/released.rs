//! Compatibility with released versions: their binaries, for upgrade tests, and the data
//! directories and backups that they wrote.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use reqwest::Url;
use roost::client::model::Cluster as Status;
use roost_net::testing::sample_or_full;
use serde_json::{Value, json};

use crate::etcd::{Etcd, encode};
use crate::harness::{Node, Ports, Process, ROOST, Shell, eventually, roost, roost_with};
use crate::versions::Release;

const SECRET: &str = "a secret of the compatibility check";
/// Configures the superuser `super` with the password `test`.
const SUPER: &str = "[access]\nsuper_digest = \"super:D/InIHSb7yEEbrWz8b9l71RjZJU=\"\n";
/// The znodes that a restored cluster rewrites: the record of the last backup, its parent, and the
/// member list.
const NOT_RESTORED: [&str; 3] = ["/roost", "/roost/backup", "/zookeeper/config"];

/// Subtrees that a running node rewrites by itself.
const REWRITTEN: [&str; 2] = ["/roost/nacos", "/roost/incidents"];

/// Returns the path of a file in `tests/released`.
fn file(name: &str) -> String {
    format!("{}/tests/released/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Returns the binary of a released commit, which the first call builds from the Git history.
/// Tests that call this must be marked `#[ignore]`.
///
/// CI builds only the latest release. A test that needs another one must have `older_release` in
/// its name, which leaves it to `scripts/check.sh long`.
pub(crate) fn program(commit: &str) -> PathBuf {
    if let Some(program) = env::var_os("ROOST_RELEASED")
        && commit == Release::latest().commit
    {
        return program.into();
    }

    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/released.sh");
    let output = Command::new(script).arg(commit).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "no binary for the released commit {commit}: {stderr}");
    String::from_utf8(output.stdout).unwrap().trim_end().into()
}

/// Starts `node` with the binary `program`, appending `extra_config` to its usual configuration.
pub(crate) fn start(node: &mut Node, program: &Path, extra_config: &str) {
    let config = node.write_config(&(node.config() + extra_config));
    let mut command = Command::new(program);
    command.args(["serve", "--config", &config]);
    node.process = Some(Process::spawn(command, &node.dir.join("log")));
}

/// Unpacks a release's data directory as the data directory of `node`.
fn unpack(release: &str, node: &Node) {
    fs::create_dir_all(&node.dir).unwrap();
    let archive = file(&format!("{release}.tar.gz"));
    let status = Command::new("tar").args(["-xzf", &archive, "-C"]).arg(&node.dir).status();
    assert!(status.unwrap().success());
    fs::rename(node.dir.join("store"), node.data_dir()).unwrap();
}

/// Fetches `/v1/RESOURCE/PATH` as the superuser.
async fn get_as_superuser(
    http: &reqwest::Client,
    node: &Node,
    resource: &str,
    path: &str,
) -> Value {
    let mut url = Url::parse(&node.url("")).unwrap();
    url.path_segments_mut().unwrap().extend(["v1", resource]).extend(path.split('/').skip(1));
    let request = http.get(url).basic_auth("super", Some("test"));
    let response = request.send().await.unwrap();
    assert!(response.status().is_success(), "{path}: {}", response.status());
    serde_json::from_str(&response.text().await.unwrap()).unwrap()
}

/// Asserts that a node's persistent znodes match what the released version reported for them.
async fn assert_znodes_match(release: &str, node: &Node, except: &[&str]) {
    let recorded = fs::read_to_string(file(&format!("{release}.tree.json"))).unwrap();
    let recorded: BTreeMap<String, Value> = serde_json::from_str(&recorded).unwrap();
    let http = reqwest::Client::builder().no_proxy().build().unwrap();

    for (path, expected) in &recorded {
        let is_rewritten = REWRITTEN.iter().any(|root| path.starts_with(root));
        if is_rewritten || except.contains(&path.as_str()) {
            continue;
        }

        let znode = get_as_superuser(&http, node, "znodes", path).await;
        let acl = &get_as_superuser(&http, node, "acl", path).await["acl"];
        let data = &znode["data"];
        let encoding = &znode["encoding"];
        let stat = &znode["stat"];
        let mut found = json!({ "acl": acl, "data": data, "encoding": encoding, "stat": stat });

        // Soon after its start, a node may add a folder here, for an incident or for the health of
        // an instance whose site it cannot reach.
        if path == "/roost" {
            for field in ["cversion", "num_children", "pzxid"] {
                found["stat"][field] = expected["stat"][field].clone();
            }
        }
        assert_eq!(&found, expected, "{release}: {path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_directory_of_each_release_opens_intact_with_a_live_session() {
    let releases = Release::all();
    // The sample consists of the first release and the latest.
    let step = sample_or_full(releases.len() - 1, 1);
    for Release { commit: release, state, .. } in releases.into_iter().step_by(step) {
        let dir = tempfile::tempdir().unwrap();
        let ports = Ports::reserve();
        let mut node = Node::new(1, dir.path(), &ports);
        node.secret = SECRET.to_owned();
        unpack(release, &node);
        let dumped = roost("", &["dump", &node.data_dir().display().to_string()]).await;
        let line = format!("tree: {state}\n");
        assert!(dumped.out.contains(&line), "{release} has a different state here: {}", dumped.err);

        start(&mut node, Path::new(ROOST), SUPER);
        node.wait_until_ready().await;

        let token = fs::read_to_string(node.data_dir().join(".token")).unwrap();
        let client = node.client();
        client.renew_session(token.trim()).await.unwrap();
        let (session, _) = token.split_once('.').unwrap();

        // Use the superuser, because the data directories of later versions define a user.
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let session = get_as_superuser(&http, &node, "sessions", &format!("/{session}")).await;
        assert_eq!(session["ephemerals"].as_array().unwrap().len(), 3, "{release}: {session}");
        assert_znodes_match(release, &node, &[]).await;

        // The only member runs this binary, so the feature level must rise to the maximum.
        let level = eventually("the feature level", async || {
            let Status { feature_level, .. } = client.cluster().await.ok()?;
            (feature_level == roost::types::FEATURE_LEVEL_MAX).then_some(())
        });
        level.await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_a_released_version_is_restored_intact() {
    let releases = Release::since("0.2.0");
    let backups = releases.iter().flat_map(|it| [(it.commit, false), (it.commit, true)]);
    // The sample consists of the first backup and the latest, which is encrypted.
    for (release, encrypted) in backups.step_by(sample_or_full(2 * releases.len() - 1, 1)) {
        let dir = tempfile::tempdir().unwrap();
        let ports = Ports::reserve();
        let mut node = Node::new(1, dir.path(), &ports);
        start(&mut node, Path::new(ROOST), SUPER);
        node.wait_until_up().await;

        let member = format!("--member=1=127.0.0.1:{},{}", node.peer, node.endpoint());
        let backup = file(&format!("{release}.backup{}", if encrypted { ".age" } else { "" }));
        let mut args = vec!["restore", &member, &backup];
        let key = format!("--identity={}", file(&format!("{release}.backup.key")));
        if encrypted {
            args.push(key.as_str());
        }

        let output = roost(&node.endpoint(), &args).await;
        assert!(output.code == 0 && output.out.contains("accepts writes"), "{output:?}");
        assert_znodes_match(release, &node, &NOT_RESTORED).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_protocol_serves_a_released_data_directory_as_before() {
    let releases = Release::since("0.3.0");
    let step = sample_or_full(releases.len() - 1, 1);
    for Release { commit: release, .. } in releases.into_iter().step_by(step) {
        let dir = tempfile::tempdir().unwrap();
        let ports = Ports::reserve();
        let (_node, [eureka, consul, nacos, etcd]) =
            start_with_protocols(release, dir.path(), &ports).await;

        let recorded = fs::read_to_string(file(&format!("{release}.services.json"))).unwrap();
        for expected in serde_json::from_str::<Vec<Value>>(&recorded).unwrap() {
            let found = match expected["protocol"].as_str().unwrap() {
                "eureka" => in_eureka(eureka, &expected).await,
                "consul" => in_consul(consul, &expected).await,
                "consul key" => in_consul_store(consul, &expected).await,
                "nacos" => in_nacos(nacos, &expected).await,
                "etcd" => in_etcd(etcd, &expected).await,
                _ => in_nacos_configuration(nacos, &expected).await,
            };
            assert_eq!(found, expected, "{release}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consul_lock_and_an_imported_instance_of_a_release_keep_working() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let (node, [_, consul, ..]) = start_with_protocols("6962eff", dir.path(), &ports).await;

    // The instance is in its site's namespace, and is also the failover of the local service.
    for query in ["mail?dc=far", "mail"] {
        let listed = get_json(consul, &format!("/v1/health/service/{query}")).await;
        assert_eq!(listed[0]["Service"]["Port"], 31_381, "{query}: {listed}");
    }

    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let put = async |path: String| put_json(consul, &format!("/v1/{path}"), String::new()).await;
    let lock = get_json(consul, "/v1/kv/service/leader").await;
    let holder = text(&lock[0], "Session");
    assert_eq!(put(format!("session/renew/{holder}")).await[0]["ID"], holder);

    let rival = put("session/create".to_owned()).await;
    let rival = text(&rival, "ID");
    assert_eq!(put(format!("kv/service/leader?acquire={rival}")).await, false);
    assert_eq!(put(format!("kv/service/leader?release={holder}")).await, true);
    assert_eq!(put(format!("kv/service/leader?acquire={rival}")).await, true);
    assert_eq!(get_json(consul, "/v1/kv/service/leader").await[0]["LockIndex"], 2);

    assert_eq!(get_as_superuser(&http, &node, "mode", "").await["mode"], "protective");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_strict_mode_and_the_textbook_layout_of_a_release_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let (node, [_, consul, ..]) = start_with_protocols("1a5b38c", dir.path(), &ports).await;

    let shell = Shell { endpoints: node.endpoint() };
    assert_eq!(shell.json("--auth super:test mode").await["mode"], "strict");

    // No policy describes this layout, so only the cluster's settings make the znode an instance.
    let listed = get_json(consul, "/v1/health/service/com.demo.Hello").await;
    assert_eq!(listed[0]["Service"]["Port"], 9300, "{listed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tied_session_of_a_release_loses_its_lock_when_the_check_of_its_node_fails() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let (_node, [_, consul, ..]) = start_with_protocols("1a5b38c", dir.path(), &ports).await;

    let named = get_json(consul, "/v1/catalog/node/db-host").await;
    assert_eq!(named["Node"]["Address"], "192.0.2.40", "{named}");
    assert_eq!(named["Node"]["Meta"], json!({ "rack": "7" }), "{named}");
    assert_eq!(named["Services"]["db-1"]["Port"], 5432, "{named}");

    let lock = get_json(consul, "/v1/kv/db/leader").await;
    let info = format!("/v1/session/info/{}", text(&lock[0], "Session"));
    let session = get_json(consul, &info).await;
    assert_eq!(session[0]["Node"], "db-host", "{session}");
    assert_eq!(session[0]["NodeChecks"], json!(["alive"]), "{session}");

    let failure = json!({
        "Node": "db-host", "Address": "192.0.2.40", "SkipNodeUpdate": true,
        "Check": { "CheckID": "alive", "Name": "alive", "Status": "critical" },
    });
    assert_eq!(put_json(consul, "/v1/catalog/register", failure.to_string()).await, true);

    assert_eq!(get_json(consul, &info).await, json!([]));
    assert_eq!(get_json(consul, "/v1/kv/db/leader").await[0]["Session"], Value::Null);
    let untied = get_json(consul, "/v1/kv/service/leader").await;
    assert!(untied[0]["Session"].is_string(), "{untied}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purge_and_a_history_policy_of_a_release_keep_past_values_unavailable() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let (node, _) = start_with_protocols("1a5b38c", dir.path(), &ports).await;
    let shell = Shell { endpoints: node.endpoint() };
    let run = async |line: &str| shell.run(&format!("--auth super:test {line}")).await;

    // The log still has the purged value, which must not come back. The record of the purge itself
    // is part of the digest in `versions.txt`.
    let history = shell.json("--auth super:test kv history app/password").await;
    assert_eq!(history["edits"], json!([]));
    assert_eq!(run("kv undo app/password").await.code, 1);
    assert_eq!(run("kv get app/password").await.out, "new");

    // The policy covers only `/secret/**`.
    for (path, code, value) in [("/secret/a", 1, "two\n"), ("/public/a", 0, "one\n")] {
        for line in [format!("create -p {path} one"), format!("set {path} two")] {
            let output = run(&line).await;
            assert_eq!(output.code, 0, "{line}: {output:?}");
        }

        let undone = run(&format!("undo {path}")).await;
        assert_eq!(undone.code, code, "{undone:?}");
        assert_eq!(run(&format!("get {path}")).await.out, value);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hidden_textbook_provider_of_a_release_returns_when_its_override_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let (node, _) = start_with_protocols("3a080c1", dir.path(), &ports).await;
    let shell = Shell { endpoints: node.endpoint() };
    let ok = async |line: &str| shell.ok(&format!("--auth super:test {line}")).await;

    // Only their data has the addresses and weights of these providers.
    assert_eq!(ports_and_weights(&shell, "orders").await, [(9301, 50), (9302, 0)]);
    assert_eq!(ok("ls /service/orders/provider").await, "[a]\n");

    ok("override rm off").await;
    eventually("both providers are listed", async || {
        (ok("ls /service/orders/provider").await == "[a, b]\n").then_some(())
    })
    .await;
    assert_eq!(ports_and_weights(&shell, "orders").await, [(9301, 50), (9302, 100)]);
    let data = ok("get /service/orders/provider/b").await;
    assert_eq!(data.trim(), r#"{"host":"127.0.0.1","port":9302}"#);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_copy_of_a_pod_from_a_release_is_treated_as_a_registration() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let (node, _) = start_with_protocols("3a080c1", dir.path(), &ports).await;
    let shell = Shell { endpoints: node.endpoint() };
    let ok = async |line: &str| shell.ok(&format!("--auth super:test {line}")).await;

    let path = "/services/pods/providers/0b1c-8080";
    let data = ok(&format!("get {path}")).await;
    assert_eq!(ports_and_weights(&shell, "pods").await, [(9303, 100)]);

    // A deregistration by address blocks no other persistent znode.
    ok("deregister --service pods --ip 127.0.0.1 --block 1h --force").await;
    assert_eq!(ports_and_weights(&shell, "pods").await, []);
    let again = shell.run(&format!("--auth super:test create {path} '{}'", data.trim())).await;
    assert!(again.code != 0 && again.err.contains("blocked"), "{again:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_that_a_release_has_blocked_can_be_unblocked() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let (node, _) = start_with_protocols("3a080c1", dir.path(), &ports).await;
    let shell = Shell { endpoints: node.endpoint() };
    let blocks = async || shell.json("--auth super:test access blocks").await["blocks"].take();

    // The block outlasts this date, because its TTL only runs while the cluster does.
    let expected = json!([{
        "client": "192.0.2.99", "expires_at_ms": 1_800_331_369_871_u64,
        "set_by": "ip:127.0.0.1", "reason": "compatibility",
    }]);
    assert_eq!(blocks().await, expected);

    shell.ok("--auth super:test access unblock 192.0.2.99").await;
    assert_eq!(blocks().await, json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consul_instances_of_a_release_can_share_a_port_or_have_none() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let (node, [_, consul, ..]) = start_with_protocols("3a080c1", dir.path(), &ports).await;
    let in_catalog = async |service: &str| {
        let listed = get_json(consul, &format!("/v1/catalog/service/{service}")).await;
        let entries = listed.as_array().unwrap().iter();
        entries.map(|it| json!([it["ServiceID"], it["ServicePort"]])).collect::<Value>()
    };

    assert_eq!(in_catalog("names").await, json!([["names-tcp", 9304], ["names-udp", 9304]]));
    assert_eq!(in_catalog("worker").await, json!([["worker", 0]]));

    // roost's own API lists each address once, and only if it has a port.
    let shell = Shell { endpoints: node.endpoint() };
    assert_eq!(ports_and_weights(&shell, "names").await, [(9304, 100)]);
    assert_eq!(ports_and_weights(&shell, "worker").await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_automatic_member_of_a_release_opens_intact_and_keeps_its_identity() {
    const NAME: &str = "1a5b38c.automatic";
    const CLUSTER_ID: &str = "5e4482b6fbfa31c50701c1d50200c1d5";

    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let mut node = Node::new(1, dir.path(), &ports);
    node.secret = SECRET.to_owned();
    // The configuration has no id, so the node can only get it from its data directory.
    node.id = 0;
    node.more = format!("[membership]\njoin = [\"127.0.0.1:{}\"]\n", node.peer);

    unpack(NAME, &node);
    let dumped = roost("", &["dump", &node.data_dir().display().to_string()]).await;
    let state = "tree: zxid=12 digest=c224b018e52b8e1f znodes=10\n";
    assert!(dumped.out.contains(state), "{dumped:?}");

    // The second start reads whatever the first one has written about the node's identity.
    for _ in 0..2 {
        start(&mut node, Path::new(ROOST), SUPER);
        node.wait_until_ready().await;

        let status = node.client().cluster().await.unwrap();
        assert_eq!((status.node, status.cluster_id.as_deref()), (4, Some(CLUSTER_ID)));
        let members: Vec<(u64, &str)> =
            status.members.iter().map(|it| (it.member.node, it.role.as_str())).collect();
        assert_eq!(members, [(4, "voter")]);

        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let found = get_as_superuser(&http, &node, "cluster", "/discovery").await;
        assert_eq!(found["nodes"][0]["disk"], "bf5a422cd7e76e91", "{found}");
        assert!(!node.data_dir().join("previous").exists(), "the node has set its data aside");
        assert_znodes_match(NAME, &node, &[]).await;
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_http_lock_of_a_release_passes_from_its_holder_to_its_waiter() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let (node, _) = start_with_protocols("1331344", dir.path(), &ports).await;

    let before = get_json(node.http, "/v1/locks/locks/report").await;
    assert_eq!(before["waiting"], 1, "{before}");

    let shell = Shell { endpoints: node.endpoint() };
    shell.ok(&format!("--auth super:test rm {}", text(&before["holder"], "znode"))).await;

    let after = get_json(node.http, "/v1/locks/locks/report").await;
    assert_eq!(after["holder"]["session"], text(&before["waiters"][0], "session"));
    assert!(after["holder"]["token"].as_u64() > before["holder"]["token"].as_u64(), "{after}");
    assert_eq!(after["waiting"], 0, "{after}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs libfaketime: run scripts/install-test-tools.sh"]
async fn a_deletion_in_the_history_store_of_a_release_can_be_undone() {
    // The run without the store shows that the deletion does not come from the log.
    for has_store in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let ports = Ports::reserve();
        let mut node = Node::new(1, dir.path(), &ports);
        node.secret = SECRET.to_owned();
        unpack("1331344", &node);
        if !has_store {
            fs::remove_dir_all(node.data_dir().join("history")).unwrap();
        }

        // Deletions are remembered for 12 hours, so go back to the hour after this one.
        start_at(&mut node, "2026-12-31 07:00:00");
        node.wait_until_ready().await;

        let shell = Shell { endpoints: node.endpoint() };
        let undone = shell.run("--auth super:test undo /deleted").await;
        assert_eq!(undone.code == 0, has_store, "{undone:?}");
        if has_store {
            assert_eq!(shell.ok("--auth super:test get /deleted").await, "brought back by undo\n");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_and_a_policy_of_a_release_still_cover_the_service_that_they_name() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let release = Release::since("0.10.0")[0];
    let (node, _) = start_with_protocols(release.commit, dir.path(), &ports).await;
    let shell = Shell { endpoints: node.endpoint() };

    for (service, is_allowed) in [("billing", true), ("other", false)] {
        let test = format!("access test user:ann register /dubbo/{service}/providers/a");
        assert_eq!(shell.json(&format!("--auth super:test {test}")).await["allowed"], is_allowed);
    }

    let register = r#"create -p /services/billing/providers/a '{"host":"127.0.0.1","port":1}'"#;
    shell.fails(1, register, &["the policy billing denies"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hidden_curator_instance_of_a_release_returns_when_its_override_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let (node, _) = start_with_protocols("e4cd17c", dir.path(), &ports).await;
    let shell = Shell { endpoints: node.endpoint() };
    let ok = async |line: &str| shell.ok(&format!("--auth super:test {line}")).await;
    assert_eq!(ok("ls /services/stock").await, "[]\n");

    ok("override rm stock").await;
    eventually("the instance is listed", async || {
        (ok("ls /services/stock").await == "[7f3a]\n").then_some(())
    })
    .await;

    // Old versions of Curator cannot parse the field that the override had added.
    let data: Value = serde_json::from_str(&ok("get /services/stock/7f3a").await).unwrap();
    assert_eq!(data["port"], 9305, "{data}");
    assert_eq!(data.get("enabled"), None, "{data}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_write_of_a_release_is_replayed_and_its_old_token_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let (node, _) = start_with_protocols("e4cd17c", dir.path(), &ports).await;
    let shell = Shell { endpoints: node.endpoint() };

    // The log has a write with this token, followed by the release of the lock.
    let env = [("ROOST_FENCE", "fence=168:/locks/fenced")];
    let late = roost_with(&shell.endpoints, &env, &["set", "/fenced", "too late"]).await;
    assert_eq!(late.code, 76, "{late:?}");
    assert_eq!(shell.ok("get /fenced").await, "written under a lock\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_generated_password_of_a_release_still_logs_its_user_in() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let (node, _) = start_with_protocols("e4cd17c", dir.path(), &ports).await;
    let shell = Shell { endpoints: node.endpoint() };

    let user = fs::read_to_string(file("e4cd17c.user.json")).unwrap();
    let user: Value = serde_json::from_str(&user).unwrap();
    let password = text(&user, "password");
    assert_eq!(shell.json(&format!("--auth bob:{password} whoami")).await["user"], "bob");

    // This cluster does not require authentication, so a wrong password is not an error.
    let reversed: String = password.chars().rev().collect();
    assert_eq!(shell.json(&format!("--auth bob:{reversed} whoami")).await["user"], Value::Null);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_holder_of_a_claimed_etcd_lock_of_a_release_keeps_its_place() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let (_node, [.., port]) = start_with_protocols("4d65958", dir.path(), &ports).await;
    let etcd = Etcd { port };

    // The record of the second request is part of the digest in `versions.txt`.
    let lock = json!({ "name": encode("claimed"), "lease": "4711" });
    let key = etcd.call("lock/lock", lock).await["key"].take();
    let found = etcd.call("kv/range", json!({ "key": key })).await;
    assert_eq!(found["kvs"][0]["mod_revision"], "171", "{found}");

    etcd.call("lock/unlock", json!({ "key": key })).await;
    assert!(etcd.list("claimed").await.is_empty());
}

/// Starts `node` with a wall clock that begins at `time` in UTC.
fn start_at(node: &mut Node, time: &str) {
    let library = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", env::consts::ARCH);
    assert!(Path::new(&library).exists(), "{library} is missing: install libfaketime");

    let config = node.write_config(&(node.config() + SUPER));
    let mut command = Command::new(ROOST);
    command.args(["serve", "--config", &config]).env("LD_PRELOAD", library).env("TZ", "UTC");
    command.env("FAKETIME", format!("@{time}")).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    node.process = Some(Process::spawn(command, &node.dir.join("log")));
}

/// Starts a node on a release's data directory. Also returns its ports for Eureka, Consul, Nacos
/// and etcd.
async fn start_with_protocols(release: &str, dir: &Path, ports: &Ports) -> (Node, [u16; 4]) {
    let mut node = Node::new(1, dir, ports);
    node.secret = SECRET.to_owned();
    let listeners = [2, 3, 4, 5].map(|slot| ports.get(slot));
    for (protocol, port) in ["eureka", "consul", "nacos", "etcd"].into_iter().zip(listeners) {
        node.more += &format!("[{protocol}]\nlisten = \"127.0.0.1:{port}\"\n");
    }

    unpack(release, &node);
    start(&mut node, Path::new(ROOST), SUPER);
    node.wait_until_ready().await;
    (node, listeners)
}

/// Returns the port and the weight of each provider of `service`.
async fn ports_and_weights(shell: &Shell, service: &str) -> Vec<(u64, u64)> {
    let listed = shell.json(&format!("--auth super:test service get {service}")).await;
    let providers = listed["providers"].as_array().unwrap().iter();
    providers.map(|it| (it["port"].as_u64().unwrap(), it["weight"].as_u64().unwrap())).collect()
}

/// Fetches JSON from a protocol's listener as the superuser.
async fn get_json(port: u16, path: &str) -> Value {
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let request = http.get(format!("http://127.0.0.1:{port}{path}"));
    let request = request.header("Accept", "application/json").basic_auth("super", Some("test"));
    let response = request.send().await.unwrap();
    assert!(response.status().is_success(), "{}: {}", response.url(), response.status());
    serde_json::from_str(&response.text().await.unwrap()).unwrap()
}

/// Sends `body` to a protocol's listener as the superuser, and parses the response.
async fn put_json(port: u16, path: &str, body: String) -> Value {
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let request = http.put(format!("http://127.0.0.1:{port}{path}")).body(body);
    let response = request.basic_auth("super", Some("test")).send().await.unwrap();
    assert!(response.status().is_success(), "{}: {}", response.url(), response.status());
    serde_json::from_str(&response.text().await.unwrap()).unwrap()
}

async fn in_eureka(port: u16, expected: &Value) -> Value {
    let service = text(expected, "service");
    let id = text(expected, "id").replace('#', "%23");
    let instance = &get_json(port, &format!("/eureka/apps/{service}/{id}")).await["instance"];
    json!({
        "protocol": "eureka", "service": instance["app"], "id": instance["instanceId"],
        "status": instance["status"], "address": instance["ipAddr"],
        "port": instance["port"]["$"], "metadata": instance["metadata"],
    })
}

async fn in_consul(port: u16, expected: &Value) -> Value {
    let service = text(expected, "service");
    let id = text(expected, "id");
    let all = get_json(port, &format!("/v1/health/service/{service}")).await;
    let has_id = |entry: &&Value| entry["Service"]["ID"] == id;
    let found = all.as_array().unwrap().iter().find(has_id);
    let found = found.unwrap_or_else(|| panic!("{id} is not in {all}"));

    let instance = &found["Service"];
    let checks = found["Checks"].as_array().unwrap();
    // An instance without its own checks may get a synthetic one that reports its health. Ignore
    // that.
    let own_checks = checks.iter().filter(|_| expected["checks"] != json!({}));
    let own_checks = own_checks.map(|check| (check["CheckID"].as_str().unwrap(), &check["Status"]));
    json!({
        "protocol": "consul", "service": instance["Service"], "id": instance["ID"],
        "address": instance["Address"], "port": instance["Port"], "tags": instance["Tags"],
        "metadata": instance["Meta"], "weight": instance["Weights"]["Passing"],
        "checks": own_checks.collect::<BTreeMap<_, _>>(),
    })
}

async fn in_consul_store(port: u16, expected: &Value) -> Value {
    let found = &get_json(port, &format!("/v1/kv/{}", text(expected, "key"))).await[0];
    json!({
        "protocol": "consul key", "key": found["Key"], "value": found["Value"],
        "flags": found["Flags"], "create_index": found["CreateIndex"],
        "modify_index": found["ModifyIndex"], "lock_index": found["LockIndex"],
        "session": found["Session"],
    })
}

async fn in_nacos(port: u16, expected: &Value) -> Value {
    let service = text(expected, "service");
    let list = get_json(port, &format!("/nacos/v1/ns/instance/list?serviceName={service}")).await;
    let [instance] = &list["hosts"].as_array().unwrap()[..] else { panic!("{list}") };
    json!({
        "protocol": "nacos", "service": list["name"], "address": instance["ip"],
        "port": instance["port"], "weight": instance["weight"], "healthy": instance["healthy"],
        "enabled": instance["enabled"], "ephemeral": instance["ephemeral"],
        "cluster": instance["clusterName"], "metadata": instance["metadata"],
    })
}

async fn in_nacos_configuration(port: u16, expected: &Value) -> Value {
    let [namespace, group, entry] =
        ["namespace", "group", "entry"].map(|field| text(expected, field));
    let query = format!("dataId={entry}&group={group}&tenant={namespace}");
    let content = &get_json(port, &format!("/nacos/v2/cs/config?{query}")).await["data"];
    json!({
        "protocol": "nacos configuration", "namespace": namespace, "group": group, "entry": entry,
        "content": content,
    })
}

async fn in_etcd(port: u16, expected: &Value) -> Value {
    let etcd = Etcd { port };
    let response = etcd.call("kv/range", json!({ "key": expected["key"] })).await;

    // The gateway omits fields that are empty or zero.
    let found = &response["kvs"][0];
    json!({
        "protocol": "etcd", "key": found["key"], "value": found["value"].as_str().unwrap_or(""),
        "create_revision": found["create_revision"], "mod_revision": found["mod_revision"],
        "version": found["version"], "lease": found["lease"].as_str().unwrap_or("0"),
    })
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap()
}
