use std::time::Duration;

use axum::body::to_bytes;

use roost_cluster::backup::Restorer;
use roost_core::limits::{BACKUP_PIECE_SENT_MS_MAX, BACKUPS_AT_ONCE_MAX};

use super::TestApi;

const GET: &str = "GET /v1/cluster/backup";
/// The superuser's credentials, `super:test`.
const SUPER: [(&str, &str); 1] = [("authorization", "Basic c3VwZXI6dGVzdA==")];

#[tokio::test]
async fn only_the_superuser_can_download_a_backup() {
    let api = TestApi::new().await;
    api.open_session().await;
    api.post("/v1/znodes/a", "x".repeat(100_000)).await;

    let alice = [("authorization", "Basic YWxpY2U6c2VjcmV0")];
    for credentials in [&[][..], &alice] {
        assert_eq!(api.send(GET, credentials, "").await.error(), (403, "no_auth".to_owned()));
    }

    let response = api.send(GET, &SUPER, "").await;
    assert_eq!(response.status, 200);
    let mut restorer = Restorer::default();
    restorer.feed(&response.body).unwrap();
    let (head, tree) = restorer.into_state().unwrap();

    let state = api.node.local();
    assert_eq!((tree.zxid(), tree.digest()), (state.zxid(), state.digest()));
    assert_eq!(response.header("roost-zxid").unwrap(), head.zxid.to_string());
    assert_eq!(head.cluster_id, api.node.cluster_id().map(|id| format!("{id:032x}")));
}

#[tokio::test]
async fn an_unread_backup_is_aborted_and_frees_its_permit() {
    let api = TestApi::new().await;
    let mut unread = Vec::new();
    for _ in 0..BACKUPS_AT_ONCE_MAX {
        unread.push(api.send_streaming(GET, &SUPER, "").await);
    }
    assert_eq!(api.send(GET, &SUPER, "").await.error(), (429, "busy".to_owned()));

    tokio::time::pause();
    // Let the send timeout expire in simulated time.
    tokio::time::sleep(Duration::from_millis(BACKUP_PIECE_SENT_MS_MAX + 1_000)).await;
    tokio::time::resume();

    for response in unread {
        assert!(
            to_bytes(response.into_body(), usize::MAX).await.is_err(),
            "the body ends with an error"
        );
    }
    assert_eq!(api.send(GET, &SUPER, "").await.status, 200);
}

#[tokio::test]
async fn the_cluster_records_its_last_backup_and_clients_can_only_read_it() {
    const POST: &str = "POST /v1/cluster/backup";
    let api = TestApi::new().await;
    assert_eq!(api.send(POST, &[], r#"{"zxid":1}"#).await.error(), (403, "no_auth".to_owned()));
    assert_eq!(api.node.local().last_backup(), None);

    api.post("/v1/znodes/a", "").await;
    let zxid = api.send(GET, &SUPER, "").await.header("roost-zxid").unwrap().to_owned();
    let recorded = api.send(POST, &SUPER, format!(r#"{{"zxid":{zxid},"plain":true}}"#)).await;
    assert_eq!(recorded.status, 200, "{}", recorded.json());
    let record = api.node.local().last_backup().unwrap();
    assert_eq!((record.zxid.to_string(), record.plain), (zxid, true));
    assert!(record.at_ms > 0);

    // An older backup does not replace the record, and a zxid from another cluster is rejected.
    assert_eq!(api.send(POST, &SUPER, r#"{"zxid":0}"#).await.status, 200);
    let rejected = api.send(POST, &SUPER, r#"{"zxid":99999}"#).await;
    assert_eq!(rejected.error(), (400, "bad_arguments".to_owned()));
    assert!(rejected.json()["message"].as_str().unwrap().contains("zxid is 99999"));

    // Clients can read the record, but not write it.
    let znode = "/v1/znodes/roost/backup";
    let forged = api.send(&format!("PUT {znode}"), &[], "{}").await;
    assert_eq!(forged.error(), (403, "no_auth".to_owned()));
    assert_eq!(api.get(znode).await.status, 200);
    assert_eq!(api.node.local().last_backup(), Some(record));

    let zxid = api.node.local().zxid();
    assert_eq!(api.send(POST, &SUPER, format!(r#"{{"zxid":{zxid}}}"#)).await.status, 200);
    let record = api.node.local().last_backup().unwrap();
    assert_eq!((record.zxid, record.plain), (zxid.0, false));
}
