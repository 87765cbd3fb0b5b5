//! Finds the host for `--port`: the address from which this machine reaches the cluster.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::OnceLock;
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use tokio::time::{sleep, timeout};

use roost_client::client::Client;
use roost_net::dial::{self, HEAD_START, first_success};
use roost_net::name_cache::NameCache;

/// How often to look for an address, and to check that the machine still has it.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node has to accept a connection, if that has to decide between several routes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct OwnHost {
    /// The URLs of the nodes, in order of preference.
    endpoints: Vec<String>,
    names: NameCache,
    /// The first address that was found. An application may listen only there.
    original: OnceLock<IpAddr>,
}

impl OwnHost {
    pub(super) fn new(endpoints: &[String]) -> OwnHost {
        let normalize = |endpoint: &String| {
            Some(Client::new(vec![endpoint.clone()]).ok()?.address().to_owned())
        };
        let endpoints = endpoints.iter().filter_map(normalize).collect();
        OwnHost { endpoints, names: NameCache::detached(), original: OnceLock::new() }
    }

    /// Returns the local address of the route to the first endpoint that has one. The cluster does
    /// not have to be running.
    pub(super) async fn find(&self) -> io::Result<IpAddr> {
        // A later endpoint on this machine would give an address that other machines cannot use.
        let found = match self.find_first(|index, ip| index == 0 || !ip.is_loopback()).await {
            Ok(found) => found,
            Err(_) => self.find_first(|_, _| true).await?,
        };

        self.original.get_or_init(|| found);
        Ok(found)
    }

    /// Returns the first local address that `accepts` allows, given the index of its endpoint.
    async fn find_first(&self, accepts: fn(usize, IpAddr) -> bool) -> io::Result<IpAddr> {
        let find_route = |index: usize| async move {
            let endpoint = &self.endpoints[index];
            match self.find_route(endpoint).await {
                Ok(ip) if accepts(index, ip) => Ok(ip),
                Ok(_) => Err(ErrorKind::AddrNotAvailable.into()),
                Err(err) => {
                    Err(io::Error::other(format!("cannot find a route to {endpoint} ({err})")))
                }
            }
        };
        first_success((0..self.endpoints.len()).collect(), find_route).await
    }

    /// Waits until this machine has lost the address `current`, if any, or has regained its
    /// original one. Returns the address to use instead.
    pub(super) async fn replacement(&self, current: Option<IpAddr>) -> IpAddr {
        loop {
            if let Some(&original) = self.original.get()
                && Some(original) != current
                && !is_lost(original)
            {
                return original;
            }

            if current.is_none_or(is_lost)
                && let Ok(found) = self.find().await
                && Some(found) != current
            {
                return found;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn find_route(&self, endpoint: &str) -> io::Result<IpAddr> {
        let nodes = self.resolve(endpoint).await?;
        let sources: Vec<IpAddr> = nodes.iter().filter_map(|node| source_for(*node).ok()).collect();
        let first = *sources.first().ok_or(ErrorKind::NetworkUnreachable)?;

        // A firewall may drop one address family, and consumers could not use that one either.
        if sources.iter().any(|source| *source != first)
            && let Ok(Ok(socket)) = timeout(CONNECT_TIMEOUT, dial::connect(&nodes[..])).await
        {
            return Ok(socket.local_addr()?.ip());
        }
        Ok(first)
    }

    /// Returns the addresses of `endpoint`. Old ones will do, because no request is sent to them.
    async fn resolve(&self, endpoint: &str) -> io::Result<Vec<SocketAddr>> {
        let authority = endpoint.split('/').nth(2).unwrap_or_default();
        let with_port = authority.rsplit_once(':').filter(|_| !authority.ends_with(']'));
        let (host, port) = with_port.unwrap_or((authority, ""));
        let host = host.trim_matches(['[', ']']);
        let default_port = if endpoint.starts_with("https:") { 443 } else { 80 };

        let lookup = self.names.look_up(host);
        let _ = timeout(HEAD_START, lookup.clone().wait()).await;
        let mut addresses = match self.names.last_success(host) {
            Some(last) => last.addresses,
            None => lookup.wait().await.map_err(io::Error::other)?,
        };

        for address in &mut addresses {
            address.set_port(port.parse().unwrap_or(default_port));
        }
        Ok(addresses)
    }
}

/// Returns the local address from which packets to `node` are sent.
fn source_for(node: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr = match node {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };

    // Connecting a UDP socket sends nothing, but makes the kernel pick a route.
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(node)?;
    Ok(socket.local_addr()?.ip())
}

/// Returns whether no interface has `ip`. A test with `bind` would not do, because the hosts of
/// load balancers often allow binding to any address.
fn is_lost(ip: IpAddr) -> bool {
    let Ok(interfaces) = getifaddrs() else { return false };
    !interfaces.filter_map(|interface| interface.address).any(|address| {
        address.as_sockaddr_in().is_some_and(|ipv4| ip == ipv4.ip())
            || address.as_sockaddr_in6().is_some_and(|ipv6| ip == ipv6.ip())
    })
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn any_name_that_resolves_gives_the_host_until_the_machine_loses_it() {
        let mut host = OwnHost::new(&["gone:1", "slow:1", "http://a:b@up:1/"].map(String::from));
        host.names = NameCache::with_name_server(|name| match name.as_str() {
            "up" => Box::pin(ready(Ok(vec!["127.0.0.1:0".parse().unwrap()]))),
            "slow" => Box::pin(async {
                // This sleeps in simulated time.
                sleep(Duration::from_secs(5)).await;
                Err("timed out".to_owned())
            }),
            _ => Box::pin(ready(Err("no such host".to_owned()))),
        });

        let found = host.find().await.unwrap();
        assert_eq!(found, Ipv4Addr::LOCALHOST);
        assert!(timeout(CHECK_INTERVAL * 10, host.replacement(Some(found))).await.is_err());
        assert_eq!(host.replacement("192.0.2.1".parse().ok()).await, found);
    }

    #[tokio::test]
    async fn the_original_address_is_used_again_once_it_is_back() {
        let host = OwnHost::new(&[]);
        host.original.set(Ipv4Addr::LOCALHOST.into()).unwrap();

        let replacement = host.replacement(Some(Ipv6Addr::LOCALHOST.into()));
        assert_eq!(replacement.now_or_never(), Some(Ipv4Addr::LOCALHOST.into()));
    }
}
