//! An in-process network for tests. It uses no sockets or tasks, and supports fault injection.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep_until, timeout};

use roost_core::limits::PEER_CONNECT_MS_MAX;
use roost_net::tls::Duplex;

use super::net::{Acceptor, Net};

/// The most bytes in flight in one direction of a connection. Beyond this, the writer waits.
const PIPE_BYTES_MAX: usize = 256 << 10;
/// The most connections waiting to be accepted. Further connections are refused.
const BACKLOG_MAX: usize = 64;

/// The links of an in-memory network.
///
/// A link is directed: it carries the connections that one label opens to one address, including
/// the traffic in both directions of those connections. Links start out up and without delay.
#[derive(Clone, Default)]
pub struct MemoryLinks {
    state: Arc<Mutex<Links>>,
}

/// One node's view of an in-memory network.
#[derive(Clone)]
pub struct MemoryNet {
    links: MemoryLinks,
    label: String,
}

#[derive(Default)]
struct Links {
    listeners: BTreeMap<String, mpsc::Sender<(MemoryStream, String)>>,
    links: BTreeMap<(String, String), Link>,
}

#[derive(Default)]
struct Link {
    down: bool,
    delay: Duration,
    pipes: Vec<Arc<Mutex<Pipe>>>,
}

impl MemoryLinks {
    /// Returns the network as seen by the node `label`.
    pub fn at(&self, label: &str) -> MemoryNet {
        MemoryNet { links: self.clone(), label: label.to_owned() }
    }

    /// Brings a link up or down. Taking it down resets its connections and refuses new ones. Runs
    /// in time linear in the link's connections.
    pub fn set_link(&self, from: &str, to: &str, up: bool) {
        self.change(from, to, |link| {
            link.down = !up;
            if link.down {
                for pipe in link.pipes.drain(..) {
                    pipe.lock().reset();
                }
            }
        });
    }

    /// Sets a link's latency, including for bytes that are already in flight. A delay of hours
    /// makes the link a black hole until it is reset. Runs in time linear in the link's
    /// connections.
    pub fn set_delay(&self, from: &str, to: &str, delay: Duration) {
        self.change(from, to, |link| {
            link.delay = delay;
            for pipe in &link.pipes {
                pipe.lock().set_delay(delay);
            }
        });
    }

    fn change(&self, from: &str, to: &str, change: impl FnOnce(&mut Link)) {
        change(self.state.lock().links.entry((from.to_owned(), to.to_owned())).or_default());
    }

    fn delay(&self, from: &str, to: &str) -> Duration {
        let state = self.state.lock();
        state.links.get(&(from.to_owned(), to.to_owned())).map_or(Duration::ZERO, |link| link.delay)
    }

    fn connect(&self, from: &str, to: &str) -> io::Result<MemoryStream> {
        let mut state = self.state.lock();
        let state = &mut *state;
        let link = state.links.entry((from.to_owned(), to.to_owned())).or_default();
        let listener = state.listeners.get(to).filter(|_| !link.down);
        let refusal = || io::Error::from(io::ErrorKind::ConnectionRefused);

        let pipe = || Arc::new(Mutex::new(Pipe { delay: link.delay, ..Pipe::default() }));
        let outbound = pipe();
        let inbound = pipe();
        let server_end = MemoryStream::new(outbound.clone(), inbound.clone());
        listener
            .ok_or_else(refusal)?
            .try_send((server_end, from.to_owned()))
            .map_err(|_| refusal())?;

        // Forget the pipes of closed connections, which have no other owner.
        link.pipes.retain(|pipe| Arc::strong_count(pipe) > 1);
        link.pipes.extend([outbound.clone(), inbound.clone()]);
        Ok(MemoryStream::new(inbound, outbound))
    }
}

impl Net for MemoryNet {
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let net = self.clone();
        let addr = addr.to_owned();
        async move {
            let delay = net.links.delay(&net.label, &addr);
            let connect_timeout = Duration::from_millis(PEER_CONNECT_MS_MAX);
            // Simulate the link's latency.
            timeout(connect_timeout, tokio::time::sleep(delay)).await?;
            let stream = net.links.connect(&net.label, &addr)?;
            Ok(Box::new(stream) as Box<dyn Duplex>)
        }
        .boxed()
    }

    fn listen(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        let net = self.clone();
        let addr = addr.to_owned();
        async move {
            let mut state = net.links.state.lock();
            if state.listeners.get(&addr).is_some_and(|listener| !listener.is_closed()) {
                return Err(io::Error::from(io::ErrorKind::AddrInUse));
            }

            let (sender, incoming) = mpsc::channel(BACKLOG_MAX);
            state.listeners.insert(addr.clone(), sender);
            Ok(Box::new(MemoryAcceptor { incoming, addr }) as Box<dyn Acceptor>)
        }
        .boxed()
    }
}

struct MemoryAcceptor {
    incoming: mpsc::Receiver<(MemoryStream, String)>,
    addr: String,
}

impl Acceptor for MemoryAcceptor {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, String)>> {
        async move {
            let Some((stream, remote)) = self.incoming.recv().await else {
                // The network was dropped, so no more connections can arrive.
                return std::future::pending().await;
            };
            Ok((Box::new(stream) as Box<dyn Duplex>, remote))
        }
        .boxed()
    }

    fn addr(&self) -> String {
        self.addr.clone()
    }
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    /// The unread chunks, with the times at which they were written. An empty chunk marks EOF.
    chunks: VecDeque<(Instant, Bytes)>,
    bytes: usize,
    delay: Duration,
    /// The writer has shut down.
    ended: bool,
    /// The link went down, or the reader was dropped.
    broken: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }

    fn reset(&mut self) {
        self.broken = true;
        self.chunks.clear();
        self.wake();
    }

    fn set_delay(&mut self, delay: Duration) {
        self.delay = delay;
        self.wake();
    }

    fn end(&mut self) {
        if !self.ended {
            self.ended = true;
            self.chunks.push_back((Instant::now(), Bytes::new()));
            self.wake();
        }
    }
}

/// One side of a connection.
struct MemoryStream {
    incoming: Arc<Mutex<Pipe>>,
    outgoing: Arc<Mutex<Pipe>>,
    /// Wakes the reader when the oldest chunk's delay has elapsed.
    arrival: Option<Pin<Box<Sleep>>>,
}

impl MemoryStream {
    fn new(incoming: Arc<Mutex<Pipe>>, outgoing: Arc<Mutex<Pipe>>) -> MemoryStream {
        MemoryStream { incoming, outgoing, arrival: None }
    }
}

impl Drop for MemoryStream {
    fn drop(&mut self) {
        self.outgoing.lock().end();
        self.incoming.lock().reset();
    }
}

impl AsyncRead for MemoryStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let mut pipe = this.incoming.lock();
        if pipe.broken {
            return Poll::Ready(Err(io::Error::from(io::ErrorKind::ConnectionReset)));
        }

        pipe.reader = Some(context.waker().clone());
        let delay = pipe.delay;
        let Some((written, chunk)) = pipe.chunks.front_mut() else {
            return Poll::Pending;
        };

        let due = *written + delay;
        if due > Instant::now() {
            // Simulate the link's latency.
            let arrival = this.arrival.insert(Box::pin(sleep_until(due)));
            if arrival.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
        }
        if chunk.is_empty() {
            return Poll::Ready(Ok(()));
        }

        let count = chunk.len().min(buf.remaining());
        buf.put_slice(&chunk[..count]);
        chunk.advance(count);
        if chunk.is_empty() {
            pipe.chunks.pop_front();
        }
        pipe.bytes -= count;
        if let Some(writer) = pipe.writer.take() {
            writer.wake();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MemoryStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut pipe = self.outgoing.lock();
        if pipe.broken || pipe.ended {
            return Poll::Ready(Err(io::Error::from(io::ErrorKind::BrokenPipe)));
        }

        let count = bytes.len().min(PIPE_BYTES_MAX - pipe.bytes);
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        if count == 0 {
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }

        pipe.chunks.push_back((Instant::now(), Bytes::copy_from_slice(&bytes[..count])));
        pipe.bytes += count;
        if let Some(reader) = pipe.reader.take() {
            reader.wake();
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.outgoing.lock().end();
        Poll::Ready(Ok(()))
    }
}
