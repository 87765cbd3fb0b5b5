use std::error::Error as StdError;
use std::fs;
use std::iter::successors;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use http_body_util::BodyExt;
use hyper::body::{Bytes, Incoming};
use hyper::header::LOCATION;
use hyper::http::request::Builder;
use hyper::{Method, Request, Response, Uri};
use hyper_util::client::legacy::Client as Pool;
use hyper_util::client::legacy::connect::{Connect, capture_connection};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tower::timeout::error::Elapsed;
use url::Url;

use roost_net::probe::{Body, describe};
use roost_net::tls::{TlsError, TlsFiles, why_client_failed};

use super::busy_notice::BusyNotice;
use super::connector::{ConnectionPurpose, Connector, PURPOSE};
use super::error::Error;
use super::resolver::{LOOKUP_PATIENCE, LookupShare, RotatingResolver};
use super::socket::RetractableWrite;

/// The timeout for the DNS lookup if there is nothing else to try.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The end of the error message if a connection has stopped waiting for its lookup.
pub(super) const SLOW_LOOKUP: &str = "the name server has not responded in time";
/// How long an idle connection stays in the pool. This is shorter than the node's idle timeout, so
/// that a request cannot race with the node closing the connection.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A streaming response is abandoned after this long without data. An idle node sends a keepalive
/// every 10 s.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the TLS files are checked for changes.
const TLS_RELOAD_INTERVAL: Duration = Duration::from_secs(10);

const REDIRECTS_MAX: usize = 10;
/// Headers that must not be forwarded when a redirect leads to another server.
const SENSITIVE_HEADERS: [&str; 3] = ["authorization", "roost-owner", "roost-session"];

/// Reads the entire response body. Fails like [`Transport::send`].
pub(super) async fn read(response: Response<Incoming>) -> Result<Bytes, Error> {
    let body = response.into_body().collect().await;
    Ok(body.map_err(|err| classify_error(false, &err))?.to_bytes())
}

/// Returns the next chunk of a streaming response, or `None` at its end. Fails if the connection is
/// lost or stalls. Cancel safe.
pub(super) async fn next_chunk(body: &mut Incoming) -> Result<Option<Bytes>, String> {
    let frame = timeout(STREAM_IDLE_TIMEOUT, body.frame()).await;
    let frame =
        frame.map_err(|_| format!("no data received for {} s", STREAM_IDLE_TIMEOUT.as_secs()))?;
    let frame = frame.transpose().map_err(|err| describe(&err))?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

/// The extension of a request that need not be retracted when its caller gives up.
#[derive(Clone, Copy)]
pub(super) struct MayArriveLate;

/// The extension of a request that renews or closes a session.
#[derive(Clone, Copy)]
pub(super) struct SessionUpkeep;

/// The extension of a response that holds the pool to which its connection returns.
#[derive(Clone)]
struct UsedPool {
    connections: Connections,
    /// The connector from which the pool was built, if it uses TLS.
    tls: Option<Arc<Connector>>,
}

type Connections = Pool<Connector, Body>;
/// Loads the TLS files, and builds a connector that uses them.
type TlsSetup =
    Box<dyn Fn(&TlsFiles, RotatingResolver) -> Result<Connector, TlsError> + Send + Sync>;

/// Sends requests over plaintext or TLS. Clones share their connections.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    plain_connector: Arc<Connector>,
    plain: Arc<Mutex<Connections>>,
    secure: Arc<TlsPool>,
    /// The resolver's number of early fallbacks when their connections were last discarded.
    discarded_fallbacks: Arc<AtomicUsize>,
}

/// The TLS connections. The pool is created on first use, and recreated when the TLS files change.
#[derive(Debug)]
struct TlsPool {
    loader: Arc<TlsLoader>,

    /// The pool, and the connector from which it was built.
    current: Mutex<Option<(Arc<Connector>, Connections)>>,
}

/// Builds a connector from the TLS files, and rebuilds it when they change.
struct TlsLoader {
    files: TlsFiles,
    setup: TlsSetup,
    resolver: RotatingResolver,
    state: Mutex<Option<Loaded>>,
}

roost_core::opaque!(TlsLoader);

#[derive(Debug)]
struct Loaded {
    connector: Arc<Connector>,

    /// The modification times of the TLS files from which `connector` was built.
    mtimes: Vec<Option<SystemTime>>,

    /// When to check the files for changes again.
    next_check: Instant,
}

impl Transport {
    /// Creates a transport that waits for a slow name server.
    pub(super) fn new(files: TlsFiles) -> Transport {
        Transport::with_tls_setup(files, Box::new(Connector::for_cluster))
    }

    /// Like [`new`](Self::new), for a server that needs other TLS settings than a roost cluster.
    pub(super) fn with_tls_setup(files: TlsFiles, setup: TlsSetup) -> Transport {
        Transport::with_resolver(files, setup, RotatingResolver::new(LOOKUP_TIMEOUT))
    }

    /// Creates a transport for a caller that retries, and may have other servers to try. A request
    /// fails with [`SLOW_LOOKUP`] instead of waiting long, and a later one gets the result.
    pub(super) fn for_failover(files: TlsFiles) -> Transport {
        Transport::with_resolver(
            files,
            Box::new(Connector::for_cluster),
            RotatingResolver::new(LOOKUP_PATIENCE),
        )
    }

    pub(super) fn with_resolver(
        files: TlsFiles,
        setup: TlsSetup,
        resolver: RotatingResolver,
    ) -> Transport {
        let no_tls = Arc::new(TlsFiles::default().configure(None).expect("it reads no files"));
        let plain_connector =
            Connector::new(resolver.clone(), move |socket| (socket, no_tls.clone()).into());
        let loader = TlsLoader { files, setup, resolver, state: Mutex::default() };
        Transport::from_parts(Arc::new(plain_connector), Arc::new(loader))
    }

    fn from_parts(plain_connector: Arc<Connector>, loader: Arc<TlsLoader>) -> Transport {
        let plain = Arc::new(Mutex::new(pool(Connector::clone(&plain_connector))));
        let discarded_fallbacks = Arc::new(AtomicUsize::new(loader.resolver.early_fallbacks()));
        let secure = Arc::new(TlsPool { loader, current: Mutex::default() });
        Transport { plain_connector, plain, secure, discarded_fallbacks }
    }

    /// Returns a transport that has no connections yet, and shares only the TLS configuration.
    pub(super) fn with_own_connections(&self) -> Transport {
        Transport::from_parts(self.plain_connector.clone(), self.secure.loader.clone())
    }

    /// Returns a transport that uses `files` for TLS, and shares this transport's plaintext
    /// connections.
    pub(super) fn with_files(&self, files: TlsFiles) -> Transport {
        let resolver = self.secure.loader.resolver.clone();
        let secure = Transport::with_resolver(files, Box::new(Connector::for_cluster), resolver);
        Transport { plain: self.plain.clone(), ..secure }
    }

    /// Returns the resolver, which decides with which of a name's addresses a connection starts.
    pub(super) fn resolver(&self) -> &RotatingResolver {
        &self.secure.loader.resolver
    }

    /// Makes later requests open new connections. Requests and streams in progress continue.
    pub(super) fn discard_connections(&self) {
        *self.plain.lock() = pool(Connector::clone(&self.plain_connector));
        *self.secure.current.lock() = None;
    }

    /// Discards the connections if one may have gone to an old address after only a short wait for
    /// the name server. A request that has to wait longer would bypass that by reusing it.
    fn discard_early_fallbacks(&self) {
        let count = self.resolver().early_fallbacks();
        if self.discarded_fallbacks.swap(count, Relaxed) != count {
            self.discard_connections();
        }
    }

    /// Undoes [`discard_connections`](Self::discard_connections) for the pool of `response`.
    pub(super) fn restore_connections(&self, response: &Response<Incoming>) {
        let Some(used) = response.extensions().get::<UsedPool>().cloned() else { return };
        match used.tls {
            Some(connector) => *self.secure.current.lock() = Some((connector, used.connections)),
            None => *self.plain.lock() = used.connections,
        }
    }

    /// Sends a request and returns as soon as the response headers arrive. Plaintext GET requests
    /// follow redirects, which proxies may send.
    ///
    /// Fails with `Unreachable` if no connection was established, so the request had no effect, and
    /// with `Timeout` if the connection was lost later. The error does not name the endpoint.
    pub(super) async fn send(
        &self,
        request: Builder,
        body: Body,
    ) -> Result<Response<Incoming>, Error> {
        let request = request.body(body).map_err(|err| Error::Invalid(describe(&err)))?;
        let is_read = request.method() == Method::GET;
        let mut from = request.uri().clone();
        let mut headers = request.headers().clone();
        let mut response = self.exchange(request).await?;

        for _ in 0..REDIRECTS_MAX {
            let Some(to) = redirect_target(&from, &response).filter(|_| is_read) else { break };

            // Do not leak credentials to another server.
            if (to.host(), to.port_u16()) != (from.host(), from.port_u16()) {
                for name in SENSITIVE_HEADERS {
                    headers.remove(name);
                }
            }

            let mut request = Request::new(Body::default());
            *request.headers_mut() = headers.clone();
            *request.uri_mut() = to.clone();
            response = self.exchange(request).await?;
            from = to;
        }
        Ok(response)
    }

    /// Sends one request. The future is boxed, because otherwise every crate that calls one of the
    /// client's async functions would compile hyper's code again.
    fn exchange(
        &self,
        mut request: Request<Body>,
    ) -> Pin<Box<dyn Future<Output = Result<Response<Incoming>, Error>> + Send + '_>> {
        let purpose = ConnectionPurpose {
            is_session_upkeep: request.extensions().get::<SessionUpkeep>().is_some(),
            check: request.extensions_mut().remove(),
        };
        if purpose.check.as_ref().is_some_and(|check| check.lookup_share == LookupShare::LONG) {
            self.discard_early_fallbacks();
        }
        if let Some(notice) = request.extensions_mut().remove::<BusyNotice>() {
            notice.ask_for(&mut request);
        }

        Box::pin(PURPOSE.scope(purpose, async move {
            let mut connection = None;
            if request.method() != Method::GET
                && request.extensions().get::<MayArriveLate>().is_none()
            {
                connection = Some(capture_connection(&mut request));
            }

            let pool = match request.uri().scheme_str() {
                Some("https") => {
                    self.secure.pool().map_err(|err| Error::Invalid(err.to_string()))?
                }
                _ => UsedPool { connections: self.plain.lock().clone(), tls: None },
            };
            let sending = pool.connections.request(request);
            let response = match connection {
                Some(connection) => RetractableWrite::new(sending, connection).response().await,
                None => sending.await,
            };

            let mut response = response.map_err(|err| {
                // The CA may have been rotated.
                self.secure.loader.force_check();
                classify_error(err.is_connect(), &err)
            })?;
            response.extensions_mut().insert(pool);
            Ok(response)
        }))
    }
}

/// Returns the target of a redirect response, unless either URL uses TLS.
fn redirect_target(from: &Uri, response: &Response<Incoming>) -> Option<Uri> {
    let to = response.headers().get(LOCATION).filter(|_| response.status().is_redirection())?;
    let to = Url::parse(&from.to_string()).ok()?.join(to.to_str().ok()?).ok()?;
    to.as_str().parse().ok().filter(|_| from.scheme_str() == Some("http") && to.scheme() == "http")
}

/// Classifies a transport error by whether the server may have seen the request.
fn classify_error(is_connect_error: bool, err: &(dyn StdError + 'static)) -> Error {
    if successors(Some(err), |err| (*err).source()).any(|cause| cause.is::<Elapsed>()) {
        return Error::Unreachable(SLOW_LOOKUP.to_owned());
    }

    match why_client_failed(err) {
        // A server rejects a client certificate before it reads the request.
        Some(reason) => Error::Unreachable(reason),
        None if is_connect_error => Error::Unreachable(describe(err)),
        None => Error::Timeout(describe(err)),
    }
}

fn pool<C: Connect + Clone>(connector: C) -> Pool<C, Body> {
    let mut pool = Pool::builder(TokioExecutor::new());
    pool.pool_idle_timeout(POOL_IDLE_TIMEOUT).pool_timer(TokioTimer::new()).build(connector)
}

impl TlsPool {
    /// Returns the pool, first replacing it if the TLS files have changed.
    fn pool(&self) -> Result<UsedPool, TlsError> {
        let connector = self.loader.connector()?;

        let mut current = self.current.lock();
        current.take_if(|(built_from, _)| !Arc::ptr_eq(built_from, &connector));
        let build = || (connector.clone(), pool(Connector::clone(&connector)));
        let connections = current.get_or_insert_with(build).1.clone();
        Ok(UsedPool { connections, tls: Some(connector) })
    }
}

impl TlsLoader {
    /// Returns the connector, first rebuilding it if a check is due and the files have changed.
    fn connector(&self) -> Result<Arc<Connector>, TlsError> {
        let mut state = self.state.lock();
        let now = Instant::now();
        if let Some(cached) = state.as_ref().filter(|cached| now < cached.next_check) {
            return Ok(cached.connector.clone());
        }

        let mtimes = self.read_mtimes();
        let next_check = now + TLS_RELOAD_INTERVAL;
        let next = match state.take() {
            Some(cached) if cached.mtimes == mtimes => Loaded { next_check, ..cached },
            cached => match (self.build_connector(), cached) {
                (Ok(connector), _) => Loaded { connector, mtimes, next_check },
                // The files are probably in the middle of being replaced. Keep the old connector.
                (Err(_), Some(cached)) => Loaded { next_check, ..cached },
                (Err(err), None) => return Err(err),
            },
        };
        Ok(state.insert(next).connector.clone())
    }

    /// Makes the next request check the TLS files for changes.
    fn force_check(&self) {
        if let Some(state) = self.state.lock().as_mut() {
            state.next_check = Instant::now();
        }
    }

    fn read_mtimes(&self) -> Vec<Option<SystemTime>> {
        let mtime = |path| fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
        self.files.paths().map(mtime).collect()
    }

    fn build_connector(&self) -> Result<Arc<Connector>, TlsError> {
        (self.setup)(&self.files, self.resolver.clone()).map(Arc::new)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::net::TcpListener;
    use tokio::time::sleep;

    use super::*;
    use crate::client::Client;

    fn client_with(resolver: RotatingResolver, port: u16) -> Client {
        let mut client = Client::new(vec![format!("http://roost-1:{port}")]).unwrap();
        client.http = Transport::with_resolver(
            TlsFiles::default(),
            Box::new(Connector::for_cluster),
            resolver,
        );
        client
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_whose_lookup_hangs_is_known_to_have_had_no_effect() {
        let client = client_with(RotatingResolver::with_look_up(|_| Box::pin(pending())), 8081);

        // The timeout decides how much time the last attempt has left.
        for timeout in (3_000..=10_000).step_by(100).map(Duration::from_millis) {
            let error = client.with_timeout(timeout).delete("/a", None).await.unwrap_err();
            let is_unsent = matches!(&error, Error::Unreachable(why) if why.ends_with(SLOW_LOOKUP));
            assert!(is_unsent, "{timeout:?}: {error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_outlasts_a_slow_lookup() {
        let resolver = RotatingResolver::with_look_up(|_| {
            Box::pin(async {
                sleep(Duration::from_secs(5)).await;
                // The paused clock would jump ahead during real I/O.
                tokio::time::resume();
                Ok(vec!["127.0.0.1:0".parse().unwrap()])
            })
        });

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = client_with(resolver, listener.local_addr().unwrap().port());
        let router = axum::Router::new().fallback(async || "7");
        tokio::spawn(axum::serve(listener, router).into_future());

        assert_eq!(client.impatient().ask::<u8>("/", &[]).await, Ok(7));
    }

    #[tokio::test]
    async fn a_call_moves_to_the_next_address_of_a_name_if_the_first_one_hangs() {
        let resolver = RotatingResolver::with_look_up(|_| {
            Box::pin(async {
                Ok(vec!["127.0.0.1:0".parse().unwrap(), "127.0.0.2:0".parse().unwrap()])
            })
        });

        // The kernel accepts connections to this listener, but nothing responds.
        let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = hanging.local_addr().unwrap().port();
        let healthy = TcpListener::bind(("127.0.0.2", port)).await.unwrap();
        let router = axum::Router::new().fallback(async || "7");
        tokio::spawn(axum::serve(healthy, router).into_future());

        let client = client_with(resolver, port).with_timeout(Duration::from_secs(3_600));
        let skip_the_wait = async {
            let sockets = (hanging.accept().await.unwrap(), hanging.accept().await.unwrap());
            sockets.0.0.readable().await.unwrap();
            sockets.1.0.readable().await.unwrap();
            crate::client::tests::skip(client.timeout() / 2).await;
            sockets
        };

        // Two failures at once must not lead back to the first address.
        let ask = || client.ask::<u8>("/", &[]);
        let (first, second, _sockets) = tokio::join!(ask(), ask(), skip_the_wait);
        assert_eq!((first, second), (Ok(7), Ok(7)));
    }
}
