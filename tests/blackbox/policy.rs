//! Tests `roost policy`: setting, testing, reading and removing policies.

use std::fs;

use crate::harness::{Cluster, Shell};

const POLICY_JSON: &str = r#"'{"pattern":"/services/web/providers/*","grace_ms":500}'"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_are_set_tested_read_and_removed_from_the_command_line() {
    let cluster = Cluster::start(1).await;
    let shell = Shell { endpoints: cluster.endpoints() };

    check_set_and_remove(&cluster, &shell).await;
    check_test_command(&shell).await;
    check_invalid_policies(&shell).await;

    let listed = shell.json("policy ls").await;
    let all = listed["policies"].as_array().unwrap();
    assert!(all.iter().all(|policy| policy["built_in"] == true), "something is left: {listed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_line_explains_a_misspelt_grant_and_a_denial() {
    let cluster = Cluster::start(1).await;
    let shell = Shell { endpoints: cluster.endpoints() };
    shell.ok(r#"create -p /services/orders/providers/a '{"host":"127.0.0.1","port":1}'"#).await;

    let granted = shell.run("access grant register service:ORDERS --to anyone --name all").await;
    assert_eq!((granted.code, granted.out.as_str()), (0, "all\n"));
    assert!(granted.err.contains("did you mean service:orders?"), "{granted:?}");
    shell.ok("access grant register service:orders --to anyone --name all").await;

    let policy = r#"'{"pattern":"service:ORDERS","allow":[{"who":["192.0.2.0/24"]}]}'"#;
    let set = format!("policy set admission owner {policy} --reason r --require-force");
    shell.fails(1, &set, &["orders would lose a"]).await;
    shell.ok(&format!("{set} --force")).await;

    for (from, verdict) in
        [("", "no: the policy owner"), ("--from 192.0.2.1", "yes: the grant all")]
    {
        let output = shell.ok(&format!("access test anyone register service:orders {from}")).await;
        assert!(output.starts_with(verdict), "{output}");
    }
}

async fn check_set_and_remove(cluster: &Cluster, shell: &Shell) {
    assert_eq!(
        shell
            .ok(&format!("policy set disconnect web {POLICY_JSON} --reason 'it restarts often'"))
            .await,
        "warning: \"/services/web/providers/*\" matches no path yet\n"
    );

    let table = shell.ok("policy ls disconnect").await;
    let rows: Vec<&str> = table.lines().collect();
    assert!(rows.len() == 2 && rows[0].starts_with("KIND"), "{table}");
    for expected in
        ["disconnect", "web", "enforce", "/services/web/providers/*", "it restarts often"]
    {
        assert!(rows[1].contains(expected), "{expected:?} is not in: {table}");
    }

    let output = shell.ok("policy get disconnect web").await;
    let policy: serde_json::Value = serde_json::from_str(&output).unwrap();
    assert!(output.lines().count() > 1, "human-readable output: {output}");
    let entry = shell.json("policy get disconnect web").await;
    assert_eq!((&entry["policy"], &entry["built_in"]), (&policy, &false.into()));
    assert_eq!((&policy["grace_ms"], &policy["set_by"]), (&500.into(), &"ip:127.0.0.1".into()));
    assert_eq!(policy["expires_at_ms"], serde_json::Value::Null);

    // A policy with a TTL replaces it, and both commands that display it show its expiry time.
    let file = cluster.dir.path().join("policy.json");
    fs::write(&file, POLICY_JSON.trim_matches('\'')).unwrap();
    let from_file =
        format!("policy set disconnect web @{} --reason brief --ttl 2h", file.display());
    assert!(shell.json(&from_file).await["zxid"].is_u64());
    let policy = shell.json("policy get disconnect web").await["policy"].take();
    let timestamp = |field: &str| policy[field].as_u64().unwrap();
    assert_eq!(timestamp("expires_at_ms") - timestamp("set_at_ms"), 7_200_000, "{policy}");

    let table = shell.ok("policy ls disconnect").await;
    let rows: Vec<&str> = table.lines().collect();
    let ends = rows[0].find("ENDS").unwrap();
    assert!(rows[1][ends..].contains(" GMT ") && rows[1].ends_with("brief"), "{table}");

    assert_eq!(shell.ok("policy rm disconnect web").await, "");
    for gone in ["policy get disconnect web", "policy rm disconnect web"] {
        shell.fails(4, gone, &["no_node", "disconnect/web"]).await;
    }
    shell.fails(4, "--json policy get disconnect web", &["{\"code\":\"no_node\""]).await;
    shell.fails(1, "policy rm removal default-services", &["refused", "built-in"]).await;
}

async fn check_test_command(shell: &Shell) {
    let tested =
        shell.json(&format!("policy test disconnect {POLICY_JSON} --reason 'to see'")).await;
    assert_eq!((&tested["matches"], &tested["denied"]), (&0.into(), &serde_json::Value::Null));

    let rule = r#"'{"pattern":"/services/**","allow":[{"who":["10.0.0.0/8"]}]}'"#;
    let write = "--write /services/web/providers/a --data '{\"host\":\"10.0.0.5\"}'";
    let test = format!("policy test admission {rule} --reason 'to see' {write}");
    let denied = shell.json(&test).await["denied"].take();
    assert_eq!((&denied["rule"], &denied["enforced"]), (&"test".into(), &true.into()), "{denied}");
    assert!(shell.ok(&test).await.contains("\"denied\": {\n"));
    let from_allowed = shell.json(&format!("{test} --from 10.0.0.5")).await;
    assert_eq!(from_allowed["denied"], serde_json::Value::Null);

    let rule =
        r#"'{"pattern":"/services/pay/**","allow":[{"what":"subscribe","who":["10.0.0.0/8"]}]}'"#;
    let test =
        format!("policy test admission {rule} --reason 'to see' --follow /services/pay/providers");
    assert_eq!(shell.json(&test).await["denied"]["rule"], "test");
    let from_allowed = shell.json(&format!("{test} --from 10.0.0.5")).await;
    assert_eq!(from_allowed["denied"], serde_json::Value::Null);
}

/// Checks that `policy test` and `policy set` reject an invalid policy in the same way, and that
/// nothing is set.
async fn check_invalid_policies(shell: &Shell) {
    for (code, kind, arguments, texts) in [
        (
            1,
            "disconnect",
            r#"'{"pattern":"services","grace_ms":500}' --reason r"#,
            &["bad_arguments", "pattern"][..],
        ),
        (1, "disconnect", r#"'{"pattern":"/**","grace_ms":5}' --reason r"#, &["grace_ms", "100"]),
        (
            1,
            "disconnect",
            r#"'{"pattern":"/**","grace_ms":500,"colour":1}' --reason r"#,
            &["colour"],
        ),
        (1, "disconnect", r#"'{"pattern":"/**","grace_ms":500}'"#, &["reason", "missing"]),
        (1, "notify", r#"'{"pattern":"/**"}' --reason r"#, &["must expire", "--ttl"]),
        (1, "removal", r#"'{"pattern":"/**","mode":"off"}' --reason r"#, &["must expire", "--ttl"]),
        (2, "removal", "policy.json --reason r", &["not a JSON object", "@policy.json"]),
        (1, "colour", r#"'{"pattern":"/**"}' --reason r"#, &["kind", "colour", "disconnect"]),
        (1, "disconnect", "@/nothing/here --reason r", &["/nothing/here"]),
        (2, "disconnect", r#"'{"pattern":' --reason r"#, &["not a JSON object"]),
    ] {
        for verb in [format!("policy test {kind}"), format!("policy set {kind} bad")] {
            shell.fails(code, &format!("{verb} {arguments}"), texts).await;
        }
    }

    for (line, text) in [
        ("policy set disconnect bad", "<JSON>"),
        ("policy test disconnect {} --ttl 1w", "ms, s, m, h or d"),
        ("policy test disconnect {} --ttl 99999999999999999d", "between 1s and"),
    ] {
        let result = shell.run(line).await;
        assert!(
            result.code == 2 && result.out.is_empty() && result.err.contains(text),
            "{line}: {result:?}"
        );
    }
}
