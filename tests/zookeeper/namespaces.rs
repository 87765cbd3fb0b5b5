//! Tests namespace isolation for ZooKeeper clients. A client without access to a namespace cannot
//! list, watch or count its znodes with any operation. The list of operations comes from the
//! protocol's decoder, so a new operation fails the test until it has a case here.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use roost::identity::generate_digest;
use roost::interface::Commands;
use roost::jute::{
    AddWatch, Auth, ClientInfo, Create, CreateTtl, DecodeError, OpResult, Ops, PathVersion,
    PathWatch, ReadOp, Reconfig, Request, Response, SetAcl, SetData, SetWatches, SetWatches2,
    WatcherKind, WriteOp, errors, opcodes,
};
use roost::types::{Acl, AclId, Code, Data, Perms};
use roost::zk::{Section, WORDS_DEFAULT, parse_words};

use crate::client::{
    Client, children, cluster, create, delete, get, open, open_server, section, set,
};
use crate::harness::Cluster;
use crate::words::send_word;

const NO_AUTH: i32 = -102;
const UNIMPLEMENTED: i32 = -6;
/// Strings that a client without access to namespace `b` must never see.
const SECRETS: [&str; 4] = ["hidden-service", "hidden-instance", "hidden-data", "/ns/b/"];
const SERVICE: &str = "/ns/b/services/hidden-service";
const LIST: &str = "/ns/b/services/hidden-service/providers";
const INSTANCE: &str = "/ns/b/services/hidden-service/providers/hidden-instance";
/// The operations after which the server closes the connection.
const CLOSING_OPS: [i32; 3] = [opcodes::CHECK, opcodes::DELETE_CONTAINER, opcodes::CLOSE_SESSION];

/// Builds a request that authenticates as `name`, whose password is also `name`.
fn auth_request(name: &str) -> Request {
    let auth = Some(Data::new(format!("{name}:{name}").as_bytes()));
    Request::Auth(Auth { kind: 0, scheme: "digest".to_owned(), auth })
}

/// Connects as the client that has access to the namespace `name`.
async fn connect_as(server: SocketAddr, name: &str) -> Client {
    let mut client = Client::new(server).await;
    client.call(auth_request(name)).await.unwrap();
    client
}

/// Returns an ACL that gives only the creator access.
fn creator_acl() -> Vec<Acl> {
    let id = AclId::new("auth", "");
    vec![Acl { perms: Perms::ALL, id }]
}

fn private_znode(path: &str, flags: i32) -> Create {
    let path = path.to_owned();
    let data = Some(Data::new(b"hidden-data"));
    Create { path, data, acl: creator_acl(), flags }
}

fn create_private(path: &str, flags: i32) -> Request {
    Request::Write(WriteOp::Create(private_znode(path, flags)))
}

/// Starts a node with the namespaces `a` and `b`. Each is accessible to only one client, and has a
/// service with one instance.
async fn start_two_namespaces() -> (Arc<Cluster>, SocketAddr, Client, Client) {
    let (cluster, servers) = cluster(1).await;
    let mut a = connect_as(servers[0], "a").await;
    let mut b = connect_as(servers[0], "b").await;
    a.call(create("/ns", 0)).await.unwrap();

    for (client, name, service, instance) in
        [(&mut a, "a", "service", "instance"), (&mut b, "b", "hidden-service", "hidden-instance")]
    {
        let mut path = "/ns".to_owned();
        for part in [name, "services", service, "providers"] {
            path = format!("{path}/{part}");
            client.call(create_private(&path, 0)).await.unwrap();
        }
        client.call(create_private(&format!("{path}/{instance}"), 1)).await.unwrap();
    }

    (cluster, servers[0], a, b)
}

/// Returns one operation of each kind that modifies namespace `b`.
fn writes() -> Vec<WriteOp> {
    let new = format!("{LIST}/new");
    let version = |path: &str| PathVersion { path: path.to_owned(), version: -1 };
    let data = Some(Data::new(b"x"));
    vec![
        WriteOp::Create(private_znode(&new, 0)),
        WriteOp::Create2(private_znode(&new, 1)),
        WriteOp::CreateContainer(private_znode(&new, 4)),
        WriteOp::CreateTtl(CreateTtl { create: private_znode(&new, 5), ttl_ms: 1_000 }),
        WriteOp::Delete(version(INSTANCE)),
        WriteOp::SetData(SetData { path: INSTANCE.to_owned(), data, version: -1 }),
        WriteOp::Check(version(INSTANCE)),
    ]
}

/// Returns every kind of request about namespace `b`, each with the result that a client without
/// access must get.
fn cases() -> Vec<(Request, Result<Response, i32>)> {
    let no_auth = || Err(NO_AUTH);
    let path_watch = |path: &str, watch| PathWatch { path: path.to_owned(), watch };
    let text = |path: &str| path.to_owned();
    let kind = |kind| WatcherKind { path: text(LIST), kind };
    let all = || vec![text(LIST), text(INSTANCE), text(SERVICE)];
    let one_shot = || SetWatches { relative_zxid: 0, data: all(), exist: all(), child: all() };

    let mut rows = Vec::new();
    for op in writes() {
        let rejected = Response::failed_multi(1, 0, Code::NoAuth);
        rows.push((Request::Multi(Ops(vec![op.clone()])), Ok(rejected)));
        let standalone_error = match op {
            WriteOp::Check(_) => UNIMPLEMENTED,
            _ => NO_AUTH,
        };
        rows.push((Request::Write(op), Err(standalone_error)));
    }

    // Reads.
    for path in [LIST, INSTANCE, "/ns/b"] {
        for watch in [false, true] {
            rows.push((Request::Exists(path_watch(path, watch)), no_auth()));
            rows.push((Request::GetChildren2(path_watch(path, watch)), no_auth()));
            let reads =
                [ReadOp::GetData, ReadOp::GetChildren].map(|op| op(path_watch(path, watch)));
            for read in reads {
                let failed = Response::Results(Ops(vec![OpResult::Failed(NO_AUTH)]));
                rows.push((Request::MultiRead(Ops(vec![read.clone()])), Ok(failed)));
                rows.push((Request::Read(read), no_auth()));
            }
        }
        rows.push((Request::GetAcl(text(path)), no_auth()));
        let acl = SetAcl { path: text(path), acl: creator_acl(), version: -1 };
        rows.push((Request::SetAcl(acl), no_auth()));
        rows.push((Request::GetAllChildrenNumber(text(path)), no_auth()));
        rows.push((Request::GetEphemerals(text(path)), Ok(Response::Names(Vec::new()))));
    }

    // The count for `/ns` includes both namespaces and the four znodes in `a`. The count for `/`
    // also includes `/ns` and the three built-in znodes.
    rows.push((Request::GetAllChildrenNumber(text("/ns")), Ok(Response::Number(2 + 4))));
    rows.push((Request::GetAllChildrenNumber(text("/")), Ok(Response::Number(4 + 2 + 4))));
    let own = text("/ns/a/services/service/providers/instance");
    rows.push((Request::GetEphemerals(text("/")), Ok(Response::Names(vec![own]))));
    let names = vec![text("a"), text("b")];
    rows.push((
        Request::Read(ReadOp::GetChildren(path_watch("/ns", false))),
        Ok(Response::Names(names)),
    ));

    for kind in [1, 2, 3, 4, 5].map(kind) {
        rows.push((Request::CheckWatches(kind.clone()), Err(errors::NO_WATCHER)));
        rows.push((Request::RemoveWatches(kind), Err(errors::NO_WATCHER)));
    }

    let persistent_watches = || SetWatches2 {
        one_shot: one_shot(),
        persistent: all(),
        persistent_recursive: all().into_iter().chain([text("/")]).collect(),
    };
    rows.push((Request::SetWatches(one_shot()), Ok(Response::Empty)));
    rows.push((Request::SetWatches2(persistent_watches()), Ok(Response::Empty)));

    for path in [LIST, INSTANCE, "/ns/b", "/ns"] {
        for mode in [0, 1] {
            let watch = AddWatch { path: text(path), mode };
            rows.push((Request::AddWatch(watch), Ok(Response::Number(errors::OK))));
        }
    }

    // These only echo what the client sent.
    rows.push((Request::Sync(text(LIST)), Ok(Response::Path(text(LIST)))));
    rows.push((Request::Ping, Ok(Response::Empty)));
    rows.push((auth_request("a"), Ok(Response::Empty)));
    let identity = |scheme: &str, user: &str| ClientInfo { scheme: text(scheme), user: text(user) };
    let known = vec![identity("ip", "127.0.0.1"), identity("digest", "a")];
    rows.push((Request::WhoAmI, Ok(Response::Identities(known))));

    let reconfig =
        Reconfig { joining: None, leaving: Some(text("9")), new_members: None, config_id: -1 };
    rows.push((Request::Reconfig(reconfig), Err(errors::RECONFIG_DISABLED)));
    rows.push((Request::DeleteContainer(text(LIST)), Err(UNIMPLEMENTED)));
    // The real response is a random challenge, which the test replaces with `Empty`.
    rows.push((Request::Sasl(None), Ok(Response::Empty)));
    rows.push((Request::CloseSession, Ok(Response::Empty)));
    rows
}

/// Returns the opcode of `request` and, for a multi, that of its first operation.
fn opcode_key(request: &Request) -> (i32, Option<i32>) {
    let inner = match request {
        Request::Multi(Ops(ops)) => ops.first().map(|op| Request::Write(op.clone()).opcode()),
        Request::MultiRead(Ops(ops)) => ops.first().map(|op| Request::Read(op.clone()).opcode()),
        _ => None,
    };
    (request.opcode(), inner)
}

/// Returns every opcode that the protocol can decode, with multis expanded to the opcodes of their
/// items.
fn known_ops() -> BTreeSet<(i32, Option<i32>)> {
    let numbers = || -100..1_000;
    let is_known = |op: &i32| !matches!(Request::decode(*op, &[]), Err(DecodeError::UnknownOp(_)));

    let items = |multi: i32| {
        let is_allowed = move |op: &i32| {
            let header: Vec<u8> =
                op.to_be_bytes().into_iter().chain([0]).chain((-1i32).to_be_bytes()).collect();
            !matches!(Request::decode(multi, &header), Err(DecodeError::NotInMulti(_)))
        };
        numbers().filter(is_allowed).map(move |op| (multi, Some(op)))
    };

    let multis = [opcodes::MULTI, opcodes::MULTI_READ];
    let single = numbers().filter(is_known).filter(|op| !multis.contains(op));
    single.map(|op| (op, None)).chain(multis.into_iter().flat_map(items)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_operation_reveals_a_namespace_to_a_client_without_access() {
    let (_cluster, server, mut a, mut b) = start_two_namespaces().await;
    assert_eq!(
        b.call(children(LIST, true)).await,
        Ok(Response::Names(vec!["hidden-instance".into()]))
    );

    let rows = cases();
    let covered: BTreeSet<_> = rows.iter().map(|(request, _)| opcode_key(request)).collect();
    assert_eq!(known_ops(), covered, "ops and rows match one to one");

    for (request, expected) in rows {
        let description = format!("{request:?}");
        let result = if CLOSING_OPS.contains(&request.opcode()) {
            connect_as(server, "a").await.call(request).await
        } else {
            a.call(request).await
        };
        let result = result.map(|response| match response {
            Response::Token(_) => Response::Empty,
            other => other,
        });
        assert_eq!(result, expected, "{description}");
    }

    // `a` now has all the watches that it asked for, but only `b` may see changes in namespace `b`.
    let other = format!("{LIST}/hidden-other");
    b.call(set(INSTANCE, "hidden-data")).await.unwrap();
    b.call(create_private(&other, 0)).await.unwrap();
    b.call(delete(&other)).await.unwrap();
    let mut visitor = connect_as(server, "b").await;
    visitor.call(create_private(&other, 1)).await.unwrap();
    visitor.call(Request::CloseSession).await.unwrap();
    b.call(delete(INSTANCE)).await.unwrap();
    b.call(create_private("/ns/b/more", 0)).await.unwrap();
    assert!(b.events.iter().any(|(.., path)| path == LIST), "its watch is still its own");

    a.call(set("/ns/a/services", "x")).await.unwrap();
    a.call(Request::Sync("/".to_owned())).await.unwrap();
    let paths: Vec<&str> = a.events.iter().map(|(.., path)| path.as_str()).collect();
    assert_eq!(paths, ["/ns/a/services"], "through its recursive watches on the root");
}

#[tokio::test(flavor = "multi_thread")]
async fn words_and_commands_hide_a_namespace_from_clients_without_access() {
    let (cluster, all_words, mut a, mut b) = start_two_namespaces().await;
    let words = WORDS_DEFAULT.to_vec();
    let (default_words, server) = open_server(&cluster, 1, Section { words, ..section() }).await;

    for client in [&mut a, &mut b] {
        client
            .call(Request::AddWatch(AddWatch { path: INSTANCE.to_owned(), mode: 0 }))
            .await
            .unwrap();
    }
    b.call(get(INSTANCE, true)).await.unwrap();

    let leaks_secret = |text: &str| SECRETS.iter().any(|secret| text.contains(secret));
    let words = [
        "conf", "cons", "crst", "dirs", "dump", "envi", "hash", "isro", "mntr", "ruok", "srst",
        "srvr", "stat", "wchc", "wchp", "wchs",
    ];
    assert_eq!(
        words.len(),
        parse_words(&["*".to_owned()]).unwrap().len(),
        "all commands are covered"
    );
    for word in words {
        let output = send_word(default_words, word).await;
        assert!(!leaks_secret(&output), "{word}: {output}");
        // These commands show clients' paths if the operator enables them.
        let shows_paths = ["dump", "wchc", "wchp"].contains(&word);
        assert_eq!(leaks_secret(&send_word(all_words, word).await), shows_paths, "{word}");
    }

    let id = |name: &str| {
        vec![AclId { scheme: "digest".to_owned(), id: generate_digest(&format!("{name}:{name}")) }]
    };
    let commands = server.command("", &[])["commands"].as_array().unwrap().clone();
    for name in commands.iter().map(|name| name.as_str().unwrap()) {
        for identities in [vec![], id("a")] {
            let output = server.command(name, &identities).to_string();
            assert!(!leaks_secret(&output), "{name}: {output}");
        }
        let shows_paths = ["dump", "watches", "wchc", "watches_by_path", "wchp"].contains(&name);
        assert_eq!(
            leaks_secret(&server.command(name, &id("b")).to_string()),
            shows_paths,
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exhausted_quota_does_not_affect_other_namespaces() {
    let (cluster, _, mut a, mut b) = start_two_namespaces().await;
    let server = open(&cluster, 1, section()).await;
    let mut operator = Client::new(server).await;
    for path in ["/zookeeper/quota/ns", "/zookeeper/quota/ns/b"] {
        operator.call(create(path, 0)).await.unwrap();
    }

    // The namespace already has five znodes, including its root, with 11 bytes each.
    let limits = "count=-1,bytes=-1=;byteHardLimit=80;countHardLimit=6";
    let path = "/zookeeper/quota/ns/b/zookeeper_limits";
    operator.call(create(path, 0)).await.unwrap();
    operator.call(set(path, limits)).await.unwrap();

    let quota_exceeded = Code::QuotaExceeded.number();
    assert_eq!(quota_exceeded, -125);
    assert!(b.call(create_private("/ns/b/sixth", 0)).await.is_ok());
    assert_eq!(b.call(create_private("/ns/b/seventh", 0)).await, Err(quota_exceeded));
    let multi = Request::Multi(Ops(vec![WriteOp::Create(private_znode("/ns/b/seventh", 0))]));
    let rejected = Response::failed_multi(1, 0, Code::QuotaExceeded);
    assert_eq!(b.call(multi).await, Ok(rejected));
    assert_eq!(b.call(set("/ns/b/sixth", &"x".repeat(60))).await, Err(quota_exceeded));

    for n in 0..10 {
        assert!(a.call(create_private(&format!("/ns/a/{n}"), 0)).await.is_ok(), "{n}");
    }
    assert!(a.call(set("/ns/a/0", &"x".repeat(1_000))).await.is_ok());

    assert!(b.call(delete("/ns/b/sixth")).await.is_ok());
    assert!(b.call(create_private("/ns/b/seventh", 0)).await.is_ok(), "there is capacity again");
}
