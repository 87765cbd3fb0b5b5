//! Tests of when a node grants its vote: during a leader's lease, and after it has abstained.

use std::pin::pin;

use futures::FutureExt;
use openraft::raft::VoteResponse;

use roost_core::types::Error;

use super::start::start_passive;
use super::{Store, encode_append, heartbeat};
use crate::peer::{CallKind, MemoryLinks};
use crate::raft::Consensus;
use crate::raft::typ::{TypeConfig, Vote};
use crate::raft::wire::{self, VoteMessage};
use crate::storage::{MemoryDisk, MemoryDisks};

async fn start_on(disk: &MemoryDisk) -> Consensus {
    start_passive(Store::in_memory(disk, &MemoryDisks::new()), &MemoryLinks::default()).await
}

/// Makes `node` follow node 3 as the leader of `term`.
async fn follow(node: &Consensus, term: u64) {
    node.serve_append(&encode_append(heartbeat(term, 3))).await.unwrap();
    node.leadership().wait_for(|now| now.term == term && now.leader == Some(3)).await.unwrap();
}

/// Returns node 2's request for a vote in an ordinary election.
fn election(term: u64) -> VoteMessage {
    VoteMessage { vote: Vote::new(term, 2), last_log_id: None, is_transfer: false }
}

/// Returns node 2's request for a vote after the leader has chosen it as its successor.
fn transfer(term: u64) -> VoteMessage {
    VoteMessage { is_transfer: true, ..election(term) }
}

async fn grants(node: &Consensus, message: VoteMessage) -> bool {
    let response = node.serve(CallKind::Vote, wire::encode(&message)).await.unwrap();
    wire::decode::<VoteResponse<TypeConfig>>(&response).unwrap().vote_granted
}

#[tokio::test]
async fn only_a_transfer_to_a_later_term_overrides_the_lease() {
    let node = start_on(&MemoryDisk::new()).await;
    follow(&node, 4).await;

    assert!(!grants(&node, election(5)).await);
    assert!(!grants(&node, transfer(4)).await, "the leader of term 3 authorized this one");
    assert!(grants(&node, transfer(5)).await);
    node.shutdown().await;
}

#[tokio::test]
async fn an_abstaining_node_does_not_vote_but_follows_the_leader() {
    let node = start_on(&MemoryDisk::new()).await;
    node.abstain(5).await.unwrap();

    assert!(!grants(&node, election(4)).await);
    assert!(!grants(&node, election(5)).await);
    follow(&node, 5).await;
    node.shutdown().await;
}

#[tokio::test]
async fn a_restarted_follower_abstains_durably_despite_its_lease() {
    let disk = MemoryDisk::new();
    let node = start_on(&disk).await;
    follow(&node, 2).await;
    node.shutdown().await;

    let node = start_on(&disk).await;
    assert!(!grants(&node, election(5)).await, "the start renews the lease");
    node.abstain(5).await.unwrap();
    node.shutdown().await;

    // Use a transfer, so that a lease cannot be the reason for the rejection.
    let node = start_on(&disk).await;
    assert!(!grants(&node, transfer(5)).await);
    assert!(grants(&node, election(6)).await);
    node.shutdown().await;
}

#[tokio::test]
async fn abstaining_fails_unless_the_vote_is_granted() {
    let node = start_on(&MemoryDisk::new()).await;

    // A new leader gets a lease after `abstain` has asked whose lease it has to override.
    let mut abstaining = pin!(node.abstain(5));
    assert!((&mut abstaining).now_or_never().is_none());
    follow(&node, 2).await;
    assert!(matches!(abstaining.await, Err(Error::Refused(_))));

    node.abstain(5).await.unwrap();
    assert!(!grants(&node, transfer(5)).await);
    node.shutdown().await;
}
