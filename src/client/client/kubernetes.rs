//! A minimal client for the Kubernetes API, for commands that run in a pod.

use std::path::Path;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request};
use serde_json::Value;
use tokio::time::timeout;

use roost_net::probe::full_body;
use roost_net::tls::TlsFiles;

use super::transport::{Transport, read};
use super::{Error, Refusal};

/// The directory in which Kubernetes mounts the credentials of a pod's service account.
const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The timeout for one request, including its response.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A named object in the pod's own namespace, such as a Secret or a ConfigMap. It may not exist.
#[derive(Clone, Debug)]
pub struct KubernetesObject {
    collection_url: String,
    name: String,
    transport: Transport,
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

        let host = read_variable("KUBERNETES_SERVICE_HOST")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let port = read_variable("KUBERNETES_SERVICE_PORT")?;
        let namespace = read_account_file("namespace")?;
        let ca = Some(Path::new(ACCOUNT_DIR).join("ca.crt"));

        Ok(KubernetesObject {
            collection_url: format!(
                "https://{host}:{port}/api/v1/namespaces/{namespace}/{resource}"
            ),
            name: name.to_owned(),
            transport: Transport::new(TlsFiles { ca, ..TlsFiles::default() }),
        })
    }

    /// Returns the object, or `None` if it does not exist.
    pub async fn get(&self) -> Result<Option<Value>, Error> {
        match self.send(Method::GET, &self.url(), String::new()).await {
            Err(Error::Refused(refusal)) if refusal.status == 404 => Ok(None),
            result => result.map(Some),
        }
    }

    /// Replaces the object if `object` came from [`get`](Self::get), and creates it otherwise.
    /// Returns `false`, and changes nothing, if another writer got there first.
    pub async fn save(&self, mut object: Value) -> Result<bool, Error> {
        object["metadata"]["name"] = self.name.as_str().into();
        let result = if object["metadata"]["resourceVersion"].is_string() {
            self.send(Method::PUT, &self.url(), object.to_string()).await
        } else {
            self.send(Method::POST, &self.collection_url, object.to_string()).await
        };

        match result {
            Err(Error::Refused(refusal)) if refusal.status == 409 => Ok(false),
            result => result.map(|_| true),
        }
    }

    fn url(&self) -> String {
        format!("{}/{}", self.collection_url, self.name)
    }

    async fn send(&self, method: Method, url: &str, body: String) -> Result<Value, Error> {
        // Read the token for every request, because the kubelet rotates it.
        let request = Request::builder()
            .method(method)
            .uri(url)
            .header(CONTENT_TYPE, "application/json")
            .header(AUTHORIZATION, format!("Bearer {}", read_account_file("token")?));

        let unreachable = |reason: &str| Error::Unreachable(format!("{url}: {reason}"));
        let exchange = async {
            let response = self.transport.send(request, full_body(Bytes::from(body))).await;
            let response = response.map_err(|error| unreachable(error.message()))?;
            let status = response.status();
            let body = read(response).await.map_err(|error| unreachable(error.message()))?;
            Ok::<_, Error>((status, body))
        };
        let (status, body) = timeout(TIMEOUT, exchange)
            .await
            .map_err(|_| Error::Timeout(format!("{url} is not responding")))??;

        let object: Value = serde_json::from_slice(&body).unwrap_or_default();
        if !object.is_object() {
            return Err(unreachable(&format!("the response ({status}) is not a JSON object")));
        }
        if status.is_success() {
            return Ok(object);
        }

        let cause = object["message"].as_str().unwrap_or_default();
        Err(Error::Refused(Refusal {
            status: status.as_u16(),
            code: "refused".to_owned(),
            message: format!("the Kubernetes API returned {status}: {cause}"),
            ..Refusal::default()
        }))
    }
}

fn read_variable(name: &str) -> Result<String, Error> {
    std::env::var(name).map_err(|_| {
        Error::Invalid(format!("{name} is not set: run this command in a Kubernetes pod"))
    })
}

fn read_account_file(name: &str) -> Result<String, Error> {
    match std::fs::read_to_string(Path::new(ACCOUNT_DIR).join(name)) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(err) => Err(Error::Invalid(format!(
            "cannot read {ACCOUNT_DIR}/{name}: {err}: the pod needs a service account token"
        ))),
    }
}
