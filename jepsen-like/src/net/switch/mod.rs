//! An in-process Ethernet switch for nodes in network namespaces. It forwards frames between ports
//! and delays, duplicates, reorders or drops them according to the network state. A kernel without
//! netem cannot do that.
//!
//! ```text
//! node's eth0 ─ veth ─ port ─▶ frame (route, checksum) ─▶ exchange (faults) ─▶ port ─ veth ─ eth0
//! ```
//!
//! A port is the near end of a veth pair, accessed through a packet socket, so it needs neither a
//! TAP device nor unsafe code. One thread serves all ports, and frames that are due at the same
//! time leave in arrival order.
//!
//! A [`Link`](crate::schedule::Link) between two nodes affects each direction independently:
//!
//! - *Cut*, *loss*: the frame is dropped. A cut also drops frames that are already in flight.
//!   Recovery is left to the kernels' TCP.
//! - *MTU*: a larger frame is dropped without an ICMP message, so the sender never adapts.
//! - *Low bandwidth*: the frame queues behind earlier ones, and is dropped if the queue is too
//!   long.
//! - *Delay, jitter*: the frame is delayed, and later frames wait for it, so the order is kept.
//! - *Reorder*: only this frame is held back, so later frames overtake it.
//! - *Duplicate*: the frame is delivered twice.
//!
//! This host's port never has faults. Clients connect through proxies, which inject their faults.
//!
//! The switch deliberately does not learn addresses (a port's number is the last byte of its MAC
//! address) or support IPv6. It does not corrupt frames either, since the receiving kernel would
//! simply drop them.

mod exchange;
mod frame;

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::thread::JoinHandle;
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrLike, bind,
    recvfrom, send, setsockopt, socket, sockopt,
};
use nix::sys::time::TimeSpec;

use self::exchange::Exchange;
use self::frame::Destination;
use super::Links;
use crate::clock::Clock;

/// The switch port of this host. Each node uses the port with its own number.
pub const HOST: u8 = 0;

/// The maximum frame size: an MTU of 1,500 bytes plus the header.
const FRAME_BYTES_MAX: usize = 1_514;
/// The size of a port's receive buffer. Excess frames are dropped, as on any switch.
const PORT_BYTES_MAX: usize = 4 * 1_024 * 1_024;
/// How many frames to read from one port before moving on to the next.
const READ_BATCH_MAX: usize = 64;
/// The packet type of a frame that this host sent through the port.
const PACKET_OUTGOING: u8 = 4;

/// A running switch. Dropping it stops the thread, but leaves the interfaces in place.
#[derive(Debug)]
pub struct Switch {
    /// Closing this socket stops the thread.
    stop: Option<UnixStream>,
    thread: Option<JoinHandle<()>>,
}

impl Switch {
    /// Starts a switch. `interfaces` has the number and the interface name of each port, and the
    /// interfaces must be up. Requires `CAP_NET_RAW`.
    ///
    /// The switch fills in checksums, so the far ends need not compute them, but they must not send
    /// frames larger than the MTU.
    pub fn start(interfaces: &[(u8, String)], links: &Links) -> Result<Switch, String> {
        let ports = interfaces.iter().map(|(port, name)| Ok((*port, open_port(name)?)));
        let ports = ports.collect::<Result<Vec<_>, String>>()?;

        let failed = |err: std::io::Error| format!("cannot start the switch: {err}");
        let (stop, stopped) = UnixStream::pair().map_err(failed)?;
        let exchange = Exchange::new(links.clone());

        let thread = std::thread::Builder::new().name("switch".into());
        let thread = thread.spawn(move || serve(&ports, &stopped, exchange)).map_err(failed)?;
        Ok(Switch { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Opens a raw packet socket on the interface `name`.
fn open_port(name: &str) -> Result<OwnedFd, String> {
    let failed = |err: nix::Error| format!("cannot create port {name}: {err}");
    let mut interfaces = getifaddrs().map_err(failed)?;
    let addr = interfaces.find_map(|interface| {
        if interface.interface_name != name {
            return None;
        }
        interface.address?.as_link_addr().copied()
    });
    let addr = addr.ok_or_else(|| format!("there is no interface {name}"))?;

    let (flags, protocol) =
        (SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll);
    let port = socket(AddressFamily::Packet, SockType::Raw, flags, protocol).map_err(failed)?;
    setsockopt(&port, sockopt::RcvBufForce, &PORT_BYTES_MAX).map_err(failed)?;
    bind(port.as_raw_fd(), &addr as &dyn SockaddrLike).map_err(failed)?;
    Ok(port)
}

/// Forwards frames until `stopped` is readable.
fn serve(ports: &[(u8, OwnedFd)], stopped: &UnixStream, mut exchange: Exchange) {
    let clock = Clock::start();
    let numbers: Vec<u8> = ports.iter().map(|(number, _)| *number).collect();
    let mut buffer = [0; FRAME_BYTES_MAX];
    let fds = ports.iter().map(|(_, port)| port.as_fd()).chain([stopped.as_fd()]);
    let mut fds: Vec<PollFd> = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();

    loop {
        // Sleep until a frame arrives or the next one is due.
        let now_us = clock.now_us();
        let wait = exchange.next_due_us().map(|due_us| due_us.saturating_sub(now_us));
        let _ = ppoll(&mut fds, wait.map(|us| TimeSpec::from(Duration::from_micros(us))), None);
        let is_ready = |fd: &PollFd| fd.any().unwrap_or(true);
        if fds.last().is_none_or(is_ready) {
            return;
        }

        // Queue the frames that have arrived.
        for ((number, port), fd) in ports.iter().zip(&fds) {
            if !is_ready(fd) {
                continue;
            }
            for _ in 0..READ_BATCH_MAX {
                let Ok((count, from)) = recvfrom::<LinkAddr>(port.as_raw_fd(), &mut buffer) else {
                    break;
                };
                if from.is_some_and(|from| from.pkttype() == PACKET_OUTGOING) {
                    continue;
                }

                let frame = &mut buffer[..count];
                let Some(to) = frame::destination(frame) else { continue };
                frame::fill_checksum(frame);
                let others = numbers.iter().filter(|other| *other != number);
                for other in others
                    .filter(|other| to == Destination::All || to == Destination::Port(**other))
                {
                    exchange.push(clock.now_us(), *number, *other, frame);
                }
            }
        }

        // Send the frames that are due.
        while let Some((to, frame)) = exchange.pop_due(clock.now_us()) {
            if let Some((_, port)) = ports.iter().find(|(number, _)| *number == to) {
                // A frame that the interface does not accept is lost.
                let _ = send(port.as_raw_fd(), &frame, MsgFlags::empty());
            }
        }
    }
}
