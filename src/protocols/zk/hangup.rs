//! Detects clients that disconnected before their connection was accepted.

use std::os::fd::AsRawFd;

use nix::sys::socket::{MsgFlags, recv};
use tokio::net::TcpStream;

use roost_core::jute::{ConnectRequest, Reader, split_frame};
use roost_core::types::SessionId;
use roost_net::overload;

use super::words::FourLetterWord;

/// Enough bytes for a request that resumes a session, which has 49.
const PEEKED_BYTES: usize = 64;

/// Returns whether the client disconnected while its connection was waiting to be accepted. A
/// client that sends a four-letter word may half-close the connection and still wait for the
/// response, so it does not count.
pub(super) fn has_disconnected(stream: &TcpStream) -> bool {
    if !overload::has_left(stream) {
        return false;
    }

    let mut first = [0; 4];
    let is_word = recv(stream.as_raw_fd(), &mut first, MsgFlags::MSG_PEEK) == Ok(first.len())
        && FourLetterWord::parse(&first).is_some();
    !is_word
}

/// Returns whether a client that [has disconnected](has_disconnected) may have tried to resume its
/// session, which health checks, port scanners and new clients do not. On a port that `has_tls`,
/// any handshake may hide such a request.
pub(super) fn may_have_resumed(stream: &TcpStream, has_tls: bool) -> bool {
    let mut buffer = [0; PEEKED_BYTES];
    let count = recv(stream.as_raw_fd(), &mut buffer, MsgFlags::MSG_PEEK).unwrap_or(0);
    let sent = &buffer[..count];

    // These are the header of a TLS handshake record, and the type of a ClientHello.
    if let [0x16, 3, _, _, _, 1, ..] = sent {
        return has_tls;
    }

    let Ok(Some(body)) = split_frame(sent, PEEKED_BYTES) else { return false };
    Reader::new(body)
        .read::<ConnectRequest>()
        .is_ok_and(|request| request.protocol_version == 0 && request.session != SessionId::NONE)
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{Shutdown, TcpStream as Client};

    use tokio::net::TcpListener;

    use roost_core::jute::{Jute, append_frame};

    use super::*;

    #[tokio::test]
    async fn closed_connection_counts_as_disconnected_unless_it_sent_a_word() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (sent, closes, expected) in [
            (&b"\0\0\0\x2c\0\0"[..], true, true),
            (b"", true, true),
            (b"ruok", true, false),
            (b"ruok\n", true, false),
            (b"\0\0\0\x2c\0\0", false, false),
        ] {
            let mut client = Client::connect(listener.local_addr().unwrap()).unwrap();
            client.write_all(sent).unwrap();
            if closes {
                client.shutdown(Shutdown::Write).unwrap();
            }

            let (stream, _) = listener.accept().await.unwrap();
            assert_eq!(has_disconnected(&stream), expected, "{sent:?}");
        }
    }

    #[tokio::test]
    async fn only_a_request_for_a_session_or_a_tls_handshake_may_have_been_a_heartbeat() {
        let connect = |session| {
            let mut bytes = Vec::new();
            let request = ConnectRequest { session, ..ConnectRequest::new(4_000) };
            append_frame(&mut bytes, |writer| request.write(writer));
            bytes
        };
        let hello = b"\x16\x03\x01\x02\x00\x01\x00".to_vec();

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (sent, has_tls, expected) in [
            (connect(SessionId(7)), false, true),
            (connect(SessionId(7)), true, true),
            (connect(SessionId::NONE), false, false),
            (hello.clone(), true, true),
            (hello, false, false),
            (b"GET / HTTP/1.1\r\n\r\n".to_vec(), true, false),
            (b"\n".to_vec(), false, false),
            (Vec::new(), true, false),
        ] {
            let mut client = Client::connect(listener.local_addr().unwrap()).unwrap();
            client.write_all(&sent).unwrap();
            client.shutdown(Shutdown::Write).unwrap();

            let (stream, _) = listener.accept().await.unwrap();
            assert_eq!(may_have_resumed(&stream, has_tls), expected, "{sent:?}");
        }
    }
}
