//! Finds out whether a command's port is closed. It reads the kernel's socket tables instead of
//! connecting, because a command that has no health check does not expect any probes.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::UdpSocket;

/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// Returns whether `host` is this machine, and nothing listens on its TCP `port`. Returns `false`
/// if that is unknown, as for the address of a load balancer. Blocks.
pub(super) fn is_closed(host: &str, port: u16) -> bool {
    let is_local = UdpSocket::bind((host, 0)).is_ok();
    let Ok(ipv4) = File::open("/proc/net/tcp") else { return false };

    // The second table is missing if IPv6 is disabled.
    let mut tables = [ipv4].into_iter().chain(File::open("/proc/net/tcp6").ok());
    is_local && !tables.any(|table| has_listener(BufReader::new(table), port))
}

fn has_listener(table: impl BufRead, port: u16) -> bool {
    let suffix = format!(":{port:04X}");
    table.lines().map_while(Result::ok).any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        matches!(fields[..], [_, local, _, LISTEN, ..] if local.ends_with(&suffix))
    })
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use roost_net::testing::ReservedPort;

    use super::is_closed;

    #[tokio::test]
    async fn a_local_port_is_closed_until_something_listens_on_it() {
        let reserved = ReservedPort::reserve();
        let port = reserved.addr().port();
        assert!(is_closed("127.0.0.1", port));
        assert!(!is_closed("192.0.2.1", port), "the ports of other machines are unknown");

        let _listener = reserved.listen().await;
        assert!(!is_closed("127.0.0.1", port));
    }
}
