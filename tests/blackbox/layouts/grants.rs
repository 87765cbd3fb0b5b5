//! A grant that names a service lets its holders register, look up and steer it in every layout.

use serde_json::{Value, json};
use tokio::time::timeout;

use super::policies::{FIXED_FORMAT, listed};
use super::table::{Exception, Row, Table, in_both_modes, send, send_for_json};
use super::ways::Way;
use crate::etcd::{NO_LEASE, encode};
use crate::harness::WAIT_TIMEOUT;

const NEEDS_WRITE: Exception = Exception {
    applies: |row| row.way() == Way::EtcdUnleased,
    reason: "a key without a lease needs the write permission",
};

/// Creates a user in a group of the same name, and returns its credentials.
async fn add_user(table: &Table, name: &str, right: &str, pattern: &str) -> String {
    let login = table.shell.ok(&format!("access user {name} --group {name}")).await;
    table.shell.ok(&format!("access grant {right} '{pattern}' --to group:{name}")).await;
    login.trim().to_owned()
}

/// Requires authentication, and returns the administrator's credentials.
async fn require_logins(table: &Table) -> String {
    let admin = add_user(table, "admin", "administer", "/**").await;
    call(table, "PUT /v1/access/logins", &admin, json!({"required": true})).await.unwrap();
    admin
}

async fn call(table: &Table, line: &str, login: &str, body: Value) -> Result<Value, String> {
    send_for_json(table.request("http", line, Some(login)).json(&body)).await
}

#[tokio::test]
async fn a_team_owns_its_service_in_every_layout() {
    in_both_modes(async |table| {
        let team = add_user(table, "team", "read", "/config").await;
        let stranger = add_user(table, "stranger", "write", "/**").await;
        let consumer = add_user(table, "consumer", "follow", "service:*").await;
        let on_call = add_user(table, "on-call", "steer", "service/*:*").await;
        let admin = require_logins(table).await;
        let rows = table.rows("web");

        let grant = async |row: &Row, right: &str| {
            let pattern = format!("service:{}", row.service());
            let body = json!({"may": right, "pattern": pattern, "to": ["group:team"]});
            let line = format!("PUT /v1/access/grants/{}", row.service());
            call(table, &line, &admin, body).await.unwrap();
        };

        let stranger_registers = async |row: &Row| {
            let pattern = format!("service:{}", row.service());
            let body =
                json!({"pattern": pattern, "allow": [{"who": ["group:team"]}], "reason": "-"});
            let line = format!("PUT /v1/policies/admission/{}", row.service());
            call(table, &line, &admin, body).await.unwrap();

            table.register(&row.instance, Some(&stranger)).await.is_ok()
        };

        let team_registers = async |row: &Row| {
            grant(row, "register").await;
            if let Some(neighbor) = &row.neighbor {
                table.register(neighbor, Some(&team)).await.unwrap();
            }
            table.register(&row.instance, Some(&team)).await.is_ok()
        };

        // The team goes first here, so that it has to create all of the folders itself.
        table.check("register", &rows, [true; 2], &[NEEDS_WRITE], &team_registers).await;
        for row in rows.iter().filter(|row| (NEEDS_WRITE.applies)(row)) {
            grant(row, "write").await;
            table.register(&row.instance, Some(&team)).await.unwrap();
        }

        let owned = table.rows("pay");
        table.check("stranger", &owned, [false; 2], &[], stranger_registers).await;
        table.check("owner", &owned, [true; 2], &[NEEDS_WRITE], &team_registers).await;

        let is_listed = async |row: &Row| !listed(table, row, Some(&consumer)).await.is_null();
        table.check("look up", &rows, [true; 2], &[], is_listed).await;

        let is_in_snapshot = async |row: &Row| {
            let line = format!("GET /v1/services/{}/subscribe", row.service());
            let mut stream = table.request("http", &line, Some(&consumer)).send().await.unwrap();
            let mut text = String::new();
            while !text.split_once("data: ").is_some_and(|(_, data)| data.contains('\n')) {
                let chunk = timeout(WAIT_TIMEOUT, stream.chunk()).await.unwrap().unwrap();
                text += str::from_utf8(&chunk.unwrap()).unwrap();
            }
            text.contains(&row.instance.host)
        };
        table.check("subscribe", &rows, [true; 2], &[], is_in_snapshot).await;

        let count_drained = async |row: &Row| {
            let body = json!({"ip": row.instance.host, "deadline_ms": 600_000});
            let result = call(table, "POST /v1/drains", &on_call, body).await.unwrap();
            result["instances"].as_array().map_or(0, Vec::len)
        };
        table.check("drain", &rows, [1; 2], &[FIXED_FORMAT], count_drained).await;

        let count_removed = async |row: &Row| {
            let body = json!({"ip": row.instance.host, "services": [row.service()]});
            let result = call(table, "POST /v1/deregister", &team, body).await;
            result.map(|result| result["removed"].as_array().map_or(0, Vec::len))
        };
        table.check("deregister", &rows, [Ok(1), Ok(1)], &[], count_removed).await;
    })
    .await;
}

#[tokio::test]
async fn a_folder_without_instances_locks_nobody_out() {
    let table = &Table::start(true).await;
    let by_path = add_user(table, "by-path", "steer", "/services/**").await;
    for way in Way::ALL {
        let line = format!("POST /v1/znodes{}?parents=true", way.folder("web"));
        let result = send(table.request("http", &line, None)).await;
        assert!(result.err().is_none_or(|error| error.contains("node_exists")), "{way:?}");
    }

    let admin = require_logins(table).await;
    let native = table.instance(Way::Native, "web");
    table.register(&native, Some(&admin)).await.unwrap();
    let look_up = format!("--auth {by_path} service get web");
    assert!(table.shell.ok(&look_up).await.contains(&native.host));

    // The override is stored by name, but this user may steer everything that it applies to.
    let set = format!("--auth {admin} override set slow --service web --weight 1 --reason test");
    table.shell.ok(&set).await;
    table.shell.ok(&format!("--auth {by_path} override rm slow")).await;

    // An instance must not be left out silently.
    let textbook = table.instance(Way::Textbook, "web");
    table.register(&textbook, Some(&admin)).await.unwrap();
    table.shell.fails(1, &look_up, &["grant read 'service:web'"]).await;

    let drain = table.shell.run(&format!("--auth {by_path} drain --ip {}", textbook.host)).await;
    assert!(drain.code == 0 && drain.err.contains("may be incomplete"), "{drain:?}");
}

#[tokio::test]
async fn a_name_grants_no_other_etcd_keys_and_no_other_service() {
    let table = &Table::start(true).await;
    let web = add_user(table, "web", "write", "service:web").await;
    let pay = add_user(table, "pay", "write", "service:pay").await;
    let admin = require_logins(table).await;

    let etcd = async |method: &str, login: &str, body: Value| {
        send(table.etcd_request(method, Some(login)).await.unwrap().json(&body)).await
    };
    let put = |key: &str, value: &str| json!({"key": encode(key), "value": encode(value), "lease": NO_LEASE});

    let instances = [table.instance(Way::Etcd, "web"), table.instance(Way::GoZero, "pay")];
    table.register(&instances[0], Some(&web)).await.unwrap();
    table.register(&instances[1], Some(&pay)).await.unwrap();

    for key in ["web/password", "service/web/leader"] {
        etcd("kv/put", &web, put(key, "mine")).await.unwrap_err();
        etcd("kv/put", &admin, put(key, "secret")).await.unwrap();

        etcd("kv/put", &web, put(key, r#"{"Op":0,"Addr":"127.0.0.1:1"}"#)).await.unwrap_err();
        for method in ["kv/range", "kv/deleterange"] {
            etcd(method, &web, json!({"key": encode(key)})).await.unwrap_err();
        }
        table.shell.fails(1, &format!("--auth {web} get etcd:{key}"), &["permission"]).await;
    }

    // Clients with equal grants share these responses.
    for (listener, line) in [
        ("http", "GET /v1/overview"),
        ("consul", "GET /v1/catalog/services"),
        ("eureka", "GET /eureka/apps"),
    ] {
        for (login, own, other) in [(&web, "web", "pay"), (&pay, "pay", "web")] {
            let request = table.request(listener, line, Some(login.as_str()));
            let text = send(request).await.unwrap().to_lowercase();
            assert!(text.contains(own) && !text.contains(other), "{line}: {text}");
        }
    }

    // The other keys in its directory do not keep the team from following a drain.
    let body = json!({"ip": instances[0].host, "deadline_ms": 600_000});
    let drained = call(table, "POST /v1/drains", &web, body).await.unwrap();
    let progress = table.request("http", "GET /v1/drain", Some(&web));
    send(progress.query(&[("instance", drained["instances"][0].as_str().unwrap())])).await.unwrap();
}

#[tokio::test]
async fn a_name_is_enough_to_find_and_block_an_instance_among_other_etcd_keys() {
    let table = &Table::start(true).await;
    let operator = add_user(table, "operator", "operate", "service:web").await;
    let admin = require_logins(table).await;

    let instance = table.instance(Way::Etcd, "web");
    table.register(&instance, Some(&admin)).await.unwrap();
    let setting = json!({"key": encode("service/web/db"), "value": encode(&instance.address())});
    send(table.etcd_request("kv/put", Some(&admin)).await.unwrap().json(&setting)).await.unwrap();

    let search = format!("GET /v1/search?text={}", instance.host);
    let found = send_for_json(table.request("http", &search, Some(&operator))).await.unwrap();
    assert_eq!(found["instances"].as_array().unwrap().len(), 1, "{found}");

    let body = json!({"ip": instance.host, "services": ["web"], "block_ms": 600_000});
    let result = call(table, "POST /v1/deregister", &operator, body).await.unwrap();
    let block = format!("/roost/tombstones/ip={}@service:web", instance.host);
    assert_eq!(result["tombstones"], json!([block]));
    assert!(table.register(&instance, Some(&admin)).await.is_err());
}

#[tokio::test]
async fn a_watch_of_etcd_keys_ends_when_a_hidden_service_registers_there() {
    let table = &Table::start(true).await;
    let stranger = add_user(table, "stranger", "follow", "/**").await;
    let admin = require_logins(table).await;

    let rule = json!({"what": "subscribe", "who": ["user:admin"]});
    let policy = json!({"pattern": "service:pay", "allow": [rule], "reason": "-"});
    call(table, "PUT /v1/policies/admission/pay", &admin, policy).await.unwrap();

    // Log in first, because a new token makes every stream check its permissions again.
    let put = table.etcd_request("kv/put", Some(&admin)).await.unwrap();

    let line = "GET /v1/znodes/etcd/service/pay/=1?watch=true";
    let mut stream = table.request("http", line, Some(&stranger)).send().await.unwrap();
    let mut text = String::new();
    while !text.contains("event: snapshot") {
        let chunk = timeout(WAIT_TIMEOUT, stream.chunk()).await.unwrap().unwrap();
        text += str::from_utf8(&chunk.unwrap()).unwrap();
    }

    let endpoint = encode(r#"{"Op":0,"Addr":"192.0.2.1:80"}"#);
    send(put.json(&json!({"key": encode("service/pay/1"), "value": endpoint}))).await.unwrap();

    let rest = timeout(WAIT_TIMEOUT, stream.text()).await.unwrap().unwrap();
    assert!(!rest.contains("192.0.2.1"), "{rest}");
}
