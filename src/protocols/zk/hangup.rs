//! Detects clients that disconnected before their connection was accepted.

use std::os::fd::AsRawFd;

use nix::sys::socket::{MsgFlags, recv};
use tokio::net::TcpStream;

use roost_net::overload;

use super::words::FourLetterWord;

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

/// Returns whether a client that [has disconnected](has_disconnected) had sent anything, and so may
/// have tried to resume its session. A TCP health check sends nothing.
pub(super) fn has_sent_request(stream: &TcpStream) -> bool {
    recv(stream.as_raw_fd(), &mut [0], MsgFlags::MSG_PEEK) == Ok(1)
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{Shutdown, TcpStream as Client};

    use tokio::net::TcpListener;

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
            assert_eq!(has_sent_request(&stream), !sent.is_empty(), "{sent:?}");
        }
    }
}
