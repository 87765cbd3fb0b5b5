use roost::jute::{
    Create, CreateTtl, OpResult, Ops, PathVersion, ReadOp, Request, Response, WriteOp, errors,
};
use roost::tree::Lifetime;
use roost::types::{Acl, Code, Perms};
use roost::zk::Section;

use crate::client::{
    Client, Message, children, cluster, create, data, delete, exists, get, open, section, set,
};

fn znode(path: &str, flags: i32) -> Create {
    Create::open(path, b"", flags)
}

fn check(path: &str, version: i32) -> WriteOp {
    WriteOp::Check(PathVersion { path: path.to_owned(), version })
}

fn into_write_op(request: Request) -> WriteOp {
    match request {
        Request::Write(op) => op,
        other => panic!("not a write: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_valid_combinations_of_flags_and_ttl_are_created() {
    let (cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    let bad = Err(Code::BadArguments.number());

    for flags in -1..=7 {
        for ttl_ms in [-1, 0, 1, (1 << 40) - 1, 1 << 40] {
            let path = format!("/k{flags}-{ttl_ms}-");
            let create = znode(&(path.clone() + "ttl"), flags);
            let created =
                client.call(Request::Write(WriteOp::CreateTtl(CreateTtl { create, ttl_ms }))).await;
            let is_valid = matches!(flags, 5 | 6) && (1..1 << 40).contains(&ttl_ms);
            assert_eq!(created.is_ok(), is_valid, "flags {flags}, {ttl_ms} ms: {created:?}");
            if !is_valid {
                assert_eq!(created, bad);
            }

            let plain = client.call(create_with(&path, flags)).await;
            assert_eq!(plain.is_ok(), (0..=4).contains(&flags), "flags {flags}: {plain:?}");
            if flags == 4 {
                let znode =
                    cluster.node(1).local().get(&path).expect("the znode was created").lifetime();
                assert_eq!(znode, Lifetime::Persistent, "as in ZooKeeper");
            }

            let container = znode(&(path + "container"), flags);
            let created = client.call(Request::Write(WriteOp::CreateContainer(container))).await;
            assert_eq!(created.is_ok(), flags == 4, "a container with flags {flags}: {created:?}");
        }
    }
}

/// A multi follows the same rules. It identifies the invalid operation, and rolls back the others.
#[tokio::test(flavor = "multi_thread")]
async fn only_valid_combinations_of_flags_and_ttl_are_created_in_a_multi() {
    let (cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    let failed = Response::Results(Ops([0, -8, -2].map(OpResult::Failed).to_vec()));

    for flags in -1..=7 {
        let path = |kind: &str| format!("/m{flags}-{kind}");
        let mut cases = vec![
            (WriteOp::Create(znode(&path("create"), flags)), (0..=4).contains(&flags)),
            (WriteOp::Create2(znode(&path("create2"), flags)), (0..=4).contains(&flags)),
            (WriteOp::CreateContainer(znode(&path("container"), flags)), flags == 4),
        ];
        for ttl_ms in [i64::MIN, -1, 0, 1 << 40, 1, (1 << 40) - 1] {
            let create = znode(&path(&format!("ttl{ttl_ms}")), flags);
            let is_valid = matches!(flags, 5 | 6) && (1..1 << 40).contains(&ttl_ms);
            cases.push((WriteOp::CreateTtl(CreateTtl { create, ttl_ms }), is_valid));
        }

        for (op, is_valid) in cases {
            let ops = vec![
                into_write_op(create("/before", 0)),
                op.clone(),
                into_write_op(delete("/before")),
            ];
            let Ok(response) = client.call(Request::Multi(Ops(ops))).await else {
                panic!("{op:?}")
            };
            assert_eq!(response != failed, is_valid, "{op:?}: {response:?}");
            if is_valid {
                let Response::Results(Ops(results)) = response else { panic!("results") };
                let is_created =
                    matches!(&results[1], OpResult::Created(_) | OpResult::Created2(_));
                assert!(is_created, "{op:?}: {results:?}");
            }
            assert!(cluster.node(1).local().get("/before").is_none(), "{op:?}");
        }
    }
}

fn create_with(path: &str, flags: i32) -> Request {
    Request::Write(WriteOp::Create2(znode(path, flags)))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_multi_succeeds_or_identifies_the_failed_operation() {
    let (cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;

    let ops = vec![
        into_write_op(create("/m", 0)),
        WriteOp::Create2(znode("/m/s-", 2)),
        into_write_op(set("/m", "x")),
        check("/m", 1),
        into_write_op(delete("/m/s-0000000000")),
    ];
    let Ok(Response::Results(Ops(results))) = client.call(Request::Multi(Ops(ops))).await else {
        panic!("results")
    };

    assert_eq!(results[0], OpResult::Created("/m".to_owned()));
    assert!(
        matches!(&results[1], OpResult::Created2(created) if created.path == "/m/s-0000000000")
    );
    assert!(matches!(&results[2], OpResult::DataSet(stat) if stat.version == 1));
    assert_eq!(results[3..], [OpResult::Checked, OpResult::Deleted]);
    assert_eq!(client.call(Request::Multi(Ops(vec![]))).await, Ok(Response::Results(Ops(vec![]))));

    let before = cluster.node(1).local().digest();
    for (ops, codes) in [
        (
            vec![into_write_op(create("/n", 0)), check("/m", 9), into_write_op(delete("/m"))],
            [0, -103, -2],
        ),
        (
            vec![into_write_op(delete("/none")), check("/m", 1), into_write_op(delete("/m"))],
            [-101, -2, -2],
        ),
        (
            vec![into_write_op(create("/n", 0)), into_write_op(create("/bad/", 0)), check("/m", 1)],
            [0, -8, -2],
        ),
        (
            vec![into_write_op(create("/n", 0)), into_write_op(create("/n2", 9)), check("/m", 1)],
            [0, -8, -2],
        ),
    ] {
        let failed = Response::Results(Ops(codes.map(OpResult::Failed).to_vec()));
        assert_eq!(client.call(Request::Multi(Ops(ops))).await, Ok(failed));
    }
    assert!(cluster.node(1).local().get("/n").is_none());
    assert_ne!(cluster.node(1).local().digest(), before, "refused transactions count");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_multi_read_uses_one_state_and_its_reads_fail_independently() {
    let (_cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    client.call(create("/r", 0)).await.unwrap();
    client.call(create("/r/c", 1)).await.unwrap();

    let read = |request| match request {
        Request::Read(op) => op,
        other => panic!("not a read: {other:?}"),
    };
    let ops: Vec<ReadOp> =
        vec![read(get("/r", false)), read(get("/none", false)), read(children("/r", false))];
    let Ok(Response::Results(Ops(results))) = client.call(Request::MultiRead(Ops(ops))).await
    else {
        panic!("results")
    };
    assert!(matches!(&results[0], OpResult::Data(read) if read.stat.num_children == 1));
    assert_eq!(results[1], OpResult::Failed(-101));
    assert_eq!(results[2], OpResult::Children(vec!["c".to_owned()]));

    let number = client.call(Request::GetAllChildrenNumber("/".to_owned())).await;
    assert_eq!(number, Ok(Response::Number(5)));
    let own = client.call(Request::GetEphemerals("/r".to_owned())).await;
    assert_eq!(own, Ok(Response::Names(vec!["/r/c".to_owned()])));

    let Ok(Response::Identities(known)) = client.call(Request::WhoAmI).await else {
        panic!("identities")
    };
    assert_eq!((known[0].scheme.as_str(), known[0].user.as_str()), ("ip", "127.0.0.1"));
    let Ok(Response::Acl(open)) = client.call(Request::GetAcl("/r".to_owned())).await else {
        panic!("a list")
    };
    assert_eq!(open.acl, [Acl::everyone(Perms::ALL)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_requests_get_an_error_and_may_close_the_connection() {
    let (cluster, servers) = cluster(1).await;
    let unimplemented = Code::Unimplemented.number();
    for request in [Request::Write(check("/", -1)), Request::DeleteContainer("/".to_owned())] {
        let mut client = Client::new(servers[0]).await;
        client.send(&[exists("/", false), request.clone(), exists("/", false)]).await;
        let rest = client.read_to_end().await;
        assert_eq!(rest.len(), 2, "{request:?}: {rest:?}");
        let rejected = Message::Reply { xid: 2, zxid: -1, result: Err(unimplemented) };
        assert_eq!(rest[1], rejected, "{request:?}");
    }

    let mut client = Client::new(servers[0]).await;
    let wrong = roost::jute::Auth { kind: 0, scheme: "none".to_owned(), auth: None };
    assert_eq!(client.call(Request::Auth(wrong)).await, Err(Code::AuthFailed.number()));
    assert_eq!(client.read_to_end().await, []);

    let mut client = Client::new(servers[0]).await;
    let reconfig = roost::jute::Reconfig {
        joining: None,
        leaving: Some("1".to_owned()),
        new_members: None,
        config_id: -1,
    };
    let disabled = Err(errors::RECONFIG_DISABLED);
    assert_eq!(client.call(Request::Reconfig(reconfig.clone())).await, disabled);

    // If reconfiguration is enabled, a malformed request is reported before a missing permission.
    let server = open(&cluster, 1, Section { reconfig: true, ..section() }).await;
    let mut client = Client::new(server).await;
    let denied = Err(Code::NoAuth.number());
    assert_eq!(client.call(Request::Reconfig(reconfig.clone())).await, denied);
    let unreadable = roost::jute::Reconfig { leaving: Some("one".to_owned()), ..reconfig };
    let malformed = Err(Code::BadArguments.number());
    assert_eq!(client.call(Request::Reconfig(unreadable)).await, malformed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_has_the_same_stat_on_every_node() {
    let (cluster, servers) = cluster(3).await;
    let mut client = Client::new(servers[0]).await;
    client.call(create("/everywhere", 0)).await.unwrap();
    let (_, written_stat) = data(client.call(get("/everywhere", false)).await);
    let tree = cluster.settled().await;
    assert_eq!(tree.get("/everywhere").unwrap().stat(), written_stat);
}
