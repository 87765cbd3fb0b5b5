use tokio::io::AsyncWriteExt;

use roost_core::limits::PEER_HANDSHAKE_BYTES_MAX;

use crate::peer::frame::{FrameReader, frame_header};
use crate::peer::handshake::{HelloFrame, hello_body};

use super::*;

async fn expect_rejection(peer: &Peer) -> String {
    match echo(peer, b"").await {
        Err(PeerError::Refused(reason)) => reason,
        other => panic!("expected a refusal, got {other:?}"),
    }
}

#[tokio::test]
async fn a_wrong_secret_is_rejected() {
    let node = Node::tcp().await;
    let stranger = NodeIdentity::new(1, CLUSTER, Secret::new(b"guess"));
    let peer = node.peer_as(stranger, 2);
    assert_eq!(expect_rejection(&peer).await, "the caller does not know the cluster's secret");
    let stream = peer.open_stream(CallKind::Submit).await;
    assert!(matches!(stream, Err(PeerError::Refused(_))));
    node.stop().await;
}

/// Returns whether a node with the secret `caller` can connect to one with the secret `acceptor`.
/// Asserts that both sides agree.
async fn can_call(caller: &Secret, acceptor: &Secret) -> bool {
    let (near, far) = tokio::io::duplex(4096);
    let [us, them] = [(1, caller), (2, acceptor)]
        .map(|(id, secret)| NodeIdentity::new(id, CLUSTER, secret.clone()));
    let (initiated, accepted) = tokio::join!(
        handshake::initiate_handshake(Box::new(near), &us, 2, None),
        handshake::accept_handshake(Box::new(far), &them, admit_members)
    );
    assert_eq!(initiated.is_ok(), accepted.is_ok());
    initiated.is_ok()
}

#[tokio::test]
async fn nodes_can_connect_at_every_step_of_a_secret_rotation() {
    let old = b"correct horse battery staple";
    let new = b"quite another secret of 2026";
    let steps = [
        Secret::new(old),
        Secret::new(old).accepting(new),
        Secret::new(new).accepting(old),
        Secret::new(new),
    ];

    // For each step, which steps it can call. During a rotation, nodes are at most one step apart.
    let expected = ["yyyn", "yyyn", "nyyy", "nyyy"];
    for (from, caller) in steps.iter().enumerate() {
        for (to, acceptor) in steps.iter().enumerate() {
            let expected = expected[from].as_bytes()[to] == b'y';
            assert_eq!(can_call(caller, acceptor).await, expected, "from step {from} to step {to}");
        }
    }
}

#[test]
fn guessable_secrets_are_detected() {
    let weak = |text: &str| Secret::new(text.as_bytes()).weakness().is_some();
    for text in ["", " ", "replace me by a random text", "Replace me by a random text\n"] {
        assert!(weak(text), "{text:?}");
    }
    assert!(weak(&"ab".repeat(16)));

    for text in ["5f2c81d0a4e97b36", "a secret of the tests"] {
        assert!(!weak(text), "{text:?}");
    }

    let both = Secret::new(b"a secret of the tests").accepting(b"replace me by a random text");
    assert_eq!(both.weakness().unwrap(), "other_secret is the published example");
}

#[tokio::test]
async fn admission_rejects_another_cluster_with_a_one_line_reason() {
    let node = Node::tcp().await;
    let peer = node.peer_as(NodeIdentity::new(1, 8, secret()), 2);
    assert_eq!(expect_rejection(&peer).await, "cluster 8 is not this one");
    node.stop().await;
}

#[tokio::test]
async fn a_caller_that_joins_a_cluster_is_admitted_afterwards() {
    let node = Node::tcp().await;
    let joiner = NodeIdentity::new(1, 0, secret());
    let peer = node.peer_as(joiner.clone(), 2);
    assert_eq!(expect_rejection(&peer).await, "cluster 0 is not this one");

    joiner.set_cluster(CLUSTER);
    let peer = node.peer_as(joiner, 2);
    assert!(echo(&peer, b"").await.is_ok());
    node.stop().await;
}

#[tokio::test]
async fn callers_are_checked_again_after_the_node_joins_a_cluster() {
    let newcomer = NodeIdentity::new(2, 0, secret());
    let own = newcomer.clone();
    let admits = move |hello: &Hello| match own.cluster() {
        own if own != 0 && own != hello.cluster => Err(format!("cluster {own} is here")),
        _ => Ok(()),
    };
    let node =
        Node::start_with_admission(&TcpNet::default(), "127.0.0.1:0", newcomer.clone(), admits)
            .await;

    let joiner = NodeIdentity::new(3, 0, secret());
    let member = node.peer();
    let joiner_peer = node.peer_as(joiner.clone(), 2);
    let foreign = node.peer_as(NodeIdentity::new(1, 8, secret()), 2);
    for peer in [&member, &joiner_peer, &foreign] {
        assert!(echo(peer, b"").await.is_ok());
    }

    newcomer.set_cluster(CLUSTER);
    joiner.set_cluster(CLUSTER);
    assert!(echo(&member, b"").await.is_ok(), "a member's connection stays open");

    // The existing connection is closed without a response. The next attempt gets the reason.
    assert!(matches!(echo(&foreign, b"").await, Err(PeerError::Unreachable(_))));
    assert_eq!(expect_rejection(&foreign).await, "cluster 7 is here");
    assert!(matches!(echo(&joiner_peer, b"").await, Err(PeerError::Unreachable(_))));
    assert!(
        echo(&joiner_peer, b"").await.is_ok(),
        "the joiner now reports which cluster it belongs to"
    );
    node.stop().await;
}

#[tokio::test]
async fn a_connection_to_the_wrong_node_is_rejected() {
    let node = Node::tcp().await;
    let peer = node.peer_as(identity(1), 3);
    assert_eq!(expect_rejection(&peer).await, "this is node 2, not node 3");
    let any_node = node.peer_as(identity(1), 0);
    assert!(echo(&any_node, b"").await.is_ok());
    node.stop().await;
}

#[tokio::test]
async fn both_sides_learn_each_others_start_and_admission_sees_the_caller() {
    let (near, far) = tokio::io::duplex(4096);
    let us = identity(1).with_start(8);
    let them = identity(2).with_start(9);
    let stream = Some(CallKind::Snapshot);
    let seen = parking_lot::Mutex::default();
    let record_caller = |hello: &Hello| {
        *seen.lock() = Some(hello.clone());
        Ok(())
    };

    let (initiated, accepted) = tokio::join!(
        handshake::initiate_handshake(Box::new(near), &us, 2, stream),
        handshake::accept_handshake(Box::new(far), &them, record_caller)
    );

    assert_eq!(initiated.map(|opened| opened.start), Ok(Some(9)));
    let expected =
        Hello { cluster: CLUSTER, from: 1, start: Some(8), stream, remote: String::new() };
    assert_eq!(accepted.map(|(hello, _)| hello).unwrap(), expected);
    assert_eq!(*seen.lock(), Some(expected));
}

#[tokio::test]
async fn a_caller_rejects_an_acceptor_of_another_cluster() {
    let (near, far) = tokio::io::duplex(4096);
    let us = identity(1);
    let them = NodeIdentity::new(2, 9, secret());
    let (initiated, _) = tokio::join!(
        handshake::initiate_handshake(Box::new(near), &us, 2, None),
        handshake::accept_handshake(Box::new(far), &them, |_| Ok(()))
    );
    let reason = PeerError::Refused("node 2 belongs to another cluster".to_owned());
    assert_eq!(initiated.map(drop), Err(reason));
}

#[tokio::test]
async fn a_caller_rejects_an_acceptor_that_does_not_know_the_secret() {
    let (near, mut far) = tokio::io::duplex(4096);
    let us = identity(1);
    let impostor = async move {
        let challenge = [&[1u8][..], &[5; 32]].concat();
        // The cluster id, the node id and a bogus proof.
        let welcome = [&CLUSTER.to_le_bytes()[..], &2u64.to_le_bytes(), &[6; 32]].concat();
        for body in [challenge, [&[1], &welcome[..]].concat()] {
            far.write_all(&frame(&body)).await.unwrap();
        }
        far
    };

    let (initiated, _far) =
        tokio::join!(handshake::initiate_handshake(Box::new(near), &us, 2, None), impostor);
    let reason = "the remote node does not know the cluster's secret";
    assert_eq!(initiated.map(drop), Err(PeerError::Refused(reason.to_owned())));
}

fn frame(body: &[u8]) -> Vec<u8> {
    [&frame_header([body, &[]])[..], body].concat()
}

/// Sends a hello with protocol `version` to an acceptor, and returns the body of its response.
async fn response_to(version: u16, hello: &HelloFrame) -> Bytes {
    let (mut near, far) = tokio::io::duplex(4096);
    let them = identity(2);
    near.write_all(&frame(&hello_body(version, hello))).await.unwrap();

    let mut reader = FrameReader::new(near, PEER_HANDSHAKE_BYTES_MAX);
    tokio::select! {
        body = reader.next() => body.unwrap(),
        _ = async {
            drop(handshake::accept_handshake(Box::new(far), &them, admit_members).await);
            std::future::pending::<()>().await
        } => unreachable!("it waits for ever"),
    }
}

#[tokio::test]
async fn other_versions_are_rejected_with_a_reason() {
    let hello = || HelloFrame { cluster: CLUSTER, from: 1, to: 2, purpose: 0, nonce: [0; 32] };
    for version in [0, PROTOCOL_VERSION + 1, u16::MAX] {
        let expected = format!("\0node 2 speaks version 1 of the protocol, not {version}");
        assert_eq!(response_to(version, &hello()).await, expected);
    }
    assert_eq!(
        response_to(PROTOCOL_VERSION, &hello()).await[0],
        1,
        "its own version is challenged"
    );
}

#[tokio::test(start_paused = true)]
async fn a_silent_peer_times_out_the_handshake() {
    let them = identity(2);
    let (_near, far) = tokio::io::duplex(4096);
    let accepted = handshake::accept_handshake(Box::new(far), &them, admit_members).await;
    assert!(matches!(accepted, Err(PeerError::Unreachable(_))));

    let (near, _far) = tokio::io::duplex(4096);
    let initiated = handshake::initiate_handshake(Box::new(near), &them, 1, None).await;
    assert!(matches!(initiated, Err(PeerError::Unreachable(_))));
}

#[test]
fn a_secret_is_not_printed() {
    assert_eq!(format!("{:?}", secret()), "Secret");
    let both = NodeIdentity::new(1, CLUSTER, secret().accepting(b"the other secret"));
    assert!(!["horse", "other"].iter().any(|word| format!("{both:?}").contains(word)));
}

#[test]
fn call_kinds_are_numbered_consecutively_from_one() {
    for (index, kind) in CallKind::ALL.into_iter().enumerate() {
        assert_eq!(usize::from(kind.number()), index + 1);
        assert_eq!(CallKind::from_number(kind.number()), Some(kind));
    }
    assert_eq!(CallKind::from_number(0), None);
    assert_eq!(CallKind::from_number(CallKind::ALL.len() as u8 + 1), None);
}
