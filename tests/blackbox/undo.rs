//! Tests undoing accidental deletions, with and without a backup.

use crate::harness::{Cluster, Shell, roost_with};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undo_restores_deleted_data_and_the_instances_whose_sessions_are_alive() {
    let cluster = Cluster::start(1).await;
    let shell = Shell { endpoints: cluster.endpoints() };
    for line in ["create -p /config/db/url old", "create /config/other same"] {
        shell.ok(line).await;
    }

    let token = shell.ok("session open --timeout-ms 120000").await;
    let register = "service register web --addr 127.0.0.1:9001 --session";
    shell.ok(&format!("{register} {}", token.trim())).await;
    let has_provider = async || {
        let service = cluster.client_from(0).service("web").await;
        service.is_ok_and(|service| !service.providers.is_empty())
    };
    assert!(has_provider().await);

    let file = cluster.dir.path().join("saved").display().to_string();
    let data_dir = cluster.nodes[0].data_dir().display().to_string();
    let owner = [("ROOST_DATA_DIR", data_dir.as_str())];
    let outcome = roost_with(&shell.endpoints, &owner, &["backup", &file]).await;
    assert_eq!(outcome.code, 0, "{outcome:?}");

    // A script can ask to need `--force` for deleting live instances.
    let expected = ["web would lose 127.0.0.1:9001, leaving no instance", "--force"];
    shell.fails(1, "--require-force rm -r /services/web", &expected).await;
    assert!(has_provider().await);
    assert_eq!(shell.ok("rm -r --force /services/web").await, "");
    assert!(!has_provider().await);
    let history = shell.ok("history web").await;
    assert!(history.contains("removed") && history.contains("ip:127.0.0.1"), "{history}");
    assert!(shell.ok("history web --last 3d").await.contains("removed"));

    assert!(shell.ok("undo").await.contains("/services/web"));
    let undone = shell.ok("undo /services/web --reason 'a typing mistake'").await;
    assert!(undone.contains("restored /services/web/providers/127.0.0.1:9001\n"), "{undone}");
    assert!(has_provider().await);
    shell.fails(1, "undo /services/web", &["/services/web exists again"]).await;
    shell.fails(4, "undo 999999", &["the deletion 999999", "roost restore FILE --path"]).await;

    for line in ["rm -r --force /services/web", "rm -r /config/db", "set /config/other new"] {
        shell.ok(line).await;
    }
    shell.ok("create /config/newer x").await;

    let restore = format!("restore {file} --path /config");
    let outcome = shell.run(&restore).await;
    assert_eq!(outcome.code, 1, "{outcome:?}");
    for text in
        ["+ /config/db/url\n", "~ /config/other has changed", "created after the backup", "--force"]
    {
        assert!(outcome.err.contains(text), "{text:?} is missing: {outcome:?}");
    }
    shell.fails(4, "get /config/db/url", &["no_node"]).await;

    for (options, other) in [("--force", "new"), ("--force --overwrite", "same")] {
        let outcome = shell.run(&format!("{restore} {options}")).await;
        assert_eq!(outcome.code, 0, "{outcome:?}");
        assert_eq!(shell.ok("get /config/db/url").await.trim(), "old");
        assert_eq!(shell.ok("get /config/other").await.trim(), other);
    }
    let outcome = shell.run(&format!("restore {file} --path /services/web --force")).await;
    assert!(outcome.code == 0 && has_provider().await, "{outcome:?}");

    // Once its session is closed, only the provider can bring an instance back.
    let instance = "/services/web/providers/127.0.0.1:9001";
    shell.ok(&format!("rm --force {instance}")).await;
    shell.ok(&format!("session close {}", token.trim())).await;
    let rejection = format!("cannot restore {instance}");
    shell.fails(1, &format!("undo {instance}"), &[&rejection, "must register again"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_path_does_not_crowd_out_other_changes() {
    let cluster = Cluster::start(1).await;
    let shell = Shell { endpoints: cluster.endpoints() };
    for line in ["create /timeout 30s", "set /timeout 3s", "create /busy"] {
        shell.ok(line).await;
    }
    for value in 0..20 {
        shell.ok(&format!("set /busy {value}")).await;
    }

    let listed = shell.ok("undo").await;
    assert_eq!(["/busy", "/timeout"].map(|path| listed.matches(path).count()), [3, 1], "{listed}");
}
