use serde_json::{Value, json};

use roost_net::testing::PollDeadline;

use super::{TestApi, next_event};

#[tokio::test]
async fn a_children_watch_gets_no_events_once_the_parent_is_unreadable() {
    let api = TestApi::new().await;
    for path in ["/v1/znodes/p", "/v1/znodes/p/a"] {
        assert_eq!(api.post(path, "").await.status, 201);
    }

    let watches = ["children:/p", "children_data:/p", "data:/p/a", "subtree:/p"];
    let since = api.get("/v1/poll?watch=data:/p").await.json()["zxid"].as_u64().unwrap();
    let mut streams = Vec::new();
    for watch in watches {
        let response = api
            .send_streaming(&format!("GET /v1/watch?watch={watch}&since={since}"), &[], "")
            .await;
        assert_eq!(response.status(), 200);
        streams.push(response.into_body().into_data_stream());
    }

    // Revoke read access to `/p`, then make changes under it.
    let rules = json!({"acl": [{"perms": "cdwa", "scheme": "ip", "id": "127.0.0.1"}]}).to_string();
    assert_eq!(api.send("PUT /v1/acl/p", &[], rules).await.status, 200);
    assert_eq!(api.send("PUT /v1/znodes/p/a", &[], "x").await.status, 200);
    assert_eq!(api.post("/v1/znodes/p/b", "").await.status, 201);
    let last = api.send("PUT /v1/znodes/p", &[], "x").await.json()["zxid"].as_u64().unwrap();

    tokio::time::pause();
    let mut received = Vec::new();
    for mut stream in streams {
        let mut paths = Vec::new();
        let mut buffer = String::new();
        let deadline = PollDeadline::start();
        loop {
            deadline.check();
            let (kind, id, data) = next_event(&mut stream, &mut buffer).await;
            if kind == "progress" && id >= Some(last) {
                break;
            }
            let changes = data["changes"].as_array().cloned().unwrap_or_default();
            paths.extend(changes.iter().map(|change| change["path"].as_str().unwrap().to_owned()));
        }
        received.push(paths);
    }

    // The children are still readable, so a watch on the child itself or on the subtree gets their
    // events.
    assert_eq!(received, [vec![], vec![], vec!["/p/a"], vec!["/p/a", "/p/b"]]);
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
