use futures::future::join_all;

use roost_core::limits::{PEER_IN_FLIGHT_MAX, PEER_PAYLOAD_BYTES_MAX};

use super::*;
use crate::peer::handshake::initiate_handshake;
use crate::peer::message::{Message, ONE_WAY_ID};

#[tokio::test]
async fn a_call_gets_a_response_and_the_handler_knows_the_caller() {
    let node = Node::tcp().await;
    let response = node.peer().call(CallKind::Status, Bytes::new(), LONG).await;
    assert_eq!(response, Ok(Bytes::from("hello 1")));
    node.stop().await;
}

#[tokio::test]
async fn a_handler_error_reaches_the_caller() {
    let node = Node::tcp().await;
    let response = node.peer().call(CallKind::Join, Bytes::new(), LONG).await;
    assert_eq!(response, Err(PeerError::Failed("the cluster is full".to_owned())));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_concurrent_calls_each_get_their_own_response() {
    let node = Node::tcp().await;
    let peer = node.peer();
    let calls = (0..5_000u32).map(|n| {
        let peer = peer.clone();
        tokio::spawn(async move { (n, echo(&peer, &n.to_le_bytes()).await) })
    });

    for joined in join_all(calls).await {
        let (n, response) = joined.unwrap();
        assert_eq!(response.unwrap()[..], n.to_le_bytes());
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_calls_start_in_order() {
    let node = Node::tcp().await;
    let peer = node.peer();
    let mut responses = Vec::new();
    for _ in 0..PEER_IN_FLIGHT_MAX {
        responses.push(peer.begin(CallKind::Lost, Bytes::new(), LONG).await.unwrap());
    }

    for (response, number) in join_all(responses).await.into_iter().zip(0..) {
        assert_eq!(response, Ok(Bytes::from(i32::to_string(&number))));
    }
    node.stop().await;
}

#[tokio::test]
async fn a_one_way_call_is_executed_in_order_and_gets_no_response() {
    let node = Node::tcp().await;
    let io = TcpNet::default().connect(&node.addr).await.unwrap();
    let mut opened = initiate_handshake(io, &identity(1), 2, None).await.map_err(drop).unwrap();

    for id in [ONE_WAY_ID, 1] {
        let call = Message::Call { kind: CallKind::Lost.number(), id, payload: Bytes::new() };
        opened.writer.write(call).await.unwrap();
    }

    let mut first = Message::Ping;
    while first == Message::Ping {
        first = Message::decode(opened.reader.next().await.unwrap()).unwrap();
    }
    assert_eq!(first, Message::Response { id: 1, payload: Bytes::from("1") });
    node.stop().await;
}

#[tokio::test]
async fn a_slow_call_does_not_hold_up_a_fast_one() {
    let node = Node::tcp().await;
    let peer = node.peer();

    let slow = peer.call(CallKind::Append, Bytes::from("slow"), LONG);
    let fast = async {
        node.started.acquire().await.unwrap().forget();
        let response = echo(&peer, b"fast").await;
        node.gate.add_permits(1);
        response
    };

    let (slow, fast) = tokio::join!(slow, fast);
    assert_eq!((slow.unwrap(), fast.unwrap()), (Bytes::from("slow"), Bytes::from("fast")));
    node.stop().await;
}

#[tokio::test]
async fn a_call_over_the_in_flight_limit_waits_for_a_free_slot() {
    let node = Node::tcp().await;
    let peer = node.peer();
    let calls = (0..=PEER_IN_FLIGHT_MAX).map(|_| {
        let peer = peer.clone();
        tokio::spawn(async move { peer.call(CallKind::Append, Bytes::new(), LONG).await })
    });
    let calls: Vec<_> = calls.collect();
    node.started.acquire_many(PEER_IN_FLIGHT_MAX as u32).await.unwrap().forget();

    // All slots are taken on both sides, so this call cannot overtake the others.
    let over_limit = peer.call(CallKind::Vote, Bytes::new(), Duration::from_millis(20)).await;
    assert_eq!(over_limit, Err(PeerError::Timeout));
    assert_eq!(node.started.available_permits(), 0, "one more call than allowed has started");

    node.gate.add_permits(1);
    node.started.acquire().await.unwrap().forget();
    node.gate.add_permits(PEER_IN_FLIGHT_MAX);
    for response in join_all(calls).await {
        response.unwrap().unwrap();
    }
    node.stop().await;
}

#[tokio::test]
async fn a_payload_at_the_limit_passes_and_a_larger_one_is_rejected_locally() {
    let node = Node::tcp().await;
    let peer = node.peer();
    let pattern: Vec<u8> = (0..PEER_PAYLOAD_BYTES_MAX).map(|n| (n % 251) as u8).collect();
    assert!(echo(&peer, &pattern).await.unwrap() == pattern);

    let oversized = Bytes::from(vec![0; PEER_PAYLOAD_BYTES_MAX + 1]);
    let result = peer.call(CallKind::Vote, oversized, LONG).await;
    assert_eq!(result, Err(PeerError::TooLarge(PEER_PAYLOAD_BYTES_MAX + 1)));
    assert!(echo(&peer, b"still there").await.is_ok());
    node.stop().await;
}

#[tokio::test]
async fn an_oversized_response_fails_only_that_call() {
    let node = Node::tcp().await;
    let peer = node.peer();
    let response = peer.call(CallKind::Snapshot, Bytes::new(), LONG).await;
    assert!(matches!(response, Err(PeerError::Failed(reason)) if reason.contains("too large")));
    assert!(echo(&peer, b"still there").await.is_ok());
    node.stop().await;
}

#[tokio::test]
async fn a_call_that_times_out_or_is_dropped_leaves_the_others_alone() {
    let node = Node::tcp().await;
    let peer = node.peer();

    let short = Duration::from_millis(5);
    let late = peer.call(CallKind::Append, Bytes::new(), short).await;
    assert_eq!(late, Err(PeerError::Timeout));
    drop(peer.call(CallKind::Append, Bytes::new(), LONG).now_or_never());

    // The first call's response now arrives with nobody waiting for it.
    node.gate.add_permits(2);
    assert_eq!(echo(&peer, b"on time").await, Ok(Bytes::from("on time")));
    node.stop().await;
}
