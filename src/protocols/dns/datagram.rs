//! A UDP socket for multi-homed hosts. It sends each response from the address that received the
//! query, because clients ignore responses from any other address.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{SocketAddr, SocketAddrV4, SocketAddrV6};
use std::os::fd::AsRawFd;

use nix::cmsg_space;
use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// A UDP socket that tracks the destination address of each query.
pub(super) struct DnsSocket(UdpSocket);

/// The sender of a query, and the local address that it was sent to.
#[derive(Clone, Copy, Debug)]
pub(super) struct QuerySender {
    pub(super) address: SocketAddr,
    local: Option<PacketInfo>,
}

#[derive(Clone, Copy, Debug)]
enum PacketInfo {
    V4(in_pktinfo),
    V6(in6_pktinfo),
}

impl DnsSocket {
    /// Enables packet info on `socket`. Fails if the operating system does not support it.
    pub(super) fn new(socket: UdpSocket) -> io::Result<DnsSocket> {
        match socket.local_addr()? {
            SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
            SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
        }
        Ok(DnsSocket(socket))
    }

    /// Receives a query into `query`, and returns its length and sender.
    pub(super) async fn receive(&self, query: &mut [u8]) -> io::Result<(usize, QuerySender)> {
        self.0.async_io(Interest::READABLE, || receive(&self.0, query)).await
    }

    pub(super) async fn send(&self, response: &[u8], sender: QuerySender) -> io::Result<()> {
        self.0.async_io(Interest::WRITABLE, || send(&self.0, response, sender)).await
    }
}

fn receive(socket: &UdpSocket, query: &mut [u8]) -> io::Result<(usize, QuerySender)> {
    let mut parts = [IoSliceMut::new(query)];
    let mut control = cmsg_space!(in_pktinfo, in6_pktinfo);
    let flags = MsgFlags::empty();
    let received =
        recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut control), flags)?;

    let address = received.address.and_then(|from| {
        let v4 = from.as_sockaddr_in().map(|from| SocketAddrV4::from(*from).into());
        v4.or_else(|| from.as_sockaddr_in6().map(|from| SocketAddrV6::from(*from).into()))
    });
    let address =
        address.ok_or_else(|| io::Error::other("received a datagram without a sender address"))?;

    // Clear the interface index, so that the kernel routes the response.
    let local = received.cmsgs()?.find_map(|message| match message {
        ControlMessageOwned::Ipv4PacketInfo(local) => {
            Some(PacketInfo::V4(in_pktinfo { ipi_ifindex: 0, ..local }))
        }
        ControlMessageOwned::Ipv6PacketInfo(local) => {
            Some(PacketInfo::V6(in6_pktinfo { ipi6_ifindex: 0, ..local }))
        }
        _ => None,
    });
    Ok((received.bytes, QuerySender { address, local }))
}

fn send(
    socket: &UdpSocket,
    response: &[u8],
    QuerySender { address, local }: QuerySender,
) -> io::Result<()> {
    let from = match &local {
        Some(PacketInfo::V4(from)) => vec![ControlMessage::Ipv4PacketInfo(from)],
        Some(PacketInfo::V6(from)) => vec![ControlMessage::Ipv6PacketInfo(from)],
        None => Vec::new(),
    };
    let parts = [IoSlice::new(response)];
    let address = SockaddrStorage::from(address);
    sendmsg(socket.as_raw_fd(), &parts, &from, MsgFlags::empty(), Some(&address))?;
    Ok(())
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn response_comes_from_the_queried_address() {
        for (listen, destination) in [
            ("0.0.0.0:0", "127.0.0.2"),
            ("127.0.0.1:0", "127.0.0.1"),
            ("[::]:0", "127.0.0.2"),
            ("[::]:0", "::1"),
        ] {
            let Ok(socket) = UdpSocket::bind(listen).await else { continue };
            let port = socket.local_addr().unwrap().port();
            let server = DnsSocket::new(socket).unwrap();
            let client =
                UdpSocket::bind(if destination == "::1" { "[::1]:0" } else { "127.0.0.1:0" });
            let Ok(client) = client.await else { continue };

            // Like a resolver, a connected socket ignores datagrams from other addresses.
            client.connect((destination, port)).await.unwrap();
            client.send(b"query").await.unwrap();

            let mut buffer = [0; 16];
            let (length, sender) = server.receive(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..length], b"query");

            server.send(b"answer", sender).await.unwrap();
            let length = client.recv(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..length], b"answer", "{listen} {destination}");
        }
    }
}
