//! Tests who may send which request when authentication is required. Every operation in the OpenAPI
//! document has a row in `permissions.txt`.

use std::time::Duration;

use axum::body::HttpBody;
use serde_json::{Value, json};

use roost_core::access::Right;
use roost_net::testing::PollDeadline;

use super::requests::{Request, lines, operations};
use super::{TestApi, TestResponse};
use crate::http_server::testing::permissions::{recommended_grants, stable_words};

/// Returns a request for every operation, with the lowest permission that it needs, or `None` if it
/// needs no credentials. `other` is the ID of another client's session.
pub(super) fn rows(other: &str) -> Vec<(Request, Option<Right>)> {
    let row = |line: &str| {
        let (right, request) = line.split_once(' ').unwrap();
        (Request::parse(&request.replace("OTHER", other)), right.parse::<Right>().ok())
    };
    lines(include_str!("permissions.txt")).map(row).collect()
}

pub(super) struct Role {
    pub(super) name: &'static str,
    right: Option<Right>,
    pub(super) authorization: String,
    session: String,
    token: String,
}

/// Creates one user per permission, each granted on `/**`, and makes authentication mandatory. The
/// first role is anonymous.
pub(super) async fn create_roles(api: &TestApi) -> Vec<Role> {
    let mut roles = vec![Role {
        name: "anonymous",
        right: None,
        authorization: String::new(),
        session: "0x0000000000000001".to_owned(),
        token: String::new(),
    }];

    let names =
        ["reader", "follower", "provider", "writer", "steerer", "operator", "administrator"];
    for (name, right) in names.into_iter().zip(Right::ALL) {
        let user = format!("PUT /v1/access/users/{name}");
        assert_eq!(api.send(&user, &[], "{}").await.status, 200);
        let grant = json!({"may": right.name(), "pattern": "/**", "to": [format!("user:{name}")]});
        let set = format!("PUT /v1/access/grants/{name}");
        assert_eq!(api.send(&set, &[], grant.to_string()).await.status, 200);
        let token = api.post("/v1/access/tokens", json!({ "user": name }).to_string()).await;
        let authorization = format!("Bearer {}", token.json()["token"].as_str().unwrap());
        let (session, token) = api.open_session().await;
        roles.push(Role { name, right: Some(right), authorization, session, token });
    }

    let admin = [("authorization", &*roles.last().unwrap().authorization)];
    let required = r#"{"required":true}"#;
    let rejected = api.send("PUT /v1/access/logins", &[], required).await;
    assert_eq!(rejected.error(), (409, "refused".to_owned()), "users cannot lock themselves out");
    let set = api.send("PUT /v1/access/logins", &admin, required).await;
    assert_eq!(set.status, 200, "{}", set.json());
    roles
}

/// Returns the `Authorization` value for Basic authentication.
fn basic(name: &str, password: &str) -> String {
    use base64::Engine;
    format!("Basic {}", base64::prelude::BASE64_STANDARD.encode(format!("{name}:{password}")))
}

fn changes_drain(request: &Request) -> bool {
    request.method != "GET" && request.uri.contains("/drain")
}

/// Starts a node with the znodes and the instance that `permissions.txt` refers to. Also returns
/// the session of that instance, `other`.
async fn setup_with_foreign_instance() -> (TestApi, String) {
    let api = TestApi::new().await;
    for path in ["a", "a/writer"] {
        assert_eq!(api.post(&format!("/v1/znodes/{path}"), "").await.status, 201);
    }
    let (other, token) = api.open_session().await;
    let provider = json!({"id": "other", "host": "10.0.0.9", "port": 80});
    assert_eq!(api.register(&token, "web", provider).await.status, 201);
    (api, other)
}

#[tokio::test]
async fn each_operation_requires_exactly_its_permission() {
    let (api, other) = setup_with_foreign_instance().await;
    let document = api.get("/openapi.json").await.json();
    let roles = create_roles(&api).await;

    let rows = rows(&other);
    let covered = rows.iter().map(|(request, _)| request.operation(&document)).collect();
    assert_eq!(operations(&document), covered, "each operation has a row");

    let mut mismatches = Vec::new();
    for (request, least) in rows {
        for role in &roles {
            let fill =
                |text: &str| text.replace("ROLE", role.name).replace("SESSION", &role.session);
            let mut headers = Vec::new();
            if role.right.is_some() {
                headers.push(("authorization", &*role.authorization));
                headers.push(("roost-session", &*role.token));
            }
            let request_line = format!("{} {}", request.method, fill(&request.uri));
            let status = api
                .send_streaming(&request_line, &headers, fill(&request.body))
                .await
                .status()
                .as_u16();

            let expected = match role.right {
                // `steer` allows draining and undoing, although it does not include `register`.
                Some(Right::Steer) if changes_drain(&request) || request.uri == "/v1/undo" => {
                    "allowed"
                }
                right
                    if least.is_none_or(|required| {
                        right.is_some_and(|right| right.includes(required))
                    }) =>
                {
                    "allowed"
                }
                None => "401",
                Some(_) => "403",
            };

            // Nobody may read user records as znodes, not even administrators.
            let is_secret = request.uri.contains("roost/access");
            let actual = match status {
                401 => "401",
                403 if is_secret && expected == "allowed" => "allowed",
                403 => "403",
                _ => "allowed",
            };
            if actual != expected {
                mismatches
                    .push(format!("{}: {request_line} is {status}, not {expected}", role.name));
            }
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

#[tokio::test]
async fn a_denial_recommends_the_smallest_sufficient_grant() {
    let (api, other) = setup_with_foreign_instance().await;
    let user = api.send("PUT /v1/access/users/newcomer", &[], "{}").await;
    assert_eq!(user.status, 200);
    let bearer = api.post("/v1/access/tokens", json!({"user": "newcomer"}).to_string()).await;
    let bearer = format!("Bearer {}", bearer.json()["token"].as_str().unwrap());
    let (session, token) = api.open_session().await;
    let roles = create_roles(&api).await;
    let admin = [("authorization", &*roles.last().unwrap().authorization)];
    let headers = [("authorization", &*bearer), ("roost-session", &*token)];

    let mut mismatches = Vec::new();
    let mut tried = 0;
    for (request, least) in rows(&other) {
        // A response to HEAD has no message, and no grant allows reading user records.
        let has_advice = request.method != "HEAD" && !request.uri.contains("roost/access");
        let Some(least) = least.filter(|_| has_advice) else { continue };

        let fill = |text: &str| text.replace("ROLE", "newcomer").replace("SESSION", &session);
        let request_line = format!("{} {}", request.method, fill(&request.uri));
        let denied = api.send_streaming(&request_line, &headers, fill(&request.body)).await;
        // Any user may send this request. The response just omits what they may not see.
        if denied.status() != 403 {
            continue;
        }

        tried += 1;
        let denied = TestResponse::read(denied).await.json();
        let message = denied["message"].as_str().unwrap();
        let &[(right, pattern)] = &recommended_grants(message)[..] else {
            mismatches.push(format!("{request_line}: not one grant in {message:?}"));
            continue;
        };
        assert!(message.contains("' --to 'user:newcomer'`"), "{message}");

        // Apply the recommended grant, and check that it is sufficient and no larger than needed.
        let grant = json!({"may": right, "pattern": pattern, "to": ["user:newcomer"]});
        let set = api.send("PUT /v1/access/grants/advice", &admin, grant.to_string()).await;
        assert_eq!(set.status, 200, "{message}");
        let status = api
            .send_streaming(&request_line, &headers, fill(&request.body))
            .await
            .status()
            .as_u16();
        // A denied deletion must not reveal whether the znode is a registration, so it recommends
        // `write`.
        let least = if least == Right::Register { Right::Write } else { least };
        if matches!(status, 401 | 403) || !least.includes(right.parse::<Right>().unwrap()) {
            mismatches.push(format!("{request_line} is {status} after {message:?}"));
        }
        assert_eq!(api.send("DELETE /v1/access/grants/advice", &admin, "").await.status, 200);
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
    assert!(tried > 40, "only {tried} requests were refused");
}

#[tokio::test]
async fn a_denial_that_concerns_several_services_names_a_grant_for_each() {
    let (api, _) = setup_with_foreign_instance().await;
    let (_, token) = api.open_session().await;
    let provider = json!({"id": "other", "host": "10.0.0.9", "port": 81});
    assert_eq!(api.register(&token, "shop", provider).await.status, 201);

    let roles = create_roles(&api).await;
    let admin = [("authorization", &*roles.last().unwrap().authorization)];
    let reader = [("authorization", &*roles[1].authorization)];
    let remove = async || {
        api.send("POST /v1/deregister", &reader, r#"{"ip":"10.0.0.9","reason":"r"}"#).await
    };

    let denied = remove().await;
    assert_eq!(denied.error(), (403, "no_auth".to_owned()));
    let denied = denied.json();
    let grants = recommended_grants(denied["message"].as_str().unwrap());
    assert_eq!(grants.len(), 2, "{denied}");

    for (index, (right, pattern)) in grants.into_iter().enumerate() {
        let grant = json!({"may": right, "pattern": pattern, "to": ["user:reader"]}).to_string();
        let set = format!("PUT /v1/access/grants/advice-{index}");
        assert_eq!(api.send(&set, &admin, grant).await.status, 200);
    }
    assert_eq!(remove().await.json()["removed"].as_array().map(Vec::len), Some(2));
}

#[tokio::test]
async fn steer_reveals_the_instances_that_an_override_harms_even_if_unreadable() {
    let (api, _) = setup_with_foreign_instance().await;
    let acl = r#"{"acl":[{"perms":"cdw","scheme":"world","id":"anyone"}]}"#;
    let restricted = api.send("PUT /v1/acl/services/web/providers", &[], acl).await;
    assert_eq!(restricted.status, 200, "{}", restricted.json());

    let roles = create_roles(&api).await;
    let admin = [("authorization", &*roles.last().unwrap().authorization)];
    let grant = json!({"may": "steer", "pattern": "/services/web/**", "to": ["user:newcomer"]});
    for (resource, body) in [("users/newcomer", json!({})), ("grants/newcomer", grant)] {
        let set = api.send(&format!("PUT /v1/access/{resource}"), &admin, body.to_string()).await;
        assert_eq!(set.status, 200, "{}", set.json());
    }
    let user = json!({"user": "newcomer"}).to_string();
    let bearer = api.send("POST /v1/access/tokens", &admin, user).await.json();
    let bearer = format!("Bearer {}", bearer["token"].as_str().unwrap());

    let policy = json!({"reason": "r", "pattern": "/services/web/providers/*", "weight": 0});
    let test = json!({"kind": "overrides", "name": "off", "policy": policy}).to_string();
    let tested = api.send("POST /v1/policies/test", &[("authorization", &bearer)], test).await;
    let tested = tested.json();
    assert_eq!(tested["harmed"][0]["ids"], json!(["other"]), "{tested}");
}

#[tokio::test]
async fn responses_do_not_depend_on_data_that_the_client_may_not_read() {
    const ROOT: [(&str, &str); 1] = [("authorization", "Basic c3VwZXI6dGVzdA==")];
    let (full, other) = setup_with_foreign_instance().await;
    let policy = json!({"reason": "hidden", "pattern": "/**", "mode": "observe",
        "allow": [{"what": "register", "who": ["10.0.0.0/8"]}]});
    let set = full.send("PUT /v1/policies/admission/hidden", &ROOT, policy.to_string()).await;
    assert_eq!(set.status, 200, "{}", set.json());

    // Compare a node that has data with an empty one, as a user with no access to that data.
    let apis = [full, TestApi::new().await];
    let mut bearers = Vec::new();
    for api in &apis {
        let grant = json!({"may": "write", "pattern": "/elsewhere/**", "to": ["user:stranger"]});
        for (resource, body) in [
            ("users/stranger", json!({})),
            ("grants/stranger", grant),
            ("logins", json!({"required": true})),
        ] {
            let set =
                api.send(&format!("PUT /v1/access/{resource}"), &ROOT, body.to_string()).await;
            assert_eq!(set.status, 200, "{}", set.json());
        }
        let user = json!({"user": "stranger"}).to_string();
        let bearer = api.send("POST /v1/access/tokens", &ROOT, user).await.json();
        bearers.push(format!("Bearer {}", bearer["token"].as_str().unwrap()));

        // A new leader reports no versions until it has asked the members for them.
        let deadline = PollDeadline::start();
        while api.node.cluster().status().await.unwrap().programs.is_empty() {
            deadline.check();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    let mut mismatches = Vec::new();
    for (request, _) in rows(&other) {
        let request_line = format!("{} {}", request.method, request.uri);
        let mut responses = Vec::new();
        for (api, bearer) in apis.iter().zip(&bearers) {
            let headers = [("authorization", &**bearer)];
            let response = api.send_streaming(&request_line, &headers, request.body.clone()).await;
            let is_stream = response.body().size_hint().exact().is_none();
            let status = response.status().as_u16();
            let text = if is_stream { Vec::new() } else { TestResponse::read(response).await.body };
            responses.push((status, stable_words(&String::from_utf8_lossy(&text))));
        }
        if responses[0] != responses[1] {
            mismatches.push(format!("{request_line}: {responses:#?}"));
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

#[tokio::test]
async fn a_provider_that_may_not_block_itself_is_told_that_block_ms_is_the_reason() {
    let api = TestApi::new().await;
    let roles = create_roles(&api).await;
    let provider = &roles[3];
    let auth = [("authorization", &*provider.authorization), ("roost-session", &*provider.token)];
    let own = json!({"id": "a", "host": "10.0.0.1", "port": 80}).to_string();
    let register = "POST /v1/services/web/providers";
    assert_eq!(api.send(register, &auth, own).await.status, 201);

    let mut body = json!({"providers": [{"service": "web", "id": "a"}], "block_ms": 1000});
    let denied = api.send("POST /v1/deregister", &auth, body.to_string()).await;
    assert_eq!(denied.error(), (403, "no_auth".to_owned()));
    let denied = denied.json();
    assert!(denied["message"].as_str().unwrap().starts_with("block_ms: "), "{denied}");
    assert_eq!(denied.get("multi_index"), None, "the list has one item, and that is allowed");

    body.as_object_mut().unwrap().remove("block_ms");
    assert_eq!(api.send("POST /v1/deregister", &auth, body.to_string()).await.status, 200);
}

#[tokio::test]
async fn revoking_a_grant_ends_open_streams() {
    let api = TestApi::new().await;
    let roles = create_roles(&api).await;
    let subscriber = &roles[2];
    let admin = roles.last().unwrap();
    let subscriber = [("authorization", &*subscriber.authorization)];
    let admin = [("authorization", &*admin.authorization)];

    let watch = api.send_streaming("GET /v1/watch?watch=subtree:/services", &subscriber, "").await;
    assert_eq!(watch.status(), 200);
    let mut stream = watch.into_body().into_data_stream();
    super::next_event(&mut stream, &mut String::new()).await;

    let revoked = api.send("DELETE /v1/access/grants/follower?reason=r", &admin, "").await;
    assert_eq!(revoked.status, 200);
    let created = api.send("POST /v1/znodes/services?parents=true", &admin, "x").await;
    assert_eq!(created.status, 201);
    let rest: Vec<_> = futures::StreamExt::collect(stream).await;
    assert_eq!(rest.len(), 0, "nothing more is sent, and the stream ends");

    let denied = api.send("GET /v1/watch?watch=subtree:/services", &subscriber, "").await;
    assert_eq!(denied.status, 403);
}

#[tokio::test]
async fn passwords_and_tokens_work_until_changed_or_revoked() {
    let api = TestApi::new().await;
    let roles = create_roles(&api).await;
    let admin = [("authorization", &*roles.last().unwrap().authorization)];
    let basic = |password: &str| basic("reader", password);
    let status = async |authorization: &str| {
        api.send("GET /v1/digest", &[("authorization", authorization)], "").await.status
    };

    let user = "PUT /v1/access/users/reader";
    for (body, expected) in [
        (r#"{"password":"short"}"#, 400),
        (r#"{"password":"long enough","new_password":true}"#, 400),
        (r#"{"groups":["a b"]}"#, 400),
        (r#"{"pasword":"long enough"}"#, 400),
        (r#"{"password":"long enough"}"#, 200),
    ] {
        assert_eq!(api.send(user, &admin, body).await.status, expected, "{body}");
    }

    assert_eq!(status(&basic("long enough")).await, 200);
    assert_eq!(status(&basic("long enougH")).await, 401);
    let changed = api.send(user, &admin, r#"{"new_password":true}"#).await.json();
    assert_eq!(status(&basic("long enough")).await, 401);
    assert_eq!(status(&basic(changed["password"].as_str().unwrap())).await, 200);
    let stored = api.server.node().access().passwords_of("reader").remove(0).password.unwrap();
    assert!(stored.contains("m=8,"), "a generated password needs no slow hash: {stored}");

    let token = &roles[1].authorization;
    assert_eq!(status(token).await, 200);
    let id = token.split('_').nth(1).unwrap();
    assert_eq!(api.send(&format!("DELETE /v1/access/tokens/{id}"), &admin, "").await.status, 200);
    assert_eq!(status(token).await, 401);
    assert_eq!(status("Bearer roost_0123456789abcdef_x").await, 401);

    // No secret appears in the audit log or the metrics.
    let audit = api.send("GET /v1/audit", &admin, "").await.json().to_string();
    assert!(audit.contains("/roost/access/users/reader") && audit.contains("login"), "{audit}");
    let metrics = api.send("GET /metrics", &admin, "").await;
    let metrics = String::from_utf8(metrics.body).unwrap();
    assert!(metrics.contains("roost_access_open 0") && metrics.contains("roost_logins_failed 4"));
    for secret in ["long enough", changed["password"].as_str().unwrap(), "argon2"] {
        assert!(!audit.contains(secret) && !metrics.contains(secret));
    }

    // The superuser can always authenticate.
    assert_eq!(status("Basic c3VwZXI6dGVzdA==").await, 200);
}

#[tokio::test]
async fn an_old_password_works_for_keep_old_s() {
    let api = TestApi::new().await;
    let roles = create_roles(&api).await;
    let admin = [("authorization", &*roles.last().unwrap().authorization)];
    let set = async |body: Value| {
        let set = api.send("PUT /v1/access/users/reader", &admin, body.to_string()).await;
        assert_eq!(set.status, 200, "{}", set.json());
    };
    let passwords = ["the first one", "the second one", "the third one"];
    let statuses = async || {
        let mut statuses = Vec::new();
        for password in passwords {
            let authorization = basic("reader", password);
            let response =
                api.send("GET /v1/digest", &[("authorization", &authorization)], "").await;
            statuses.push(response.status);
        }
        statuses
    };

    set(json!({"password": passwords[0]})).await;
    set(json!({"password": passwords[1], "keep_old_s": 30})).await;
    assert_eq!(statuses().await, [200, 200, 401]);

    // Changing other fields keeps the old passwords valid.
    set(json!({"groups": ["staff"]})).await;
    set(json!({"password": passwords[2], "keep_old_s": 3_600})).await;
    assert_eq!(statuses().await, [200, 200, 200]);

    api.node.advance_time(30_000).await;
    assert_eq!(statuses().await, [401, 200, 200]);

    // Only the old password that is still valid is listed.
    let access = api.send("GET /v1/access", &admin, "").await.json();
    let [old] = &access["old_passwords"].as_array().unwrap()[..] else { panic!("{access}") };
    assert_eq!(old["clients"][0]["address"], "127.0.0.1", "{access}");

    set(json!({"password": passwords[2]})).await;
    assert_eq!(statuses().await, [401, 401, 200]);

    let rejected = api.send("PUT /v1/access/users/reader", &admin, r#"{"keep_old_s":9}"#).await;
    assert_eq!(rejected.error(), (400, "bad_arguments".to_owned()));
}

#[tokio::test]
async fn a_scoped_operator_stays_in_scope_and_admins_cannot_lock_themselves_out() {
    let api = TestApi::new().await;
    // The superuser can make authentication mandatory before any user exists, and undo that.
    let superuser = [("authorization", "Basic c3VwZXI6dGVzdA==")];
    for required in [r#"{"required":true}"#, r#"{"required":false}"#] {
        let set = api.send("PUT /v1/access/logins", &superuser, required).await;
        assert_eq!(set.status, 200, "{}", set.json());
    }

    let policy =
        |pattern: &str| json!({"reason": "r", "pattern": pattern, "grace_ms": 500}).to_string();
    let set = |name: &str| format!("PUT /v1/policies/disconnect/{name}");
    assert_eq!(api.send(&set("all"), &[], policy("/**")).await.status, 200);
    let roles = create_roles(&api).await;
    let admin = [("authorization", &*roles.last().unwrap().authorization)];

    // Restrict the operator to one service.
    let grant = json!({"may": "operate", "pattern": "/services/web/**", "to": ["user:operator"]});
    let granted = api.send("PUT /v1/access/grants/operator", &admin, grant.to_string()).await;
    assert_eq!(granted.status, 200);
    let operator = [("authorization", &*roles[6].authorization)];
    for (name, pattern, status) in [
        ("web", "/services/web/**", 200),
        ("all", "/services/web/**", 403),
        ("web", "/services/**", 403),
    ] {
        let response = api.send(&set(name), &operator, policy(pattern)).await;
        assert_eq!(response.status, status, "{name} {pattern}: {}", response.json());
    }

    let max = json!({"reason": "r", "pattern": "/services/web/providers", "max_ratio": 1});
    let built_in = "PUT /v1/policies/removal/default-services";
    assert_eq!(api.send(built_in, &operator, max.to_string()).await.status, 403);

    for (tombstone, status) in
        [("ip=10.0.0.5@%252F%2A%2A", 403), ("path=%252Fservices%252Fweb%252Fa", 201)]
    {
        let create = format!("POST /v1/znodes/roost/tombstones/{tombstone}?parents=true");
        assert_eq!(api.send(&create, &operator, "").await.status, status, "{tombstone}");
    }

    for change in
        ["DELETE /v1/access/users/administrator", "DELETE /v1/access/grants/administrator"]
    {
        assert_eq!(
            api.send(change, &admin, "").await.error(),
            (409, "refused".to_owned()),
            "{change}"
        );
    }
    assert_eq!(api.send("DELETE /v1/access/users/administrator", &superuser, "").await.status, 200);
}

#[tokio::test]
async fn steer_allows_removing_traffic_but_not_deleting() {
    let api = TestApi::new().await;
    let (_, token) = api.open_session().await;
    let provider = json!({"id": "a", "host": "10.0.0.9", "port": 80});
    assert_eq!(api.register(&token, "web", provider).await.status, 201);
    let acl = r#"{"acl":[{"perms":"r","scheme":"world","id":"anyone"}]}"#;
    let restricted = api.send("PUT /v1/acl/services/web/providers", &[], acl).await;
    assert_eq!(restricted.status, 200, "{}", restricted.json());

    let roles = create_roles(&api).await;
    let on_call = [("authorization", &*roles[5].authorization)];
    let path = "/services/web/providers/a";
    let instance = json!({"instance": path, "reason": "r", "wait": "none"});
    let weight = json!({"pattern": path, "reason": "r", "weight": 0});
    let removal = json!({"pattern": "/services/web/providers", "reason": "r", "max_ratio": 1});

    for (request_line, body, status) in [
        ("PUT /v1/policies/overrides/slow", weight, 200),
        ("POST /v1/drain", instance, 200),
        ("DELETE /v1/drains?instance=/services/web/providers/a", Value::Null, 200),
        ("DELETE /v1/policies/overrides/slow", Value::Null, 200),
        ("PUT /v1/policies/removal/web", removal, 403),
        ("POST /v1/deregister", json!({ "instance": path }), 403),
        ("DELETE /v1/znodes/services/web/providers/a", Value::Null, 403),
    ] {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = api.send(request_line, &on_call, body).await;
        assert_eq!(response.status, status, "{request_line}: {}", response.json());
    }
}

#[tokio::test]
async fn a_session_token_allows_draining_no_more_than_it_allows_deregistering() {
    let api = TestApi::new().await;
    let [_, token] = super::subscribing::open_session(&api).await;
    let provider = json!({"id": "a", "host": "10.0.0.9", "port": 80});
    assert_eq!(api.register(&token, "web", provider).await.status, 201);

    let roles = create_roles(&api).await;
    let [reader, provider] = [&roles[1], &roles[3]]
        .map(|role| [("authorization", &*role.authorization), ("roost-session", &*token)]);
    let drain = r#"{"wait":"none","deadline_ms":600000}"#;
    let drains = r#"{"instances":["/services/web/providers/a"],"deadline_ms":600000}"#;

    for (request_line, body) in [
        ("POST /v1/services/web/providers/a/drain?dry_run=true", drain),
        ("POST /v1/services/web/providers/a/drain", drain),
        ("POST /v1/drains", drains),
        ("DELETE /v1/drains?instance=/services/web/providers/a", ""),
        ("DELETE /v1/services/web/providers/a", ""),
    ] {
        let audit_log = || api.node.access().audit_after(0, usize::MAX);
        let denials = || audit_log().iter().filter(|line| line.result == "denied").count();
        let denials_before = denials();

        let denied = api.send(request_line, &reader, body).await;
        assert_eq!(denied.status, 403, "{request_line}");
        assert_eq!(recommended_grants(denied.text())[0].0, "register", "{request_line}");
        assert!(denials() > denials_before, "{request_line} is audited");

        let allowed = api.send(request_line, &provider, body).await;
        assert_eq!(allowed.status, 200, "{request_line}: {}", allowed.text());
    }
}

#[tokio::test]
async fn removing_a_missing_override_says_so_to_those_who_may_steer() {
    let api = TestApi::new().await;
    let roles = create_roles(&api).await;
    let remove = async |role: &Role| {
        let headers = [("authorization", &*role.authorization)];
        api.send("DELETE /v1/policies/overrides/typo", &headers, "").await
    };

    assert_eq!(remove(&roles[5]).await.error(), (404, "no_node".to_owned()));
    let denied = remove(&roles[1]).await;
    assert_eq!((denied.status, recommended_grants(denied.text())[0].0), (403, "steer"));
}
