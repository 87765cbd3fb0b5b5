//! Tests of connections between two nodes, including their failure modes.

mod calls;
mod faults;
mod handshakes;
mod hostile;
mod streams;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use roost_core::types::NodeId;
use roost_net::tls::Duplex;

use super::*;

/// A timeout that is only reached if something hangs.
const LONG: Duration = Duration::from_secs(60);
const CLUSTER: u128 = 7;

fn secret() -> Secret {
    Secret::new(b"correct horse battery staple")
}

fn identity(node: NodeId) -> NodeIdentity {
    NodeIdentity::new(node, CLUSTER, secret())
}

/// Admits only nodes of the test cluster. The error has a line break, to test that it is removed.
fn admit_members(hello: &Hello) -> Result<(), String> {
    match hello.cluster {
        CLUSTER => Ok(()),
        other => Err(format!("cluster {other} is\nnot this one")),
    }
}

/// A handler whose behaviour depends on the kind of call or stream.
struct Fixture {
    /// Each `Append` call waits for one permit.
    gate: Arc<Semaphore>,
    /// Gains a permit whenever an `Append` call starts.
    started: Arc<Semaphore>,
    /// Counts `Lost` calls. Each one responds with the number of calls before it.
    call_count: AtomicU32,
    admits: Admits,
}

type Admits = Box<dyn Fn(&Hello) -> Result<(), String> + Send + Sync>;

impl Fixture {
    fn new(
        gate: Arc<Semaphore>,
        begun: Arc<Semaphore>,
        admits: impl Fn(&Hello) -> Result<(), String> + Send + Sync + 'static,
    ) -> Fixture {
        Fixture { gate, started: begun, call_count: AtomicU32::new(0), admits: Box::new(admits) }
    }
}

impl Handler for Fixture {
    fn admit(&self, caller: &Hello) -> Result<(), String> {
        (self.admits)(caller)
    }

    fn call(
        &self,
        caller: &Hello,
        kind: CallKind,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        let gate = self.gate.clone();
        let begun = self.started.clone();
        let from = caller.from;
        if kind == CallKind::Lost {
            let number = self.call_count.fetch_add(1, Ordering::Relaxed);
            return std::future::ready(Ok(Bytes::from(number.to_string()))).boxed();
        }

        async move {
            match kind {
                CallKind::Status => Ok(Bytes::from(format!("hello {from}"))),
                CallKind::Join => Err("the cluster is full".to_owned()),
                CallKind::Append => {
                    begun.add_permits(1);
                    gate.acquire().await.expect("the gate is never closed").forget();
                    Ok(payload)
                }
                CallKind::Snapshot => Ok(Bytes::from(vec![0; 17 << 20])),
                _ => Ok(payload),
            }
        }
        .boxed()
    }

    fn stream(
        &self,
        _: &Hello,
        kind: CallKind,
        sender: StreamSender,
        mut receiver: StreamReceiver,
    ) -> BoxFuture<'static, ()> {
        async move {
            let mut bytes = 0;
            while let Some(Ok(item)) = receiver.next().await {
                bytes += item.len();
                match kind {
                    // Sending fails in tests that hang up.
                    CallKind::Submit => sender.send(item).await.unwrap_or_default(),
                    CallKind::Touch => return,
                    _ => {}
                }
            }

            // Report the total size. Sending fails in tests that cut the connection.
            sender.send(Bytes::from(bytes.to_string())).await.ok();
        }
        .boxed()
    }
}

/// A node that serves [`Fixture`].
struct Node {
    addr: String,
    gate: Arc<Semaphore>,
    started: Arc<Semaphore>,
    shutdown: CancellationToken,
    serving: JoinHandle<()>,
}

impl Node {
    async fn start(net: &dyn Net, addr: &str, id: NodeId) -> Node {
        Node::start_with_admission(net, addr, identity(id), admit_members).await
    }

    async fn start_with_admission(
        net: &dyn Net,
        addr: &str,
        identity: NodeIdentity,
        admits: impl Fn(&Hello) -> Result<(), String> + Send + Sync + 'static,
    ) -> Node {
        let acceptor = net.listen(addr).await.unwrap();
        let addr = acceptor.addr();
        let shutdown = CancellationToken::new();

        let gate = Arc::new(Semaphore::new(0));
        let begun = Arc::new(Semaphore::new(0));
        let fixture = Fixture::new(gate.clone(), begun.clone(), admits);
        let serving = serve(acceptor, identity, Arc::new(fixture), shutdown.clone());
        Node { addr, gate, started: begun, shutdown, serving: tokio::spawn(serving) }
    }

    async fn tcp() -> Node {
        Node::start(&TcpNet::default(), "127.0.0.1:0", 2).await
    }

    /// Returns node 1's handle to this node, which it expects to be node 2.
    fn peer(&self) -> Peer {
        self.peer_as(identity(1), 2)
    }

    fn peer_as(&self, identity: NodeIdentity, to: NodeId) -> Peer {
        Peer::new(
            Arc::new(TcpNet::default()),
            identity,
            to,
            &self.addr,
            None,
            &CancellationToken::new(),
        )
    }

    async fn stop(self) {
        self.shutdown.cancel();
        self.serving.await.unwrap();
    }
}

async fn echo(peer: &Peer, payload: &[u8]) -> Result<Bytes, PeerError> {
    peer.call(CallKind::Vote, Bytes::copy_from_slice(payload), LONG).await
}
