//! Tests a leader that restarts within its own term (openraft #1511).
//!
//! A write's commit is only persisted together with the next write. After a power failure, the
//! commit index on a leader's disk can therefore be lower than the index of writes that it has
//! acknowledged. If the node resumed leadership, its read index would be the greater of that commit
//! index and the first entry of its term. A quorum of heartbeats would confirm its leadership, and
//! it would serve stale state until a follower acknowledged the first append.
//!
//! That window usually lasts about one heartbeat. But appends use their own connection, and this
//! test stalls it for a large append: `ThrottledNet` passes a limited number of bytes per
//! connection, which is enough for heartbeats.
//!
//! A restarted leader therefore has to win a new term, in which it serves no reads until an entry
//! of that term is committed.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use roost::node::Consistency;
use roost::peer::{Acceptor, Net};
use roost::raft;
use roost::tls::Duplex;
use roost::types::Zxid;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::harness::{Cluster, Setup, in_time};
use crate::ops::{create, must_succeed, request, set};

/// The bytes that a throttled connection lets through: enough for a handshake and many heartbeats.
const BYTES_MAX: usize = 48 << 10;

/// A network whose connections stall after [`BYTES_MAX`] bytes, unless `is_wide` is set.
struct ThrottledNet {
    net: Arc<dyn Net>,
    is_wide: &'static AtomicBool,
}

impl Net for ThrottledNet {
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let connecting = self.net.connect(addr);
        let is_wide = self.is_wide;
        async move {
            let stream = connecting.await?;
            Ok(Box::new(ThrottledStream { stream, is_wide, passed: 0 }) as Box<dyn Duplex>)
        }
        .boxed()
    }

    fn listen(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        self.net.listen(addr)
    }
}

struct ThrottledStream {
    stream: Box<dyn Duplex>,
    is_wide: &'static AtomicBool,
    passed: usize,
}

impl AsyncRead for ThrottledStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for ThrottledStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if !self.is_wide.load(Ordering::SeqCst) && self.passed + bytes.len() > BYTES_MAX {
            // No waker is registered, so the connection hangs until the node gives up on it.
            return Poll::Pending;
        }

        let passed = Pin::new(&mut self.stream).poll_write(context, bytes);
        if let Poll::Ready(Ok(bytes)) = passed {
            self.passed += bytes;
        }
        passed
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Restarts a leader behind throttled connections, after a power failure that lost its latest
/// commit index. Returns what a linearizable read through it sees: `old` or `new`.
async fn read_after_restart(
    restore_leader: bool,
    is_wide: &'static AtomicBool,
    wrap: fn(Arc<dyn Net>) -> Arc<dyn Net>,
) -> String {
    is_wide.store(true, Ordering::SeqCst);

    // Followers replace a leader whose port refuses connections as soon as one heartbeat is missed.
    // To campaign first, the leader has to be back before then.
    let (heartbeat_ms, election_ms_min) =
        if restore_leader { (3_000, 9_000) } else { (100, 3_000) };
    let raft = raft::Options {
        heartbeat_ms,
        election_ms_min,
        election_ms_max: election_ms_min + 1_000,
        restore_leader,
        ..Setup::default().raft
    };

    let setup = Setup { seed: 51, raft, wrap: Some(wrap), ..Setup::default() };
    let cluster = Cluster::start(3, setup).await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader);

    must_succeed(&node, request(create("/register", b"old"))).await;
    must_succeed(&node, request(create("/large", b""))).await;
    must_succeed(&node, request(set("/large", &vec![7; 200_000], None))).await;
    must_succeed(&node, request(set("/register", b"old", None))).await;
    cluster.settled().await;

    // Make the followers respond after the leader's own disk, so that the commit index is only
    // persisted by a later write.
    for follower in cluster.others(leader) {
        cluster.delay(leader, follower, Duration::from_millis(10));
    }
    let mut new = vec![b' '; 100_000];
    new[..3].copy_from_slice(b"new");
    must_succeed(&node, request(set("/register", &new, None))).await;

    is_wide.store(false, Ordering::SeqCst);
    let old_term = node.leadership().term;
    cluster.crash(leader, 0).await;
    let node = cluster.boot(leader).await;

    // A node that campaigns immediately can win, and commit the write again, while it starts.
    let has_campaigned = restore_leader && node.leadership().term > old_term;
    let recovered = node.local().get("/register").map(|znode| znode.data().unwrap().to_vec());
    assert!(
        has_campaigned || recovered.as_deref() == Some(b"old"),
        "the commit index survived the power failure"
    );

    let mut reading =
        tokio::spawn(async move { node.read(Consistency::Linearizable, Zxid(0)).await });
    let early = tokio::time::timeout(Duration::from_secs(1), &mut reading).await;
    is_wide.store(true, Ordering::SeqCst);
    let view = match early {
        Ok(view) => view,
        Err(_) => in_time("the read", reading).await,
    };
    let data = view.unwrap().unwrap().tree.get("/register").unwrap().data().unwrap().to_vec();
    String::from_utf8(data[..3].to_vec()).unwrap()
}

static WITH: AtomicBool = AtomicBool::new(true);
static WITHOUT: AtomicBool = AtomicBool::new(true);

#[tokio::test(start_paused = true)]
async fn leader_that_campaigns_right_after_a_power_failure_serves_current_linearizable_reads() {
    let read =
        read_after_restart(true, &WITH, |net| Arc::new(ThrottledNet { net, is_wide: &WITH }));
    assert_eq!(read.await, "new");
}

#[tokio::test(start_paused = true)]
async fn leader_that_restarts_after_a_power_failure_serves_current_linearizable_reads() {
    let read = read_after_restart(false, &WITHOUT, |net| {
        Arc::new(ThrottledNet { net, is_wide: &WITHOUT })
    });
    assert_eq!(read.await, "new");
}
