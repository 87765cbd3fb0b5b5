//! Holds a node in the middle of joining a cluster.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use futures::stream;

use roost_cluster::node::{Consistency, Node};
use roost_cluster::peer::MemoryLinks;
use roost_core::types::{Member, NodeId, Zxid};
use roost_net::testing::PollDeadline;

/// A cluster of one node, and a second node that can join it.
pub(crate) struct Join {
    pub(crate) leader: Node,
    pub(crate) joining: Node,
    links: MemoryLinks,
}

impl Join {
    /// Starts both nodes. The second one does not belong to the cluster yet.
    pub(crate) async fn prepare() -> Join {
        let links = MemoryLinks::default();
        let leader = Box::pin(Node::lone_at(&links, 1)).await;
        let joining = Box::pin(Node::lone_at(&links, 2)).await;
        leader.cluster().init(vec![member(1)]).await.unwrap();
        leader.read(Consistency::Linearizable, Zxid(0)).await.unwrap();
        Join { leader, joining, links }
    }

    /// Begins the join, and stops all traffic before the new node has received any state.
    pub(crate) async fn stall(&self) {
        let leader = self.leader.clone();
        tokio::spawn(async move { leader.cluster().add_learner(member(2)).await });

        let deadline = PollDeadline::start();
        while self.joining.cluster_id().is_none() {
            deadline.check();
            tokio::task::yield_now().await;
        }
        self.set_delay(Duration::from_secs(3_600));
    }

    /// Lets the new node catch up.
    pub(crate) fn resume(&self) {
        self.set_delay(Duration::ZERO);
    }

    /// Lets the second node join, and waits until it has the cluster's state.
    pub(crate) fn complete(&self) -> impl Future<Output = ()> + use<> {
        let (leader, joining) = (self.leader.clone(), self.joining.clone());
        async move {
            leader.cluster().add_learner(member(2)).await.unwrap();
            joining.read(Consistency::Linearizable, Zxid(0)).await.unwrap();
        }
    }

    /// Returns a request body that only arrives once the second node has joined. The join begins
    /// when that node starts to read the body.
    pub(crate) fn body_after_join(&self, text: String) -> Body {
        let joined = self.complete();
        Body::from_stream(stream::once(async move {
            joined.await;
            Ok::<_, Infallible>(text)
        }))
    }

    /// Sets the latency between the two nodes.
    pub(crate) fn set_delay(&self, delay: Duration) {
        self.links.set_delay("1:1", "2:1", delay);
        self.links.set_delay("2:1", "1:1", delay);
    }
}

fn member(node: NodeId) -> Member {
    Member { node, peer_addr: format!("{node}:1"), http_addr: format!("{node}:2"), zk_addr: None }
}
