//! Tests that scripts written for a released version keep working, and that a script can opt in to
//! having harmful changes refused.

use std::path::Path;
use std::process::Stdio;

use reqwest::Method;
use serde_json::Value;

use crate::harness::{Cluster, ROOST, Shell, eventually, roost_with};
use crate::released::program;
use crate::terminal::run_on_terminal;
use crate::upgrade::{start_cluster_with, wait_for_feature_level};
use crate::versions::Release;

/// Version 0.5.0, which refused some of the commands that all other versions accept.
const REFUSING_RELEASE: &str = "eed0aaf";

/// The services of [`SCRIPT`]. Each harmful step has its own, so that a refusal does not change the
/// results of the steps for other services.
const SERVICES: [&str; 10] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];

/// A typical script, with the exit status or HTTP status of each step. A step is either the
/// arguments of `roost`, or a method, a path and an optional body.
const SCRIPT: [(i32, &str); 17] = [
    (0, "create -p /config/db host"),
    (0, "get /config/db"),
    (4, "get /config/missing"),
    (0, "override set a --service a --weight 0 --reason r"),
    (0, "override rm a"),
    (0, r#"policy set overrides b '{"pattern":"/services/b/providers/*","weight":0}' --reason r"#),
    (0, "policy rm overrides b"),
    (0, "rm /services/c/providers/1"),
    (0, "rm -r /services/d"),
    (0, "deregister --instance /services/e/providers/1"),
    (0, "service deregister f 1 --session TOKEN"),
    (0, "drain --service g 1 --no-wait --deadline 10m"),
    (
        200,
        r#"PUT /v1/policies/overrides/h '{"pattern":"/services/h/providers/*","weight":0,"reason":"r"}'"#,
    ),
    (200, "DELETE /v1/policies/overrides/h"),
    (200, "DELETE /v1/znodes/services/i/providers/1"),
    (200, r#"POST /v1/deregister '{"instance":"/services/j/providers/1"}'"#),
    (0, "leave --node 3"),
];

/// Runs one step without a terminal. Returns its status and its JSON output, or null if it has
/// none.
async fn run_step(binary: &Path, endpoint: &str, step: &str) -> (i32, Value) {
    let words = shlex::split(step).unwrap();
    if words[1].starts_with("/v1/") {
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let method = Method::from_bytes(words[0].as_bytes()).unwrap();
        let request = http.request(method, format!("http://{endpoint}{}", words[1]));
        let request = request.header("Content-Type", "application/json");
        let response =
            request.body(words.get(2).cloned().unwrap_or_default()).send().await.unwrap();
        let status = i32::from(response.status().as_u16());
        return (status, serde_json::from_str(&response.text().await.unwrap()).unwrap());
    }

    let mut command = tokio::process::Command::new(binary);
    command.arg("--json").args(&words).env("ROOST_ENDPOINTS", endpoint);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await.unwrap();
    println!("{step}: {}", String::from_utf8_lossy(&output.stderr));
    (output.status.code().unwrap(), serde_json::from_slice(&output.stdout).unwrap_or_default())
}

/// Runs [`SCRIPT`] with `binary` as both the client and the nodes of a new cluster.
async fn run_script(binary: &Path, feature_level: Option<u32>) -> Vec<(i32, Value)> {
    let cluster = start_cluster_with(binary).await;
    if let Some(level) = feature_level {
        wait_for_feature_level(&cluster, level).await;
    }
    let endpoint = cluster.nodes[0].endpoint();

    let (_, session) = run_step(binary, &endpoint, "session open --timeout-ms 120000").await;
    let token = session["token"].as_str().unwrap();
    for service in SERVICES {
        let step = format!(
            "service register {service} --id 1 --addr 127.0.0.1:{} --session {token}",
            cluster.nodes[0].http
        );
        assert_eq!(run_step(binary, &endpoint, &step).await.0, 0, "{step}");
    }

    let mut results = Vec::new();
    for (_, step) in SCRIPT {
        results.push(run_step(binary, &endpoint, &step.replace("TOKEN", token)).await);
    }
    results
}

/// Returns whether `current` has every field of `released`, with the same value. Positions in the
/// log, times, prose and the nodes that have not reported yet only need to have the same type.
fn is_compatible(released: &Value, current: &Value) -> bool {
    let Value::Object(fields) = released else { return released == current };
    fields.iter().all(|(name, value)| {
        let may_differ = ["zxid", "time_ms", "warning", "warnings", "unknown"];
        if may_differ.iter().any(|ending| name.ends_with(*ending)) {
            std::mem::discriminant(value) == std::mem::discriminant(&current[name])
        } else {
            is_compatible(value, &current[name])
        }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn a_script_gets_the_same_results_as_from_the_latest_release() {
    assert_same_results(&[Release::latest()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn a_script_gets_the_same_results_as_from_each_older_release() {
    let mut releases = Release::all();
    releases.pop();
    releases.retain(|release| release.version != "0.2.0");
    assert_same_results(&releases).await;
}

/// Runs the script against the current version and against `releases`.
async fn assert_same_results(releases: &[Release]) {
    let current = run_script(Path::new(ROOST), Some(roost::types::FEATURE_LEVEL_MAX)).await;
    for ((expected, step), (status, _)) in SCRIPT.iter().zip(&current) {
        assert_eq!(status, expected, "{step}");
    }

    for &Release { commit: release, level, .. } in releases {
        let binary = program(release);
        // The first release reports no feature level.
        let released = run_script(&binary, (level > 0).then_some(level)).await;

        for (((_, step), then), now) in SCRIPT.iter().zip(&released).zip(&current) {
            if release == REFUSING_RELEASE && then.0 != 0 && now.0 == 0 {
                continue;
            }
            let is_same = then.0 == now.0 && is_compatible(&then.1, &now.1);
            assert!(is_same, "{step}: {then:?} in {release}, but {now:?} now");
        }
    }
}

/// Starts a node whose service `web` has one instance. Also returns the token of its session.
async fn start_with_instance() -> (Cluster, Shell, String) {
    let cluster = Cluster::start(1).await;
    let shell = Shell { endpoints: cluster.endpoints() };
    let token = shell.ok("session open --timeout-ms 120000").await.trim().to_owned();
    let addr = cluster.nodes[0].endpoint();
    shell.ok(&format!("service register web --id 1 --addr {addr} --session {token}")).await;
    (cluster, shell, token)
}

/// Waits until the instance of `web` does or does not receive traffic.
async fn wait_for_traffic(shell: &Shell, expected: bool) {
    eventually("the expected traffic", async || {
        let output = shell.run("--json deregister --ip 127.0.0.1 --dry-run").await;
        let preview: Value = serde_json::from_str(&output.out).ok()?;
        (preview["harmed"].is_array() == expected).then_some(())
    })
    .await;
}

/// Returns the arguments of the undo command in `stderr`.
fn undo_command(stderr: &str) -> &str {
    let (_, rest) = stderr
        .split_once("to undo this, run `roost ")
        .unwrap_or_else(|| panic!("no undo command in {stderr:?}"));
    rest.split_once('`').unwrap().0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_script_gets_a_warning_and_an_undo_command_unless_it_asks_for_a_refusal() {
    let (_cluster, shell, token) = start_with_instance().await;
    let refused = ["nothing was changed", "--force"];

    for line in [
        "rm /services/web/providers/1",
        "rm -r /services/web",
        "deregister --ip 127.0.0.1",
        "drain --service web 1 --deadline 1h",
        "drain --ip 127.0.0.1 --deadline 1h",
        "override set out --service web --weight 0 --reason r",
        r#"policy set overrides all '{"pattern":"/services/web/providers/*","weight":0}' --reason r"#,
    ] {
        shell.fails(1, &format!("{line} --require-force"), &refused).await;

        let result = shell.run(line).await;
        assert!(result.code == 0 && result.err.contains("roost: warning: "), "{line}: {result:?}");
        wait_for_traffic(&shell, false).await;

        shell.ok(undo_command(&result.err)).await;
        wait_for_traffic(&shell, true).await;
    }

    let env = [("ROOST_REQUIRE_FORCE", "1")];
    for args in [
        &["service", "deregister", "web", "1", "--session", token.as_str()][..],
        &["session", "close", token.as_str()][..],
    ] {
        roost_with(&shell.endpoints, &env, args).await.assert_one_line_error(1, &refused);
    }

    let forced =
        roost_with(&shell.endpoints, &env, &["rm", "-r", "/services/web", "--force"]).await;
    assert!(forced.code == 0 && forced.err.is_empty(), "{forced:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_script_can_change_access_that_clients_depend_on() {
    let (_cluster, shell, _) = start_with_instance().await;
    let admin = shell.ok("access user admin").await;
    shell.ok("access grant administer '/**' --to user:admin").await;
    let run = async |line: &str| shell.run(&format!("--auth {} {line}", admin.trim())).await;

    for (setup, line) in
        [("access show", "access require"), ("access require --force", "access revoke open")]
    {
        assert_eq!(run(setup).await.code, 0, "{setup}");
        assert_eq!(run(&format!("{line} --require-force")).await.code, 1, "{line}");

        let result = run(line).await;
        assert!(result.code == 0 && result.err.contains("be cut off"), "{line}: {result:?}");
        assert_eq!(run(undo_command(&result.err)).await.code, 0, "{result:?}");

        let grant = "access grant register '/services/**' --to anyone --name open --force";
        assert_eq!(run(grant).await.code, 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_terminal_gets_a_prompt() {
    let (_cluster, shell, _) = start_with_instance().await;

    for (answer, code) in [("n\n", 1), ("y\n", 0)] {
        let (status, text) = run_on_terminal(&shell.endpoints, "rm -r /services/web", answer).await;
        assert!(status == code && text.contains("[y/N]"), "{text}");
        wait_for_traffic(&shell, code != 0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn require_force_covers_writes_that_harm_instances_indirectly() {
    let (cluster, shell, _) = start_with_instance().await;
    let instance = "/services/web/providers/1";
    let set_weight = |weight: u32| {
        let port = cluster.nodes[0].http;
        format!(r#"set {instance} '{{"host":"127.0.0.1","port":{port},"weight":{weight}}}'"#)
    };
    let assert_refused = async |line: &str| {
        let expected = ["web would lose 1", "nothing was changed"];
        shell.fails(1, &format!("--require-force {line}"), &expected).await;
    };

    assert_refused(&set_weight(0)).await;
    assert_refused(&format!("set {instance} garbage")).await;
    assert_refused(&format!("setacl {instance} world:anyone:wa")).await;
    assert_refused("setacl /services/web/providers ip:10.0.0.1:cdrwa").await;
    shell.ok(&format!("--require-force {}", set_weight(5))).await;
    shell.ok(&format!("--require-force setacl {instance} world:anyone:rwa")).await;

    // An undo can bring back an override that stops traffic. The leader applies a changed override
    // to existing instances in the background.
    shell.ok("override set out --service web --weight 0 --reason r --force").await;
    wait_for_traffic(&shell, false).await;
    shell.ok("--require-force override rm out").await;
    wait_for_traffic(&shell, true).await;
    assert_refused("undo /roost/policies/overrides/out").await;

    // An instance can depend on an override for its traffic.
    shell.ok(&format!("--require-force {} --force", set_weight(0))).await;
    shell.ok("override set in --service web --weight 5 --reason r").await;
    wait_for_traffic(&shell, true).await;
    assert_refused("policy rm overrides in").await;
    assert_refused("override rm in").await;
    shell.ok("--require-force override rm in --force").await;

    // Without other data, `--force` is the data, as it was before `set` had this flag.
    shell.ok("create /flags").await;
    shell.ok("set /flags --force").await;
    assert_eq!(shell.ok("get /flags").await, "--force\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_named_like_a_wildcard_does_not_stand_for_the_others() {
    let (_cluster, shell, token) = start_with_instance().await;
    let line = "override set all --service '*' --weight 5 --reason r";

    // Scripts for earlier versions can use the wildcard, as long as it is not ambiguous.
    shell.ok(line).await;

    shell.ok(&format!("service register '*' --id 1 --addr 127.0.0.1:1 --session {token}")).await;
    for line in [
        line,
        "drain --service '*' --ip 127.0.0.1 --no-wait",
        "deregister --service '*' --ip 127.0.0.1",
    ] {
        shell.fails(1, line, &["* is a wildcard"]).await;
    }
}
