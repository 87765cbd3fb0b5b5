//! Finds out whether a server on this machine listens at the address that it advertises.
//!
//! It reads the kernel's socket tables, because a server that has no health check does not expect
//! any probes. Without those tables, it reports nothing.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";
/// How long a server may take to open its port before that is reported.
const START_TIME_MAX: Duration = Duration::from_secs(60);
/// How often the tables are read during that time.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Returns whether `host` is this machine, and nothing listens on its TCP `port`. Returns `false`
/// if that is unknown, as for the address of a load balancer. Blocks.
pub fn is_closed(host: &str, port: u16) -> bool {
    let is_local = UdpSocket::bind((host, 0)).is_ok();
    is_local && listeners(port).is_some_and(|listeners| listeners.is_empty())
}

/// Returns whether `host` is this machine, and something listens there on the TCP `port`. Returns
/// `false` if that is unknown. Blocks.
pub fn is_open(host: &str, port: u16) -> bool {
    let Ok(local) = UdpSocket::bind((host, 0)).and_then(|socket| socket.local_addr()) else {
        return false;
    };
    listeners(port).into_iter().flatten().any(|listener| covers(listener, local.ip()))
}

/// Watches a server that is starting, and returns a warning if consumers of `service` cannot
/// connect to it. Only an IP address of this machine is checked, other than that of `localhost`.
pub async fn check_advertised(service: &str, host: &str, port: u16) -> Option<String> {
    let ip: IpAddr = host.parse().ok().filter(|ip| !is_localhost(*ip))?;
    UdpSocket::bind((ip, 0)).ok()?;
    let address = SocketAddr::new(ip, port);
    let everywhere = if ip.is_ipv4() { "0.0.0.0" } else { "::" };

    let started = Instant::now();
    let problem = loop {
        let listeners = spawn_blocking(move || listeners(port)).await.ok()??;
        if listeners.iter().any(|listener| covers(*listener, ip)) {
            return None;
        }

        if let Some(loopback) = listeners.into_iter().find(|listener| is_localhost(*listener)) {
            let loopback = SocketAddr::new(loopback, port);
            break format!(
                "refuses connections, although {loopback} accepts them. Make the server listen on \
                 {everywhere}"
            );
        }
        if started.elapsed() >= START_TIME_MAX {
            break format!(
                "has refused connections for {} s. Check the port, and the address on which the \
                 server listens",
                START_TIME_MAX.as_secs()
            );
        }
        sleep(CHECK_INTERVAL).await;
    };

    // Only a connection would reveal such a rule, and it would reach the server.
    Some(format!(
        "{service} is registered at {address}, which {problem}, unless a firewall rule forwards \
         the port"
    ))
}

fn is_localhost(ip: IpAddr) -> bool {
    ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST
}

/// Returns whether a socket that is bound to `listener` normally accepts connections to `ip`.
fn covers(listener: IpAddr, ip: IpAddr) -> bool {
    listener == ip || listener.is_unspecified() && (listener.is_ipv6() || ip.is_ipv4())
}

/// Returns the addresses at which something listens on `port`, if that is known. Blocks.
fn listeners(port: u16) -> Option<Vec<IpAddr>> {
    // The second table is missing if IPv6 is disabled.
    let tables = [Some(File::open("/proc/net/tcp").ok()?), File::open("/proc/net/tcp6").ok()];
    let suffix = format!(":{port:04X}");

    let mut found = Vec::new();
    for table in tables.into_iter().flatten() {
        for line in BufReader::new(table).lines().map_while(Result::ok) {
            let fields: Vec<&str> = line.split_whitespace().take(4).collect();
            if let [_, local, _, LISTEN] = fields[..] {
                found.extend(local.strip_suffix(&suffix).and_then(parse_ip));
            }
        }
    }
    Some(found)
}

/// Parses an address of the tables, which consists of 32-bit words in the machine's byte order.
fn parse_ip(hex: &str) -> Option<IpAddr> {
    let mut bytes = Vec::new();
    for start in (0..hex.len()).step_by(8) {
        let word = u32::from_str_radix(hex.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }

    match <[u8; 4]>::try_from(bytes) {
        Ok(ipv4) => Some(ipv4.into()),
        Err(bytes) => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical()),
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::testing::ReservedPort;

    #[tokio::test]
    async fn a_local_port_is_closed_until_something_listens_on_it() {
        let reserved = ReservedPort::reserve();
        let port = reserved.addr().port();
        assert!(is_closed("127.0.0.1", port) && !is_open("127.0.0.1", port));
        assert!(!is_closed("192.0.2.1", port), "the ports of other machines are unknown");

        let _listener = reserved.listen().await;
        assert!(!is_closed("127.0.0.1", port) && is_open("127.0.0.1", port));
        assert!(!is_open("127.0.0.77", port) && !is_open("192.0.2.1", port));
    }

    #[tokio::test]
    async fn a_server_that_only_listens_on_localhost_is_reported() {
        for (bound_to, is_reported) in
            [("127.0.0.1", true), ("127.0.0.77", false), ("0.0.0.0", false)]
        {
            let listener = TcpListener::bind((bound_to, 0)).unwrap();
            let port = listener.local_addr().unwrap().port();

            let warning = check_advertised("web", "127.0.0.77", port).await;
            assert_eq!(warning.is_some(), is_reported, "{bound_to}: {warning:?}");

            listener.set_nonblocking(true).unwrap();
            assert!(listener.accept().is_err(), "the server is not probed");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_closed_port_is_only_reported_once_a_slow_start_is_over() {
        let reserved = ReservedPort::reserve();
        let started = Instant::now();

        let warning = check_advertised("web", "127.0.0.77", reserved.addr().port()).await.unwrap();
        assert!(warning.contains("has refused connections for 60 s"), "{warning}");
        assert!(started.elapsed() >= START_TIME_MAX);
    }
}
