//! HTTP clients for other registries. The mirror uses them to read those registries and to register
//! instances there.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, StatusCode};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tokio::task::JoinSet;
use tokio::time::timeout;
use url::Url;

use roost_net::probe::full_body;
use roost_net::tls::TlsFiles;

use super::transport::{Transport, read};
use super::{Credentials, Error, Refusal};

/// The timeout for the start of a response, and again for its body.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for the start of a response when there are other servers to fail over to.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of Consul services that are read concurrently.
const CONSUL_CONCURRENCY: usize = 16;
/// The service under which Consul lists its own servers.
const CONSUL: &str = "consul";
/// The etcd route that exchanges a user name and password for a token.
const ETCD_AUTH_PATH: [&str; 3] = ["v3", "auth", "authenticate"];

/// The interchangeable servers of another registry. Requests go to one server until it fails, then
/// to the next.
#[derive(Clone, Debug)]
pub struct Servers {
    all: Arc<[Server]>,
    current: Arc<AtomicUsize>,
    transport: Transport,
    /// The auth token that etcd issued for the credentials.
    token: Arc<Mutex<Option<Credentials>>>,
}

#[derive(Debug)]
struct Server {
    /// The URL, with credentials removed.
    url: Url,
    credentials: Option<Credentials>,
}

impl Server {
    fn address(&self) -> String {
        let port = self.url.port_or_known_default().unwrap_or_default();
        format!("{}:{port}", self.url.host_str().unwrap_or_default())
    }

    /// Parses `url`. `credentials` are used if the URL contains none.
    fn parse(url: &str, credentials: Option<&str>) -> Option<Server> {
        let mut url = Url::parse(url.trim_end_matches('/')).ok()?;
        let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();

        let credentials = match (url.username(), url.password()) {
            ("", None) => credentials.map(str::to_owned),
            (token, None) => Some(decoded(token)),
            (name, Some(password)) => Some(format!("{}:{}", decoded(name), decoded(password))),
        };
        url.set_username("").and_then(|()| url.set_password(None)).ok()?;

        let credentials = credentials.map(|credentials| match credentials.split_once(':') {
            Some((name, password)) => {
                Credentials::Password { name: name.to_owned(), password: password.to_owned() }
            }
            None => Credentials::Token(credentials),
        });
        Some(Server { url, credentials })
    }
}

impl Servers {
    /// Creates a client for the servers at `urls`. `credentials` is `NAME:PASSWORD` or a token, and
    /// applies to URLs that contain no credentials. Fails if `urls` is empty or contains an invalid
    /// URL.
    pub fn new(
        urls: &[String],
        credentials: Option<&str>,
        tls: TlsFiles,
    ) -> Result<Servers, Error> {
        let all: Option<Arc<[Server]>> =
            urls.iter().map(|url| Server::parse(url, credentials)).collect();
        let Some(all) = all.filter(|all| !all.is_empty()) else {
            let reason = "the URL of a server is missing or not valid: expected http://HOST:PORT";
            return Err(Error::Invalid(reason.to_owned()));
        };
        let (current, token) = Default::default();
        Ok(Servers { all, current, transport: Transport::new(tls), token })
    }

    /// Returns the `host:port` of each server.
    pub fn addresses(&self) -> impl Iterator<Item = String> {
        self.all.iter().map(Server::address)
    }

    /// Sends a GET request with the query parameters `fields` and parses the JSON response. Fails
    /// if the response is not JSON, or if the request fails as in [`Servers::change`].
    pub async fn read<T: DeserializeOwned>(
        &self,
        path: &[&str],
        fields: &[(&str, String)],
    ) -> Result<T, Error> {
        self.call_json("GET", path, fields, None).await
    }

    /// Posts `body` to the server's base URL. Fails unless the response has a success status.
    pub async fn post(&self, body: Value) -> Result<(), Error> {
        match self.call("POST", &[], &[], Some(body)).await? {
            (status, _) if status.is_success() => Ok(()),
            (status, _) => Err(Error::BadAnswer(format!("the server returned {status}"))),
        }
    }

    /// Calls an etcd method through its JSON gateway, authenticating if necessary.
    pub async fn ask_etcd(&self, method: &[&str], request: Value) -> Result<Value, Error> {
        let path = [&["v3"], method].concat();
        let response = self.call_json("POST", &path, &[], Some(request.clone())).await;
        let is_unauthorized = response.as_ref().is_err_and(|error| error.status() == Some(401));
        let credentials = self.current_server().credentials.clone();
        let Some(Credentials::Password { name, password }) =
            credentials.filter(|_| is_unauthorized)
        else {
            return response;
        };

        // There is no token yet, or it has expired. Get a new one and retry.
        let credentials = Some(json!({ "name": name, "password": password }));
        let auth_response: Value =
            self.call_json("POST", &ETCD_AUTH_PATH, &[], credentials).await?;
        *self.token.lock() =
            auth_response["token"].as_str().map(|token| Credentials::Token(token.to_owned()));
        self.call_json("POST", &path, &[], Some(request)).await
    }

    /// Sends a request and parses the JSON response. A 404 is an error here.
    async fn call_json<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &[&str],
        fields: &[(&str, String)],
        body: Option<Value>,
    ) -> Result<T, Error> {
        let (status, text) = self.call(method, path, fields, body).await?;
        let parsed = serde_json::from_slice(text.as_bytes()).ok().filter(|_| status.is_success());
        parsed.ok_or_else(|| {
            let address = self.current_server().address();
            let path = path.join("/");
            Error::BadAnswer(format!(
                "{address} returned {status} instead of JSON for /{path}: check that this is \
                     the right port"
            ))
        })
    }

    /// Sends a write request. A 404 counts as success, so the target does not have to exist.
    pub async fn change(
        &self,
        method: &str,
        path: &[&str],
        fields: &[(&str, String)],
        body: Option<Value>,
    ) -> Result<(), Error> {
        self.call(method, path, fields, body).await.map(drop)
    }

    fn current_server(&self) -> &Server {
        &self.all[self.current.load(Ordering::Relaxed)]
    }

    /// Sends a request to the current server, failing over to each of the others in turn. Returns
    /// the status, which is a success or 404, and the body.
    async fn call(
        &self,
        method: &str,
        path: &[&str],
        fields: &[(&str, String)],
        body: Option<Value>,
    ) -> Result<(StatusCode, String), Error> {
        let body = body.map(|body| Bytes::from(body.to_string()));
        let first = self.current.load(Ordering::Relaxed);
        let mut last_error = Error::Unreachable(String::new());

        for index in (first..first + self.all.len()).map(|index| index % self.all.len()) {
            match self.call_server(&self.all[index], method, path, fields, body.clone()).await {
                Ok(response) => {
                    self.current.store(index, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error @ (Error::Refused(_) | Error::Invalid(_))) => return Err(error),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Sends a request to `server`. If the request has query parameters, the credentials are
    /// appended to them, because Nacos expects them there.
    async fn call_server(
        &self,
        server: &Server,
        method: &str,
        path: &[&str],
        fields: &[(&str, String)],
        body: Option<Bytes>,
    ) -> Result<(StatusCode, String), Error> {
        let mut url = server.url.clone();
        url.path_segments_mut().expect("a URL with a host has a path").extend(path);
        if !fields.is_empty() {
            let mut query = url.query_pairs_mut();
            query.extend_pairs(fields);
            match &server.credentials {
                Some(Credentials::Password { name, password }) => {
                    query.append_pair("username", name).append_pair("password", password);
                }
                Some(Credentials::Token(token)) => drop(query.append_pair("accessToken", token)),
                None => {}
            }
        }

        let mut request = Request::builder().method(method).uri(url.as_str());
        request = request.header(ACCEPT, "application/json");

        // If etcd has issued a token, send that instead of the configured credentials.
        let authorization = match &*self.token.lock() {
            Some(Credentials::Token(token)) => Some(token.clone()),
            _ => server.credentials.as_ref().map(Credentials::authorization),
        };
        // etcd does not issue a token if the request has an `Authorization` header.
        if let Some(authorization) = authorization.filter(|_| path != ETCD_AUTH_PATH) {
            request = request.header(AUTHORIZATION, authorization);
        }
        if body.is_some() {
            request = request.header(CONTENT_TYPE, "application/json");
        }

        let address = server.address();
        let body = full_body(body.unwrap_or_default());
        let timed_out = |_| Error::Timeout(format!("{address} is not responding"));
        let unreachable =
            |error: Error| Error::Unreachable(format!("{address}: {}", error.message()));
        let response_timeout = if self.all.len() > 1 { FAILOVER_TIMEOUT } else { RESPONSE_TIMEOUT };
        let response = timeout(response_timeout, self.transport.send(request, body)).await;
        let response = response.map_err(timed_out)?.map_err(unreachable)?;
        let status = response.status();
        let text = timeout(RESPONSE_TIMEOUT, read(response))
            .await
            .map_err(timed_out)?
            .map_err(unreachable)?;
        let text = String::from_utf8_lossy(&text).into_owned();

        if status.is_success() || status == StatusCode::NOT_FOUND {
            return Ok((status, text));
        }
        let message = format!("{address}: {status} {}", text.chars().take(200).collect::<String>());

        // Report a server error as `Unreachable`, so that the caller tries the next server.
        if status.is_server_error() {
            return Err(Error::Unreachable(message));
        }
        let status = status.as_u16();
        let code = "refused".to_owned();
        Err(Error::Refused(Refusal { status, code, message, ..Refusal::default() }))
    }
}

/// A client for Eureka servers, with URLs such as `http://host:8761/eureka`.
#[derive(Clone, Debug)]
pub struct EurekaClient(pub Servers);

impl EurekaClient {
    /// Returns the response to `GET apps`.
    pub async fn apps(&self) -> Result<Value, Error> {
        self.0.read(&["apps", ""], &[]).await
    }

    /// Registers an instance.
    pub async fn register(&self, app: &str, instance: &Value) -> Result<(), Error> {
        let body = json!({ "instance": instance });
        self.0.change("POST", &["apps", app], &[], Some(body)).await
    }

    /// Sends a heartbeat. Succeeds even if the server does not know the instance.
    pub async fn renew(&self, app: &str, id: &str) -> Result<(), Error> {
        self.0.change("PUT", &["apps", app, id], &[], None).await
    }

    /// Removes an instance, if it exists.
    pub async fn cancel(&self, app: &str, id: &str) -> Result<(), Error> {
        self.0.change("DELETE", &["apps", app, id], &[], None).await
    }
}

/// A client for Consul agents, with URLs such as `http://host:8500`.
#[derive(Clone, Debug)]
pub struct ConsulClient(pub Servers);

impl ConsulClient {
    /// Returns the instances of all services, in the format of `GET /v1/health/service/<name>`.
    pub async fn instances(&self) -> Result<Vec<Value>, Error> {
        let services: Map<String, Value> = self.0.read(&["v1", "catalog", "services"], &[]).await?;
        let names = services.into_iter().map(|(name, _)| name).filter(|name| name != CONSUL);
        let mut lists = names.map(|name| {
            let agents = self.0.clone();
            async move { agents.read::<Vec<Value>>(&["v1", "health", "service", &name], &[]).await }
        });

        // Start a new request whenever one finishes.
        let mut running: JoinSet<_> = lists.by_ref().take(CONSUL_CONCURRENCY).collect();
        let mut instances = Vec::new();
        while let Some(list) = running.join_next().await {
            instances.extend(list.expect("it is not aborted")?);
            if let Some(list) = lists.next() {
                running.spawn(list);
            }
        }
        Ok(instances)
    }

    /// Registers an instance.
    pub async fn register(&self, instance: &Value) -> Result<(), Error> {
        self.put(&["service", "register"], Some(instance.clone())).await
    }

    /// Marks `check` as passing. Succeeds even if the agent does not know the check.
    pub async fn pass(&self, check: &str) -> Result<(), Error> {
        self.put(&["check", "pass", check], None).await
    }

    /// Removes an instance, if it exists.
    pub async fn deregister(&self, id: &str) -> Result<(), Error> {
        self.put(&["service", "deregister", id], None).await
    }

    async fn put(&self, path: &[&str], body: Option<Value>) -> Result<(), Error> {
        self.0.change("PUT", &[&["v1", "agent"], path].concat(), &[], body).await
    }
}

#[cfg(test)]
mod tests {
    use super::Server;

    #[test]
    fn url_credentials_override_the_default_and_are_removed_from_the_url() {
        for (url, credentials, expected) in [
            ("http://a:1/eureka/", None, None),
            ("http://a:1/eureka/", Some("ann:p%41"), Some("Basic YW5uOnAlNDE=")),
            ("http://a:1/eureka/", Some("token"), Some("Bearer token")),
            ("http://ann:p%2541@a:1/eureka", Some("token"), Some("Basic YW5uOnAlNDE=")),
            ("http://token@a:1/eureka", None, Some("Bearer token")),
        ] {
            let server = Server::parse(url, credentials).unwrap();
            assert_eq!(server.url.as_str(), "http://a:1/eureka");
            let credentials = server.credentials.map(|credentials| credentials.authorization());
            assert_eq!(credentials.as_deref(), expected, "{url} {credentials:?}");
        }

        for invalid in ["", "a", "a:1", "10.0.0.1:8500"] {
            assert!(Server::parse(invalid, None).is_none(), "{invalid}");
        }
    }
}
