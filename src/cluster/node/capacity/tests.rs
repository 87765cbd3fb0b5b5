use futures::future::join_all;

use roost_core::tree::WritePriority;
use roost_core::types::{AclId, CreateMode, Data, Error, Op, SessionId, Txn};

use super::disk::{DiskCondition, DiskMonitor};
use super::space::StateLimit;
use super::voters::{CapacityReport, LimitSource, VoterReports};
use crate::node::Node;
use crate::node::testing::{create, path};
use crate::storage::DiskUsage;

const MIB: u64 = 1 << 20;

fn disk(size_mib: u64, free_mib: u64) -> DiskUsage {
    let (size_bytes, free_bytes) = (size_mib * MIB, free_mib * MIB);
    DiskUsage { size_bytes, free_bytes, log_files: 4, ..DiskUsage::default() }
}

fn report(memory_mib: u64, size_mib: u64, free_mib: u64) -> CapacityReport {
    CapacityReport::new(None, Some(memory_mib * MIB), Some(disk(size_mib, free_mib)), free_mib == 0)
}

fn request(op: Op) -> Txn {
    Txn::new(SessionId::NONE, Vec::new(), op)
}

#[test]
fn the_smallest_voter_sets_the_limit_until_it_is_removed() {
    let mut reports = VoterReports::default();
    let mut limit = StateLimit::NONE;
    let large = Some(report(8_192, 100_000, 90_000));
    let small_disk = Some(report(8_192, 5_048, 5_000));

    for third in [Some(report(1_024, 100_000, 90_000)), None] {
        reports.update(&[(1, large), (2, small_disk), (3, third)], &mut limit);
        assert_eq!(
            (limit.bytes_max / MIB, limit.source, limit.node),
            (176, LimitSource::Memory, 3)
        );
    }

    reports.update(&[(1, large), (2, small_disk)], &mut limit);
    assert_eq!(
        (limit.bytes_max / MIB, limit.source, limit.node),
        (1_000, LimitSource::DiskSize, 2)
    );
}

#[test]
fn a_full_disk_only_counts_if_the_quorum_needs_its_node() {
    let mut reports = VoterReports::default();
    let mut limit = StateLimit::NONE;
    let [healthy, full] = [90_000, 0].map(|free_mib| Some(report(1_024, 100_000, free_mib)));

    reports.update(&[(1, full), (2, healthy), (3, healthy)], &mut limit);
    assert_eq!((limit.source, limit.full_disk), (LimitSource::Memory, None));

    reports.update(&[(1, full), (2, healthy), (3, None)], &mut limit);
    assert_eq!((limit.source, limit.full_disk), (LimitSource::FreeDiskSpace, Some(1)));
    assert!(limit.claim(0, 0, || WritePriority::Data).is_err(), "an overwrite takes log space");
    assert!(limit.claim(0, 512, || WritePriority::Session).is_ok());
}

#[test]
fn each_priority_has_a_reserve_even_if_the_state_started_over_the_limit() {
    use WritePriority::{Data, Lock, Registration, Session, System};

    for baseline_mib in [100, 300] {
        let baseline_bytes = baseline_mib * MIB;
        let limit = StateLimit { bytes_max: 100 * MIB, baseline_bytes, ..StateLimit::NONE };

        for (excess_mib, expected) in [
            (0, Some(Lock)),
            (5, Some(Registration)),
            (15, Some(Session)),
            (17, Some(System)),
            (20, None),
        ] {
            let used = baseline_bytes + excess_mib * MIB;
            let mut priorities = [Data, Lock, Registration, Session, System].into_iter();
            let lowest = priorities.find(|priority| limit.claim(used, 1, || *priority).is_ok());
            assert_eq!(lowest, expected, "{baseline_mib} + {excess_mib} MiB");
        }
    }
}

#[test]
fn a_restart_does_not_renew_the_reserve_for_registrations() {
    let restarted = StateLimit { bytes_max: 100 * MIB, ..StateLimit::NONE };
    for (used_mib, has_space) in [(110, true), (115, false), (118, false), (300, true)] {
        let claim = |priority| restarted.claim(used_mib * MIB, 512, || priority).is_ok();
        assert_eq!(claim(WritePriority::Registration), has_space, "{used_mib} MiB");
        assert!(claim(WritePriority::Session), "{used_mib} MiB");
    }
}

#[test]
fn the_log_is_compacted_early_and_then_waits_for_space() {
    let monitor = DiskMonitor::default();
    let record = |free_mib, has_snapshot_failed, now_ms| {
        let usage = disk(256, free_mib);
        let condition = DiskCondition { usage, snapshot_bytes: 40 * MIB, has_snapshot_failed };
        monitor.record(Some(condition), now_ms);
        let appended_mib = (0..100).take_while(|_| monitor.try_append(1 << 20)).count();
        (monitor.shortage().is_some(), appended_mib, condition.is_full())
    };

    assert_eq!(record(174, false, 0), (false, 50, false));
    assert_eq!(record(94, false, 100), (true, 10, false));
    assert_eq!(record(74, false, 200), (true, 0, false));
    assert!(monitor.try_append(100), "heartbeats never wait");
    assert_eq!(record(74, false, 2_100), (true, 1, false), "no pause lasts forever");
    assert_eq!(record(30, true, 2_200), (true, 1, true), "deletions must get through");
}

#[test]
fn the_log_waits_while_a_snapshot_for_a_follower_takes_the_space_of_the_next_one() {
    let usage = DiskUsage { old_snapshot_bytes: 40 * MIB, ..disk(256, 40) };
    for has_snapshot_failed in [false, true] {
        let condition = DiskCondition { usage, snapshot_bytes: 40 * MIB, has_snapshot_failed };
        assert_eq!((condition.allowance_bytes(), condition.is_full()), (0, false));
    }
}

#[test]
fn the_log_waits_while_a_snapshot_takes_the_last_space() {
    for (log_files, has_snapshot_failed) in [(1, false), (1, true), (3, true)] {
        let usage = DiskUsage { log_files, next_snapshot_bytes: 20 * MIB, ..disk(96, 12) };
        let condition = DiskCondition { usage, snapshot_bytes: 20 * MIB, has_snapshot_failed };
        assert_eq!(condition.allowance_bytes(), 0, "{condition:?}");
    }
}

#[tokio::test]
async fn a_full_node_rejects_growth_before_it_reaches_the_log() {
    let node = Node::in_memory().await;
    let set =
        |data: &[u8]| Op::SetData { path: path("/a"), data: Some(Data::new(data)), version: None };
    node.submit_ok(SessionId::NONE, create("/a", &"x".repeat(10_000))).await;
    node.set_state_bytes_max(node.local().state_bytes());

    let zxid = node.local().zxid();
    for op in [create("/b", ""), set(&[0; 10_001])] {
        let err = node.submit(request(op)).await.unwrap_err();
        assert!(matches!(err, Error::NoSpace(_)), "{err}");
    }
    assert_eq!((node.is_full(), node.local().zxid()), (true, zxid));

    let delete = Op::Delete { path: path("/a"), version: None };
    for op in [set(&[0; 10_000]), create("/services", ""), delete, create("/b", "")] {
        node.submit_ok(SessionId::NONE, op).await;
    }
    assert!(!node.is_full());
    node.stop().await;
}

#[tokio::test]
async fn concurrent_writes_cannot_overshoot_the_limit() {
    let node = Node::in_memory().await;
    node.set_state_bytes_max(MIB);

    let data = "x".repeat(100_000);
    let writes = (0..50).map(|number| node.submit(request(create(&format!("/{number}"), &data))));
    let accepted = join_all(writes).await.iter().filter(|outcome| outcome.is_ok()).count();
    assert_eq!(accepted, 10);
    node.stop().await;
}

#[tokio::test]
async fn data_that_other_nodes_have_accepted_leaves_the_reserves_intact() {
    let node = Node::in_memory().await;
    node.set_state_bytes_max(MIB);
    for name in ["/a", "/b", "/c", "/d"] {
        node.submit_before_next_write(SessionId::NONE, create(name, &"x".repeat(1_000_000)));
    }
    node.submit_ok(SessionId::NONE, Op::NOOP).await;

    assert!(node.submit(request(create("/e", ""))).await.is_err());
    node.submit_ok(SessionId::NONE, create("/services", "")).await;
    node.stop().await;
}

#[tokio::test]
async fn registrations_that_other_nodes_have_accepted_leave_space_for_sessions() {
    let node = Node::in_memory().await;
    node.set_state_bytes_max(MIB);
    node.submit_ok(SessionId::NONE, create("/services", "")).await;
    for number in 0..60 {
        let op = create(&format!("/services/{number}"), &"x".repeat(60_000));
        node.submit_before_next_write(SessionId::NONE, op);
    }
    node.submit_ok(SessionId::NONE, Op::NOOP).await;

    assert!(node.submit(request(create("/services/more", ""))).await.is_err());
    let open = Op::OpenSession { timeout_ms: 60_000, password: [1; 16], owner: None };
    node.submit_ok(SessionId::NONE, open).await;
    node.stop().await;
}

#[tokio::test]
async fn a_full_node_answers_the_retry_of_an_applied_write() {
    let node = Node::in_memory().await;
    let op = node.local().create_op(&path("/job-"), None, CreateMode::PersistentSequential);
    let keyed = Txn { idempotency_key: Some("once".to_owned()), ..request(op) };

    let first = node.submit(keyed.clone()).await.unwrap();
    node.set_state_bytes_max(node.local().state_bytes());
    assert_eq!(node.submit(keyed).await.unwrap(), first);
    node.stop().await;
}

#[tokio::test]
async fn clients_that_use_up_the_reserves_leave_room_for_the_others() {
    let node = Node::in_memory().await;
    for folder in ["/services", "/locks", "/zookeeper/quota/team"] {
        let ops = node.local().put_ops(&path(folder), Data::new(b""));
        node.submit_ok(SessionId::NONE, Op::Multi(ops)).await;
    }
    node.submit_ok(SessionId::NONE, create("/data", &"x".repeat(1_000_000))).await;
    node.set_state_bytes_max(node.local().state_bytes());

    let is_accepted = async |address: &str, op: Op| {
        let request = Txn::new(SessionId::NONE, vec![AclId::new("ip", address)], op);
        match node.submit(request).await {
            Ok(response) => response.result.is_ok(),
            Err(Error::NoSpace(_)) => false,
            Err(err) => panic!("{err}"),
        }
    };
    let lease = || Op::Grant { lease: SessionId::NONE, timeout_ms: 600_000, password: [0; 16] };
    let numbered = |prefix: &str, bytes: usize| {
        let data = Some(Data::new(&vec![b'x'; bytes]));
        node.local().create_op(&path(prefix), data, CreateMode::PersistentSequential)
    };

    // One client fills the last reserve with records, as it can with tokens.
    for bytes in [50_000, 0] {
        while is_accepted("10.0.0.1", numbered("/zookeeper/quota/team/n", bytes)).await {}
    }
    let lock = node.local().create_op(&path("/locks/a"), None, CreateMode::Container);
    assert!(is_accepted("10.0.0.7", lock).await);

    // A second one leaks leases.
    while is_accepted("10.0.0.2", lease()).await {}

    for op in [lease(), numbered("/services/n", 100), numbered("/zookeeper/quota/n", 100)] {
        assert!(!is_accepted("10.0.0.1", op.clone()).await, "{op:?}");
        assert!(is_accepted("10.0.0.7", op.clone()).await, "{op:?}");
    }
    assert!(!is_accepted("10.0.0.7", create("/more-data", "")).await);
    node.stop().await;
}
