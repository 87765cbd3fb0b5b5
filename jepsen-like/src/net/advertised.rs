//! The port that a provider registers, as the registry's nodes see it.
//!
//! A liveness probe distinguishes a port that accepts, one that refuses, and one that does not
//! respond. A partition must produce the last of these, but a proxy accepts every connection before
//! it knows who is connecting. This port therefore keeps its accept queue full during a partition,
//! which makes the kernel drop connection attempts without a response.
//!
//! That affects all nodes alike, so the port follows the nodes that have a quorum. Only they can
//! act on the result of a probe.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;

use nix::sys::socket::{Backlog, Shutdown, listen, shutdown};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;

use super::Links;
use crate::schedule::{End, Network};

/// A listening port that is subject to the partitions between the nodes and a site.
#[derive(Debug)]
pub struct AdvertisedPort {
    addr: SocketAddr,
    /// Never listens, but keeps the kernel from reassigning the port while it refuses connections.
    _reservation: TcpSocket,
    /// `None` while the port refuses connections.
    listener: Option<TcpListener>,
    /// The connection that fills the accept queue while the port does not respond.
    filler: Option<TcpStream>,
}

impl AdvertisedPort {
    /// Opens a free port on the loopback interface.
    pub async fn bind() -> io::Result<AdvertisedPort> {
        let reservation = TcpSocket::new_v4()?;
        reservation.set_reuseaddr(true)?;
        reservation.bind((Ipv4Addr::LOCALHOST, 0).into())?;

        let addr = reservation.local_addr()?;
        let listener = Some(TcpListener::bind(addr).await?);
        Ok(AdvertisedPort { addr, _reservation: reservation, listener, filler: None })
    }

    /// Returns the port's number.
    pub fn number(&self) -> u16 {
        self.addr.port()
    }

    /// Accepts connections while `is_running` is set and refuses them afterwards, except while
    /// `site` is cut off from the `nodes`. Returns when the sender of `is_running` is dropped.
    pub async fn run(
        mut self,
        links: Links,
        site: u8,
        nodes: u8,
        mut is_running: watch::Receiver<bool>,
    ) -> io::Result<()> {
        let mut network = links.watch();
        loop {
            let is_cut = is_cut_off(&network.borrow_and_update(), site, nodes);
            let is_open = *is_running.borrow_and_update();
            self.set_state(is_cut, is_open).await?;

            tokio::select! {
                _ = network.changed() => {}
                changed = is_running.changed() => {
                    if changed.is_err() {
                        return Ok(());
                    }
                }
                Some(_) = self.accept() => {}
            }
        }
    }

    async fn accept(&self) -> Option<io::Result<(TcpStream, SocketAddr)>> {
        let listener = self.listener.as_ref().filter(|_| self.filler.is_none())?;
        Some(listener.accept().await)
    }

    async fn set_state(&mut self, is_cut: bool, is_open: bool) -> io::Result<()> {
        if is_cut {
            return self.stop_responding().await;
        }

        if !is_open && let Some(listener) = self.listener.take() {
            // Closing is not enough: a child process that is being started shares the socket until
            // it executes its program, and the port would keep accepting connections.
            shutdown(listener.as_raw_fd(), Shutdown::Read)?;
        }
        if self.filler.take().is_some()
            && let Some(listener) = &self.listener
        {
            listen(listener, Backlog::MAXCONN)?;
        }
        Ok(())
    }

    async fn stop_responding(&mut self) -> io::Result<()> {
        // A refusal must not cross the partition either.
        if self.listener.is_none() {
            self.listener = TcpListener::bind(self.addr).await.ok();
        }

        if let (Some(listener), None) = (&self.listener, &self.filler) {
            self.filler = Some(TcpStream::connect(self.addr).await?);
            listen(listener, Backlog::new(0)?)?;
        }
        Ok(())
    }
}

/// Returns whether a node that has a quorum cannot reach `site`. If no node has a quorum, all of
/// them count.
fn is_cut_off(network: &Network, site: u8, nodes: u8) -> bool {
    let all: BTreeSet<u8> = (1..=nodes).collect();
    let with_quorum = network.nodes_with_quorum(&all, nodes);
    let probers = if with_quorum.is_empty() { all } else { with_quorum };
    probers.into_iter().any(|node| !network.is_open(End::Node(node), End::Site(site)))
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::os::fd::AsFd;
    use std::time::Duration;

    use super::{AdvertisedPort, Network, is_cut_off};

    #[test]
    fn a_site_is_cut_off_if_the_nodes_with_a_quorum_cannot_reach_it() {
        let cut_off = |fault: &str| {
            let network = Network::with_faults([&fault.parse().unwrap()], 3);
            [1, 2, 3].map(|site| is_cut_off(&network, site, 3))
        };
        assert_eq!(cut_off("partition n1 c1 | rest"), [true, false, false]);
        assert_eq!(cut_off("partition n1 | rest"), [false; 3]);
        assert_eq!(cut_off("partition c1 c2 | n1 n2 n3"), [true, true, false]);
        assert_eq!(cut_off("partition n1 c1 | n2 c2 | n3 c3"), [true; 3]);
    }

    #[tokio::test]
    #[cfg(target_os = "linux")]
    async fn a_probe_gets_no_response_across_a_partition() {
        let mut port = AdvertisedPort::bind().await.unwrap();
        let addr = port.addr;
        // This stands for the copy in a child process.
        let _inherited = port.listener.as_ref().unwrap().as_fd().try_clone_to_owned().unwrap();
        let probe = |ms| {
            let connected = std::net::TcpStream::connect_timeout(&addr, Duration::from_millis(ms));
            connected.map(drop).map_err(|err| err.kind())
        };

        for (is_open, healed) in [(true, Ok(())), (false, Err(ErrorKind::ConnectionRefused))] {
            port.set_state(false, is_open).await.unwrap();
            port.set_state(true, is_open).await.unwrap();
            assert_eq!(probe(50), Err(ErrorKind::TimedOut));

            port.set_state(false, is_open).await.unwrap();
            assert_eq!(probe(30_000), healed);
        }
    }
}
