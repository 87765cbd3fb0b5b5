use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use hyper::body::Bytes;
use hyper::http::request::Builder;
use hyper::{HeaderMap, Request};
use parking_lot::Mutex;
use rand::Rng;
use serde::de::DeserializeOwned;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use url::Url;

use roost_net::probe::{authorization_from_url, strip_credentials};
use roost_net::tls::TlsFiles;

use super::call::{Call, RetryPolicy, encode_element};
use super::cluster_check::{CLUSTER_HEADER, ClusterCheck};
use super::credentials::{CredentialSource, Credentials};
use super::error::Error;
use super::fence::{LockStatus, WriteFence};
use super::members::LearnedMembers;
use super::resolver::LookupShare;
use super::retry::Patience;
use super::transport::{MayArriveLate, SessionUpkeep, Transport, read};
use super::znodes::ReadOptions;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
const BACKOFF_MS_FIRST: u64 = 50;
const BACKOFF_MS_MAX: u64 = 1_000;

/// A handle to a cluster. Clones are cheap and share connections, but each can have its own timeout
/// and session.
#[derive(Clone, Debug)]
pub struct Client {
    pub(super) http: Transport,
    endpoints: Arc<Endpoints>,
    /// Which of the endpoints the cluster has named, rather than the application.
    pub(super) members: Option<Arc<LearnedMembers>>,
    timeout: Duration,

    /// The session token, if requests belong to a session.
    pub(super) token: Option<Arc<str>>,
    credentials: Option<Arc<CredentialSource>>,
    /// Owner credentials, read from the data directories of nodes on this machine.
    owner: Arc<[String]>,
    /// The namespace for service calls. Empty for the default namespace.
    namespace: Arc<str>,
    /// The reason that the audit log records for writes.
    reason: Option<Arc<str>>,
    pub(super) fences: Arc<[WriteFence]>,
    /// The lock of this process that fences the writes, if any.
    pub(super) lock_status: Option<Arc<dyn LockStatus>>,
    reads: ReadOptions,
    pub(super) patience: Patience,
    /// Whether a call may exceed `timeout` in order to wait for a busy node.
    pub(super) waits_if_busy: bool,
    /// Whether a runtime's shutdown has failed to close a session since the last one was opened.
    /// A program with many sessions must not wait for an unreachable cluster once for each.
    pub(crate) has_waited_in_vain: Arc<AtomicBool>,
}

/// Where a request has been sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct AttemptTarget {
    /// The index of the endpoint.
    pub(super) index: usize,
    /// The resolver's generation, which selects one of the endpoint's addresses.
    generation: usize,
}

#[derive(Debug)]
struct Endpoints {
    /// The URLs as given by the application.
    urls: Vec<String>,
    /// The URLs for use in requests and messages: converted to ASCII, with credentials removed.
    addresses: Vec<String>,
    /// The `Authorization` header value for each endpoint whose URL contains credentials.
    authorizations: Vec<Option<String>>,
    /// The index of the endpoint to try first, normally the last one that responded.
    current: AtomicUsize,
    /// The zxid of the latest response. The highest one could be from before a restore.
    seen_zxid: AtomicU64,
    /// The cluster's ID, once a fence has needed it.
    cluster_id: OnceCell<Option<String>>,
    /// The cluster's ID according to the latest response.
    seen_cluster: Mutex<Option<Arc<str>>>,
    /// Whether the names of all endpoints have been looked up.
    are_prefetched: AtomicBool,
}

impl Endpoints {
    /// Parses and deduplicates `endpoints`. `scheme` and `authorization` are the defaults for URLs
    /// that have no scheme or no credentials.
    fn new(
        endpoints: &[String],
        scheme: &str,
        authorization: Option<&String>,
    ) -> Result<Arc<Endpoints>, Error> {
        let mut urls = Vec::new();
        let mut addresses = Vec::new();
        let mut logins = Vec::new();

        // Skip empty entries, which come from lists with a trailing comma.
        for endpoint in endpoints.iter().filter(|text| !text.trim().is_empty()) {
            let (url, address) = normalize(endpoint, scheme)?;
            if !urls.contains(&url) {
                logins.push(authorization_from_url(&url).or(authorization.cloned()));
                urls.push(url);
                addresses.push(address);
            }
        }

        if urls.is_empty() {
            return Err(Error::Invalid("no endpoints are configured".to_owned()));
        }
        Ok(Arc::new(Endpoints {
            urls,
            addresses,
            authorizations: logins,
            current: AtomicUsize::new(0),
            seen_zxid: AtomicU64::new(0),
            cluster_id: OnceCell::new(),
            seen_cluster: Mutex::default(),
            are_prefetched: AtomicBool::new(false),
        }))
    }
}

impl Client {
    /// Creates a client for the cluster at `endpoints`, each of which is `host:port`,
    /// `http://host:port` or `https://host:port`. No connection is opened yet.
    ///
    /// Each call has a timeout of 10 s. For `https`, the client uses the files named by the
    /// environment variables described in [`TlsFiles`].
    ///
    /// Fails if the list is empty or an endpoint is not an HTTP address.
    pub fn new(endpoints: Vec<String>) -> Result<Client, Error> {
        Ok(Client {
            http: Transport::for_failover(TlsFiles::from_env()),
            endpoints: Endpoints::new(&endpoints, "http", None)?,
            members: None,
            timeout: TIMEOUT_DEFAULT,
            token: None,
            credentials: None,
            owner: Arc::default(),
            namespace: Arc::from(""),
            reason: None,
            fences: Arc::default(),
            lock_status: None,
            reads: ReadOptions::default(),
            patience: Patience::UntilTimeout,
            waits_if_busy: false,
            has_waited_in_vain: Arc::default(),
        })
    }

    /// Returns a client whose calls finish within `timeout`, including retries.
    pub fn with_timeout(&self, timeout: Duration) -> Client {
        Client { timeout, ..self.clone() }
    }

    /// Returns a client that sends the session token `token`. It can create ephemeral znodes, and
    /// every request renews the session.
    pub fn with_session(&self, token: &str) -> Client {
        Client { token: Some(Arc::from(token)), ..self.clone() }
    }

    /// Returns a client whose writes the audit log records with `reason`. Nodes before version
    /// 0.7.0 ignore it.
    pub fn with_reason(&self, reason: Option<&str>) -> Client {
        Client { reason: reason.map(Arc::from), ..self.clone() }
    }

    /// Returns a client that uses `files` for `https` endpoints, overriding the environment. The
    /// files are loaded on first use and reloaded when they change.
    pub fn with_tls(&self, files: TlsFiles) -> Client {
        Client { http: self.http.with_files(files), ..self.clone() }
    }

    /// Returns a client with a connection pool of its own. Use it to simulate many independent
    /// clients in one process.
    pub fn with_own_connections(&self) -> Client {
        Client { http: self.http.with_own_connections(), ..self.clone() }
    }

    /// Returns a client that authenticates with `name` and `password`, like
    /// `addauth digest name:password` in ZooKeeper clients. They are sent in cleartext unless the
    /// endpoints use `https`.
    pub fn with_credentials(&self, name: &str, password: &str) -> Client {
        let name = name.to_owned();
        let password = password.to_owned();
        self.with_login(Credentials::Password { name, password })
    }

    /// Returns a client that authenticates with `credentials`. They are sent in cleartext unless
    /// the endpoints use `https`.
    pub fn with_login(&self, credentials: Credentials) -> Client {
        Client {
            credentials: Some(Arc::new(CredentialSource::new(credentials, None))),
            ..self.clone()
        }
    }

    /// Returns a client that authenticates with the credentials in the file at `path`. The file is
    /// reloaded periodically, so that passwords can be rotated. Fails if the file cannot be read or
    /// is malformed.
    pub fn with_login_file(&self, path: &Path) -> Result<Client, Error> {
        Ok(Client {
            credentials: Some(Arc::new(CredentialSource::from_file(path)?)),
            ..self.clone()
        })
    }

    /// Returns a client that authenticates with the credentials from the environment, if there are
    /// any: [`Credentials::AUTH`], or the file named by [`Credentials::AUTH_FILE`]. Fails if they
    /// are malformed or the file cannot be read.
    pub fn with_login_from_env(&self) -> Result<Client, Error> {
        let login = CredentialSource::from_env()?.map(Arc::new).or(self.credentials.clone());
        Ok(Client { credentials: login, ..self.clone() })
    }

    /// Returns a client that sends owner credentials, which prove that its user can read a node's
    /// data directory. They allow reading everything and taking backups, and are only sent over
    /// loopback or TLS.
    #[cfg(feature = "server")]
    pub fn with_owner(&self, credentials: &[String]) -> Client {
        Client { owner: Arc::from(credentials), ..self.clone() }
    }

    /// Reloads the credentials after an authentication failure. Returns whether they changed, in
    /// which case a retry may succeed.
    pub(super) fn reload_credentials(&self) -> bool {
        self.credentials.as_ref().is_some_and(|login| login.reload())
    }

    /// Returns a client whose service calls apply to `namespace`. The empty string is the default
    /// namespace. Znode and session calls are not affected, because they use absolute paths.
    pub fn in_namespace(&self, namespace: &str) -> Client {
        Client { namespace: Arc::from(namespace), ..self.clone() }
    }

    /// Returns the namespace for service calls. Empty for the default namespace.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Returns a client that reads replicated state with the consistency `reads`, unless a call has
    /// its own [`ReadOptions`].
    pub fn with_reads(&self, reads: ReadOptions) -> Client {
        Client { reads, ..self.clone() }
    }

    /// Returns the read consistency for calls that do not have their own [`ReadOptions`].
    pub fn reads(&self) -> ReadOptions {
        self.reads
    }

    /// Builds a call that reads replicated state with the client's read consistency.
    pub(super) fn read(&self, path: impl Into<String>) -> Call {
        self.reads.apply(Call::read(path))
    }

    /// Returns a client that fails fast: it tries each endpoint once and does not wait for any to
    /// recover. Useful for callers that have their own retry loop.
    pub fn impatient(&self) -> Client {
        Client { patience: Patience::OneAttemptEach, ..self.clone() }
    }

    /// Returns a client that gets past a failed node, but leaves it to the caller to wait for the
    /// cluster to recover.
    pub(crate) fn without_backoff(&self) -> Client {
        Client { patience: Patience::Failover, ..self.clone() }
    }

    /// Returns a client that waits for its endpoints to recover, which is the default.
    pub(crate) fn patient(&self) -> Client {
        Client { patience: Patience::UntilTimeout, ..self.clone() }
    }

    /// Returns a client that waits in the queue of a busy node, even beyond its timeout.
    ///
    /// A busy node is as silent as one that hangs, but a working cluster only has a minority of
    /// hung nodes. Once that many have timed out in a row, moving on would only add to the load.
    pub(crate) fn waiting_if_busy(&self) -> Client {
        Client { waits_if_busy: true, ..self.clone() }
    }

    /// Returns a client for `endpoints` that shares this client's connections and starts with the
    /// first endpoint. Fails for the same reasons as [`new`](Client::new).
    ///
    /// Duplicates are ignored. An endpoint without a scheme uses TLS if the current endpoint does,
    /// and an endpoint without credentials inherits those in the current endpoint's URL.
    pub fn with_endpoints(&self, endpoints: Vec<String>) -> Result<Client, Error> {
        let scheme = if self.address().starts_with("https:") { "https" } else { "http" };
        let login = self.endpoints.authorizations[self.endpoint_index()].as_ref();
        let endpoints = Endpoints::new(&endpoints, scheme, login)?;

        // An unrelated list of endpoints may belong to another cluster.
        if endpoints.addresses.iter().any(|address| self.endpoints.addresses.contains(address)) {
            endpoints.seen_cluster.lock().clone_from(&self.endpoints.seen_cluster.lock());
        }
        Ok(Client { endpoints, ..self.clone() })
    }

    /// Returns a client that stays with its current endpoint, and can fail over to those of
    /// `other`. Only `roost render` uses it.
    #[doc(hidden)]
    pub fn with_fallbacks(&self, other: &Client) -> Client {
        let endpoints = [&[self.endpoint().to_owned()], other.endpoints()].concat();
        let client = self.with_endpoints(endpoints).unwrap_or_else(|_| self.clone());
        Client { members: other.members.clone(), ..client }
    }

    /// Returns the timeout for each call, including retries.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the URLs of all endpoints, in the order given. They may contain credentials.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints.urls
    }

    /// Returns the URL of the endpoint that the next call tries first. It may contain credentials.
    pub fn endpoint(&self) -> &str {
        &self.endpoints.urls[self.endpoint_index()]
    }

    /// Returns the URL of the current endpoint without credentials, for use in messages.
    pub fn address(&self) -> &str {
        self.address_at(self.endpoint_index())
    }

    pub(super) fn address_at(&self, index: usize) -> &str {
        &self.endpoints.addresses[index]
    }

    pub(super) fn is_impatient(&self) -> bool {
        self.patience != Patience::UntilTimeout
    }

    pub(super) fn endpoint_index(&self) -> usize {
        self.endpoints.current.load(Ordering::Relaxed)
    }

    /// Returns the zxid of the latest response that this client or one of its clones has received,
    /// even if that was an error. Returns 0 before the first response.
    pub fn last_zxid(&self) -> u64 {
        self.seen_zxid().load(Ordering::Relaxed)
    }

    pub(super) fn seen_zxid(&self) -> &AtomicU64 {
        &self.endpoints.seen_zxid
    }

    pub(super) fn cluster_id(&self) -> &OnceCell<Option<String>> {
        &self.endpoints.cluster_id
    }

    /// Records which cluster has sent a response with `headers`. The first time, this also looks up
    /// the other endpoints, because the name server may be down when they are needed.
    pub(super) fn record_cluster(&self, headers: &HeaderMap) {
        let Some(Ok(id)) = headers.get(CLUSTER_HEADER).map(|id| id.to_str()) else { return };
        *self.endpoints.seen_cluster.lock() = Some(Arc::from(id));

        if !self.endpoints.are_prefetched.swap(true, Ordering::Relaxed) {
            for address in &self.endpoints.addresses {
                self.http.resolver().prefetch(address);
            }
        }
    }

    /// Returns where the next request goes.
    pub(super) fn target(&self) -> AttemptTarget {
        AttemptTarget {
            index: self.endpoint_index(),
            generation: self.http.resolver().generation(),
        }
    }

    /// Fails over from `failed` to the next endpoint and the next address, unless a concurrent call
    /// has already done so. If it `reconnects`, it also discards the idle connections, which may
    /// all lead to the same node.
    pub(super) fn fail_over(&self, failed: AttemptTarget, reconnects: bool) {
        if self.http.resolver().advance(failed.generation) && reconnects {
            self.http.discard_connections();
        }

        let next = self.usable_endpoints().find(|index| *index > failed.index).unwrap_or(0);
        let current = &self.endpoints.current;
        let _ = current.compare_exchange(failed.index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    pub(super) fn set_endpoint_index(&self, index: usize) {
        self.endpoints.current.store(index, Ordering::Relaxed);
    }

    /// Builds the request for `call` to the endpoint at `index`, including the session token and
    /// credentials but not the body. `deadline` is when the caller gives up.
    pub(super) fn build_request(&self, index: usize, call: &Call, deadline: Instant) -> Builder {
        let endpoint = self.address_at(index);
        let url = format!("{endpoint}{}{}", call.path, call.query);

        let login = self.credentials.as_ref().map(|login| login.authorization());
        let login = login.or_else(|| self.endpoints.authorizations[index].clone());
        let token = self.token.as_ref().map(|token| ("Roost-Session", token.to_string()));
        let login = login.map(|login| ("Authorization", login));
        // Older versions only read the first `Roost-Owner` header.
        let owner = self.owner.iter().filter(|_| is_private(endpoint));
        let owner = owner.map(|credential| ("Roost-Owner", credential.clone()));
        let reason = self.reason.as_ref().map(|reason| ("Roost-Reason", encode_element(reason)));

        let headers =
            call.headers.iter().cloned().chain(token).chain(login).chain(owner).chain(reason);
        let mut request = Request::builder().method(&call.method).uri(url);
        if !call.can_undo_newer() {
            request = request.extension(MayArriveLate);
        }
        if self.token.is_some() && call.is_session_upkeep() {
            request = request.extension(SessionUpkeep);
        }
        if let Some(cluster_id) = self.endpoints.seen_cluster.lock().clone() {
            let endpoint = endpoint.to_owned();
            let lookup_share = self.lookup_share(call);
            request =
                request.extension(ClusterCheck { endpoint, cluster_id, deadline, lookup_share });
        }
        headers.fold(request, |request, (name, value)| request.header(name, value))
    }

    /// Returns how long `call` waits for the name server. A session or a lock of this process
    /// already ties a write to its cluster. A stream that reconnects can afford to wait, because
    /// its caller has a state, and it stays with the cluster that it reaches.
    fn lookup_share(&self, call: &Call) -> LookupShare {
        let is_tied = self.token.is_some() || self.lock_status.is_some();
        if is_tied || call.retry_policy == RetryPolicy::Read && !call.is_reconnect {
            LookupShare::SHORT
        } else {
            LookupShare::LONG
        }
    }

    /// Sends a GET request for `path` with the query `parameters`, and parses the JSON response.
    /// Use it for routes that have no dedicated method. `roost manual REQUESTS` lists all routes.
    pub async fn ask<T: DeserializeOwned>(
        &self,
        path: &str,
        parameters: &[(&str, Option<&str>)],
    ) -> Result<T, Error> {
        let call = Call::read(path);
        self.send(&parameters.iter().fold(call, |call, (name, value)| call.param(name, *value)))
            .await
    }

    /// Executes `call` and parses the JSON response.
    pub(super) async fn send<T: DeserializeOwned>(&self, call: &Call) -> Result<T, Error> {
        let bytes = self.send_for_bytes(call).await?;
        serde_json::from_slice(&bytes).map_err(|err| {
            Error::BadAnswer(format!(
                "{} {}: cannot parse the response: {err}",
                call.method, call.path
            ))
        })
    }

    pub(super) async fn send_for_bytes(&self, call: &Call) -> Result<Bytes, Error> {
        if !self.fences.is_empty() && call.takes_fences() {
            // Boxed, because every call's future would otherwise have to be this large.
            return Box::pin(self.send_fenced(call)).await;
        }
        self.execute(call, read).await
    }
}

/// Parses `endpoint`, adding `scheme` if it has none. Returns the full URL, and the ASCII URL
/// without credentials.
fn normalize(endpoint: &str, scheme: &str) -> Result<(String, String), Error> {
    let text = endpoint.trim();
    let url = if text.contains("://") { text.to_owned() } else { format!("{scheme}://{text}") };

    match Url::parse(&url) {
        Ok(parsed) if ["http", "https"].contains(&parsed.scheme()) => {
            // Requests need ASCII, so internationalized names such as `bücher.example` are
            // converted to the form used in DNS.
            let address = strip_credentials(parsed.as_str().trim_end_matches('/'));
            Ok((url.trim_end_matches('/').to_owned(), address))
        }
        _ => Err(Error::Invalid(format!(
            "{:?} is not an endpoint: expected http://host:port or https://host:port",
            strip_credentials(endpoint)
        ))),
    }
}

/// Returns whether requests to `endpoint` are encrypted or stay on this machine.
fn is_private(endpoint: &str) -> bool {
    let Ok(url) = Url::parse(endpoint) else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host.parse::<IpAddr>().map_or(host == "localhost", |ip| ip.is_loopback());
    url.scheme() == "https" || is_loopback
}

/// Returns the backoff delay after `failures` failed attempts, counting from 1.
///
/// The delay starts at 50 ms and doubles up to 1 s. It is then scaled by a random factor between
/// 0.5 and 1, so that clients do not all retry at the same time.
pub fn jittered(failures: u32) -> Duration {
    let shift = failures.saturating_sub(1).min(10);
    let ms = (BACKOFF_MS_FIRST << shift).min(BACKOFF_MS_MAX);
    Duration::from_millis(rand::rng().random_range(ms / 2..=ms))
}

/// Returns the backoff delay after `failures` failed attempts, but at least the `advised_ms` that
/// the node requested. Up to 50% of jitter is added to `advised_ms`, so that clients do not all
/// retry at the same time.
pub(super) fn retry_delay(failures: u32, advised_ms: u64) -> Duration {
    let spread_ms = rand::rng().random_range(0..=advised_ms / 2);
    jittered(failures).max(Duration::from_millis(advised_ms.saturating_add(spread_ms)))
}

#[cfg(test)]
mod tests {
    use super::{is_private, retry_delay};

    #[test]
    fn owner_credentials_are_sent_only_over_loopback_or_tls() {
        for url in ["http://127.0.0.1:8081", "http://[::1]:1", "http://localhost", "https://a:1"] {
            assert!(is_private(url), "{url}");
        }
        for url in ["http://10.0.0.1:8081", "http://roost-1:8081", "http://localhost.example"] {
            assert!(!is_private(url), "{url}");
        }
    }

    #[test]
    fn retry_delay_honours_the_requested_delay_and_adds_jitter() {
        let waits: Vec<u128> = (0..500).map(|_| retry_delay(1, 1_000).as_millis()).collect();
        assert!(waits.iter().all(|ms| (1_000..=1_500).contains(ms)), "{waits:?}");
        let near = |from: u128| waits.iter().filter(|ms| (from..from + 50).contains(ms)).count();
        assert!((1_000..1_500).step_by(50).all(|from| near(from) > 10), "{waits:?}");
        assert!((0..500).all(|_| (500..=1_000).contains(&retry_delay(9, 0).as_millis())));
    }
}
