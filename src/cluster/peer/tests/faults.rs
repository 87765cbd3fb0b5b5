use roost_net::testing::{PollDeadline, ReservedPort};

use super::*;

fn memory_peer(links: &MemoryLinks, shutdown: &CancellationToken) -> Peer {
    Peer::new(Arc::new(links.at("a")), identity(1), 2, "b", None, shutdown)
}

/// Sets up node "b", a peer for it at "a", and a call that is blocked in the handler.
async fn with_a_waiting_call() -> (MemoryLinks, Node, Peer, JoinHandle<Result<Bytes, PeerError>>) {
    let links = MemoryLinks::default();
    let node = Node::start(&links.at("b"), "b", 2).await;
    let peer = memory_peer(&links, &CancellationToken::new());
    let caller = peer.clone();
    let call =
        tokio::spawn(async move { caller.call(CallKind::Append, Bytes::from("x"), LONG).await });
    node.started.acquire().await.unwrap().forget();
    (links, node, peer, call)
}

#[tokio::test(start_paused = true)]
async fn a_cut_link_fails_pending_calls_immediately_and_a_later_call_reconnects() {
    let (links, node, peer, call) = with_a_waiting_call().await;

    let before = tokio::time::Instant::now();
    links.set_link("a", "b", false);
    assert!(matches!(call.await.unwrap(), Err(PeerError::Unreachable(_))));
    assert!(before.elapsed() < Duration::from_millis(1), "only the test clock advances");
    assert!(matches!(echo(&peer, b"").await, Err(PeerError::Unreachable(_))));

    links.set_link("a", "b", true);
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(echo(&peer, b"again").await, Ok(Bytes::from("again")));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_black_holed_connection_is_detected_and_replaced() {
    let (links, node, peer, call) = with_a_waiting_call().await;

    links.set_delay("a", "b", Duration::from_secs(86_400));
    assert!(matches!(call.await.unwrap(), Err(PeerError::Unreachable(_))), "not a timeout");
    assert!(matches!(echo(&peer, b"").await, Err(PeerError::Unreachable(_))));

    links.set_delay("a", "b", Duration::ZERO);
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(echo(&peer, b"again").await, Ok(Bytes::from("again")));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_call_can_outlast_the_idle_timeout() {
    let (_links, node, _peer, call) = with_a_waiting_call().await;
    tokio::time::sleep(LONG - Duration::from_secs(1)).await;
    node.gate.add_permits(1);
    assert_eq!(call.await.unwrap(), Ok(Bytes::from("x")));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_queued_call_times_out_only_without_progress() {
    let links = MemoryLinks::default();
    let node = Node::start(&links.at("b"), "b", 2).await;
    let peer = memory_peer(&links, &CancellationToken::new());
    echo(&peer, b"connected").await.unwrap();

    // The link now carries 256 KiB per second, so each request takes longer than its timeout.
    links.set_delay("a", "b", Duration::from_secs(1));
    let timeout = Duration::from_secs(10);
    let large = Bytes::from(vec![0; 4 << 20]);
    let mut responses = Vec::new();
    for _ in 0..3 {
        responses.push(peer.begin(CallKind::Status, large.clone(), timeout).await.unwrap());
    }
    for response in responses.into_iter().rev() {
        assert_eq!(response.await, Ok(Bytes::from("hello 1")));
    }

    // Pings keep the connection open while the handler hangs, but they are not progress.
    let hanging = peer.begin(CallKind::Append, large, timeout).await.unwrap();
    assert_eq!(hanging.await, Err(PeerError::Timeout));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_delay_is_paid_once_in_each_direction() {
    let links = MemoryLinks::default();
    let node = Node::start(&links.at("b"), "b", 2).await;
    let peer = memory_peer(&links, &CancellationToken::new());
    echo(&peer, b"connected").await.unwrap();

    links.set_delay("a", "b", Duration::from_millis(40));
    let before = tokio::time::Instant::now();
    echo(&peer, b"late").await.unwrap();
    // Sleeps are rounded up to whole milliseconds.
    let elapsed = before.elapsed();
    assert!((80..90).contains(&elapsed.as_millis()), "{elapsed:?}");
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn calls_fail_fast_during_a_bounded_backoff() {
    let links = MemoryLinks::default();
    let peer = memory_peer(&links, &CancellationToken::new());
    for _ in 0..50 {
        assert!(matches!(echo(&peer, b"").await, Err(PeerError::Unreachable(_))));
        tokio::time::advance(Duration::from_millis(500)).await;
    }
    assert!(matches!(echo(&peer, b"").await, Err(PeerError::Unreachable(_))));

    let node = Node::start(&links.at("b"), "b", 2).await;
    assert!(matches!(echo(&peer, b"").await, Err(PeerError::Unreachable(_))), "during the backoff");
    tokio::time::advance(Duration::from_millis(500)).await;
    assert!(echo(&peer, b"").await.is_ok());
    node.stop().await;
}

#[tokio::test]
async fn a_restarted_node_is_reached_again_over_tcp() {
    let port = ReservedPort::reserve();
    let addr = port.addr().to_string();
    let node = Node::start(&TcpNet::default(), &addr, 2).await;
    let peer = node.peer();
    assert!(echo(&peer, b"").await.is_ok());
    node.stop().await;

    let node = Node::start(&TcpNet::default(), &addr, 2).await;
    let deadline = PollDeadline::start();
    while let Err(error) = echo(&peer, b"").await {
        deadline.check();
        assert!(matches!(error, PeerError::Unreachable(_)), "{error}");
        tokio::task::yield_now().await;
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_memory_network_refuses_like_a_real_one() {
    let links = MemoryLinks::default();
    let net = links.at("a");
    let kind = |result: std::io::Result<_>| result.map(drop::<Box<dyn Duplex>>).unwrap_err().kind();
    assert_eq!(kind(net.connect("b").await), std::io::ErrorKind::ConnectionRefused);

    let acceptor = net.listen("b").await.unwrap();
    let second = net.listen("b").await.map(drop).unwrap_err();
    assert_eq!(second.kind(), std::io::ErrorKind::AddrInUse);

    links.set_link("a", "b", false);
    assert_eq!(kind(net.connect("b").await), std::io::ErrorKind::ConnectionRefused);
    assert!(links.at("c").connect("b").await.is_ok(), "other links are up");

    drop(acceptor);
    assert!(net.listen("b").await.is_ok(), "the address is free again");
}

#[tokio::test]
async fn shutdown_fails_pending_calls_and_leaves_no_task() {
    let (_links, node, peer, call) = with_a_waiting_call().await;
    let (sender, receiver) = peer.open_stream(CallKind::Submit).await.unwrap();
    sender.send(Bytes::from("x")).await.unwrap();

    peer.close().await;
    assert_eq!(call.await.unwrap(), Err(PeerError::Stopping));
    assert_eq!(echo(&peer, b"").await, Err(PeerError::Stopping));

    node.stop().await;
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
    drop((sender, receiver));
}

#[tokio::test]
async fn a_cancelled_token_stops_a_peer_and_the_last_handle_closes_the_connection() {
    let links = MemoryLinks::default();
    let node = Node::start(&links.at("b"), "b", 2).await;
    let shutdown = CancellationToken::new();
    let stopped = memory_peer(&links, &shutdown);
    let dropped = memory_peer(&links, &shutdown);
    echo(&stopped, b"").await.unwrap();
    echo(&dropped, b"").await.unwrap();

    let metrics = tokio::runtime::Handle::current().metrics();
    // The server task, and both ends of two connections.
    assert_eq!(metrics.num_alive_tasks(), 5);

    drop(dropped);
    let deadline = PollDeadline::start();
    while metrics.num_alive_tasks() > 3 {
        deadline.check();
        tokio::task::yield_now().await;
    }

    shutdown.cancel();
    assert_eq!(echo(&stopped, b"").await, Err(PeerError::Stopping));
    let deadline = PollDeadline::start();
    while metrics.num_alive_tasks() > 1 {
        deadline.check();
        tokio::task::yield_now().await;
    }
    node.stop().await;
}
