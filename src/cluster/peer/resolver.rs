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

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use roost_core::limits::{PEER_ADDRESSES_MAX, PEER_CONNECT_MS_MAX};
use roost_net::threads::spawn;

use crate::blocking;

/// How long a connection waits for a lookup if an earlier address is known. An election has to open
/// connections, so this is well below the election timeout.
const LOOKUP_PATIENCE: Duration = Duration::from_millis(100);

/// The addresses of a name, or the reason why it cannot be resolved.
type Resolved = Result<Vec<SocketAddr>, String>;
/// Looks up a `host:port`. Tests replace the system's resolver.
type LookUp = Arc<dyn Fn(String) -> BoxFuture<'static, Resolved> + Send + Sync>;

/// What is known about one `host:port`.
#[derive(Default)]
struct Name {
    /// The lookup in progress, and when it began. All connections share it, because a lookup
    /// occupies a thread until the name server responds, and cannot be cancelled.
    pending: Option<(Shared<BoxFuture<'static, Resolved>>, Instant)>,
    /// The result of the latest lookup, if it succeeded. It may have been too late for the
    /// connection that started it.
    latest: Option<Vec<SocketAddr>>,
    /// The address of the latest connection.
    connected: Option<SocketAddr>,
    /// The latest address at which the expected member has completed a handshake.
    verified: Option<SocketAddr>,
    used_at: Option<Instant>,
}

pub(super) struct Resolver {
    look_up: LookUp,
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
            look_up: Arc::new(|name| look_up_with_system(name).boxed()),
            names: Mutex::new(text.lines().filter_map(parse_line).collect()),
            file: file.map(Mutex::new),
        }
    }

    /// Returns the addresses to connect to for `addr`, which is `host:port`.
    pub(super) async fn resolve(self: &Arc<Self>, addr: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = addr.parse() {
            return Ok(vec![literal]);
        }

        let (lookup, started) = self.join_lookup(addr);
        if self.fallback(addr).is_some() {
            let _ = timeout_at(started + LOOKUP_PATIENCE, lookup).await;
            if let Some(addresses) = self.fallback(addr) {
                return Ok(addresses);
            }
        }
        self.resolve_afresh(addr).await
    }

    /// Like `resolve`, but fails unless the name server responds.
    pub(super) async fn resolve_afresh(
        self: &Arc<Self>,
        addr: &str,
    ) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = addr.parse() {
            return Ok(vec![literal]);
        }

        let (lookup, _) = self.join_lookup(addr);
        let deadline = Instant::now() + Duration::from_millis(PEER_CONNECT_MS_MAX);
        let timed_out = |_| Err("the name server did not respond in time".to_owned());
        timeout_at(deadline, lookup).await.unwrap_or_else(timed_out).map_err(io::Error::other)
    }

    /// Returns the best addresses that are known without waiting.
    fn fallback(&self, addr: &str) -> Option<Vec<SocketAddr>> {
        let names = self.names.lock();
        let name = names.get(addr)?;
        name.latest.clone().or_else(|| name.verified.map(|verified| vec![verified]))
    }

    /// Returns the lookup of `addr` that is in progress, or starts one.
    fn join_lookup(
        self: &Arc<Self>,
        addr: &str,
    ) -> (Shared<BoxFuture<'static, Resolved>>, Instant) {
        let mut names = self.names.lock();
        if names.len() >= PEER_ADDRESSES_MAX && !names.contains_key(addr) {
            let unused = names.iter().min_by_key(|(_, name)| name.used_at);
            let unused = unused.map(|(addr, _)| addr.clone()).unwrap_or_default();
            names.remove(&unused);
        }

        let name = names.entry(addr.to_owned()).or_default();
        name.used_at = Some(Instant::now());
        let pending = name.pending.get_or_insert_with(|| {
            // The lookup continues if nobody waits for it, so that a late result is not lost.
            let lookup = self.clone().run_lookup(addr.to_owned()).boxed().shared();
            spawn(lookup.clone().map(drop));
            (lookup, Instant::now())
        });
        pending.clone()
    }

    async fn run_lookup(self: Arc<Self>, addr: String) -> Resolved {
        let resolved = (self.look_up)(addr.clone()).await;
        if let Some(name) = self.names.lock().get_mut(&addr) {
            name.pending = None;
            name.latest = resolved.clone().ok();
        }
        resolved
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

async fn look_up_with_system(addr: String) -> Resolved {
    let addresses = tokio::net::lookup_host(addr).await.map_err(|err| err.to_string())?;
    Ok(addresses.collect())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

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
            delayed.map(move |()| addr.map(|addr| vec![addr]).ok_or("no such host".into())).boxed()
        };
        Arc::new(Resolver { look_up: Arc::new(look_up), ..Resolver::new(file) })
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
        assert_eq!((started.elapsed(), server.lookups.load(Relaxed)), (LOOKUP_PATIENCE, 2));

        // This sleeps in simulated time.
        tokio::time::sleep(delay).await;
        assert_eq!(connect(&resolver).await, at(2));
    }
}
