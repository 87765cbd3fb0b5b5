//! A grant that names a service lets its holders register, look up and steer it in every layout.

use roost::jute::{AddWatch, Create, Request, WriteOp};
use roost::types::{Acl, AclId, Code, Perms};
use roost::zk_client::Message;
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

/// Lets only the administrator `register` or `subscribe` to the service `pay`.
async fn reserve_pay(table: &Table, admin: &str, what: &str) {
    let rule = json!({"what": what, "who": ["user:admin"]});
    let policy = json!({"pattern": "service:pay", "allow": [rule], "reason": "-"});
    call(table, "PUT /v1/policies/admission/pay", admin, policy).await.unwrap();
}

/// Calls a method of etcd's JSON gateway.
async fn call_etcd(
    table: &Table,
    method: &str,
    login: &str,
    body: Value,
) -> Result<String, String> {
    send(table.etcd_request(method, Some(login)).await?.json(&body)).await
}

/// Stores an endpoint at 192.0.2.1 under an etcd key.
async fn put_endpoint(table: &Table, login: &str, key: &str) -> Result<String, String> {
    let body = json!({"key": encode(key), "value": encode(r#"{"Op":0,"Addr":"192.0.2.1:80"}"#)});
    call_etcd(table, "kv/put", login, body).await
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

    reserve_pay(table, &admin, "subscribe").await;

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

#[tokio::test]
async fn a_zookeeper_watch_skips_the_etcd_keys_of_a_hidden_service() {
    let table = &Table::start(true).await;
    let stranger = add_user(table, "stranger", "follow", "/**").await;
    let admin = require_logins(table).await;
    reserve_pay(table, &admin, "subscribe").await;

    let mut connection = table.connect(60_000, Some(&stranger)).await;
    let recursive = AddWatch { path: "/etcd/service".to_owned(), mode: 1 };
    connection.ask(&Request::AddWatch(recursive)).await.unwrap().1.unwrap();

    put_endpoint(table, &admin, "service/pay/1").await.unwrap();
    let key = json!({"key": encode("service/pay/1")});
    call_etcd(table, "kv/deleterange", &admin, key).await.unwrap();
    let setting = json!({"key": encode("service/pay/color"), "value": encode("red")});
    call_etcd(table, "kv/put", &admin, setting).await.unwrap();

    let first_key = loop {
        match timeout(WAIT_TIMEOUT, connection.next()).await.unwrap().unwrap() {
            Message::Event { event, .. } if event.path.contains('=') => break event.path,
            _ => {}
        }
    };
    assert_eq!(first_key, "/etcd/service/pay/=color");
}

#[tokio::test]
async fn a_hidden_service_denies_only_the_etcd_ranges_that_overlap_it() {
    let table = &Table::start(true).await;
    let stranger = add_user(table, "stranger", "write", "/**").await;
    let admin = require_logins(table).await;
    reserve_pay(table, &admin, "subscribe").await;
    put_endpoint(table, &admin, "service/pay/1").await.unwrap();

    for (key, end, is_allowed) in [
        ("vault", "vaulu", true),
        ("service/payroll", "service/payrolm", true),
        ("a", "service/pay/", true),
        ("service/pa", "service/pb", false),
        ("service/pay/1", "z", false),
        ("\0", "\0", false),
    ] {
        let range = json!({"key": encode(key), "range_end": encode(end)});
        let result = call_etcd(table, "kv/range", &stranger, range).await;
        assert_eq!(result.is_ok(), is_allowed, "{key}: {result:?}");
    }
}

#[tokio::test]
async fn a_reserved_name_cannot_be_taken_as_a_eureka_vip_address() {
    let table = &Table::start(true).await;
    let web = add_user(table, "web", "register", "service:web").await;
    let admin = require_logins(table).await;
    reserve_pay(table, &admin, "register").await;

    for (login, field, vips, is_allowed) in [
        (&web, "vipAddress", "pay", false),
        (&web, "vipAddress", "web,shop", true),
        (&web, "secureVipAddress", "web, PAY", false),
        (&admin, "vipAddress", "pay", true),
    ] {
        let body = json!({"instance": {
            "app": "WEB",
            "hostName": "web-1",
            "ipAddr": "192.0.2.1",
            "port": {"$": 80, "@enabled": "true"},
            "dataCenterInfo": {"name": "MyOwn"},
            field: vips,
        }});
        let request = table.request("eureka", "POST /eureka/apps/WEB", Some(login.as_str()));
        let result = send(request.json(&body)).await;
        assert_eq!(result.is_ok(), is_allowed, "{field} {vips}: {result:?}");
    }
}

#[tokio::test]
async fn a_name_does_not_let_a_team_close_a_shared_folder() {
    let table = &Table::start(true).await;
    let web = add_user(table, "web", "register", "service:web").await;
    let by_path = add_user(table, "by-path", "register", "/motan/g/web/**").await;
    require_logins(table).await;

    for (login, path, is_private, error) in [
        (&web, "/microservices", true, Some(Code::NoAuth.number())),
        (&web, "/microservices", false, None),
        (&web, "/microservices/web", true, None),
        (&web, "/dubbo", false, None),
        (&web, "/dubbo/web", true, None),
        (&by_path, "/motan", true, None),
    ] {
        let mut create = Create::open(path, b"", 0);
        if is_private {
            create.acl = vec![Acl { perms: Perms::ALL, id: AclId::new("auth", "") }];
        }

        let mut connection = table.connect(60_000, Some(login.as_str())).await;
        let (_, result) = connection.ask(&Request::Write(WriteOp::Create(create))).await.unwrap();
        assert_eq!(result.err(), error, "{path}");
    }
}

#[tokio::test]
async fn a_name_is_enough_to_block_an_etcd_instance_by_its_id() {
    let table = &Table::start(true).await;
    let operator = add_user(table, "operator", "operate", "service:web").await;
    let admin = require_logins(table).await;
    put_endpoint(table, &admin, "service/web/2").await.unwrap();

    let body = json!({"instance": "2", "services": ["web"], "block_ms": 600_000});
    let result = call(table, "POST /v1/deregister", &operator, body).await.unwrap();
    put_endpoint(table, &admin, "service/web/2").await.unwrap_err();

    let block = result["tombstones"][0].as_str().unwrap();
    table.shell.ok(&format!("--auth {operator} rm '{block}'")).await;
    put_endpoint(table, &admin, "service/web/2").await.unwrap();

    let lock = json!({"instance": "/etcd/service/web/=leader", "block_ms": 600_000});
    call(table, "POST /v1/deregister", &operator, lock).await.unwrap_err();
}

#[tokio::test]
async fn the_block_of_an_address_covers_layouts_that_the_service_does_not_use_yet() {
    let table = &Table::start(true).await;
    let by_path = add_user(table, "by-path", "operate", "/services/**").await;
    let admin = require_logins(table).await;

    let block = "/roost/tombstones/ip=192.0.2.1@%2Fservices%2Fweb%2Fproviders%2F*";
    let body = json!({"ip": "192.0.2.1", "services": ["web"], "block_ms": 600_000});
    for login in [&by_path, &admin] {
        let result = call(table, "POST /v1/deregister", login, body.clone()).await.unwrap();
        assert_eq!(result["tombstones"], json!([block]));
    }
    put_endpoint(table, &admin, "web/1").await.unwrap_err();
    put_endpoint(table, &admin, "pay/1").await.unwrap();

    // A grant on the folder is not enough to extend its block.
    let data = json!({"other_layouts": {"service": "service:pay", "except": []}});
    table.shell.fails(1, &format!("--auth {by_path} set '{block}' '{data}'"), &["operate"]).await;

    table.shell.ok(&format!("--auth {admin} rm '{block}'")).await;
    put_endpoint(table, &admin, "web/1").await.unwrap();
}
