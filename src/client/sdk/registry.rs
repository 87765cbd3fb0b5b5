use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::seq::SliceRandom;
use tokio::time::Instant;

use super::pool::{PoolOptions, ServicePool};
use super::shared_watch::SharedWatches;
use super::subscription::{Subscription, SubscriptionOptions};
use super::warnings::WarningHandler;
use crate::client::model::Cluster;
use crate::client::{Client, Credentials, Error, ReadOptions, TlsFiles};

/// How often the cluster's member list is refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The timeout for a refresh.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// One roost cluster and its known addresses. Clones share the addresses.
#[derive(Clone, Debug)]
pub struct Registry {
    name: Arc<str>,
    current: Arc<Mutex<CurrentClient>>,
    allows_stale: bool,
    pub(super) watches: Arc<SharedWatches>,
    pub(super) warnings: WarningHandler,
}

/// The client for the latest known addresses, and when to refresh them.
#[derive(Debug)]
struct CurrentClient {
    client: Client,
    /// Whether a node has responded to a request for the members.
    has_asked: bool,
    refresh_at: Instant,
}

impl CurrentClient {
    fn shared(client: Client) -> Arc<Mutex<CurrentClient>> {
        Arc::new(Mutex::new(CurrentClient { client, has_asked: false, refresh_at: Instant::now() }))
    }
}

impl Registry {
    /// The environment variable that holds the registry's addresses. The CLI reads it too.
    pub const ENDPOINTS: &str = "ROOST_ENDPOINTS";
    /// The addresses of the cluster that `roost dev` starts.
    pub const ENDPOINTS_DEFAULT: &str =
        "http://127.0.0.1:8081,http://127.0.0.1:8082,http://127.0.0.1:8083";

    /// Creates a registry from the addresses in `ROOST_ENDPOINTS`, defaulting to the cluster that
    /// `roost dev` starts. Fails like [`at`](Registry::at).
    pub fn from_env() -> Result<Registry, Error> {
        let addresses = std::env::var(Registry::ENDPOINTS);
        Registry::at(addresses.as_deref().unwrap_or(Registry::ENDPOINTS_DEFAULT))
    }

    /// Creates a registry from comma-separated `addresses`, of which only one needs to be
    /// reachable. No connection is opened yet. Fails if an address is invalid.
    pub fn at(addresses: &str) -> Result<Registry, Error> {
        let seeds: Vec<String> =
            addresses.split(',').map(|address| address.trim().to_owned()).collect();
        Registry::new("main", &seeds)
    }

    /// Creates a registry from the addresses in `seeds`, each of which is `host:port`,
    /// `http://host:port` or `https://host:port`. `name` distinguishes it from other registries,
    /// including in the disk cache.
    ///
    /// Only one address needs to be reachable, and no connection is opened yet. The addresses are
    /// shuffled to spread clients across the nodes. Fails if `seeds` is empty or contains an
    /// invalid address.
    pub fn new(name: &str, seeds: &[String]) -> Result<Registry, Error> {
        let mut shuffled = seeds.to_vec();
        shuffled.shuffle(&mut rand::rng());
        let client = Client::new(shuffled)?.without_backoff().with_login_from_env()?;
        Ok(Registry {
            name: Arc::from(name),
            current: CurrentClient::shared(client),
            allows_stale: true,
            watches: Arc::default(),
            warnings: WarningHandler::default(),
        })
    }

    /// Returns a pool for the service `name`, whose instance list is kept up to date from now on.
    /// Must be called within a tokio runtime. To watch many services over one stream, use a
    /// [`Subscription`].
    pub fn service(&self, name: &str) -> ServicePool {
        let registries = std::slice::from_ref(self);
        let subscription =
            Subscription::open(registries, &[name.to_owned()], SubscriptionOptions::default());
        ServicePool::new(&subscription, name, PoolOptions::default())
    }

    /// Returns a handle to the same cluster that registers providers and looks up services in
    /// `namespace`. Its name is `name/ns/namespace`.
    pub fn in_namespace(&self, namespace: &str) -> Registry {
        let name = Arc::from(format!("{}/ns/{namespace}", self.name));
        Registry { name, ..self.with_client(self.client().in_namespace(namespace)) }
    }

    /// Returns a handle to the same cluster that uses `files` for `https` addresses, overriding the
    /// environment.
    pub fn with_tls(&self, files: TlsFiles) -> Registry {
        self.with_client(self.client().with_tls(files))
    }

    /// Returns a handle to the same cluster that authenticates with `credentials`, overriding
    /// `ROOST_AUTH`.
    pub fn with_login(&self, credentials: Credentials) -> Registry {
        self.with_client(self.client().with_login(credentials))
    }

    /// Returns a handle to the same cluster that authenticates with the credentials in the file at
    /// `path`, which is reloaded periodically. Fails if the file cannot be read or is malformed.
    pub fn with_login_file(&self, path: &Path) -> Result<Registry, Error> {
        Ok(self.with_client(self.client().with_login_file(path)?))
    }

    /// Returns a handle to the same cluster whose subscriptions wait for a quorum. By default, one
    /// that starts during an outage takes the newest lists that a node has, marked as stale.
    ///
    /// In strict mode, these subscriptions also keep no expired instances after an outage.
    pub fn without_stale_lists(&self) -> Registry {
        Registry { allows_stale: false, ..self.clone() }
    }

    /// Returns a handle to the same cluster that passes its warnings to `handler`, instead of
    /// printing them to stderr. The handler must not block.
    pub fn with_warnings(&self, handler: impl Fn(&str) + Send + Sync + 'static) -> Registry {
        Registry { warnings: WarningHandler(Arc::new(handler)), ..self.clone() }
    }

    /// Returns a handle to the same cluster that reads with the consistency `reads`.
    #[doc(hidden)]
    pub fn with_reads(&self, reads: ReadOptions) -> Registry {
        self.with_client(self.client().with_reads(reads))
    }

    pub(super) fn allows_stale(&self) -> bool {
        self.allows_stale
    }

    fn with_client(&self, client: Client) -> Registry {
        Registry { current: CurrentClient::shared(client), watches: Arc::default(), ..self.clone() }
    }

    /// Returns the registry's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns a client for the currently known servers. It gets past a failed node, but does not
    /// wait for the cluster to recover.
    pub fn client(&self) -> Client {
        self.current.lock().client.clone()
    }

    /// Returns a client for reading and writing znodes. Unlike [`client`](Registry::client), it
    /// keeps retrying until its timeout, for example during an election. A write is applied once.
    pub fn tree(&self) -> Client {
        self.client().patient()
    }

    /// Fetches the cluster's members, as fallbacks for the configured addresses. A member is only
    /// used after one of those has failed, and once it has responded itself.
    pub async fn refresh(&self) -> Result<(), Error> {
        self.refresh_through(&self.client()).await
    }

    async fn refresh_through(&self, client: &Client) -> Result<(), Error> {
        // With `known`, the node does not wait for members that are down. Older nodes reject it.
        let client = client.with_timeout(REFRESH_TIMEOUT);
        let cluster = match client.ask("/v1/cluster", &[("known", Some("true"))]).await {
            Err(error) if error.status() == Some(400) => client.cluster().await?,
            outcome => outcome?,
        };

        let mut members = member_addresses(&cluster);
        members.shuffle(&mut rand::rng());

        let mut current = self.current.lock();
        current.has_asked = true;
        if !members.is_empty() {
            current.client = current.client.with_members(&members, cluster.cluster_id)?;
        }
        Ok(())
    }

    /// Like [`refresh`](Registry::refresh), unless the members are already known.
    #[doc(hidden)]
    pub async fn learn_members(&self) {
        drop(self.learn_members_through(&self.client()).await);
    }

    /// Like [`learn_members`](Registry::learn_members), with the patience of `client`.
    pub(super) async fn learn_members_through(&self, client: &Client) -> Result<(), Error> {
        if self.current.lock().has_asked {
            return Ok(());
        }

        // If the node will not answer this request, leave the rest to the periodic refresh.
        let outcome = self.refresh_through(client).await;
        if outcome.as_ref().is_err_and(|error| matches!(error.status(), Some(400..=404))) {
            self.current.lock().has_asked = true;
        }
        outcome
    }

    /// Like [`refresh`](Registry::refresh), but only about once a minute, and ignoring errors.
    pub(super) async fn refresh_if_due(&self) {
        {
            let mut current = self.current.lock();
            if Instant::now() < current.refresh_at {
                return;
            }
            let jitter = rand::random_range(0..REFRESH_INTERVAL.as_millis() as u64 / 5);
            current.refresh_at = Instant::now() + REFRESH_INTERVAL - Duration::from_millis(jitter);
        }

        // The client's next call will report the same error.
        let _ = self.refresh().await;
    }
}

/// Returns the HTTP addresses of the members of `cluster` that a client can connect to.
fn member_addresses(cluster: &Cluster) -> Vec<String> {
    let addresses = cluster.members.iter().map(|member| member.member.http_addr.clone());
    addresses.filter(|addr| is_connectable(addr)).collect()
}

/// Returns whether a client can connect to `addr`. A node may be configured with a wildcard
/// address, which is only valid for listening.
fn is_connectable(addr: &str) -> bool {
    let Some((host, port)) = addr.rsplit_once(':') else { return false };
    let host = host.trim_matches(['[', ']']);
    let is_specific = host.parse::<IpAddr>().map_or(!host.is_empty(), |ip| !ip.is_unspecified());
    is_specific && port.parse::<u16>().is_ok_and(|port| port != 0)
}

#[cfg(test)]
mod tests {
    use super::is_connectable;

    #[test]
    fn wildcard_and_malformed_addresses_are_not_connectable() {
        for good in ["127.0.0.1:80", "[::1]:80", "node-1.example:8080"] {
            assert!(is_connectable(good), "{good}");
        }
        for bad in ["0.0.0.0:80", "[::]:80", "10.0.0.1:0", "", "host", ":80", "host:x"] {
            assert!(!is_connectable(bad), "{bad}");
        }
    }
}
