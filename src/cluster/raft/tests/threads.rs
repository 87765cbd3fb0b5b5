//! Tests that slow applies do not block other tasks on the same thread.

use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use futures::stream;
use openraft::storage::RaftStateMachine;
use parking_lot::Mutex;

use roost_core::tree::Tree;
use roost_core::types::{CreateMode, Op, Outcome, SessionId, Txn, ZnodePath};

use super::{ApplySink, StateMachine, Store, batch_entry};
use crate::storage::{MemoryDisk, MemoryDisks};

/// A sink that, when a session closes, spawns a task and blocks until that task has run.
#[derive(Default)]
struct BlockingSink {
    session: Mutex<SessionId>,
    /// Whether the spawned task ran.
    has_run: Mutex<bool>,
    /// How long the sink expects each entry to take.
    expected_duration: Duration,
}

impl ApplySink for BlockingSink {
    fn expected_duration(&self) -> Duration {
        self.expected_duration
    }

    fn applied(&self, _: u64, _: u64, tree: &Tree, txns: Vec<(Txn, Outcome)>) {
        if let Some((session, _)) = tree.sessions().next() {
            *self.session.lock() = session;
        }

        if txns.iter().any(|(txn, _)| matches!(txn.op, Op::CloseSession { .. })) {
            let (sender, receiver) = mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            *self.has_run.lock() = receiver.recv_timeout(Duration::from_secs(60)).is_ok();
        }
    }

    fn restored(&self, _: Option<u64>, _: &Tree) {}
}

/// Creates a session with `znodes` ephemeral znodes and closes it. Returns whether other tasks ran
/// during that last entry.
async fn do_other_tasks_run(sink: BlockingSink, znodes: usize) -> bool {
    let store = Store::in_memory(&MemoryDisk::new(), &MemoryDisks::new());
    let sink = Arc::new(sink);
    let mut machine = StateMachine::new(store.snapshots.clone(), sink.clone(), Tree::new());

    let task = tokio::spawn(async move {
        let open = Op::OpenSession { timeout_ms: 9_000, password: [7; 16], owner: None };
        let opened = batch_entry(1, &[Txn::new(SessionId::NONE, Vec::new(), open)]);
        machine.apply(stream::iter([Ok((opened, None))])).await.unwrap();

        let session = *sink.session.lock();
        let creation = |n| {
            let parent = ZnodePath::root();
            let name = format!("z{n}");
            let mode = CreateMode::Ephemeral;
            let create = Op::Create { parent, name, data: None, acl: Vec::new(), mode };
            Txn::new(session, Vec::new(), create)
        };
        let creations: Vec<_> = (0..znodes).map(creation).collect();

        let close = Op::CloseSession { session, unless_moved_from: None };
        let close = Txn::new(session, Vec::new(), close);
        let entries = [batch_entry(2, &creations), batch_entry(3, &[close])];
        machine.apply(stream::iter(entries.map(|entry| Ok((entry, None))))).await.unwrap();
        *sink.has_run.lock()
    });

    task.await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn heartbeats_continue_while_a_session_with_many_znodes_ends() {
    assert!(do_other_tasks_run(BlockingSink::default(), 2_000).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn heartbeats_continue_while_a_slow_node_applies_an_ordinary_entry() {
    let sink = BlockingSink { expected_duration: Duration::from_secs(1), ..Default::default() };
    assert!(do_other_tasks_run(sink, 1).await);
}
