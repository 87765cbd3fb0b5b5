//! Tests each registry's adapter over HTTP, against a model of that registry's server.
//!
//! The models implement only what the adapters use, including the quirks that matter to them.

mod consul;
mod etcd;
mod eureka;
mod nacos;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use parking_lot::Mutex;
use reqwest::Url;
use serde_json::Value;
use tokio::net::TcpListener;

use roost_client::client::{Servers, TlsFiles};

use super::registry::InstanceKey;

/// A request to a model.
struct Received {
    method: String,
    /// The path and the query string, as in an access log.
    url: String,
    /// The segments of the path.
    path: Vec<String>,
    /// The parameters of the query string and of a form.
    params: BTreeMap<String, String>,
    authorization: String,
    /// The body, or null if it is not JSON.
    json: Value,
}

impl Received {
    fn segments(&self) -> Vec<&str> {
        self.path.iter().map(String::as_str).collect()
    }

    fn param(&self, name: &str) -> &str {
        self.params.get(name).map_or("", String::as_str)
    }
}

trait Model: Send + 'static {
    /// Returns the status and the body of the response.
    fn respond(&mut self, request: &Received) -> (u16, Value);
}

/// Serves `model`, and returns it with a client that has `credentials`.
async fn serve<M: Model>(model: M, credentials: Option<&str>) -> (Arc<Mutex<M>>, Servers) {
    let model = Arc::new(Mutex::new(model));
    let served = model.clone();
    let handle = move |method: Method, uri: Uri, headers: HeaderMap, body: String| {
        let (status, body) = served.lock().respond(&parse(&method, &uri, &headers, &body));
        std::future::ready((StatusCode::from_u16(status).unwrap(), body.to_string()))
    };

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let router: Router = Router::new().fallback(handle);
    tokio::spawn(async move { axum::serve(listener, router).await });
    (model, Servers::new(&[url], credentials, TlsFiles::default()).unwrap())
}

fn parse(method: &Method, uri: &Uri, headers: &HeaderMap, body: &str) -> Received {
    let header = |name: &str| headers.get(name).map_or("", |value| value.to_str().unwrap());

    let form = if header("content-type").ends_with("form-urlencoded") { body } else { "" };
    let query = uri.query().unwrap_or_default();
    let params = Url::parse(&format!("http://model/?{query}&{form}")).unwrap();
    Received {
        method: method.to_string(),
        url: uri.to_string(),
        path: uri.path().split('/').filter(|part| !part.is_empty()).map(str::to_owned).collect(),
        params: params.query_pairs().into_owned().collect(),
        authorization: header("authorization").to_owned(),
        json: serde_json::from_str(body).unwrap_or_default(),
    }
}

fn key(service: &str, id: &str) -> InstanceKey {
    (service.to_owned(), id.to_owned())
}
