//! Looks up one TCP socket through the kernel's `sock_diag(7)` interface.
//!
//! The cost of this lookup is independent of the number of sockets on the machine. Reading
//! `/proc/net/tcp` can take longer than the nodes' handshake timeout, in which case a cluster would
//! never recover from a fault.

use std::net::SocketAddrV4;
use std::os::fd::AsRawFd;

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const IPPROTO_TCP: u8 = 6;
/// The size of `nlmsghdr` plus `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The position of `idiag_inode` in a response.
const INODE_OFFSET: usize = 84;

/// Returns the inode of the socket with these addresses, which is 0 if its process has closed it.
/// Returns `None` if there is no such socket, or if the kernel lacks the interface.
pub(super) fn find_inode(local: SocketAddrV4, remote: SocketAddrV4) -> Option<u64> {
    let protocol = SockProtocol::NetlinkSockDiag;
    let netlink =
        socket(AddressFamily::Netlink, SockType::Datagram, SockFlag::SOCK_CLOEXEC, protocol)
            .ok()?;
    send(netlink.as_raw_fd(), &encode_request(local, remote), MsgFlags::empty()).ok()?;

    let mut buffer = [0; 1_024];
    let length = recv(netlink.as_raw_fd(), &mut buffer, MsgFlags::empty()).ok()?;
    let response = &buffer[..length];
    if response.get(4..6)? != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        return None;
    }

    let inode = response.get(INODE_OFFSET..INODE_OFFSET + 4)?;
    Some(u32::from_ne_bytes(inode.try_into().ok()?).into())
}

fn encode_request(local: SocketAddrV4, remote: SocketAddrV4) -> Vec<u8> {
    let mut request = Vec::new();

    // `nlmsghdr`, without a sequence number or a port id.
    request.extend(REQUEST_BYTES.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    request.extend([0; 8]);

    // `inet_diag_req_v2`, without extensions and for all TCP states.
    request.extend([AF_INET, IPPROTO_TCP, 0, 0]);
    request.extend([0xff; 4]);

    // `inet_diag_sockid`, on any interface and with any cookie. Addresses take 16 bytes.
    request.extend(local.port().to_be_bytes());
    request.extend(remote.port().to_be_bytes());
    for address in [local, remote] {
        request.extend(address.ip().octets());
        request.extend([0; 12]);
    }
    request.extend([0; 4]);
    request.extend([0xff; 8]);
    request
}
