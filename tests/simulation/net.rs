//! The simulated network between nodes.
//!
//! As with TCP, data arrives in order after a delay. A lost packet is retransmitted and merely
//! arrives late. A connection can break or hang, but it never drops data in the middle of the
//! stream.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use roost::peer::{Acceptor, Net};
use roost::tls::Duplex;
use roost::types::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

/// The maximum number of unread bytes in one direction of a connection. Beyond this, the writer
/// blocks.
const PIPE_BYTES_MAX: usize = 64 << 10;
/// That limit for the connections of a distant node. TCP widens its window with the round trip, so
/// distance alone does not make a link narrow.
const DISTANT_PIPE_BYTES_MAX: usize = 8 * PIPE_BYTES_MAX;
/// A connection with this many unread bytes is carrying a transfer.
const TRANSFER_BYTES_MIN: usize = 16 << 10;
/// The maximum number of connections waiting to be accepted.
const BACKLOG_MAX: usize = 64;
/// The largest write that gets through a link that drops large packets.
const NARROW_BYTES_MAX: usize = 1_400;
/// A faulty network card damages one in this many messages.
const DAMAGED_ONE_IN: u32 = 20;
/// How long a connection attempt over a cut link hangs before it times out.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The whole network. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Links {
    state: Arc<Mutex<State>>,
}

struct State {
    now_us: u64,
    random: StdRng,
    listeners: BTreeMap<NodeId, mpsc::Sender<(Stream, String)>>,
    /// The links `(from, to)` on which nothing is delivered.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// The pairs `(from, to)` where `to` refuses new connections from `from`.
    refused: BTreeSet<(NodeId, NodeId)>,
    /// The pairs `(from, to)` where new connections from `from` to `to` hang.
    blocked: BTreeSet<(NodeId, NodeId)>,
    /// The links `(from, to)` that drop large packets.
    narrow: BTreeSet<(NodeId, NodeId)>,
    /// The nodes that sometimes flip a bit in what they send.
    damaging: BTreeSet<NodeId>,
    /// The extra delay of each link `(from, to)`, in µs.
    slow: BTreeMap<(NodeId, NodeId), u64>,
    /// The node that is far from all others.
    distant: Option<NodeId>,
    /// The links `(from, to)` whose bandwidth is limited.
    bottlenecks: BTreeMap<(NodeId, NodeId), Bottleneck>,
    /// How long it takes to open a connection, before the nodes' own handshake.
    connect_time: Duration,
    /// One in this many messages is lost and retransmitted. Zero means no loss.
    loss: u32,
    pipes: Vec<Weak<Mutex<Pipe>>>,
}

/// The queue that all connections over a slow link share.
struct Bottleneck {
    bytes_per_s: u64,
    /// When the last queued byte will have been sent.
    busy_until_us: u64,
}

/// One direction of a connection.
struct Pipe {
    from: NodeId,
    to: NodeId,
    /// The node that opened the connection.
    opener: NodeId,
    /// The chunks in flight, each with its arrival time. An empty chunk marks the end of the
    /// stream.
    in_flight: VecDeque<(u64, Bytes)>,
    arrived: VecDeque<Bytes>,

    /// The number of bytes written but not yet read.
    bytes: usize,

    /// The arrival time of the latest chunk. Later chunks must not overtake it.
    last_arrival_us: u64,

    /// Whether the writer has closed the stream.
    ended: bool,
    broken: bool,
    /// Whether either end has lost power, or a firewall drops the connection's packets. If so,
    /// nothing is delivered, not even the end of the stream.
    silent: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn new(from: NodeId, to: NodeId, opener: NodeId) -> Arc<Mutex<Pipe>> {
        Arc::new(Mutex::new(Pipe {
            from,
            to,
            opener,
            in_flight: VecDeque::new(),
            arrived: VecDeque::new(),
            bytes: 0,
            last_arrival_us: 0,
            ended: false,
            broken: false,
            silent: false,
            reader: None,
            writer: None,
        }))
    }

    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }

    /// Breaks the pipe and discards its unread data.
    fn reset(&mut self) {
        self.broken = true;
        self.in_flight.clear();
        self.arrived.clear();
        self.wake();
    }
}

impl Links {
    pub(crate) fn new(seed: u64) -> Links {
        let state = State {
            now_us: 0,
            random: StdRng::seed_from_u64(seed ^ 0x006e_6574),
            listeners: BTreeMap::new(),
            cut: BTreeSet::new(),
            refused: BTreeSet::new(),
            blocked: BTreeSet::new(),
            narrow: BTreeSet::new(),
            damaging: BTreeSet::new(),
            slow: BTreeMap::new(),
            distant: None,
            bottlenecks: BTreeMap::new(),
            connect_time: Duration::from_millis(1),
            loss: 0,
            pipes: Vec::new(),
        };
        Links { state: Arc::new(Mutex::new(state)) }
    }

    /// Returns the network interface of `node`.
    pub(crate) fn for_node(&self, node: NodeId) -> Arc<dyn Net> {
        Arc::new(NodeNet { links: self.clone(), node })
    }

    /// Cuts or restores the link from `from` to `to`. Data that was held back is delivered once the
    /// link is restored.
    pub(crate) fn set_cut(&self, from: NodeId, to: NodeId, is_cut: bool) {
        let mut state = self.state.lock();
        if is_cut {
            state.cut.insert((from, to))
        } else {
            state.cut.remove(&(from, to))
        };
    }

    /// Sets whether `to` refuses new connections from `from`.
    pub(crate) fn set_refused(&self, from: NodeId, to: NodeId, is_refused: bool) {
        let mut state = self.state.lock();
        if is_refused {
            state.refused.insert((from, to))
        } else {
            state.refused.remove(&(from, to))
        };
    }

    /// Sets whether new connections from `from` to `to` hang.
    pub(crate) fn set_blocked(&self, from: NodeId, to: NodeId, is_blocked: bool) {
        let mut state = self.state.lock();
        if is_blocked {
            state.blocked.insert((from, to))
        } else {
            state.blocked.remove(&(from, to))
        };
    }

    /// Makes the link from `from` to `to` drop large packets, as with a wrong MTU. A connection
    /// stalls for good when it sends one.
    pub(crate) fn drop_large_packets(&self, from: NodeId, to: NodeId) {
        self.state.lock().narrow.insert((from, to));
    }

    /// Sets whether some of the messages of `node` are damaged without TCP noticing it.
    pub(crate) fn set_damaging(&self, node: NodeId, is_damaging: bool) {
        let mut state = self.state.lock();
        if is_damaging {
            state.damaging.insert(node)
        } else {
            state.damaging.remove(&node)
        };
    }

    /// Returns what arrives if `node` sends `bytes`.
    fn transmit(&self, node: NodeId, bytes: &[u8]) -> Bytes {
        let mut state = self.state.lock();
        let mut copy = bytes.to_vec();
        if state.damaging.contains(&node) && state.random.random_ratio(1, DAMAGED_ONE_IN) {
            let bit = state.random.random_range(0..8 * copy.len());
            copy[bit / 8] ^= 1 << (bit % 8);
        }
        copy.into()
    }

    /// Breaks the connections that `from` has opened to `to`. They are reset, unless they should
    /// hang.
    pub(crate) fn break_connections(&self, from: NodeId, to: NodeId, should_hang: bool) {
        for pipe in self.pipes() {
            let mut pipe = pipe.lock();
            if pipe.opener != from || pipe.from != to && pipe.to != to {
                continue;
            }
            if should_hang { pipe.silent = true } else { pipe.reset() }
        }
    }

    /// Breaks the connections that are carrying a transfer from `from` to `to`. They are reset,
    /// unless they should hang. A short outage makes them hang, because TCP's retransmissions back
    /// off, while idle connections survive it.
    pub(crate) fn break_transfers(&self, from: NodeId, to: NodeId, should_hang: bool) {
        for pipe in self.pipes() {
            let mut pipe = pipe.lock();
            if (pipe.from, pipe.to) == (from, to) && pipe.bytes >= TRANSFER_BYTES_MIN {
                if should_hang { pipe.silent = true } else { pipe.reset() }
            }
        }
    }

    /// Adds `delay_us` to the latency from `from` to `to`. Zero removes the extra delay.
    pub(crate) fn set_slow(&self, from: NodeId, to: NodeId, delay_us: u64) {
        self.state.lock().slow.insert((from, to), delay_us);
    }

    /// Puts `node` at a latency of `delay_us` from all nodes with lower IDs.
    pub(crate) fn set_distant(&self, node: NodeId, delay_us: u64) {
        self.state.lock().distant = Some(node);
        for other in 1..node {
            self.set_slow(node, other, delay_us);
            self.set_slow(other, node, delay_us);
        }
    }

    /// Limits the bandwidth of the link from `from` to `to`.
    pub(crate) fn set_bandwidth(&self, from: NodeId, to: NodeId, bytes_per_s: u64) {
        let bottleneck = Bottleneck { bytes_per_s, busy_until_us: 0 };
        self.state.lock().bottlenecks.insert((from, to), bottleneck);
    }

    /// Removes the limits on the bandwidth of all links towards `node`.
    pub(crate) fn restore_bandwidth(&self, node: NodeId) {
        self.state.lock().bottlenecks.retain(|(_, to), _| *to != node);
    }

    /// Sets how long TCP and TLS take to open a connection.
    pub(crate) fn set_connect_time(&self, connect_time: Duration) {
        self.state.lock().connect_time = connect_time;
    }

    /// Returns the time of the world, in µs.
    pub(crate) fn now_us(&self) -> u64 {
        self.state.lock().now_us
    }

    /// Makes the network lose one in `one_in` messages. Zero disables packet loss.
    pub(crate) fn set_loss(&self, one_in: u32) {
        self.state.lock().loss = one_in;
    }

    /// Resets every connection between the nodes `a` and `b`.
    pub(crate) fn reset(&self, a: NodeId, b: NodeId) {
        for pipe in self.pipes() {
            let mut pipe = pipe.lock();
            if (pipe.from, pipe.to) == (a, b) || (pipe.from, pipe.to) == (b, a) {
                pipe.reset();
            }
        }
    }

    /// Closes all connections of a crashed node. After a power failure, they hang instead, until
    /// the node restarts.
    ///
    /// This cannot be left to the streams' destructors, because a runtime that is dropped drops its
    /// tasks in a nondeterministic order.
    pub(crate) fn disconnect_node(&self, node: NodeId, is_power_failure: bool) {
        for pipe in self.pipes() {
            let mut pipe = pipe.lock();
            if is_power_failure {
                pipe.silent |= pipe.from == node || pipe.to == node;
            }
            if pipe.from == node && !pipe.ended {
                self.close_pipe(&mut pipe);
            } else if pipe.to == node && !is_power_failure {
                pipe.reset();
            }
        }
    }

    /// Sends the end-of-stream marker, unless it has already been sent.
    fn close_pipe(&self, pipe: &mut Pipe) {
        if !pipe.ended {
            pipe.ended = true;
            let due_us = self.arrival_time(pipe, 0);
            pipe.in_flight.push_back((due_us, Bytes::new()));
        }
    }

    /// Resets the connections that have been hanging since `node` lost power. After its restart,
    /// the node no longer knows them.
    pub(crate) fn reset_hanging_connections(&self, node: NodeId) {
        for pipe in self.pipes() {
            let mut pipe = pipe.lock();
            if pipe.silent && (pipe.from == node || pipe.to == node) {
                pipe.reset();
            }
        }
    }

    fn pipes(&self) -> Vec<Arc<Mutex<Pipe>>> {
        self.state.lock().pipes.iter().filter_map(Weak::upgrade).collect()
    }

    /// Advances the time to `now_us` and delivers all data that is due.
    pub(crate) fn advance(&self, now_us: u64) {
        let cut = {
            let mut state = self.state.lock();
            state.now_us = now_us;
            state.pipes.retain(|pipe| pipe.strong_count() > 0);
            state.cut.clone()
        };

        for pipe in self.pipes() {
            let mut pipe = pipe.lock();
            if pipe.in_flight.is_empty() || pipe.silent || cut.contains(&(pipe.from, pipe.to)) {
                continue;
            }

            while pipe.in_flight.front().is_some_and(|(due_us, _)| *due_us <= now_us) {
                let chunk = pipe.in_flight.pop_front().expect("a chunk is in flight").1;
                pipe.arrived.push_back(chunk);
                if let Some(reader) = pipe.reader.take() {
                    reader.wake();
                }
            }
        }
    }

    fn connect(&self, from: NodeId, to: NodeId) -> io::Result<Stream> {
        let refused_error = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let forward = Pipe::new(from, to, from);
        let backward = Pipe::new(to, from, from);

        let listener = {
            let mut state = self.state.lock();
            state.pipes.extend([Arc::downgrade(&forward), Arc::downgrade(&backward)]);
            state.listeners.get(&to).filter(|_| !state.refused.contains(&(from, to))).cloned()
        };

        let stream = |incoming: &Arc<Mutex<Pipe>>, outgoing: &Arc<Mutex<Pipe>>| Stream {
            links: self.clone(),
            incoming: incoming.clone(),
            outgoing: outgoing.clone(),
        };
        let accepted = (stream(&forward, &backward), format!("node {from}"));
        listener.ok_or_else(refused_error)?.try_send(accepted).map_err(|_| refused_error())?;
        Ok(stream(&backward, &forward))
    }

    /// Returns the arrival time for a message of `bytes` that is sent on `pipe` now.
    fn arrival_time(&self, pipe: &Pipe, bytes: usize) -> u64 {
        let mut state = self.state.lock();
        let extra_us = state.slow.get(&(pipe.from, pipe.to)).copied().unwrap_or(0);
        let latency_us = state.random.random_range(100..1_500);
        let loss = state.loss;
        let retransmit_us = if loss > 0 && state.random.random_range(0..loss) == 0 {
            state.random.random_range(20_000..250_000)
        } else {
            0
        };

        let mut sent_us = state.now_us;
        if let Some(bottleneck) = state.bottlenecks.get_mut(&(pipe.from, pipe.to)) {
            let sending_us = bytes as u64 * 1_000_000 / bottleneck.bytes_per_s;
            sent_us = sent_us.max(bottleneck.busy_until_us) + sending_us;
            bottleneck.busy_until_us = sent_us;
        }

        (sent_us + latency_us + retransmit_us + extra_us).max(pipe.last_arrival_us)
    }
}

/// One node's access to the simulated network.
struct NodeNet {
    links: Links,
    node: NodeId,
}

/// Extracts the node id from a simulated address such as `3:1`.
fn parse_node_id(addr: &str) -> io::Result<NodeId> {
    let id = addr.split(':').next().and_then(|id| id.parse().ok());
    id.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))
}

impl Net for NodeNet {
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let links = self.links.clone();
        let from = self.node;
        let to = parse_node_id(addr);
        async move {
            let to = to?;
            let connect_time = links.state.lock().connect_time;
            // This sleeps in simulated time.
            tokio::time::sleep(connect_time).await;

            let hangs = {
                let state = links.state.lock();
                state.cut.contains(&(from, to))
                    || state.cut.contains(&(to, from))
                    || state.blocked.contains(&(from, to))
            };
            if hangs {
                // This sleeps in simulated time.
                tokio::time::sleep(CONNECT_TIMEOUT).await;
                return Err(io::Error::from(io::ErrorKind::TimedOut));
            }

            Ok(Box::new(links.connect(from, to)?) as Box<dyn Duplex>)
        }
        .boxed()
    }

    fn listen(&self, _: &str) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        let links = self.links.clone();
        let node = self.node;
        async move {
            let (sender, incoming) = mpsc::channel(BACKLOG_MAX);
            links.state.lock().listeners.insert(node, sender);
            Ok(Box::new(Backlog { incoming, node }) as Box<dyn Acceptor>)
        }
        .boxed()
    }
}

struct Backlog {
    incoming: mpsc::Receiver<(Stream, String)>,
    node: NodeId,
}

impl Acceptor for Backlog {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, String)>> {
        async move {
            match self.incoming.recv().await {
                Some((stream, remote)) => Ok((Box::new(stream) as Box<dyn Duplex>, remote)),
                None => std::future::pending().await,
            }
        }
        .boxed()
    }

    fn addr(&self) -> String {
        format!("{}:1", self.node)
    }
}

/// One side of a connection.
struct Stream {
    links: Links,
    incoming: Arc<Mutex<Pipe>>,
    outgoing: Arc<Mutex<Pipe>>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.links.close_pipe(&mut self.outgoing.lock());
        let mut incoming = self.incoming.lock();
        if !incoming.silent {
            incoming.reset();
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut pipe = self.incoming.lock();
        if pipe.broken {
            return Poll::Ready(Err(io::Error::from(io::ErrorKind::ConnectionReset)));
        }

        let Some(chunk) = pipe.arrived.front_mut() else {
            pipe.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };

        // An empty chunk marks the end of the stream. It stays queued for later reads.
        if chunk.is_empty() {
            return Poll::Ready(Ok(()));
        }

        let len = chunk.len().min(buf.remaining());
        buf.put_slice(&chunk[..len]);
        chunk.advance(len);
        if chunk.is_empty() {
            pipe.arrived.pop_front();
        }

        pipe.bytes -= len;
        if let Some(writer) = pipe.writer.take() {
            writer.wake();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut pipe = self.outgoing.lock();
        if pipe.broken || pipe.ended {
            return Poll::Ready(Err(io::Error::from(io::ErrorKind::BrokenPipe)));
        }

        let distant = self.links.state.lock().distant;
        let is_distant = distant == Some(pipe.from) || distant == Some(pipe.to);
        let bytes_max = if is_distant { DISTANT_PIPE_BYTES_MAX } else { PIPE_BYTES_MAX };

        let len = bytes.len().min(bytes_max - pipe.bytes);
        if len == 0 && !bytes.is_empty() {
            pipe.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }

        if len > NARROW_BYTES_MAX && self.links.state.lock().narrow.contains(&(pipe.from, pipe.to))
        {
            pipe.silent = true;
        }
        if len > 0 {
            let due_us = self.links.arrival_time(&pipe, len);
            pipe.last_arrival_us = due_us;
            let chunk = self.links.transmit(pipe.from, &bytes[..len]);
            pipe.in_flight.push_back((due_us, chunk));
            pipe.bytes += len;
        }
        Poll::Ready(Ok(len))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.links.close_pipe(&mut self.outgoing.lock());
        Poll::Ready(Ok(()))
    }
}
