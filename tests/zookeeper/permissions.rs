//! Tests which clients may send which ZooKeeper requests while authentication is required.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use roost::access::{self, Right};
use roost::jute::{
    AddWatch, Auth, Create, CreateTtl, EventType, Ops, PathVersion, PathWatch, ReadOp, Reconfig,
    Request, Response, SetAcl, SetData, SetWatches, SetWatches2, WatcherKind, WriteOp,
};
use roost::node::{Node, Request as Wish, md5, on_behalf, sasl_hash};
use roost::types::{Acl, CreateMode, Data, Op, Perms, SessionId, ZnodePath};
use serde_json::{Value, json};

use crate::client::{Client, children, cluster, create, get, open, section};
use crate::words::send_word;

const NO_AUTH: i32 = -102;
const AUTH_FAILED: i32 = -115;
const NAMES: [&str; 7] =
    ["reader", "follower", "provider", "writer", "steerer", "operator", "administrator"];

/// Writes a system record, creating its parents, like the HTTP API does on behalf of an
/// administrator.
async fn put(node: &Node, path: &str, record: Value) {
    let path = ZnodePath::parse(path).unwrap();
    let mut parents: Vec<&str> = path.self_and_ancestors().collect();
    parents.reverse();

    for ancestor in parents {
        if node.local().get(ancestor).is_some() {
            continue;
        }

        let ancestor = ZnodePath::parse(ancestor).unwrap();
        let data = (ancestor == path).then(|| Data::new(record.to_string().as_bytes()));
        let parent = ancestor.parent().unwrap();
        let name = ancestor.name().to_owned();
        let op = Op::Create { parent, name, data, acl: Vec::new(), mode: CreateMode::Persistent };
        let session = SessionId::NONE;
        let authority = vec![on_behalf()];
        let request = Wish::new(session, authority, op);
        node.submit(request).await.unwrap().result.unwrap();
    }
}

/// Removes a system record.
async fn remove(node: &Node, path: &str) {
    let session = SessionId::NONE;
    let authority = vec![on_behalf()];
    let op = Op::Delete { path: ZnodePath::parse(path).unwrap(), version: None };
    let request = Wish::new(session, authority, op);
    node.submit(request).await.unwrap().result.unwrap();
}

/// Creates the users `names`, each with its permission on `/**`, and turns on required
/// authentication. Each user's password is its name repeated twice. Hashing a password is slow, so
/// a test lists only the users that it needs.
async fn require_auth(node: Node, names: &[&str]) {
    for (name, right) in NAMES.into_iter().zip(Right::ALL).filter(|(name, _)| names.contains(name))
    {
        let password = format!("{name}{name}");
        let md5 = sasl_hash(name, &password);
        let hash = node.access().hash_password(password).await.unwrap();
        let user = json!({ "password": hash, "md5": md5 });
        put(&node, &format!("{}/{name}", access::USERS), user).await;

        let grant = json!({"may": right.name(), "pattern": "/**", "to": [format!("user:{name}")]});
        put(&node, &format!("{}/{name}", access::GRANTS), grant).await;
    }

    put(&node, access::LOGINS, json!({ "required": true })).await;
}

fn digest(name: &str, password: &str) -> Request {
    let auth = Some(Data::new(format!("{name}:{password}").as_bytes()));
    Request::Auth(Auth { kind: 0, scheme: "digest".to_owned(), auth })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_is_notified_of_missed_changes_when_it_regains_permission() {
    let (cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    client.call(create("/a", 0)).await.unwrap();

    for round in 0..2 {
        client.call(children("/a", true)).await.unwrap();
        if round == 0 {
            cluster.on(1, |node| require_auth(node, &["writer"])).await;
        } else {
            put(&cluster.node(1), access::LOGINS, json!({ "required": true })).await;
        }

        let mut writer = connect_as(servers[0], Some("writer")).await;
        writer.call(create(&format!("/a/{round}"), 0)).await.unwrap();
        // The client learns nothing in the meantime, and has to set a rejected watch again later.
        if round == 1 {
            assert_eq!(client.call(children("/a", true)).await, Err(NO_AUTH));
        }
        assert_eq!(client.events, []);

        remove(&cluster.node(1), access::LOGINS).await;
        let (_, kind, path) = client.event().await;
        assert_eq!((kind, &*path), (EventType::NodeChildrenChanged, "/a"));
    }
    assert_eq!(client.read_to_end().await, [], "so that the client reconnects and retries");
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_that_are_set_again_without_the_permission_are_not_forgotten() {
    let (cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    client.call(create("/a", 0)).await.unwrap();
    cluster.on(1, |node| require_auth(node, &["reader"])).await;

    let data = vec![];
    let exist = vec![];
    let child = vec!["/a".to_owned()];
    let restored = SetWatches { relative_zxid: i64::MAX, data, exist, child };
    client.call(Request::SetWatches(restored)).await.unwrap();
    remove(&cluster.node(1), access::LOGINS).await;
    assert_eq!(client.event().await.2, "/a");
}

async fn connect_as(server: SocketAddr, name: Option<&str>) -> Client {
    let mut client = Client::new(server).await;
    if let Some(name) = name {
        assert!(client.call(digest(name, &format!("{name}{name}"))).await.is_ok(), "{name}");
    }
    client
}

/// Returns the minimum permission that `request` needs, or `None` if it needs none.
fn required_right(request: &Request) -> Option<Right> {
    match request {
        Request::Write(WriteOp::Create(create)) if create.flags == 1 => Some(Right::Register),
        Request::Write(WriteOp::Check(_)) => None,
        Request::Write(_) | Request::SetAcl(_) | Request::Multi(_) => Some(Right::Write),
        Request::Exists(_)
        | Request::GetChildren2(_)
        | Request::GetAcl(_)
        | Request::MultiRead(_)
        | Request::GetAllChildrenNumber(_)
        | Request::Read(_) => Some(Right::Read),
        Request::AddWatch(_) => Some(Right::Follow),
        Request::Reconfig(_) => Some(Right::Administer),
        // These neither reveal nor change anything that belongs to other clients.
        Request::Sync(_)
        | Request::Ping
        | Request::CheckWatches(_)
        | Request::RemoveWatches(_)
        | Request::DeleteContainer(_)
        | Request::Auth(_)
        | Request::SetWatches(_)
        | Request::SetWatches2(_)
        | Request::Sasl(_)
        | Request::GetEphemerals(_)
        | Request::WhoAmI
        | Request::CloseSession => None,
    }
}

/// Returns one request for each opcode of the protocol.
fn requests() -> Vec<Request> {
    let a = || "/a".to_owned();
    let make = |name: &str, flags| Create::open(&format!("/a/{name}"), b"x", flags);
    let read = || PathWatch { path: a(), watch: false };
    let kind = || WatcherKind { path: a(), kind: 3 };
    let data = || SetData { path: a(), data: None, version: -1 };
    let watches = || SetWatches { relative_zxid: 0, data: vec![a()], exist: vec![], child: vec![] };

    let all =
        SetWatches2 { one_shot: watches(), persistent: vec![a()], persistent_recursive: vec![a()] };
    let ttl = CreateTtl { create: make("ttl", 5), ttl_ms: 60_000 };
    let reconfig =
        Reconfig { joining: None, leaving: Some("9".to_owned()), new_members: None, config_id: -1 };

    vec![
        Request::Ping,
        Request::Sync(a()),
        Request::WhoAmI,
        Request::Exists(read()),
        Request::GetChildren2(read()),
        Request::GetAcl(a()),
        Request::Read(ReadOp::GetData(read())),
        Request::Read(ReadOp::GetChildren(read())),
        Request::MultiRead(Ops(vec![ReadOp::GetData(read())])),
        Request::GetAllChildrenNumber(a()),
        Request::GetEphemerals(a()),
        Request::CheckWatches(kind()),
        Request::RemoveWatches(kind()),
        Request::SetWatches(watches()),
        Request::SetWatches2(all),
        Request::AddWatch(AddWatch { path: a(), mode: 1 }),
        Request::Write(WriteOp::Create(make("ephemeral", 1))),
        Request::Write(WriteOp::Create(make("persistent", 0))),
        Request::Write(WriteOp::Create2(make("with-stat", 0))),
        Request::Write(WriteOp::CreateContainer(make("container", 4))),
        Request::Write(WriteOp::CreateTtl(ttl)),
        Request::Write(WriteOp::SetData(data())),
        Request::Multi(Ops(vec![WriteOp::SetData(data())])),
        Request::SetAcl(SetAcl { path: a(), acl: vec![Acl::everyone(Perms::ALL)], version: -1 }),
        Request::Write(WriteOp::delete("/a")),
        Request::Reconfig(reconfig),
        Request::Sasl(None),
        // The server closes the connection after each of these.
        Request::Auth(Auth { kind: 0, scheme: "none".to_owned(), auth: None }),
        Request::DeleteContainer(a()),
        Request::Write(WriteOp::Check(PathVersion { path: a(), version: -1 })),
        Request::CloseSession,
    ]
}

/// Returns whether `result` rejects a request, or part of it, for lack of permission.
fn is_denied(result: &Result<Response, i32>) -> bool {
    match result {
        Err(code) => *code == NO_AUTH,
        Ok(Response::Results(results)) => format!("{results:?}").contains(&format!("({NO_AUTH})")),
        Ok(_) => false,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_request_is_allowed_exactly_for_clients_with_its_permission() {
    let (cluster, servers) = cluster(1).await;
    let mut first = Client::new(servers[0]).await;
    first.call(create("/a", 0)).await.unwrap();
    cluster.on(1, |node| require_auth(node, &NAMES)).await;
    let section = roost::zk::Section { reconfig: true, ..section() };
    let server = open(&cluster, 1, section).await;

    let is_known = |opcode: &i32| {
        let decoded = Request::decode(*opcode, &[0; 64]);
        !matches!(decoded, Err(roost::jute::DecodeError::UnknownOp(_)))
    };
    let known: BTreeSet<i32> = (-100..1_000).filter(is_known).collect();
    let covered: BTreeSet<i32> = requests().iter().map(Request::opcode).collect();
    assert_eq!(covered, known, "each request has a row");

    let roles = NAMES.into_iter().zip(Right::ALL).map(|(name, right)| (Some(name), Some(right)));
    let mut mismatches = Vec::new();
    for (name, right) in [(None, None)].into_iter().chain(roles) {
        let mut client = connect_as(server, name).await;
        for request in requests() {
            let is_allowed = required_right(&request)
                .is_none_or(|least| right.is_some_and(|granted| granted.includes(least)));
            let description = format!("{request:?}");

            client.send(&[request]).await;
            let reply = loop {
                match client.next().await {
                    None => break None,
                    Some(crate::client::Message::Reply { result, .. }) => break Some(result),
                    Some(_) => {}
                }
            };
            if reply.as_ref().is_some_and(is_denied) == is_allowed {
                mismatches.push(format!("{name:?}: {description}: {reply:?}"));
            }

            // Some requests close the connection, so reconnect if necessary.
            client.send(&[Request::Ping]).await;
            if client.next().await.is_none() {
                client = connect_as(server, name).await;
            }
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_password_closes_the_connection_and_four_letter_words_need_authentication() {
    let (cluster, servers) = cluster(1).await;
    cluster.on(1, |node| require_auth(node, &["reader"])).await;
    for (name, password) in [("reader", "wrong"), ("nobody", "nobodynobody")] {
        let mut client = Client::new(servers[0]).await;
        assert_eq!(client.call(digest(name, password)).await, Err(AUTH_FAILED));
        assert!(client.read_to_end().await.is_empty());
    }

    // A request that is pipelined after the credentials waits until they have been verified.
    let mut client = Client::new(servers[0]).await;
    client.send(&[digest("reader", "readerreader"), get("/", false)]).await;
    assert!(client.reply().await.1.is_ok() && client.reply().await.1.is_ok());

    assert_eq!(send_word(servers[0], "ruok").await, "imok");
    for word in [
        "conf", "cons", "crst", "dirs", "dump", "envi", "hash", "isro", "mntr", "srst", "srvr",
        "stat", "wchc", "wchp", "wchs",
    ] {
        let response = send_word(servers[0], word).await;
        assert_eq!(
            response,
            format!("{word} is not executed because this cluster requires a login.\n")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_stops_firing_once_its_permission_is_lost() {
    let (cluster, servers) = cluster(1).await;
    let mut first = Client::new(servers[0]).await;
    first.call(create("/a", 0)).await.unwrap();
    first.call(get("/a", true)).await.unwrap();

    cluster.on(1, |node| require_auth(node, &["writer"])).await;
    let mut writer = connect_as(servers[0], Some("writer")).await;
    writer.call(get("/a", true)).await.unwrap();
    writer.call(crate::client::set("/a", "x")).await.unwrap();
    assert_eq!(writer.event().await.2, "/a");

    assert_eq!(first.call(Request::Ping).await, Ok(Response::Empty));
    assert_eq!(first.events, [], "the client never authenticated");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_provider_creates_the_parents_of_its_registration_as_curator_does() {
    let (cluster, servers) = cluster(1).await;
    cluster.on(1, |node| require_auth(node, &["provider"])).await;
    let mut provider = connect_as(servers[0], Some("provider")).await;
    let mut make = async |path: &str, data: &str, flags: i32| {
        let create = Create::open(path, data.as_bytes(), flags);
        provider.call(Request::Write(WriteOp::Create(create))).await
    };

    // Curator writes its own address into each parent znode.
    for path in ["/dubbo", "/dubbo/Demo", "/dubbo/Demo/providers", "/dubbo/Demo/configurators"] {
        assert!(make(path, "10.0.0.1", 0).await.is_ok(), "{path}");
    }
    assert!(make("/dubbo/Demo/providers/dubbo%3A%2F%2F10.0.0.1%3A1%2FDemo", "", 1).await.is_ok());

    // Writes that affect other providers need a higher permission.
    let rule = "/dubbo/Demo/configurators/override%3A%2F%2F0.0.0.0%2FDemo%3Fdisabled%3Dtrue";
    for (path, data, flags) in [(rule, "", 1), (rule, "", 0), ("/dubbo/Demo/data", "x", 0)] {
        assert_eq!(make(path, data, flags).await, Err(NO_AUTH), "{path}");
    }
}

/// Builds the response to a SASL DIGEST-MD5 challenge for the given user.
fn sasl_response(challenge: Result<Response, i32>, name: &str, password: &str) -> Request {
    let Ok(Response::Token(Some(challenge))) = challenge else { panic!("{challenge:?}") };
    let challenge = String::from_utf8(challenge.to_vec()).unwrap();
    let nonce = challenge.split("nonce=\"").nth(1).unwrap().split('"').next().unwrap();

    let hash = sasl_hash(name, password);
    let bytes =
        (0..16).map(|index| u8::from_str_radix(&hash[2 * index..2 * index + 2], 16).unwrap());
    let mut first: Vec<u8> = bytes.collect();
    first.extend_from_slice(format!(":{nonce}:abc").as_bytes());
    let first = md5(&first);
    let second = md5(b"AUTHENTICATE:zookeeper/zk-sasl-md5");
    let response = md5(format!("{first}:{nonce}:00000001:abc:auth:{second}").as_bytes());

    let token = format!(
        "username=\"{name}\",realm=\"zk-sasl-md5\",nonce=\"{nonce}\",nc=00000001,cnonce=\"abc\",\
         digest-uri=\"zookeeper/zk-sasl-md5\",response={response},qop=auth"
    );
    Request::Sasl(Some(Data::new(token.as_bytes())))
}

async fn connect_with_sasl(server: SocketAddr, name: &str, password: &str) -> (Client, bool) {
    let mut client = Client::new(server).await;
    let challenge = client.call(Request::Sasl(None)).await;
    let result = client.call(sasl_response(challenge, name, password)).await;
    (client, result.is_ok())
}

#[tokio::test(flavor = "multi_thread")]
async fn sasl_accepts_the_right_password_while_wrong_ones_wait() {
    let (cluster, servers) = cluster(1).await;
    cluster.on(1, |node| require_auth(node, &["writer"])).await;
    let guesses =
        [(); 3].map(|()| tokio::spawn(connect_with_sasl(servers[0], "writer", "a guess")));
    let (mut client, is_authenticated) =
        connect_with_sasl(servers[0], "writer", "writerwriter").await;
    assert!(is_authenticated && client.call(create("/a", 0)).await.is_ok());
    for guess in guesses {
        assert!(!guess.await.unwrap().1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_user_closes_its_connections_even_if_the_name_is_reused() {
    let (cluster, servers) = cluster(1).await;
    cluster.on(1, |node| require_auth(node, &["writer", "administrator"])).await;
    for is_replaced in [true, false] {
        let mut other = connect_as(servers[0], Some("administrator")).await;
        let mut client = connect_as(servers[0], Some("writer")).await;
        client.call(get("/", true)).await.unwrap();

        let user = format!("{}/writer", access::USERS);
        cluster
            .on(1, move |node| async move {
                let record = node.local().get(&user).unwrap().data().cloned().unwrap();
                remove(&node, &user).await;
                if is_replaced {
                    put(&node, &user, serde_json::from_slice(&record).unwrap()).await;
                }
            })
            .await;

        other.call(crate::client::set("/", "x")).await.unwrap();
        client.send(&[get("/", false)]).await;
        assert_eq!(
            client.read_to_end().await,
            [],
            "the client gets neither an event nor a response"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_are_reported_once_their_passwords_are_replaced() {
    let (cluster, servers) = cluster(1).await;
    cluster.on(1, |node| require_auth(node, &["reader", "writer"])).await;
    let mut with_digest = connect_as(servers[0], Some("reader")).await;
    with_digest.call(get("/", false)).await.unwrap();
    let _with_sasl = connect_with_sasl(servers[0], "writer", "writerwriter").await;

    let users = cluster.on(1, |node| async move {
        for name in ["reader", "writer"] {
            let mut old = node.access().passwords_of(name).remove(0);
            old.until_ms = node.cluster_ms() + 3_600_000;

            let path = ZnodePath::parse(&format!("{}/{name}", access::USERS)).unwrap();
            let data = Some(Data::new(json!({"former": [old]}).to_string().as_bytes()));
            let op = Op::SetData { path, data, version: None };
            let request = Wish::new(SessionId::NONE, vec![on_behalf()], op);
            node.submit(request).await.unwrap().result.unwrap();
        }

        let (facts, _) = node.monitoring().members().await.remove(0).answer.into_facts().unwrap();
        facts.old_passwords.unwrap().into_iter().map(|used| used.user).collect::<Vec<_>>()
    });
    assert_eq!(users.await, ["reader", "writer"]);
}
