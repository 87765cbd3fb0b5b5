use serde_json::json;

use roost_core::types::{Op, SessionId, ZnodePath};
use roost_core::watch::{ServiceName, Watched};

use super::TestApi;

#[tokio::test]
async fn pruning_removes_the_empty_folders_of_earlier_versions_and_can_be_undone() {
    let api = TestApi::new().await;
    let services = ["/services/old", "/services/watched", "/ns/red/services/old"];
    let lists = services.map(|service| ZnodePath::parse(&format!("{service}/providers")).unwrap());
    let ops = api.node.local().create_missing_ops(&lists);
    api.node.submit_ok(SessionId::NONE, Op::Multi(ops)).await;

    assert_eq!(api.post("/v1/znodes/services/noted", "a note").await.status, 201);
    let watched = vec![Watched::Service(ServiceName::new("", "watched"))];
    let _subscription = api.node.subscribe(watched, None, 0).unwrap();

    let expected = json!(["/services/old", "/ns/red/services/old", "/ns/red"]);
    for dry_run in [true, false] {
        let response = api.post("/v1/prune", json!({"dry_run": dry_run}).to_string()).await;
        assert_eq!(response.json()["removed"], expected);
        assert_eq!(api.node.local().get("/ns/red").is_some(), dry_run);
    }
    assert_eq!(api.post("/v1/prune", "{}").await.json()["removed"], json!([]));

    let deletions = api.get("/v1/deletions?path=/services/old").await.json();
    let undo = json!({"deletion": deletions["deletions"][0]["deletion"]});
    assert_eq!(api.post("/v1/undo", undo.to_string()).await.status, 200);
    assert!(api.node.local().get("/services/old/providers").is_some());
}

#[tokio::test]
async fn pruning_leaves_out_the_services_that_an_acl_hides() {
    let api = TestApi::new().await;
    let list = ZnodePath::parse("/ns/red/services/old/providers").unwrap();
    let ops = api.node.local().create_missing_ops(&[list]);
    api.node.submit_ok(SessionId::NONE, Op::Multi(ops)).await;

    let owner = ("authorization", "Basic YTph");
    let owner_only = r#"{"acl":[{"perms":"cdrwa","scheme":"auth","id":""}]}"#;
    assert_eq!(api.send("PUT /v1/acl/ns/red", &[owner], owner_only).await.status, 200);

    assert_eq!(api.post("/v1/prune", "{}").await.json()["removed"], json!([]));
    let as_owner = api.send("POST /v1/prune", &[owner], "{}").await;
    assert_eq!(as_owner.json()["removed"], json!(["/ns/red/services/old"]));
}

#[tokio::test]
async fn pruning_keeps_a_namespace_that_could_be_the_chroot_of_a_zookeeper_client() {
    let api = TestApi::new().await;
    let channel = api.node.open_channel(Vec::new()).unwrap();
    let owner = Some(channel.owner());
    let open = Op::OpenSession { timeout_ms: 600_000, password: [7; 16], owner };
    api.node.submit_ok(SessionId::NONE, open).await;

    let list = ZnodePath::parse("/ns/red/services/old/providers").unwrap();
    let ops = api.node.local().create_missing_ops(&[list]);
    api.node.submit_ok(SessionId::NONE, Op::Multi(ops)).await;

    let pruned = api.post("/v1/prune", "{}").await;
    assert_eq!(pruned.json()["removed"], json!(["/ns/red/services/old"]));
}
