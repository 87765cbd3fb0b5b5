//! A minimal client for the Kubernetes API.

mod kubeconfig;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper::body::{Bytes, Incoming};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, RETRY_AFTER};
use hyper::{Method, Request, Response};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::timeout;
use url::{Host, Url};

use roost_net::probe::{full_body, strip_credentials};
use roost_net::text;
use roost_net::tls::{CA_ADVICE, TlsFiles};

use self::kubeconfig::{KUBECONFIG_CA_ADVICE, Kubeconfig, KubernetesToken};
use super::transport::{Transport, next_chunk, read};
use super::{Error, Refusal};

/// The directory in which Kubernetes mounts the credentials of a pod's service account.
const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The timeout for one request, including its response.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of one event of a watch. A larger one fails the watch. Kubernetes limits an
/// object to a fraction of this.
const EVENT_BYTES_MAX: usize = 32 << 20;
/// The media type of all requests, and of most responses.
const JSON: &str = "application/json";
/// The media types of a list whose objects have only their metadata, if the server supports that.
const METADATA_LIST: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

/// A client for an API server.
#[derive(Clone, Debug)]
pub struct KubernetesApi {
    url: Url,
    /// What to do if the server's CA is not trusted.
    ca_advice: &'static str,
    access: Arc<Mutex<ApiAccess>>,
}

/// The credentials for an API server, and the connections that use them.
#[derive(Clone, Debug)]
struct ApiAccess {
    token: Option<KubernetesToken>,
    transport: Transport,
    /// The settings from which the other fields were derived, if they come from a kubeconfig file.
    kubeconfig: Option<Arc<Kubeconfig>>,
}

impl ApiAccess {
    fn from_kubeconfig(config: Kubeconfig) -> Result<ApiAccess, Error> {
        let transport = config.transport()?;
        Ok(ApiAccess { token: config.token.clone(), transport, kubeconfig: Some(Arc::new(config)) })
    }

    /// Returns a replacement if there is a kubeconfig file, and its settings have changed.
    fn reload(&self) -> Result<Option<ApiAccess>, Error> {
        let Some(config) = &self.kubeconfig else { return Ok(None) };
        config.reload()?.map(ApiAccess::from_kubeconfig).transpose()
    }
}

impl KubernetesApi {
    /// Refers to the API server at `url`, which defaults to `https`. Fails if the URL is invalid,
    /// or the file with the bearer token cannot be read.
    pub fn new(
        url: &str,
        ca: Option<PathBuf>,
        token_file: Option<PathBuf>,
    ) -> Result<KubernetesApi, Error> {
        let transport = Transport::new(TlsFiles { ca, ..TlsFiles::default() });
        let token = token_file.map(KubernetesToken::File);
        let access = ApiAccess { token, transport, kubeconfig: None };
        KubernetesApi::with_access(url, access, "specify the CA file with --kubernetes-ca")
    }

    /// Refers to the API server of `context` in a kubeconfig file, or to that of the file's current
    /// context. Fails unless the user has a token or a client certificate, or needs neither.
    ///
    /// The file is read again whenever the server rejects the credentials or cannot be reached.
    pub fn from_kubeconfig(file: &Path, context: Option<&str>) -> Result<KubernetesApi, Error> {
        let config = Kubeconfig::load(file, context)?;
        let url = config.server.clone();
        KubernetesApi::with_access(&url, ApiAccess::from_kubeconfig(config)?, KUBECONFIG_CA_ADVICE)
    }

    fn with_access(
        url: &str,
        access: ApiAccess,
        ca_advice: &'static str,
    ) -> Result<KubernetesApi, Error> {
        let text = if url.contains("://") { url.to_owned() } else { format!("https://{url}") };
        let is_usable =
            |url: &Url| ["http", "https"].contains(&url.scheme()) && !url.authority().contains('@');
        let Some(url) = Url::parse(&text).ok().filter(is_usable) else {
            return Err(Error::Invalid(format!(
                "{:?} is not the URL of an API server: expected https://HOST:PORT, without \
                 credentials",
                strip_credentials(url)
            )));
        };

        if let Some(KubernetesToken::File(file)) = &access.token {
            read_trimmed(file)?;
        }
        Ok(KubernetesApi { url, ca_advice, access: Arc::new(Mutex::new(access)) })
    }

    /// Refers to the API server of the pod's cluster, as the pod's service account. Fails outside
    /// of a pod.
    pub fn in_cluster() -> Result<KubernetesApi, Error> {
        let host = read_variable("KUBERNETES_SERVICE_HOST")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let port = read_variable("KUBERNETES_SERVICE_PORT")?;
        read_account_file("token")?;

        let file = |name| Some(Path::new(ACCOUNT_DIR).join(name));
        let api =
            KubernetesApi::new(&format!("https://{host}:{port}"), file("ca.crt"), file("token"))?;
        Ok(KubernetesApi { ca_advice: "check the file ca.crt of the pod's service account", ..api })
    }

    /// Returns whether the host in the server's URL is an IPv6 address.
    pub fn has_ipv6_address(&self) -> bool {
        matches!(self.url.host(), Some(Host::Ipv6(_)))
    }

    /// Returns a client that shares no connection with this one, and starts with the next address
    /// of the server's name. Behind a load balancer, it may therefore reach another API server.
    pub fn with_new_connections(&self) -> KubernetesApi {
        let mut access = self.access.lock().clone();
        let resolver = access.transport.resolver();
        resolver.advance(resolver.generation());
        access.transport = access.transport.with_own_connections();
        KubernetesApi { access: Arc::new(Mutex::new(access)), ..self.clone() }
    }

    /// Returns the body of the resource at `path`, which can include a query.
    pub async fn get(&self, path: &str) -> Result<Bytes, Error> {
        self.send(Method::GET, path, JSON, String::new()).await
    }

    /// Like [`get`](Self::get) for a list, but asks for only the metadata of its objects.
    pub async fn list_metadata(&self, path: &str) -> Result<Bytes, Error> {
        self.send(Method::GET, path, METADATA_LIST, String::new()).await
    }

    /// Starts the watch that `path` and its query describe.
    pub async fn watch(&self, path: &str) -> Result<KubernetesEvents, Error> {
        let response =
            self.within_timeout(self.open(Method::GET, path, JSON, String::new())).await?;
        Ok(KubernetesEvents { body: response.into_body(), buffer: Vec::new(), scanned: 0 })
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        body: String,
    ) -> Result<Bytes, Error> {
        let exchange = async {
            let response = self.open(method, path, accept, body).await?;
            read(response).await.map_err(|err| self.unreachable(err.message()))
        };
        self.within_timeout(exchange).await
    }

    /// Sends a request, and returns a successful response as soon as its headers have arrived.
    async fn open(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        body: String,
    ) -> Result<Response<Incoming>, Error> {
        let access = self.access.lock().clone();
        let mut error =
            match self.open_with(&access, method.clone(), path, accept, body.clone()).await {
                Err(error) => error,
                response => return response,
            };

        // A rotated token or client certificate causes a 401, and a rotated CA a failed connection.
        let (Error::Refused(Refusal { status: 401, message, .. }) | Error::Unreachable(message)) =
            &mut error
        else {
            return Err(error);
        };
        match access.reload() {
            Ok(Some(access)) => {
                *self.access.lock() = access.clone();
                self.open_with(&access, method, path, accept, body).await
            }
            Ok(None) => Err(error),
            Err(cause) => {
                *message = format!("{message} ({})", cause.message());
                Err(error)
            }
        }
    }

    async fn open_with(
        &self,
        access: &ApiAccess,
        method: Method,
        path: &str,
        accept: &str,
        body: String,
    ) -> Result<Response<Incoming>, Error> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.base_url()))
            .header(ACCEPT, accept)
            .header(CONTENT_TYPE, JSON);

        if let Some(token) = &access.token {
            let token = match token {
                KubernetesToken::Text(token) => token.clone(),
                // Read the file for every request, because the kubelet rotates the token.
                KubernetesToken::File(file) => read_trimmed(file)?,
            };
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }

        let response = access.transport.send(request, full_body(Bytes::from(body))).await;
        let response = response.map_err(|err| self.unreachable(err.message()))?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }

        let retry_after = response.headers().get(RETRY_AFTER);
        let retry_after_s = retry_after.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());

        // An overloaded API server, and a proxy in front of one, respond with plain text.
        let body = read(response).await.map_err(|err| self.unreachable(err.message()))?;
        let object: Value = serde_json::from_slice(&body).unwrap_or_default();
        if !object.is_object() && retry_after_s.is_none() {
            return Err(self.unreachable(&format!("the response ({status}) is not a JSON object")));
        }

        let cause = object["message"].as_str().unwrap_or("try again later");
        Err(Error::Refused(Refusal {
            status: status.as_u16(),
            code: "refused".to_owned(),
            message: format!("the Kubernetes API returned {status}: {cause}"),
            retry_after_ms: retry_after_s.map(|seconds| seconds.saturating_mul(1_000)),
            ..Refusal::default()
        }))
    }

    async fn within_timeout<T>(
        &self,
        exchange: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        timeout(TIMEOUT, exchange)
            .await
            .map_err(|_| Error::Timeout(format!("{} is not responding", self.base_url())))?
    }

    fn base_url(&self) -> &str {
        self.url.as_str().trim_end_matches('/')
    }

    fn unreachable(&self, reason: &str) -> Error {
        let reason = reason.replace(CA_ADVICE, self.ca_advice);
        Error::Unreachable(format!("{}: {reason}", self.base_url()))
    }
}

/// The events of a watch, each of which is one line of JSON.
#[derive(Debug)]
pub struct KubernetesEvents {
    body: Incoming,
    buffer: Vec<u8>,
    /// The number of bytes at the start of `buffer` that are known to contain no line break.
    scanned: usize,
}

impl KubernetesEvents {
    /// Returns the next event, or `None` if the server has ended the watch. Fails if the connection
    /// is lost, or is silent for 30 s.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let broken = |reason: &str| Error::Unreachable(format!("the watch has failed: {reason}"));

        loop {
            let unscanned = &self.buffer[self.scanned..];
            if let Some(index) = unscanned.iter().position(|byte| *byte == b'\n') {
                let rest = self.buffer.split_off(self.scanned + index + 1);
                self.scanned = 0;
                return Ok(Some(std::mem::replace(&mut self.buffer, rest)));
            }

            self.scanned = self.buffer.len();
            if self.scanned > EVENT_BYTES_MAX {
                return Err(broken("an event is too large"));
            }

            match next_chunk(&mut self.body).await.map_err(|reason| broken(&reason))? {
                Some(chunk) => self.buffer.extend_from_slice(&chunk),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(broken("it ended in the middle of an event")),
            }
        }
    }
}

/// A named object in the pod's own namespace, such as a Secret or a ConfigMap. It may not exist.
#[derive(Clone, Debug)]
pub struct KubernetesObject {
    api: KubernetesApi,
    /// The path of the objects of this kind in the namespace.
    collection: String,
    name: String,
}

impl KubernetesObject {
    /// Refers to the object `name` of a `resource` such as `secrets`. Fails outside of a pod.
    pub fn new(resource: &str, name: &str) -> Result<KubernetesObject, Error> {
        let is_allowed = |c: char| matches!(c, 'a'..='z' | '0'..='9' | '-' | '.');
        if name.is_empty() || !name.chars().all(is_allowed) {
            return Err(Error::Invalid(format!(
                "{name:?} is not a Kubernetes name: use lowercase letters, digits, - and ."
            )));
        }

        let api = KubernetesApi::in_cluster()?;
        let namespace = read_account_file("namespace")?;
        let collection = format!("/api/v1/namespaces/{namespace}/{resource}");
        Ok(KubernetesObject { api, collection, name: name.to_owned() })
    }

    /// Returns the object, or `None` if it does not exist.
    pub async fn get(&self) -> Result<Option<Value>, Error> {
        match self.send(Method::GET, &self.path(), String::new()).await {
            Err(Error::Refused(refusal)) if refusal.status == 404 => Ok(None),
            result => result.map(Some),
        }
    }

    /// Replaces the object if `object` came from [`get`](Self::get), and creates it otherwise.
    /// Returns `false`, and changes nothing, if another writer got there first.
    pub async fn save(&self, mut object: Value) -> Result<bool, Error> {
        object["metadata"]["name"] = self.name.as_str().into();
        let result = if object["metadata"]["resourceVersion"].is_string() {
            self.send(Method::PUT, &self.path(), object.to_string()).await
        } else {
            self.send(Method::POST, &self.collection, object.to_string()).await
        };

        match result {
            Err(Error::Refused(refusal)) if refusal.status == 409 => Ok(false),
            result => result.map(|_| true),
        }
    }

    fn path(&self) -> String {
        format!("{}/{}", self.collection, self.name)
    }

    async fn send(&self, method: Method, path: &str, body: String) -> Result<Value, Error> {
        let body = self.api.send(method, path, JSON, body).await?;

        let object: Value = serde_json::from_slice(&body).unwrap_or_default();
        if !object.is_object() {
            return Err(self.api.unreachable("the response is not a JSON object"));
        }
        Ok(object)
    }
}

fn read_variable(name: &str) -> Result<String, Error> {
    std::env::var(name).map_err(|_| {
        Error::Invalid(format!("{name} is not set: run this command in a Kubernetes pod"))
    })
}

fn read_account_file(name: &str) -> Result<String, Error> {
    read_trimmed(&Path::new(ACCOUNT_DIR).join(name)).map_err(|err| {
        Error::Invalid(format!("{}: the pod needs a service account token", err.message()))
    })
}

fn read_trimmed(path: &Path) -> Result<String, Error> {
    match text::read(path) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(err) => {
            let name = text::secret_file_name(path, "the token file");
            Err(Error::Invalid(format!("cannot read {name}: {err}")))
        }
    }
}
