//! Asks the kernel which process owns the other end of a connection. Linux only.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

/// The number of requests for the kernel's socket table so far.
static TABLE_REQUESTS: AtomicU64 = AtomicU64::new(0);
/// The value of `TABLE_REQUESTS` when the table was last read, and that table.
static CACHED_TABLE: Mutex<(u64, String)> = Mutex::new((0, String::new()));

/// Calls `f` with an up-to-date copy of the kernel's socket table. Reading it is slow on a machine
/// with many sockets, so all waiting callers share one read.
fn with_socket_table<T>(f: impl FnOnce(&str) -> T) -> io::Result<T> {
    let ticket = TABLE_REQUESTS.fetch_add(1, SeqCst);
    let mut latest = CACHED_TABLE.lock().unwrap_or_else(PoisonError::into_inner);
    if latest.0 <= ticket {
        let requests = TABLE_REQUESTS.load(SeqCst);
        *latest = (requests, fs::read_to_string("/proc/net/tcp")?);
    }
    Ok(f(&latest.1))
}

/// Finds the inode of the socket with the address `local` in `table`, the contents of
/// `/proc/net/tcp`.
fn parse_inode(table: &str, local: SocketAddr) -> Option<u64> {
    let SocketAddr::V4(local) = local else { return None };
    // The kernel prints the IP address as a native-endian integer. The local address follows the
    // line number.
    let ip = u32::from_ne_bytes(local.ip().octets());
    let wanted = format!(": {ip:08X}:{:04X} ", local.port());
    let inode = |(offset, _)| table[offset..].split_whitespace().nth(9)?.parse().ok();
    table.match_indices(&wanted).filter_map(inode).find(|inode| *inode != 0)
}

/// Returns the inode of a socket. Falls back to the full socket table only if the direct lookup
/// fails.
fn find_inode(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    #[cfg(target_os = "linux")]
    if let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote)
        && let Some(inode) = super::sock_diag::find_inode(local, remote)
    {
        return Some(inode);
    }
    with_socket_table(|table| parse_inode(table, local)).ok()?
}

/// Returns which of `pids` owns the socket with the given addresses, by scanning their open files.
pub(super) fn find_owner(
    local: SocketAddr,
    remote: SocketAddr,
    pids: impl IntoIterator<Item = u32>,
) -> Option<u32> {
    let inode = find_inode(local, remote)?;
    let wanted = format!("socket:[{inode}]");
    pids.into_iter().find(|pid| {
        let files = fs::read_dir(format!("/proc/{pid}/fd"));
        let mut links = files.into_iter().flatten().flatten();
        links.any(|file| {
            fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == wanted.as_str())
        })
    })
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::{find_inode, find_owner, parse_inode, with_socket_table};

    #[test]
    fn the_process_at_the_other_end_of_a_connection_is_found() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connection = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (_accepted, far_end) = listener.accept().unwrap();
        assert_eq!(far_end, connection.local_addr().unwrap());

        let own = std::process::id();
        let near_end = listener.local_addr().unwrap();
        assert_eq!(find_owner(far_end, near_end, [1, own]), Some(own));
        assert_eq!(find_owner(far_end, near_end, []), None);

        let listed = with_socket_table(|table| parse_inode(table, far_end)).unwrap();
        assert_eq!(find_inode(far_end, near_end), listed);
        drop(connection);
    }
}
