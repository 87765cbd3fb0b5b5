//! Test helpers: ports that no other test can take, deadlines for polling loops, and the sizes of
//! tests.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpSocket};

/// How long a test polls before it fails. It is only reached if something hangs.
const POLL_TIMEOUT: Duration = Duration::from_secs(60);

/// A loopback port that refuses connections unless the test listens on it.
///
/// The kernel can give a port to another test as soon as its listener is closed. A socket that is
/// bound but never listens prevents that, and Linux still lets a listener share its address.
pub struct ReservedPort(TcpSocket);

impl ReservedPort {
    /// Reserves a free port until the returned value is dropped.
    pub fn reserve() -> ReservedPort {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        ReservedPort(socket)
    }

    /// Returns the address of the port.
    pub fn addr(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }

    /// Listens on the port. Any earlier listener must have been closed.
    pub async fn listen(&self) -> TcpListener {
        TcpListener::bind(self.addr()).await.unwrap()
    }
}

/// Fails a polling loop that does not end. It measures real time, so it also works in a test that
/// pauses or advances tokio's clock.
pub struct PollDeadline(Instant);

impl PollDeadline {
    /// Starts the timeout.
    #[allow(clippy::disallowed_methods, reason = "a hanging test may have paused its clock")]
    pub fn start() -> PollDeadline {
        PollDeadline(Instant::now())
    }

    /// Panics at the caller's location if the deadline has passed.
    #[track_caller]
    pub fn check(&self) {
        assert!(self.0.elapsed() < POLL_TIMEOUT, "still polling after {POLL_TIMEOUT:?}");
    }
}

/// Returns the size of a test: `full` if `ROOST_FULL` is set, as it is in CI, and otherwise the
/// quicker `sample`.
pub fn sample_or_full<T>(sample: T, full: T) -> T {
    if std::env::var_os("ROOST_FULL").is_some() { full } else { sample }
}
