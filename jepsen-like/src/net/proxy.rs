//! A TCP proxy in front of one node or provider, which applies link faults to its connections.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Links, owner};
use crate::schedule::{End, Network};

/// How long a new connection waits for a cut link before it is reset. This matches a typical
/// connect timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a proxy waits before it retries a refused connection.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// The delay of a lost segment, which is the kernel's minimum retransmission timeout.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(200);
const SEGMENT_BYTES: usize = 16 * 1_024;
/// The maximum number of segments in flight per direction. Beyond that the sender blocks, as with a
/// full TCP window.
const SEGMENTS_MAX: usize = 64;

/// Where a proxy's incoming connections come from.
#[derive(Clone, Debug)]
pub enum Source {
    /// The clients of a site.
    Site(u8),
    /// One node, which is the only one that uses this proxy. It expects to be able to retry a
    /// refused connection, so the proxy does that for it.
    Node(u8),
    /// Other nodes, identified by their process ids. The map is shared because a restart changes a
    /// node's pid.
    Nodes(Arc<Mutex<BTreeMap<u8, u32>>>),
}

/// A running proxy. Dropping it closes all its connections.
#[derive(Debug)]
pub struct Proxy {
    addr: SocketAddr,
    task: JoinHandle<()>,
}

impl Proxy {
    /// Starts a proxy on a free port, which forwards to the address `node` of the node `to`.
    pub async fn start(
        links: &Links,
        source: Source,
        to: u8,
        node: SocketAddr,
    ) -> io::Result<Proxy> {
        Proxy::start_at("127.0.0.1:0", links, source, to, node).await
    }

    /// Like [`start`](Proxy::start), but listens on `listen`.
    pub async fn start_at(
        listen: &str,
        links: &Links,
        source: Source,
        to: u8,
        node: SocketAddr,
    ) -> io::Result<Proxy> {
        Proxy::listen(listen, links, source, End::Node(to), node).await
    }

    /// Starts a proxy on a free port, through which the clients of the site `from` call a
    /// `provider` at the site `to`.
    pub async fn between_sites(
        links: &Links,
        from: u8,
        to: u8,
        provider: SocketAddr,
    ) -> io::Result<Proxy> {
        Proxy::listen("127.0.0.1:0", links, Source::Site(from), End::Site(to), provider).await
    }

    async fn listen(
        listen: &str,
        links: &Links,
        source: Source,
        to: End,
        server: SocketAddr,
    ) -> io::Result<Proxy> {
        let listener = TcpListener::bind(listen).await?;
        let addr = listener.local_addr()?;
        let links = links.clone();

        let task = tokio::spawn(async move {
            // The set owns the connections' tasks, so aborting this task also closes them.
            let mut connections = tokio::task::JoinSet::new();
            loop {
                tokio::select! {
                    accepted = listener.accept() => {
                        let Ok((client, far_end)) = accepted else { continue };
                        let Ok(near_end) = client.local_addr() else { continue };

                        let links = links.clone();
                        let source = source.clone();
                        let retry_for = matches!(source, Source::Node(_)).then_some(CONNECT_TIMEOUT);
                        connections.spawn(async move {
                            if let Some(from) = source.find(far_end, near_end).await {
                                connect(client, server, (from, to), links, retry_for).await;
                            }
                        });
                    }
                    Some(_) = connections.join_next() => {}
                }
            }
        });

        Ok(Proxy { addr, task })
    }

    /// Returns the address that the proxy listens on.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Source {
    /// Identifies the site or node that connected from `far_end`.
    async fn find(self, far_end: SocketAddr, near_end: SocketAddr) -> Option<End> {
        match self {
            Source::Site(site) => Some(End::Site(site)),
            Source::Node(node) => Some(End::Node(node)),
            Source::Nodes(nodes) => {
                let pids = nodes.lock().unwrap_or_else(PoisonError::into_inner).clone();
                // This reads from `/proc`, which can be slow on a machine with many sockets.
                let found = tokio::task::spawn_blocking(move || {
                    let pid = owner::find_owner(far_end, near_end, pids.values().copied())?;
                    pids.into_iter().find(|(_, node_pid)| *node_pid == pid).map(|(node, _)| node)
                });
                found.await.ok().flatten().map(End::Node)
            }
        }
    }
}

/// Waits until `is_open` holds for the network. Fails if the run is over.
async fn wait_until_open(
    links: &mut watch::Receiver<Network>,
    is_open: impl Fn(&Network) -> bool,
) -> Result<(), ()> {
    links.wait_for(is_open).await.map(|_| ()).map_err(|_| ())
}

/// Connects `client` to the node at `addr` once the link is open, and forwards data in both
/// directions. With `retry_for`, the node may start listening up to that much later.
async fn connect(
    client: TcpStream,
    addr: SocketAddr,
    (from, to): (End, End),
    links: Links,
    retry_for: Option<Duration>,
) {
    let mut state = links.watch();
    if !state.borrow().can_connect(from, to) {
        links.update_stats((from, to), |tally| tally.held += 1);
    }

    let open = wait_until_open(&mut state, |network| network.can_connect(from, to));
    let is_open = timeout(CONNECT_TIMEOUT, open).await.is_ok_and(|open| open.is_ok());
    let node = if is_open { dial(addr, retry_for).await } else { None };
    let Some(node) = node else {
        // Close with a reset, like a port without a listener.
        let _ = client.set_zero_linger();
        return;
    };

    let _ = client.set_nodelay(true);
    let _ = node.set_nodelay(true);
    let (client_in, client_out) = client.into_split();
    let (node_in, node_out) = node.into_split();
    let upstream = pump(client_in, node_out, (from, to), (from, to), &links);
    let downstream = pump(node_in, client_out, (to, from), (from, to), &links);
    // An EOF in one direction is forwarded, but an error in either one closes both.
    let _ = tokio::try_join!(upstream, downstream);
}

/// Opens a connection to `addr`. With `retry_for`, keeps trying for that long.
///
/// A ZooKeeper follower often connects just before a new leader listens. It retries a refused
/// connection, but a proxy has already accepted it. A reset would make the follower abandon the
/// leader, which then waits in vain for a quorum.
async fn dial(addr: SocketAddr, retry_for: Option<Duration>) -> Option<TcpStream> {
    let Some(limit) = retry_for else { return TcpStream::connect(addr).await.ok() };

    let attempts = async {
        loop {
            match TcpStream::connect(addr).await {
                Ok(stream) => return stream,
                Err(_) => sleep(RECONNECT_DELAY).await,
            }
        }
    };
    timeout(limit, attempts).await.ok()
}

/// A chunk of a stream with its delivery time. `None` marks the end of the stream.
type Segment = (Instant, Option<Vec<u8>>);

/// Forwards the direction `ends` of a connection that was opened in the direction `opened`.
async fn pump(
    from: OwnedReadHalf,
    to: OwnedWriteHalf,
    ends: (End, End),
    opened: (End, End),
    links: &Links,
) -> Result<(), ()> {
    let (sender, receiver) = mpsc::channel(SEGMENTS_MAX);
    let sending = send(from, sender, ends, links);
    tokio::try_join!(sending, deliver(to, receiver, ends, opened, links)).map(|_| ())
}

/// Reads segments from `from`, and queues each with a delivery time that reflects the link's
/// faults.
#[allow(clippy::disallowed_methods, reason = "when a segment arrives is decided here")]
async fn send(
    mut from: OwnedReadHalf,
    in_flight: mpsc::Sender<Segment>,
    ends: (End, End),
    links: &Links,
) -> Result<(), ()> {
    let mut state = links.watch();
    let mut buffer = vec![0; SEGMENT_BYTES];
    loop {
        let count = from.read(&mut buffer).await.map_err(|_| ())?;
        throttle(count, &mut state, ends, links).await;

        let link = state.borrow().link(ends.0, ends.1);
        let mut delay = Duration::from_millis(link.delay_ms);
        if link.jitter_ms > 0 {
            delay += Duration::from_millis(links.draw(ends, 0..=link.jitter_ms));
        }
        if !delay.is_zero() {
            links.update_stats(ends, |tally| tally.delayed += 1);
        }

        // A proxy cannot drop bytes from a TCP stream, so a loss is simulated by the delay of a
        // retransmission.
        if link.loss_percent > 0 {
            let is_lost = links.draw(ends, 0..=99) < u64::from(link.loss_percent);
            links.update_stats(ends, |tally| {
                tally.exposed += 1;
                tally.lost += u64::from(is_lost);
            });
            delay += if is_lost { RETRANSMIT_DELAY } else { Duration::ZERO };
        }

        // A read of zero bytes is the end of the stream, which is delayed like any other segment.
        let segment = (count > 0).then(|| buffer[..count].to_vec());
        let is_end = segment.is_none();
        in_flight.send((Instant::now() + delay, segment)).await.map_err(|_| ())?;
        if is_end {
            return Ok(());
        }
    }
}

/// Waits until a bandwidth-limited link has sent `bytes` bytes, or until its limit changes.
async fn throttle(
    bytes: usize,
    state: &mut watch::Receiver<Network>,
    ends: (End, End),
    links: &Links,
) {
    let kb_per_second = state.borrow().link(ends.0, ends.1).kb_per_second;
    if kb_per_second == 0 {
        return;
    }

    links.update_stats(ends, |tally| {
        tally.exposed += 1;
        tally.queued += 1;
    });

    let wait = links.enqueue(ends, links.clock.now_us(), (bytes, kb_per_second), u64::MAX);
    let wait = Duration::from_micros(wait.unwrap_or(0));
    let has_changed =
        |network: &Network| network.link(ends.0, ends.1).kb_per_second != kb_per_second;
    let _ = timeout(wait, state.wait_for(has_changed)).await;
}

/// Writes each segment to `to` at its delivery time, holding it back while the link is cut or the
/// connection is blocked.
async fn deliver(
    mut to: OwnedWriteHalf,
    mut in_flight: mpsc::Receiver<Segment>,
    ends: (End, End),
    opened: (End, End),
    links: &Links,
) -> Result<(), ()> {
    let passes = |network: &Network| {
        !network.link(ends.0, ends.1).is_cut && !network.link(opened.0, opened.1).is_blocked
    };

    let mut state = links.watch();
    while let Some((deliver_at, segment)) = in_flight.recv().await {
        sleep_until(deliver_at).await;
        if !passes(&state.borrow()) {
            links.update_stats(ends, |tally| tally.held += 1);
        }
        wait_until_open(&mut state, passes).await?;

        match segment {
            Some(bytes) => to.write_all(&bytes).await.map_err(|_| ())?,
            None => return to.shutdown().await.map_err(|_| ()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Duration, Links, Proxy, Source, TcpListener, TcpStream, connect};
    use crate::schedule::{End, Fault, Network};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Starts an echo server as node 1, and connects to it from site 1 through a proxy.
    async fn echo() -> (Links, Proxy, TcpStream) {
        echo_from(Source::Site(1)).await
    }

    async fn echo_from(source: Source) -> (Links, Proxy, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let (mut from, mut to) = stream.split();
                    tokio::io::copy(&mut from, &mut to).await
                });
            }
        });

        let links = Links::default();
        let proxy = Proxy::start(&links, source, 1, addr).await.unwrap();
        let stream = TcpStream::connect(proxy.addr()).await.unwrap();
        (links, proxy, stream)
    }

    fn network(fault: &str) -> Network {
        Network::with_faults([&fault.parse::<Fault>().unwrap()], 3)
    }

    async fn write_word(stream: &mut TcpStream, word: &[u8; 4]) {
        stream.write_all(word).await.unwrap();
    }

    async fn read_word(stream: &mut TcpStream) -> [u8; 4] {
        let mut word = [0; 4];
        stream.read_exact(&mut word).await.unwrap();
        word
    }

    #[tokio::test]
    async fn bytes_wait_while_a_link_is_cut_and_arrive_when_it_is_healed() {
        let (links, _proxy, mut stream) = echo().await;
        write_word(&mut stream, b"one!").await;
        assert_eq!(read_word(&mut stream).await, *b"one!");

        for fault in ["partition c1 | n1", "one-way c1 -> n1", "one-way n1 -> c1"] {
            links.set(network(fault));
            write_word(&mut stream, b"two!").await;
            let mut word = [0; 4];
            let silence = std::time::Duration::from_millis(100);
            let read = tokio::time::timeout(silence, stream.read_exact(&mut word)).await;
            assert!(read.is_err(), "{fault}: {read:?}");

            links.set(Network::default());
            assert_eq!(read_word(&mut stream).await, *b"two!", "{fault}");
        }

        // The first two faults held back the request, and the third held back the response.
        let held = |from, to| links.stats(from, to).held;
        assert_eq!((held(End::Site(1), End::Node(1)), held(End::Node(1), End::Site(1))), (2, 1));
    }

    #[tokio::test]
    async fn a_node_reaches_a_peer_that_starts_listening_a_little_later() {
        // A socket that is bound but not listening refuses connections.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let peer = socket.local_addr().unwrap();

        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut stream = TcpStream::connect(proxy.local_addr().unwrap()).await.unwrap();
        let (client, _) = proxy.accept().await.unwrap();

        // Retry without a limit, so that the result does not depend on the speed of the machine.
        let ends = (End::Node(2), End::Node(1));
        tokio::spawn(connect(client, peer, ends, Links::default(), Some(Duration::MAX)));

        let silence = Duration::from_millis(100);
        let read = tokio::time::timeout(silence, stream.read_u8()).await;
        assert!(read.is_err(), "{read:?}");

        // The message arrives even though its sender has already closed the connection.
        write_word(&mut stream, b"one!").await;
        drop(stream);
        let (mut accepted, _) = socket.listen(1).unwrap().accept().await.unwrap();
        assert_eq!(read_word(&mut accepted).await, *b"one!");
    }

    #[tokio::test]
    #[cfg(target_os = "linux")]
    async fn a_block_holds_only_the_connections_that_its_source_has_opened() {
        let (links, proxy, mut stream) = echo_from(Source::Node(2)).await;
        links.set(network("block n1 -> n2"));
        write_word(&mut stream, b"one!").await;
        assert_eq!(read_word(&mut stream).await, *b"one!");

        links.set(network("block n2 -> n1"));
        write_word(&mut stream, b"two!").await;
        let mut late = TcpStream::connect(proxy.addr()).await.unwrap();
        assert_eq!(late.read_u8().await.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
        assert_eq!(links.stats(End::Node(2), End::Node(1)).held, 2, "a segment and a connection");

        links.set(Network::default());
        assert_eq!(read_word(&mut stream).await, *b"two!");
    }

    #[tokio::test]
    async fn another_link_is_not_affected() {
        let (links, _proxy, mut stream) = echo().await;
        links.set(network("partition c2 | n1"));
        write_word(&mut stream, b"one!").await;
        assert_eq!(read_word(&mut stream).await, *b"one!");
    }

    #[tokio::test]
    async fn a_slow_and_lossy_link_keeps_bytes_whole_and_in_order() {
        let (links, _proxy, stream) = echo().await;
        let mut faults = network("delay n1 2ms jitter 3ms");
        links.set(faults.clone());

        let (mut from, mut to) = stream.into_split();
        let sent: Vec<u8> = (0..200_000_u32).map(|n| (n % 251) as u8).collect();
        let copy = sent.clone();
        let writing = tokio::spawn(async move {
            to.write_all(&copy).await.unwrap();
            to.shutdown().await.unwrap();
        });

        faults = network("loss n1 10%");
        links.set(faults);

        let mut received = Vec::new();
        from.read_to_end(&mut received).await.unwrap();
        writing.await.unwrap();
        assert!(received == sent, "{} bytes of {}", received.len(), sent.len());
    }

    #[tokio::test]
    async fn a_bandwidth_limit_slows_the_transfer() {
        let (links, _proxy, mut stream) = echo().await;
        links.set(network("slow c1 100kB/s"));

        let clock = crate::clock::Clock::start();
        stream.write_all(&[7; 10_000]).await.unwrap();
        let mut received = [0; 10_000];
        stream.read_exact(&mut received).await.unwrap();
        // Each direction takes 100 ms, but the two may overlap.
        assert!(clock.now_ms() >= 100, "{} ms", clock.now_ms());
        assert!(links.stats(End::Site(1), End::Node(1)).queued > 0);

        links.set(Network::default());
        write_word(&mut stream, b"one!").await;
        assert_eq!(read_word(&mut stream).await, *b"one!");
    }

    #[tokio::test]
    async fn a_new_connection_over_a_cut_link_is_reset_after_a_timeout() {
        let (links, proxy, _stream) = echo().await;
        links.set(network("partition c1 | n1"));
        let mut late = TcpStream::connect(proxy.addr()).await.unwrap();
        let mut word = [0; 4];
        let error = late.read_exact(&mut word).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
}
