//! Resolves the host names of other nodes, without depending on the name server.
//!
//! Every connection starts a lookup, because a member can move to another IP address. If the name
//! server fails or is slow, the connection goes to an address from earlier instead. That is safe,
//! because the handshake checks which node has responded.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use roost_core::limits::{PEER_ADDRESSES_MAX, PEER_CONNECT_MS_MAX};
use roost_net::dial::HEAD_START;
use roost_net::name_cache::NameCache;

use crate::blocking;

/// What is known about one `host:port`.
#[derive(Default)]
struct Name {
    /// The address of the latest connection.
    connected: Option<SocketAddr>,
    /// The latest address at which the expected member has completed a handshake.
    verified: Option<SocketAddr>,
    used_at: Option<Instant>,
}

pub(super) struct Resolver {
    cache: NameCache,
    names: Mutex<BTreeMap<String, Name>>,
    /// The file that keeps the verified addresses across restarts. It is locked during a write.
    file: Option<Mutex<PathBuf>>,
}

impl Default for Resolver {
    fn default() -> Resolver {
        Resolver::new(None)
    }
}

impl Resolver {
    /// Creates a resolver that starts with the addresses in `file`, and keeps that file up to date.
    /// It has one `<host:port> <ip:port>` line per name.
    pub(super) fn new(file: Option<PathBuf>) -> Resolver {
        let text = file.as_ref().and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default();
        let parse_line = |line: &str| {
            let (name, addr) = line.split_once(' ')?;
            Some((name.to_owned(), Name { verified: Some(addr.parse().ok()?), ..Name::default() }))
        };

        Resolver {
            cache: NameCache::default(),
            names: Mutex::new(text.lines().filter_map(parse_line).collect()),
            file: file.map(Mutex::new),
        }
    }

    /// Returns the addresses to connect to for `addr`, which is `host:port`.
    pub(super) async fn resolve(&self, addr: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = addr.parse() {
            return Ok(vec![literal]);
        }

        self.record_use(addr);
        if self.fallback(addr).is_some() {
            let (host, _) = split_port(addr)?;
            let lookup = self.cache.look_up(host);
            let _ = timeout_at(lookup.started_at + HEAD_START, lookup.wait()).await;
            if let Some(addresses) = self.fallback(addr) {
                return Ok(addresses);
            }
        }
        self.resolve_afresh(addr).await
    }

    /// Like `resolve`, but fails unless the name server responds.
    pub(super) async fn resolve_afresh(&self, addr: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = addr.parse() {
            return Ok(vec![literal]);
        }

        let (host, port) = split_port(addr)?;
        Ok(with_port(self.resolve_host(host).await?, port))
    }

    /// Asks the name server for the addresses of `host`. Their port is 0.
    pub(super) async fn resolve_host(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let lookup = self.cache.look_up(host).wait();
        let limit = Duration::from_millis(PEER_CONNECT_MS_MAX);
        let timed_out = |_| Err("the name server did not respond in time".to_owned());
        timeout(limit, lookup).await.unwrap_or_else(timed_out).map_err(io::Error::other)
    }

    /// Returns the best addresses that are known without waiting.
    fn fallback(&self, addr: &str) -> Option<Vec<SocketAddr>> {
        let (host, port) = split_port(addr).ok()?;
        match self.cache.latest(host) {
            Some(latest) => Some(with_port(latest.addresses, port)),
            None => self.names.lock().get(addr)?.verified.map(|verified| vec![verified]),
        }
    }

    /// Keeps track of `addr`, if necessary in place of the name that was used least recently.
    fn record_use(&self, addr: &str) {
        let mut names = self.names.lock();
        if names.len() >= PEER_ADDRESSES_MAX && !names.contains_key(addr) {
            let unused = names.iter().min_by_key(|(_, name)| name.used_at);
            let unused = unused.map(|(addr, _)| addr.clone()).unwrap_or_default();
            names.remove(&unused);
        }

        let name = names.entry(addr.to_owned()).or_default();
        name.used_at = Some(Instant::now());
    }

    /// Records that a connection for `addr` went to `socket_addr`.
    pub(super) fn record_connection(&self, addr: &str, socket_addr: SocketAddr) {
        if let Some(name) = self.names.lock().get_mut(addr) {
            name.connected = Some(socket_addr);
        }
    }

    /// Records that the expected member has responded on the latest connection for `addr`.
    pub(super) fn record_handshake(self: &Arc<Self>, addr: &str) {
        let has_changed = self.names.lock().get_mut(addr).is_some_and(|name| {
            let connected = name.connected.or(name.verified);
            std::mem::replace(&mut name.verified, connected) != connected
        });

        if has_changed {
            let resolver = self.clone();
            drop(blocking::run(move || resolver.save()));
        }
    }

    /// Writes the verified addresses to the file. This does blocking I/O.
    fn save(&self) {
        let Some(file) = &self.file else { return };
        let file = file.lock();
        let to_line = |(addr, name): (&String, &Name)| Some(format!("{addr} {}\n", name.verified?));
        let text: String = self.names.lock().iter().filter_map(to_line).collect();

        let temp_file = file.with_extension("new");
        let written = fs::write(&temp_file, text)
            .and_then(|()| fs::File::open(&temp_file)?.sync_all())
            .and_then(|()| fs::rename(&temp_file, &*file));
        if let Err(error) = written {
            tracing::warn!(%error, "cannot save the addresses of the other nodes: check the data directory");
        }
    }
}

fn split_port(addr: &str) -> io::Result<(&str, u16)> {
    addr.rsplit_once(':')
        .and_then(|(host, port)| Some((host, port.parse().ok()?)))
        .ok_or_else(|| io::Error::other("invalid socket address"))
}

fn with_port(mut addresses: Vec<SocketAddr>, port: u16) -> Vec<SocketAddr> {
    for address in &mut addresses {
        address.set_port(port);
    }
    addresses
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use futures::FutureExt;

    use super::*;

    const NAME: &str = "roost-1:7000";

    /// A name server whose delay and response a test can change.
    #[derive(Default)]
    struct NameServer {
        response: Mutex<(Duration, Option<SocketAddr>)>,
        lookups: AtomicUsize,
    }

    fn at(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 7000))
    }

    fn resolver(server: &Arc<NameServer>, file: Option<PathBuf>) -> Arc<Resolver> {
        let server = server.clone();
        let look_up = move |_| {
            server.lookups.fetch_add(1, Relaxed);
            let (delay, addr) = *server.response.lock();
            // This sleeps in simulated time.
            let delayed = tokio::time::sleep(delay);
            let addresses = addr.map(|addr| with_port(vec![addr], 0));
            delayed.map(move |()| addresses.ok_or("no such host".to_owned())).boxed()
        };
        Arc::new(Resolver { cache: NameCache::with_name_server(look_up), ..Resolver::new(file) })
    }

    /// Resolves the name and completes a handshake at its address.
    async fn connect(resolver: &Arc<Resolver>) -> SocketAddr {
        let addr = resolver.resolve(NAME).await.unwrap()[0];
        resolver.record_connection(NAME, addr);
        resolver.record_handshake(NAME);
        addr
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_verified_address_outlasts_the_name_server_and_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let file = Some(dir.path().join("addresses"));
        let server = Arc::new(NameServer::default());
        let first = resolver(&server, file.clone());
        assert!(first.resolve(NAME).await.is_err(), "no address is known yet");

        for host in [1, 2] {
            *server.response.lock() = (Duration::ZERO, Some(at(host)));
            assert_eq!(connect(&first).await, at(host), "a working name server comes first");
        }
        *server.response.lock() = (Duration::ZERO, Some(at(3)));
        first.record_connection(NAME, first.resolve(NAME).await.unwrap()[0]);

        *server.response.lock() = (Duration::ZERO, None);
        assert_eq!(first.resolve(NAME).await.unwrap(), [at(2)], "nothing has responded at 3");
        assert!(first.resolve_afresh(NAME).await.is_err());

        *server.response.lock() = (Duration::from_secs(3_600), None);
        assert_eq!(connect(&resolver(&server, file)).await, at(2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_name_server_delays_one_connection_briefly_and_its_response_is_used_later() {
        let server = Arc::new(NameServer::default());
        let resolver = resolver(&server, None);
        *server.response.lock() = (Duration::ZERO, Some(at(1)));
        connect(&resolver).await;

        let delay = Duration::from_millis(1_200);
        *server.response.lock() = (delay, Some(at(2)));
        let started = Instant::now();
        for _ in 0..10 {
            assert_eq!(connect(&resolver).await, at(1));
        }
        assert_eq!((started.elapsed(), server.lookups.load(Relaxed)), (HEAD_START, 2));

        // This sleeps in simulated time.
        tokio::time::sleep(delay).await;
        assert_eq!(connect(&resolver).await, at(2));
    }
}
