//! Tests of a Raft node's startup and its first messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::entry::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use openraft::{RaftMetrics, ServerState};
use tokio_util::sync::CancellationToken;

use roost_core::batch;
use roost_core::types::{Error, Member, NodeId};
use roost_net::clock::Clock;

use super::{Store, create_entry, encode_append, entry, heartbeat, log_id, vote};
use crate::peer::{MemoryLinks, NodeIdentity, Peer, Secret};
use crate::raft::consensus::is_established_leader;
use crate::raft::typ::{Entry, TypeConfig, Vote};
use crate::raft::wire::{self, AppendResponse};
use crate::raft::{Consensus, Dial, EncodedBatch, Options};
use crate::storage::{MemoryDisk, MemoryDisks};

pub(super) async fn start(store: Store) -> Consensus {
    try_start(store).await.unwrap()
}

async fn try_start(store: Store) -> Result<Consensus, Error> {
    let dial = dialer(&MemoryLinks::default());
    Consensus::start(1, &Options::default(), Clock::system(), store.log, store.machine, dial).await
}

/// Starts node 1 without letting it campaign. No timer fires and no lease expires during a test.
pub(super) async fn start_passive(store: Store, links: &MemoryLinks) -> Consensus {
    let options = Options {
        heartbeat_ms: 600_000,
        election_ms_min: 1_200_000,
        election_ms_max: 2_400_000,
        ..Options::default()
    };
    let Store { log, machine, .. } = store;
    let starting =
        Consensus::start_passive(1, &options, Clock::system(), log, machine, dialer(links));
    starting.await.unwrap()
}

fn dialer(links: &MemoryLinks) -> Dial {
    let net = links.at("1:1");
    let stop = CancellationToken::new();
    Arc::new(move |node, addr| {
        Peer::new(Arc::new(net.clone()), identity(1), node, addr, None, &stop)
    })
}

pub(super) fn identity(node: NodeId) -> NodeIdentity {
    NodeIdentity::new(node, 7, Secret::new(b"a secret of tests"))
}

fn member() -> Member {
    Member { node: 1, peer_addr: "1:1".to_owned(), http_addr: "1:2".to_owned(), zk_addr: None }
}

#[tokio::test]
async fn a_restarted_node_reports_its_members_immediately() {
    let disk = MemoryDisk::new();
    let disks = MemoryDisks::new();
    let store = Store::in_memory(&disk, &disks);
    let wal = store.wal.clone();
    let first = start(store).await;
    assert!(first.status().members.is_empty());
    first.initialize(BTreeMap::from([(1, member())])).await.unwrap();
    first.shutdown().await;
    drop(wal);

    // On this single thread, Raft's core task has only run by now if `start` waited for it.
    let second = start(Store::in_memory(&disk, &disks)).await;
    assert_eq!(second.status().members.len(), 1);
    second.shutdown().await;
}

#[tokio::test]
async fn appends_are_processed_in_arrival_order() {
    let follower = start(Store::in_memory(&MemoryDisk::new(), &MemoryDisks::new())).await;
    let leader = Vote { committed: true, ..vote(1) };
    let message = |index: u64| {
        let rpc = AppendEntriesRequest::<TypeConfig> {
            vote: leader,
            prev_log_id: index.checked_sub(1).map(|prev| log_id(1, prev)),
            entries: vec![entry(1, index, 9)],
            leader_commit: None,
        };
        encode_append(rpc)
    };

    let responses: Vec<_> = (0..20).map(|index| follower.serve_append(&message(index))).collect();
    // The order of polling must not matter, so poll the last one first.
    for response in responses.into_iter().rev() {
        let response = response.await.unwrap();
        assert_eq!(wire::decode::<AppendResponse>(&response).unwrap(), AppendResponse::Success);
    }
    follower.shutdown().await;
}

#[tokio::test]
async fn a_follower_is_current_once_its_leader_has_committed_an_entry_itself() {
    let follower = start(Store::in_memory(&MemoryDisk::new(), &MemoryDisks::new())).await;
    let apply_and_get_age = async |entry: Entry| {
        let id = entry.log_id;
        let index = entry.log_id.index;
        let rpc = AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(2, 3),
            prev_log_id: index.checked_sub(1).map(|before| log_id(1, before)),
            entries: vec![entry],
            leader_commit: Some(id),
        };
        follower.serve_append(&wire::encode(&(Some(0_u64), rpc))).await.unwrap();
        follower.raft.wait(None).applied_index(Some(index), "the entry").await.unwrap();
        follower.age_ms()
    };

    assert_eq!(apply_and_get_age(create_entry(0, 1)).await, None, "others may have committed more");
    let own = Entry { log_id: log_id(2, 1), ..create_entry(1, 1) };
    assert!(apply_and_get_age(own).await.is_some());
    follower.shutdown().await;
}

#[test]
fn a_leader_is_current_once_it_has_applied_an_entry_of_its_term() {
    let mut metrics = RaftMetrics::<TypeConfig>::new_initial(1);
    (metrics.state, metrics.current_term) = (ServerState::Leader, 2);
    for (applied, is_current) in
        [(None, false), (Some(log_id(1, 9)), false), (Some(log_id(2, 10)), true)]
    {
        metrics.last_applied = applied;
        assert_eq!(is_established_leader(&metrics), is_current, "{applied:?}");
    }

    metrics.state = ServerState::Follower;
    assert!(!is_established_leader(&metrics));
}

/// Waits until Raft stops with a fatal error, and returns that error.
async fn wait_for_fatal_error(consensus: &Consensus) -> String {
    let polling = async {
        loop {
            if let Some(reason) = consensus.fatal_error() {
                return reason;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), polling).await.expect("polling stops in time")
}

/// Returns batches from a future version of roost: one in a newer batch format, and one with an
/// unknown op.
fn future_batches() -> [Bytes; 2] {
    let creation = create_entry(0, 1);
    let EntryPayload::Normal(EncodedBatch(known)) = creation.payload else { unreachable!() };
    let mut format = known.to_vec();
    format[0] += 1;

    let (time, txns) = batch::decode(&known).unwrap();
    let mut txn = txns[0].to_vec();
    // The op's discriminant follows the origin, the session and three empty fields.
    let offset = 24 + 8 + 1 + 8 + 1;
    assert_eq!(txn[offset..offset + 4], [0; 4], "the position of the op in a transaction");
    txn[offset..offset + 4].copy_from_slice(&[250; 4]);
    [format.into(), batch::encode(time, &[txns[0].clone(), txn.into()])]
}

#[tokio::test]
async fn an_entry_from_a_newer_version_stops_the_node_and_changes_nothing() {
    for unknown in future_batches() {
        let disk = MemoryDisk::new();
        let disks = MemoryDisks::new();
        let store = Store::in_memory(&disk, &disks);
        let seen = store.sink.clone();
        let consensus = start(store).await;
        consensus.initialize(BTreeMap::from([(1, member())])).await.unwrap();
        let mut leadership = consensus.leadership();
        leadership.wait_for(|now| now.leader == Some(1)).await.unwrap();

        let before = seen.tree.lock().digest();
        let result = consensus.propose(unknown).await.await;
        assert_eq!(result, Err(Error::Stopping));
        let expected = "written by a newer version of roost: upgrade this node";
        let reason = consensus.fatal_error().expect("consensus has stopped");
        assert!(reason.contains(expected), "{reason}");
        assert_eq!(seen.tree.lock().digest(), before);
        consensus.shutdown().await;

        // A restart does not help either, until the node is upgraded.
        let reason = match try_start(Store::in_memory(&disk, &disks)).await {
            Err(error) => error.to_string(),
            Ok(restarted) => wait_for_fatal_error(&restarted).await,
        };
        assert!(reason.contains(expected), "{reason}");
    }
}

#[tokio::test]
async fn a_restarted_sole_voter_waits_for_permission_to_campaign() {
    let disk = MemoryDisk::new();
    let disks = MemoryDisks::new();
    let first = start(Store::in_memory(&disk, &disks)).await;
    first.initialize(BTreeMap::from([(1, member())])).await.unwrap();
    first.wait_until_established_leader().await;
    first.shutdown().await;

    // A tick starts an election if one is due.
    let second = start_passive(Store::in_memory(&disk, &disks), &MemoryLinks::default()).await;
    second.raft.trigger().tick().await.unwrap();
    let term = second.raft.with_raft_state(|state| state.vote_ref().leader_id.term);
    assert_eq!(term.await.unwrap(), first.term());

    second.set_may_campaign(true);
    second.wait_until_established_leader().await;
    second.shutdown().await;
}

#[tokio::test]
async fn a_node_that_may_not_campaign_does_not_even_if_the_leader_is_down() {
    let consensus = start(Store::in_memory(&MemoryDisk::new(), &MemoryDisks::new())).await;
    consensus.initialize(BTreeMap::from([(1, member())])).await.unwrap();
    let mut leadership = consensus.leadership();
    leadership.wait_for(|now| now.leader == Some(1)).await.unwrap();
    consensus.set_may_campaign(false);

    // Another node becomes the leader and then goes silent.
    consensus.serve_append(&encode_append(heartbeat(9, 2))).await.unwrap();
    leadership.wait_for(|now| now.leader == Some(2)).await.unwrap();

    consensus.campaign(0).await;
    assert_eq!(consensus.current_leadership().term, 9);

    consensus.set_may_campaign(true);
    leadership.wait_for(|now| now.leader == Some(1)).await.unwrap();
    consensus.shutdown().await;
}
