use rand::rngs::StdRng;
use rand::{Rng, RngCore, SeedableRng};
use roost::jute::{
    Auth, ConnectRequest, Create, NamesStat, OpResult, Ops, PathWatch, ReadOp, Request, Response,
    WriteOp, Writer, errors, opcodes,
};
use roost::types::{Code, Data};
use roost::watch::Bounds;
use roost::zk::Section;
use roost::zk::limits::{
    ZK_IDENTITIES_MAX, ZK_OUTPUT_BYTES_MAX, ZK_PENDING_BYTES_MAX, ZK_READS_AT_ONCE,
};
use roost_net::testing::sample_or_full;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::client::{Client, add_watch, cluster, create, delete, exists, open, section, set};
use crate::harness::{Cluster, Setup, in_time};

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_frame_length_closes_the_connection() {
    let (cluster, _) = cluster(1).await;
    let server = open(&cluster, 1, Section { frame_bytes_max: 10_000, ..section() }).await;

    for length in [-1, i32::MIN, 10_001, i32::MAX] {
        let mut client = Client::new(server).await;
        client.send(&[exists("/", false)]).await;
        client.connection.push_raw(&length.to_be_bytes());
        assert_eq!(
            client.read_to_end().await.len(),
            1,
            "earlier requests get a response: {length}"
        );
    }

    let mut client = Client::new(server).await;
    let request = Request::Write(WriteOp::Create(Create::open("/l", &[7; 9_900], 0)));
    assert_eq!(client.call(request).await, Ok(Response::Path("/l".to_owned())));
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_per_address_are_limited_and_closing_one_frees_its_slot() {
    let (cluster, _) = cluster(1).await;
    let few = Section { connections_per_address_max: 3, ..section() };
    let server = open(&cluster, 1, few).await;

    let mut clients = Vec::new();
    for _ in 0..3 {
        clients.push(Client::new(server).await);
    }
    assert!(Client::connect(server, ConnectRequest::new(10_000)).await.is_none());

    let mut last = clients.pop().unwrap();
    last.call(Request::CloseSession).await.unwrap();
    assert_eq!(last.read_to_end().await, []);
    crate::harness::eventually("its slot is free", async || {
        Client::connect(server, ConnectRequest::new(10_000)).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_over_the_connection_or_node_limit_are_rejected_without_disconnecting() {
    let watch_bounds = Bounds { watches_max: 5, watches_per_line_max: 3, ..Bounds::default() };
    let cluster = Cluster::start(1, Setup { watch_bounds, ..Setup::default() }).await;
    let server = open(&cluster, 1, section()).await;
    let mut first = Client::new(server).await;
    let mut second = Client::new(server).await;
    let absent = Err(Code::NoNode.number());
    let full = Err(errors::SYSTEM_ERROR);

    for path in ["/a", "/b", "/c"] {
        assert_eq!(first.call(exists(path, true)).await, absent);
    }
    assert_eq!(first.call(exists("/d", true)).await, full, "the per-client limit");
    assert_eq!(first.call(exists("/d", false)).await, absent);

    for path in ["/a", "/b"] {
        assert_eq!(second.call(exists(path, true)).await, absent);
    }
    assert_eq!(second.call(exists("/c", true)).await, full, "the per-node limit");
    assert_eq!(second.call(add_watch("/c", 0)).await, full);

    // A watch that has fired frees its slot.
    second.call(create("/a", 0)).await.unwrap();
    assert_eq!(second.call(exists("/c", true)).await, absent);
    assert_eq!(first.call(exists("/d", true)).await, absent);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_of_0_allows_any_number_of_connections_per_address() {
    let (cluster, _) = cluster(1).await;
    let server = open(&cluster, 1, Section { connections_per_address_max: 0, ..section() }).await;

    let mut clients = Vec::new();
    for _ in 0..20 {
        clients.push(Client::new(server).await);
    }
    for client in &mut clients {
        assert!(client.call(exists("/", false)).await.is_ok());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: creates 20,000 znodes"]
async fn a_long_list_of_names_is_sent_and_its_size_is_measured() {
    const COUNT: usize = 20_000;
    const BATCH_SIZE: usize = 1_000;

    let (_cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    client.call(create("/big", 0)).await.unwrap();
    for from in (0..COUNT).step_by(BATCH_SIZE) {
        let ops = (from..from + BATCH_SIZE).map(|n| match create(&format!("/big/{n:010}"), 0) {
            Request::Write(op) => op,
            other => panic!("{other:?}"),
        });
        client.call(Request::Multi(Ops(ops.collect()))).await.unwrap();
    }

    let list = Request::GetChildren2(PathWatch { path: "/big".to_owned(), watch: true });
    let Ok(Response::NamesStat(NamesStat { names, stat })) = client.call(list).await else {
        panic!("names")
    };
    assert_eq!((names.len(), stat.num_children as usize), (COUNT, COUNT));
    client.call(delete("/big/0000000000")).await.unwrap();
    assert_eq!(client.events.len(), 1);

    let mntr = crate::words::send_word(servers[0], "mntr").await;
    let longest = mntr.lines().find_map(|line| line.strip_prefix("zk_max_list_response_size\t"));
    assert!(longest.unwrap().parse::<usize>().unwrap() > COUNT * 14, "{mntr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_reader_gets_backpressure_and_loses_nothing() {
    const ROUNDS: usize = 2_000;
    let (_cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    client.call(create("/slow", 0)).await.unwrap();
    client.call(Request::Write(WriteOp::set("/slow", &[1; 20_000], -1))).await.unwrap();

    // This produces 40 MB of replies, more than the socket and the server will buffer.
    client.send(&vec![crate::client::get("/slow", false); ROUNDS]).await;
    let mut other = Client::new(servers[0]).await;
    for n in 0..50 {
        other.call(set("/slow", &n.to_string())).await.unwrap();
    }

    for _ in 0..ROUNDS {
        assert!(client.reply().await.1.is_ok());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deferred_reads_resume_as_soon_as_the_output_buffer_has_capacity() {
    /// Without a wakeup, a connection only checks again after a quarter of its session timeout, up
    /// to 5 s. Repeating that this many times would exceed the test's timeout.
    const TIMES: usize = 15;
    const DATA_BYTES: usize = ZK_OUTPUT_BYTES_MAX / ZK_READS_AT_ONCE;

    let (_cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    client.call(create("/some", 0)).await.unwrap();
    client.call(set("/some", &"x".repeat(DATA_BYTES))).await.unwrap();

    // Send a few more reads than fit in the buffer, with no later request that could wake the
    // connection.
    let reads = vec![crate::client::get("/some", false); ZK_READS_AT_ONCE + 50];
    let requests = async {
        for _ in 0..TIMES {
            client.send(&reads).await;
            for _ in &reads {
                client.reply().await.1.unwrap();
            }
        }
    };
    in_time("all requests get a response", requests).await;
}

#[tokio::test(start_paused = true)]
async fn the_session_of_a_client_that_never_reads_its_replies_expires() {
    let (_cluster, servers) = cluster(1).await;
    let mut other = Client::new(servers[0]).await;
    other.call(create("/large", 0)).await.unwrap();
    other.call(set("/large", &"x".repeat(100_000))).await.unwrap();

    let mut stuck = Client::owning(servers[0], 2_000, "/lock").await;
    // This produces 60 MB of replies, more than the socket and the server will buffer.
    stuck.send(&vec![crate::client::get("/large", false); 600]).await;
    crate::harness::eventually("its lock is released", async || {
        other.call(exists("/lock", false)).await.err()
    })
    .await;
    drop(stuck);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: replicates 32 MB"]
async fn pending_large_requests_are_bounded_and_all_get_a_response() {
    const BYTES: usize = 1_000_000;
    const COUNT: usize = 32;
    /// If the node were going to accept more writes, it would do so within this many responses to
    /// another client.
    const ROUNDS: usize = 200;

    let (cluster, servers) = cluster(3).await;
    let leader = cluster.leader().await;
    let cut_off = (1..=3).find(|id| *id != leader).unwrap();
    let server = servers[cut_off as usize - 1];
    let mut client = Client::new(server).await;
    let mut other = Client::new(server).await;
    client.call(create("/large", 0)).await.unwrap();

    cluster.isolate(cut_off);
    let requests = vec![Request::Write(WriteOp::set("/large", &[7; BYTES], -1)); COUNT];
    let sending = tokio::spawn(async move {
        client.send(&requests).await;
        client
    });

    // Wait until the number of accepted writes stops growing.
    let mut accepted = 0;
    let mut rounds = 0;
    while rounds < ROUNDS {
        assert!(other.call(exists("/", false)).await.is_ok());
        let waiting = cluster.node(cut_off).monitoring().writes_waiting();
        rounds = if accepted == waiting && waiting > 0 { rounds + 1 } else { 0 };
        accepted = waiting;
    }
    assert!((accepted - 1) * BYTES < ZK_PENDING_BYTES_MAX, "{accepted} were accepted");
    assert!(!sending.is_finished(), "the rest has not been sent yet");

    cluster.rejoin(cut_off);
    let mut client = sending.await.unwrap();
    for _ in 0..COUNT {
        assert!(client.reply().await.1.is_ok());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_too_many_identities_is_rejected() {
    let (_cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    let user = |n: usize| {
        let auth = Some(Data::new(format!("u{n}:p").as_bytes()));
        Request::Auth(Auth { kind: 0, scheme: "digest".to_owned(), auth })
    };

    // The client's address already counts as one identity.
    for n in 1..ZK_IDENTITIES_MAX {
        assert_eq!(client.call(user(n)).await, Ok(Response::Empty));
    }
    assert_eq!(client.call(user(ZK_IDENTITIES_MAX)).await, Err(Code::AuthFailed.number()));
    assert_eq!(client.read_to_end().await, []);
}

/// The error codes for an invalid request.
const REJECTIONS: [Code; 3] = [Code::MarshallingError, Code::Unimplemented, Code::BadArguments];

/// A node survives any input, and rejected requests never reach the log.
#[tokio::test(flavor = "multi_thread")]
async fn hostile_bytes_are_rejected() {
    let seed = std::env::var("ROOST_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or(1);
    println!("ROOST_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);

    let (cluster, servers) = cluster(1).await;
    let mut good = Client::new(servers[0]).await;
    good.call(create("/good", 0)).await.unwrap();

    // Every transaction in the log has a sequence number, even one that fails. Raft's log index
    // would not do here, because it may be reported only after the client has its reply.
    let state = || {
        let tree = cluster.node(1).local();
        (tree.zxid(), tree.origin_last(1))
    };

    let mut rejected = 0;
    let rounds = sample_or_full(60, 300);
    for _ in 0..rounds {
        // Other clients are still served.
        assert!(good.call(exists("/good", false)).await.is_ok());

        let mut bytes = vec![0; random.random_range(0..200)];
        random.fill_bytes(&mut bytes);

        // Send garbage instead of a handshake.
        if random.random_bool(0.5) {
            let before = state();
            let mut stream = TcpStream::connect(servers[0]).await.unwrap();
            let length = random.random_range(0..60_i32);
            stream.write_all(&length.to_be_bytes()).await.unwrap();
            // The server may already have closed the connection.
            let _ = stream.write_all(&bytes).await;
            let _ = stream.shutdown().await;
            let mut response = Vec::new();
            let _ = in_time("the connection is closed", stream.read_to_end(&mut response)).await;
            assert_eq!(state(), before, "an invalid handshake opens no session");
            continue;
        }

        // Send garbage as a request within a valid session.
        let mut client = Client::new(servers[0]).await;
        let opcode = if random.random_bool(0.5) {
            random.random_range(-20..110_i32)
        } else {
            // A write request, truncated at a random point.
            let mut whole = Vec::new();
            let request = set("/good", "x".repeat(bytes.len()).as_str());
            request.encode(&mut Writer::new(&mut whole));
            bytes = whole[..random.random_range(0..whole.len())].to_vec();
            request.opcode()
        };

        let before = state();
        client.connection.push_body(opcode, |writer| writer.raw(&bytes));
        if let Some(reply) = client.raw_frame().await {
            assert!(reply.len() >= 16, "a reply has a header");
            let err = i32::from_be_bytes(reply[12..16].try_into().unwrap());
            if REJECTIONS.map(Code::number).contains(&err) {
                rejected += 1;
                assert_eq!(state(), before, "opcode {opcode} with {bytes:?}");
            }
        }

        // The frame may have closed the session, which also closes the connection.
        client.send(&[Request::CloseSession]).await;
        while let Some(bytes) = client.raw_frame().await {
            assert!(bytes.len() >= 16, "a reply has a header");
        }

        // If the frame has only closed the connection, the session would expire in a later round.
        if cluster.node(1).local().session(client.session).is_some() {
            let hello = client.reconnect_request(0);
            let mut resumed = Client::connect(servers[0], hello).await.unwrap();
            resumed.call(Request::CloseSession).await.unwrap();
        }
    }

    assert!(rejected > rounds / 6, "only {rejected} were refused");
    assert!(good.call(exists("/good", false)).await.is_ok());
    let tree = cluster.node(1).local();
    assert_eq!(tree.digest(), tree.recomputed_digest());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_does_not_parse_is_rejected_without_disconnecting() {
    let (_cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    // The path's length prefix exceeds the frame.
    client.connection.push_body(opcodes::GET_DATA, |writer| writer.length(1_000));
    assert_eq!(client.reply().await.1, Err(Code::MarshallingError.number()));
    assert!(client.call(exists("/", false)).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_multi_read_is_rejected_without_disconnecting() {
    let (_cluster, servers) = cluster(1).await;
    let mut client = Client::new(servers[0]).await;
    let large = Create::open("/large", &[7; 900_000], 0);
    client.call(Request::Write(WriteOp::Create(large))).await.unwrap();

    let reads = |count| Request::MultiRead(Ops(vec![ReadOp::data("/large"); count]));
    assert!(client.call(reads(5)).await.is_ok());
    // Pulsar splits its batch only after this error.
    const CONNECTION_LOSS: i32 = -4;
    assert_eq!(client.call(reads(30)).await, Err(CONNECTION_LOSS));
    assert!(client.call(exists("/large", false)).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_multi_is_limited_only_by_the_size_of_its_request() {
    let (cluster, _) = cluster(1).await;
    let mut client = Client::new(open(&cluster, 1, section()).await).await;

    let paths = || (0..12_000).map(|number| format!("/block-{number}"));
    let creates = paths().map(|path| WriteOp::Create(Create::open(&path, b"", 0)));
    let reads = paths().map(|path| ReadOp::GetData(PathWatch { path, watch: false }));

    for request in
        [Request::Multi(Ops(creates.collect())), Request::MultiRead(Ops(reads.collect()))]
    {
        let response = client.call(request).await;
        let Ok(Response::Results(Ops(results))) = response else { panic!("{response:?}") };
        let succeeded = results.iter().filter(|result| !matches!(result, OpResult::Failed(_)));
        assert_eq!(succeeded.count(), 12_000);
    }
}
