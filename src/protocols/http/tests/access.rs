use axum::body::to_bytes;
use serde_json::{Value, json};

use super::{TestApi, next_event};

#[tokio::test]
async fn a_stream_ends_once_its_watched_znode_is_unreadable() {
    let api = TestApi::new().await;
    for path in ["/v1/znodes/p", "/v1/znodes/p/a"] {
        assert_eq!(api.post(path, "").await.status, 201);
    }

    let since = api.get("/v1/poll?watch=data:/p").await.json()["zxid"].as_u64().unwrap();
    let mut streams = Vec::new();
    for watch in ["children:/p", "children_data:/p", "subtree:/p", "data:/p/a"] {
        let response = api
            .send_streaming(&format!("GET /v1/watch?watch={watch}&since={since}"), &[], "")
            .await;
        assert_eq!(response.status(), 200);
        streams.push(response.into_body());
    }

    // Revoke read access to `/p`, then make changes under it.
    let rules = json!({"acl": [{"perms": "cdwa", "scheme": "ip", "id": "127.0.0.1"}]}).to_string();
    assert_eq!(api.send("PUT /v1/acl/p", &[], rules).await.status, 200);
    assert_eq!(api.send("PUT /v1/znodes/p/a", &[], "x").await.status, 200);
    assert_eq!(api.post("/v1/znodes/p/b", "").await.status, 201);

    // The child is still readable, so a watch on the child itself gets its events.
    let mut child = streams.pop().unwrap().into_data_stream();
    let (kind, _, data) = next_event(&mut child, &mut String::new()).await;
    assert_eq!((kind.as_str(), &data["changes"][0]["path"]), ("change", &json!("/p/a")));

    for stream in streams {
        assert_eq!(to_bytes(stream, 1_000).await.unwrap(), ":\n\n");
    }
}

#[tokio::test]
async fn a_poll_returns_what_a_new_access_control_list_has_hidden_or_revealed() {
    let api = TestApi::new().await;
    let instance = "/services/web/providers/a";
    let data = r#"{"host":"127.0.0.1","port":80}"#;
    let since = api.post(&format!("/v1/znodes{instance}?parents=true"), data).await.json();
    let since = &since["zxid"];

    let rules = json!({"acl": [{"perms": "a", "scheme": "world", "id": "anyone"}]}).to_string();
    let watch = "children:/services/web/providers";
    let poll = format!("/v1/poll?watch={watch}&since={since}&wait_ms=50000");
    let set_acl = format!("PUT /v1/acl{instance}");
    let (waiting, set) = tokio::join!(biased; api.get(&poll), api.send(&set_acl, &[], rules));
    assert_eq!(set.status, 200);

    for polled in [waiting.json(), api.get(&poll).await.json()] {
        assert_eq!(polled["reset"], true);
        assert_eq!(polled["snapshot"]["watches"][0]["znodes"], json!([]));
    }
    let delta = api.get(&format!("/v1/services/web?since={since}")).await.json();
    assert_eq!((&delta["full"], &delta["upsert"]), (&json!(true), &json!([])));
}

#[tokio::test]
async fn a_complete_list_of_keys_fails_instead_of_omitting_one() {
    let api = TestApi::new().await;
    for key in ["/app/a", "/app/private/b"] {
        assert_eq!(
            api.send(&format!("PUT /v1/key?store=etcd&key={key}"), &[], "x").await.status,
            200
        );
    }
    let list = async |prefix: &str| {
        api.get(&format!("/v1/keys?store=etcd&prefix={prefix}&complete=true")).await
    };
    let keys = list("/app/").await.json()["keys"].clone();
    let (folder, _) = keys[1]["path"].as_str().unwrap().rsplit_once('/').unwrap();

    let rules = json!({"acl": [{"perms": "a", "scheme": "world", "id": "anyone"}]}).to_string();
    assert_eq!(api.send(&format!("PUT /v1/acl{folder}"), &[], rules).await.status, 200);

    // The response must not reveal which keys the hidden folder has.
    for prefix in ["/app/", "/app/private/b", "/app/private/none"] {
        assert_eq!(list(prefix).await.error(), (403, "no_auth".to_owned()), "{prefix}");
    }
    assert_eq!(list("/app/a").await.json()["keys"], json!([keys[0]]));
    assert_eq!(api.get("/v1/keys?store=etcd&prefix=/app/").await.json()["keys"], json!([keys[0]]));
}

#[tokio::test]
async fn anonymous_clients_are_at_risk_without_a_grant() {
    const ROOT: [(&str, &str); 1] = [("authorization", "Basic c3VwZXI6dGVzdA==")];
    let api = TestApi::new().await;
    let (session, token) = api.open_session().await;
    let registered = api.register(&token, "web", json!({"host": "10.0.0.9", "port": 80})).await;
    assert_eq!(registered.status, 201);

    let is_at_risk = async |query: &str| {
        let body = api.send(&format!("GET /v1/access/clients{query}"), &ROOT, "").await.json();
        let [client] = &body["clients"].as_array().unwrap()[..] else { panic!("{body}") };
        let expected = (&json!(session), &json!("127.0.0.1"));
        assert_eq!((&client["session"], &client["address"]), expected);
        assert!(client["ephemerals"][0].as_str().unwrap().starts_with("/services/web/"), "{body}");
        client["at_risk"].as_bool().unwrap()
    };

    assert!(is_at_risk("").await, "requiring authentication would remove its registration");
    let grant = json!({"may": "register", "pattern": "/services/**", "to": ["anyone"]}).to_string();
    assert!(api.send("PUT /v1/access/grants/all", &ROOT, grant).await.status < 300);
    assert!(!is_at_risk("").await && is_at_risk("?without=all").await);
    assert!(!is_at_risk("?without=other").await);
}

#[tokio::test]
async fn clients_that_depend_on_a_user_group_or_grant_are_listed() {
    const ROOT: [(&str, &str); 1] = [("authorization", "Basic c3VwZXI6dGVzdA==")];
    let api = TestApi::new().await;
    let put = async |resource: &str, body: Value| {
        let response =
            api.send(&format!("PUT /v1/access/{resource}"), &ROOT, body.to_string()).await;
        assert!(response.status < 300, "{}", response.json());
    };
    put("users/ann", json!({"password": "correct horse", "groups": ["apps"]})).await;
    put("grants/g", json!({"may": "register", "pattern": "/services/**", "to": ["group:apps"]}))
        .await;

    let (session, token) = api.open_session().await;
    let ann = [("authorization", "Basic YW5uOmNvcnJlY3QgaG9yc2U="), ("roost-session", &token)];
    let provider = json!({"id": "a", "host": "10.0.0.9", "port": 80}).to_string();
    let registered = api.send("POST /v1/services/web/providers", &ann, provider).await;
    assert_eq!(registered.status, 201, "{}", registered.json());

    for (change, instead, is_needed) in [
        ("user:ann", None, true),
        ("user:ann", Some(json!({"groups": ["staff"]})), true),
        ("user:ann", Some(json!({"groups": ["staff", "apps"]})), false),
        ("user:ann", Some(json!({"new_password": true})), true),
        ("user:ann", Some(json!({"new_password": true, "keep_old_s": 60})), false),
        ("user:bob", None, false),
        ("g", None, true),
        ("g", Some(json!({"may": "read", "pattern": "/**", "to": ["user:ann"]})), true),
        ("g", Some(json!({"may": "write", "pattern": "/**", "to": ["user:ann"]})), false),
    ] {
        let instead = instead.map(|value| roost_client::client::encode_path(&value.to_string()));
        let instead = instead.map_or_else(String::new, |value| format!("&instead={value}"));
        let uri = format!("GET /v1/access/clients?without={change}{instead}");
        let response = api.send(&uri, &ROOT, "").await.json();

        let clients = response["clients"].as_array().unwrap();
        let users: Vec<_> =
            clients.iter().map(|client| (&client["user"], &client["session"])).collect();
        let expected = [(&json!("ann"), &json!(session))];
        assert_eq!(users, expected[..usize::from(is_needed)], "{uri}: {response}");
    }
}

#[tokio::test]
async fn an_anonymous_reader_is_listed_while_it_reads() {
    let api = TestApi::new().await;
    let listed = async || api.get("/v1/access/clients").await.json()["clients"].clone();

    let stream = api.send_streaming("GET /v1/version/watch", &[], "").await;
    let reader =
        json!({"session": null, "address": "127.0.0.1", "ephemerals": [], "at_risk": true});
    assert_eq!(listed().await, json!([&reader]));
    drop(stream);
    assert_eq!(listed().await, json!([]));

    // A polling client such as Prometheus is listed too.
    assert_eq!(api.get("/metrics").await.status, 200);
    assert_eq!(listed().await, json!([reader]));
}
