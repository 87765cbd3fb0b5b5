//! Tests an operator's manual changes to instances and sessions, and that the audit log shows who
//! did what and why.

use roost::client::model::Registration;
use serde_json::{Value, json};

use crate::harness::{Cluster, EXPIRING_SESSION_MS, Shell, eventually};

/// How many providers stop sending heartbeats, and how many of them removal protection holds.
const UNRESPONSIVE: (u16, usize) = (5, 2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manual_overrides_drains_and_deregistrations_are_audited_with_their_reasons() {
    let cluster = Cluster::start(1).await;
    let shell = Shell { endpoints: cluster.endpoints() };

    // These sessions time out while the other commands are being tested.
    for port in 1..=UNRESPONSIVE.0 {
        let client = cluster.client_from(0);
        let session = client.open_session(EXPIRING_SESSION_MS).await.unwrap();
        let registration =
            Registration { host: "10.0.1.1".into(), port, ..Registration::default() };
        client.with_session(&session.token).register("frail", &registration).await.unwrap();
    }

    let token = shell.ok("session open --timeout-ms 600000").await;
    for host in ["10.0.0.5", "10.0.0.6"] {
        let line = format!("service register web --addr {host}:80 --meta zone=b --session {token}");
        shell.ok(line.trim()).await;
    }

    check_override(&shell).await;
    check_drain(&shell).await;
    check_deregister(&shell, token.trim()).await;
    check_protection(&shell).await;
    check_audit(&shell).await;
}

async fn find_provider(shell: &Shell, host: &str) -> Option<Value> {
    let service = shell.json("service get web").await;
    let providers = service["providers"].as_array().unwrap();
    providers.iter().find(|provider| provider["host"] == host).cloned()
}

async fn check_override(shell: &Shell) {
    let before = find_provider(shell, "10.0.0.5").await.unwrap();
    let set = "override set slow --service web --ip 10.0.0.5 --weight 7 --label disk=slow";
    assert_eq!(shell.ok(&format!("{set} --reason 'its disk is slow' --ttl 1d")).await, "");
    eventually("the override", async || {
        let after = find_provider(shell, "10.0.0.5").await?;
        (after["weight"] == 7 && after["metadata"]["disk"] == "slow").then_some(())
    })
    .await;
    assert_eq!(find_provider(shell, "10.0.0.6").await.unwrap()["weight"], before["weight"]);

    let table = shell.ok("override ls").await;
    assert!(table.lines().count() == 2 && table.contains("its disk is slow"), "{table}");
    let listed = shell.json("override ls").await;
    let policy = &listed["policies"][0]["policy"];
    assert_eq!((&policy["ip"], &policy["weight"]), (&json!("10.0.0.5"), &json!(7)), "{listed}");

    assert_eq!(shell.ok("override rm slow").await, "");
    eventually("its end", async || {
        let after = find_provider(shell, "10.0.0.5").await?;
        let is_as_before = |field: &str| after[field] == before[field];
        (is_as_before("weight") && is_as_before("metadata")).then_some(())
    })
    .await;

    shell.fails(4, "override rm slow", &["no_node", "overrides/slow"]).await;
    let nothing = "override set x --service web --reason r";
    shell.fails(1, nothing, &["bad_arguments", "status"]).await;
    assert_usage_error(shell, "override set x --weight 0 --reason r").await;
}

async fn assert_matches_nothing(shell: &Shell, line: &str) {
    let result = shell.run(line).await;
    assert!(result.code == 0 && result.out.is_empty(), "{line}: {result:?}");
    assert!(result.err.contains("no instance matches"), "{line}: {result:?}");
}

async fn check_drain(shell: &Shell) {
    let drain = "drain --service web 10.0.0.6:80 --deadline 1h --reason 'a restart'";
    let result = shell.run(drain).await;
    assert_eq!((result.code, &*result.out), (0, "0 consumers notified, 0 not yet\n"));
    assert!(result.err.contains("cannot tell whether this client has restarted"), "{result:?}");
    eventually("the instance is draining", async || {
        (find_provider(shell, "10.0.0.6").await?["status"] == "draining").then_some(())
    })
    .await;

    let path = "/services/web/providers/10.0.0.6:80";
    let again = shell.json(&format!("drain {path} --no-wait --deadline 1d")).await;
    assert_eq!((&again["path"], &again["notified"]), (&json!(path), &json!(0)));
    shell.fails(4, "drain --service web 10.0.0.7:80", &["no_node", "10.0.0.7:80"]).await;
    assert_usage_error(shell, &format!("drain {path} --deadline 2d")).await;

    // End the drain, then drain a whole host and end that too.
    let status = async || find_provider(shell, "10.0.0.6").await.unwrap()["status"].clone();
    let ended = format!("{path} receives traffic again\n");
    assert_eq!(shell.ok("drain --service web 10.0.0.6:80 --end").await, ended);
    eventually("the instance receives traffic again", async || {
        (status().await == "up").then_some(())
    })
    .await;
    shell.fails(4, &format!("drain {path} --end"), &["no_node", "not draining"]).await;

    let drained = shell.run("drain --ip 10.0.0.6 --deadline 1h --reason 'the host restarts'").await;
    assert_eq!(drained.code, 0, "{drained:?}");
    assert_eq!(drained.out, format!("draining {path}: 0 consumers notified, 0 not yet\n"));
    eventually("the instance is draining", async || (status().await == "draining").then_some(()))
        .await;
    assert_eq!(shell.ok("drain --selector zone=b --end --reason 'it is back'").await, ended);

    assert_matches_nothing(shell, "drain --ip 10.0.0.99").await;
    assert_usage_error(shell, "drain --service web").await;
    shell.fails(2, "drain 10.0.0.6:80 --end", &["--service"]).await;
    assert_usage_error(shell, "drain --ip 10.0.0.6 --end --no-wait").await;
}

async fn check_deregister(shell: &Shell, token: &str) {
    let path = "/services/web/providers/10.0.0.5:80";
    let line = "deregister --ip 10.0.0.5 --block 2h --force --reason 'the host burns'";
    let expected_output = |verbs: [&str; 2]| {
        format!("{} {path}\n{} /roost/tombstones/ip=10.0.0.5@%2F**\n", verbs[0], verbs[1])
    };

    let dry = shell.ok(&format!("{line} --dry-run")).await;
    assert_eq!(dry, expected_output(["would remove", "would block by"]));
    assert!(find_provider(shell, "10.0.0.5").await.is_some());

    assert_eq!(shell.ok(line).await, expected_output(["removed", "blocked by"]));
    assert!(find_provider(shell, "10.0.0.5").await.is_none());
    let register = format!("service register web --addr 10.0.0.5:80 --session {token}");
    shell.fails(1, &register, &["no_auth"]).await;

    let by_label =
        "deregister --selector zone=b --service web --force --reason 'the zone is closed'";
    let done = shell.json(by_label).await;
    assert_eq!(done["removed"], json!(["/services/web/providers/10.0.0.6:80"]), "{done}");
    assert_matches_nothing(shell, &format!("{by_label} --dry-run")).await;
    assert_matches_nothing(shell, "deregister --ip 10.0.0.99").await;

    let opened = shell.json("session open --timeout-ms 600000").await;
    let session = opened["session"].as_str().unwrap();
    let token = opened["token"].as_str().unwrap();
    let register = |port| format!("service register web --addr 10.0.0.8:{port} --session {token}");
    shell.ok(&register(1)).await;
    shell.ok(&register(2)).await;
    let removed = |port| format!("removed /services/web/providers/10.0.0.8:{port}\n");
    assert_eq!(shell.ok("deregister --instance 10.0.0.8:1 --force").await, removed(1));
    assert_eq!(shell.ok(&format!("deregister --session {session} --force")).await, removed(2));
    shell.fails(1, &format!("session show {session}"), &["session_expired"]).await;

    assert_usage_error(shell, "deregister --reason r").await;
    assert_usage_error(shell, "deregister --ip 10.0.0.5 --selector a=b").await;
}

/// Some of the unresponsive sessions have expired. The others are held until an operator confirms
/// that their providers are gone.
async fn check_protection(shell: &Shell) {
    let ls = eventually("the held sessions", async || {
        let ls = shell.json("protection ls").await;
        (ls["suspects"].as_array().unwrap().len() == UNRESPONSIVE.1).then_some(ls)
    })
    .await;

    let session = |index: usize| ls["suspects"][index]["session"].as_str().unwrap();
    let table = shell.ok("protection ls").await;
    let service = "/services/frail/providers";
    for expected in ["SUSPECT", session(0), session(1), service] {
        assert!(table.contains(expected), "{expected:?} is not in: {table}");
    }

    assert_usage_error(shell, "protection confirm --reason r").await;
    assert_usage_error(shell, &format!("protection confirm {} --all --reason r", session(0))).await;
    assert_usage_error(shell, "protection confirm --all").await;
    let unknown = "protection confirm 0x0100000000000099 --reason r";
    shell.fails(4, unknown, &["no_node"]).await;

    let confirm_one = format!("protection confirm {} --reason 'unplugged'", session(0));
    assert_eq!(shell.ok(&confirm_one).await, format!("{}\n", session(0)));
    let confirm_service =
        format!("protection confirm --service {service} --reason 'the rack is off'");
    let confirmed = shell.json(&confirm_service).await;
    assert_eq!((&confirmed["ended"], &confirmed["more"]), (&json!([session(1)]), &json!(false)));

    assert_eq!(shell.ok("protection confirm --all --reason 'nobody is left'").await, "");
    let sessions = shell.ok("session ls").await;
    assert!(!sessions.contains(session(0)) && !sessions.contains(session(1)), "{sessions}");
}

async fn check_audit(shell: &Shell) {
    let table = shell.ok("audit").await;
    assert!(table.starts_with("SEQ"), "{table}");
    for (op, path, reason) in [
        ("create", "/roost/policies/overrides/slow", "its disk is slow"),
        ("create", "/roost/drains/", "a restart"),
        ("create", "/roost/tombstones/ip=10.0.0.5@%2F**", "the host burns"),
        ("deregister", "/services/web/providers/10.0.0.5:80", ""),
        ("deregister", "/services/web/providers/10.0.0.6:80", ""),
        ("delete", "/roost/suspects/", ""),
    ] {
        let is_match =
            |line: &&str| [op, path, reason, "ip:127.0.0.1"].iter().all(|text| line.contains(text));
        assert!(table.lines().find(is_match).is_some(), "{op} {path} {reason} is not in:\n{table}");
    }

    let audit = shell.json("audit").await;
    let lines = audit["lines"].as_array().unwrap();
    // The audit log may have grown since the table was printed.
    let seqs = lines.iter().map(|line| line["seq"].to_string());
    let rows: Vec<&str> =
        table.lines().skip(1).filter_map(|row| row.split_whitespace().next()).collect();
    assert_eq!(rows, seqs.take(rows.len()).collect::<Vec<_>>());

    let second = shell.json(&format!("audit --after {} --limit 1", lines[0]["seq"])).await;
    assert_eq!(second["lines"], json!([lines[1]]));
    let found = shell.ok("audit SLOW 'its disk'").await;
    assert!(found.lines().count() > 1, "{found}");
    assert!(found.lines().skip(1).all(|line| line.contains("its disk is slow")), "{found}");
    assert!(shell.ok("audit slow restart").await.ends_with("\n(none)\n"));
}

/// Asserts that `line` is rejected as a usage error, without any output.
async fn assert_usage_error(shell: &Shell, line: &str) {
    let result = shell.run(line).await;
    assert!(
        result.code == 2 && result.out.is_empty() && result.err.contains("error: "),
        "{line}: {result:?}"
    );
}
