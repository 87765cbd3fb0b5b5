//! Detects connections that the client has already closed.

use std::os::fd::AsFd;

use nix::libc::POLLRDHUP;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::net::TcpStream;

/// Returns whether the client disconnected while its connection was queued. This is common in a
/// reconnect storm, and detecting it later costs several times as much.
pub fn has_left(stream: &TcpStream) -> bool {
    let closed = PollFlags::from_bits_retain(POLLRDHUP);
    let mut polled = [PollFd::new(stream.as_fd(), closed)];
    poll(&mut polled, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
}
