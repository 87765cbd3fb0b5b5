//! The connections between clients and nodes.
//!
//! Each is a pair of Unix sockets, one of which the node takes for a TCP socket. The kernel passes
//! their bytes on immediately and has no timers for them, so a run stays deterministic.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::SndBuf;
use roost::types::NodeId;
use roost_protocols::testing::ClientPorts;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::world::World;

/// How many connections a paused node can have waiting. Further ones are closed.
const BACKLOG_MAX: usize = 32;

/// The most that a client reads at a time, in bytes.
const READ_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Copy)]
pub(crate) enum Protocol {
    Http,
    ZooKeeper,
}

/// The client ports of all nodes.
#[derive(Default)]
pub(crate) struct Listeners {
    /// The connections that were opened during this step.
    incoming: Vec<(NodeId, Protocol, SocketAddr, UnixStream)>,
    /// Each node's servers, and the start of the node that they belong to. Every connection that
    /// waits to be served holds a reference.
    ports: BTreeMap<NodeId, (u64, Arc<OnceLock<ClientPorts>>)>,
}

impl Listeners {
    /// Opens a connection. `buffer_bytes` limits what the kernel holds of the node's unread output.
    pub(crate) fn connect(
        &mut self,
        id: NodeId,
        protocol: Protocol,
        from: SocketAddr,
        buffer_bytes: Option<usize>,
    ) -> Socket {
        let (client, server) = UnixStream::pair().expect("file descriptors are left");
        for end in [&client, &server] {
            end.set_nonblocking(true).expect("a new socket can be configured");
        }
        if let Some(bytes) = buffer_bytes {
            setsockopt(&server, SndBuf, &bytes).expect("a new socket can be configured");
        }

        self.incoming.push((id, protocol, from, server));
        Socket(client)
    }

    /// Hands the new connections to their nodes.
    pub(crate) fn accept(&mut self, world: &World) {
        for (id, protocol, from, socket) in self.incoming.drain(..) {
            if !world.ids().contains(&id) || world.node(id).is_none() {
                continue;
            }

            let (start, ports) = self.ports.entry(id).or_default();
            if *start != world.starts(id) {
                (*start, *ports) = (world.starts(id), Arc::default());
            }
            if world.is_paused(id) && Arc::strong_count(ports) > BACKLOG_MAX {
                continue;
            }

            let ports = ports.clone();
            world.spawn_on(id, |node| async move {
                let socket = TcpStream::from_std(OwnedFd::from(socket).into());
                let socket = socket.expect("the node's runtime supports sockets");
                let servers = ports.get_or_init(|| ClientPorts::new(node, Default::default()));
                let serving = match protocol {
                    Protocol::Http => servers.serve_http(socket, from),
                    Protocol::ZooKeeper => servers.serve_zk(socket, from),
                };

                drop(ports);
                serving.await;
            });
        }
    }
}

/// The client's end of a connection. It needs no waker, because clients are polled at every step.
#[derive(Debug)]
pub(crate) struct Socket(UnixStream);

fn pending_if_blocked<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let space = buffer.initialize_unfilled_to(buffer.remaining().min(READ_BYTES_MAX));
        pending_if_blocked(self.0.read(space)).map_ok(|count| buffer.advance(count))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        pending_if_blocked(self.0.write(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.shutdown(Shutdown::Write))
    }
}
