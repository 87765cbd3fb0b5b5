//! Tests that a full queue rejects new writes without losing those that it has accepted.

use std::collections::BTreeMap;

use roost::limits::OUTBOX_TXNS_MAX;
use roost::node::Node;
use roost::types::{Error, Op};

use crate::harness::{Cluster, Setup, in_time, until};
use crate::ops::{Pipeline, create, must_succeed, request, set, stat_of};

fn increment(node: &Node, version: usize) -> Op {
    set(&format!("/counter-{}", node.id()), b"", Some(version as i32))
}

/// Submits writes until the node's outbox is full. Each write only succeeds if all earlier ones
/// were applied exactly once.
fn fill(node: &Node) -> Pipeline<usize> {
    let mut pipeline = Pipeline::new(node.clone());
    for version in 0..=OUTBOX_TXNS_MAX {
        match pipeline.submit(version, request(increment(node, version))) {
            Ok(()) => {}
            Err(Error::Busy { retry_after_ms, .. }) => {
                assert_eq!(version, OUTBOX_TXNS_MAX, "node {} is full too early", node.id());
                assert!(retry_after_ms > 0);
                return pipeline;
            }
            Err(err) => panic!("node {}, {version}: {err}", node.id()),
        }
    }
    panic!("node {} accepts more than {OUTBOX_TXNS_MAX} writes", node.id());
}

#[tokio::test(start_paused = true)]
async fn without_quorum_every_queue_fills_up_then_rejects_and_loses_nothing() {
    let cluster = Cluster::start(3, Setup { seed: 91, ..Setup::default() }).await;
    for id in 1..=3 {
        must_succeed(&cluster.node(1), request(create(&format!("/counter-{id}"), b""))).await;
    }
    cluster.settled().await;

    for id in 1..=3 {
        cluster.isolate(id);
    }
    let mut pipelines = BTreeMap::new();
    for id in 1..=3 {
        pipelines.insert(id, fill(&cluster.node(id)));
    }

    for id in 1..=3 {
        cluster.rejoin(id);
    }
    for (id, mut pipeline) in pipelines {
        while let Some((version, outcome)) = in_time("a response", pipeline.next()).await {
            let response = outcome.unwrap_or_else(|err| panic!("node {id}, {version}: {err}"));
            let reply = response
                .result
                .unwrap_or_else(|failure| panic!("node {id}, {version}: {failure:?}"));
            assert_eq!(stat_of(&reply).version, version as i32 + 1, "node {id}");
        }

        let node = cluster.node(id);
        let counter = format!("/counter-{id}");
        let version = || node.local().get(&counter).map(|znode| znode.stat().version);
        let final_version = Some(OUTBOX_TXNS_MAX as i32);
        until("each write is applied once", || (version() == final_version).then_some(())).await;
        must_succeed(&node, request(increment(&node, OUTBOX_TXNS_MAX))).await;
    }
    cluster.settled().await;
}
