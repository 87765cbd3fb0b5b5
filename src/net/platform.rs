//! The system calls that differ between Linux and other systems, such as macOS. The tests run the
//! portable variants on Linux too.

#[cfg(target_os = "linux")]
pub use linux::{descriptors_ceiling, has_left, machine_memory_bytes};
#[cfg(not(target_os = "linux"))]
pub use portable::{descriptors_ceiling, has_left, machine_memory_bytes};

#[cfg(target_os = "linux")]
mod linux {
    use std::os::fd::AsFd;

    use nix::libc::POLLRDHUP;
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
    use nix::sys::sysinfo::sysinfo;
    use tokio::net::TcpStream;

    /// Returns whether the client disconnected while its connection was queued. This is common in a
    /// reconnect storm, and detecting it later costs several times as much.
    pub fn has_left(stream: &TcpStream) -> bool {
        let closed = PollFlags::from_bits_retain(POLLRDHUP);
        let mut polled = [PollFd::new(stream.as_fd(), closed)];
        poll(&mut polled, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
    }

    /// Returns the highest soft limit on open files that the `hard` limit allows.
    pub fn descriptors_ceiling(hard: u64) -> u64 {
        hard
    }

    /// Returns the size of the machine's memory, without reading `/proc`.
    pub fn machine_memory_bytes() -> Option<u64> {
        sysinfo().ok().map(|info| info.ram_total())
    }
}

#[cfg(any(test, not(target_os = "linux")))]
#[cfg_attr(target_os = "linux", allow(unreachable_pub))]
mod portable {
    use std::io::ErrorKind;
    use std::mem::MaybeUninit;

    use socket2::SockRef;
    use tokio::net::TcpStream;

    /// macOS reports an unlimited hard limit, but may reject a soft limit above this value.
    const OPEN_MAX: u64 = 10_240;

    /// Returns whether the client has disconnected. A client whose request is still unread counts
    /// as connected, so its request is served in vain.
    pub fn has_left(stream: &TcpStream) -> bool {
        match SockRef::from(stream).peek(&mut [MaybeUninit::uninit()]) {
            Ok(count) => count == 0,
            Err(err) => !matches!(err.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted),
        }
    }

    /// Returns the highest soft limit on open files that the `hard` limit allows.
    pub fn descriptors_ceiling(hard: u64) -> u64 {
        hard.min(OPEN_MAX)
    }

    /// The size of the memory is unknown, so only the fixed limits apply.
    #[cfg(not(target_os = "linux"))]
    pub fn machine_memory_bytes() -> Option<u64> {
        None
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::portable;

    #[tokio::test]
    async fn the_portable_check_finds_a_closed_connection_and_consumes_nothing() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        assert!(!portable::has_left(&stream));

        client.write_u8(7).await.unwrap();
        stream.readable().await.unwrap();
        assert!(!portable::has_left(&stream));
        assert_eq!(stream.read_u8().await.unwrap(), 7);

        drop(client);
        stream.read_u8().await.unwrap_err();
        assert!(portable::has_left(&stream));
    }

    #[test]
    fn the_portable_limit_on_open_files_is_finite() {
        assert_eq!([256, u64::MAX].map(portable::descriptors_ceiling), [256, 10_240]);
    }
}
