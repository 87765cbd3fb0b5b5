//! Which process has the other end of a connection, as the kernel knows it. Linux only.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use super::sock_diag;

/// How many have asked for the kernel's list of sockets.
static ASKED: AtomicU64 = AtomicU64::new(0);
/// The latest list, and how many had asked when it was read.
static LATEST: Mutex<(u64, String)> = Mutex::new((0, String::new()));

/// Looks at the kernel's list of sockets. On a machine with many sockets, it takes long to read, so it is read once for all that wait.
fn in_sockets<T>(look: impl FnOnce(&str) -> T) -> io::Result<T> {
    let number = ASKED.fetch_add(1, SeqCst);
    let mut latest = LATEST.lock().unwrap_or_else(PoisonError::into_inner);
    if latest.0 <= number {
        let asked = ASKED.load(SeqCst);
        *latest = (asked, fs::read_to_string("/proc/net/tcp")?);
    }
    Ok(look(&latest.1))
}

/// Returns the inode of the socket whose local address is this, from the text of `/proc/net/tcp`.
fn inode(table: &str, local: SocketAddr) -> Option<u64> {
    let SocketAddr::V4(local) = local else { return None };
    // The address is printed as the number that its bytes are in memory. The local one follows the number of the line.
    let ip = u32::from_ne_bytes(local.ip().octets());
    let wanted = format!(": {ip:08X}:{:04X} ", local.port());
    let inode = |(at, _)| table[at..].split_whitespace().nth(9)?.parse().ok();
    table.match_indices(&wanted).filter_map(inode).find(|inode| *inode != 0)
}

/// Returns the inode of a socket. Reads the list of all sockets only if the direct lookup fails.
fn find_inode(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    if let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote)
        && let Some(inode) = sock_diag::find_inode(local, remote)
    {
        return Some(inode);
    }
    in_sockets(|table| inode(table, local)).ok()?
}

/// Returns which of these processes has the socket with these addresses, or `None` if none has it.
/// This reads the open files of the processes.
pub(super) fn owner(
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
            fs::read_link(file.path()).is_ok_and(|to| to.as_os_str() == wanted.as_str())
        })
    })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::{find_inode, in_sockets, inode, owner};

    #[test]
    fn the_process_at_the_other_end_of_a_connection_is_found() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connection = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (_accepted, far_end) = listener.accept().unwrap();
        assert_eq!(far_end, connection.local_addr().unwrap());
        let own = std::process::id();
        let near_end = listener.local_addr().unwrap();
        assert_eq!(owner(far_end, near_end, [1, own]), Some(own));
        assert_eq!(owner(far_end, near_end, []), None);

        let listed = in_sockets(|table| inode(table, far_end)).unwrap();
        assert_eq!(find_inode(far_end, near_end), listed);
        drop(connection);
    }
}
