//! Reads the registry through Eureka's REST API, for the clients that only measure. Providers and
//! consumers use Netflix's own client instead, in `workload::fleet`.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use roost::client::model::Registration;
use serde_json::Value;

use super::{
    Address, ChildList, Providers, Reply, RequestError, Session, Subscription, TargetClient,
    unsupported,
};
use crate::check::set::Added;
use crate::history::kv::{KvCall, KvResponse};

/// A read-only client for a single server with Eureka's API. It ignores the header `Roost-Stale`,
/// as Netflix's client does, because a mark that no application sees is not a warning.
pub struct EurekaReader {
    node: u8,
    url: String,
    http: reqwest::Client,
}

impl EurekaReader {
    /// Creates a client for the server at `addr`.
    pub fn new(node: u8, addr: &str, request_timeout: Duration) -> Result<EurekaReader, String> {
        let http = reqwest::Client::builder().timeout(request_timeout).no_proxy().build();
        let http = http.map_err(|err| err.to_string())?;
        Ok(EurekaReader { node, url: format!("http://{addr}/eureka/apps/"), http })
    }

    /// Fetches the whole registry, as a client does when it starts.
    async fn fetch(&self) -> reqwest::Result<Value> {
        let request = self.http.get(&self.url).header("Accept", "application/json");
        request.send().await?.error_for_status()?.json().await
    }
}

/// Returns the instances of `service` that a consumer would call.
fn parse_providers(registry: &Value, service: &str) -> Providers {
    let applications = registry["application"].as_array().into_iter().flatten();
    let instances = applications.filter_map(|it| it["instance"].as_array()).flatten();
    let callable = instances.filter(|it| it["vipAddress"] == service && it["status"] == "UP");

    // roost puts its zxid here. Eureka's full lists always have the same number.
    let version = registry["versions__delta"].as_str().and_then(|text| text.parse().ok());
    Providers { zxid: version.unwrap_or(0), list: callable.filter_map(parse_instance).collect() }
}

fn parse_instance(instance: &Value) -> Option<(String, Address)> {
    let port = instance["port"]["$"].as_u64()?.try_into().ok()?;
    let site = instance["metadata"]["site"].as_str()?.parse().ok()?;
    Some((instance["instanceId"].as_str()?.to_owned(), (port, site)))
}

impl TargetClient for EurekaReader {
    fn node(&self) -> u8 {
        self.node
    }

    fn providers<'a>(&'a self, service: &'a str) -> BoxFuture<'a, Reply<Providers>> {
        async move {
            let body = self.fetch().await.map_err(|err| RequestError::Failed(err.to_string()))?;
            Ok(parse_providers(&body["applications"], service))
        }
        .boxed()
    }

    fn watch(&self, _: &str, _: Option<u64>) -> Subscription {
        Subscription::start(|_| async { RequestError::Denied("Eureka has no watches".into()) })
    }

    fn ensure<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Reply<()>> {
        unsupported("znodes")
    }

    fn kv<'a>(&'a self, _: &'a KvCall, _: u64) -> BoxFuture<'a, Reply<KvResponse>> {
        unsupported("znodes")
    }

    fn add<'a>(&'a self, _: &'a str, _: u64) -> BoxFuture<'a, Reply<Added>> {
        unsupported("znodes")
    }

    fn children<'a>(&'a self, _: &'a str, _: bool) -> BoxFuture<'a, Reply<ChildList>> {
        unsupported("znodes")
    }

    fn open(&self, _: u64) -> BoxFuture<'_, Reply<Session>> {
        unsupported("sessions")
    }

    fn renew<'a>(&'a self, _: &'a Session) -> BoxFuture<'a, Reply<bool>> {
        unsupported("sessions")
    }

    fn close<'a>(&'a self, _: &'a Session) -> BoxFuture<'a, Reply<()>> {
        unsupported("sessions")
    }

    fn hold<'a>(&'a self, _: &'a Session, _: &'a str) -> BoxFuture<'a, Reply<u64>> {
        unsupported("sessions")
    }

    fn release<'a>(&'a self, _: &'a Session, _: &'a str) -> BoxFuture<'a, Reply<u64>> {
        unsupported("sessions")
    }

    fn register<'a>(
        &'a self,
        _: &'a Session,
        _: &'a str,
        _: &'a Registration,
    ) -> BoxFuture<'a, Reply<()>> {
        unsupported("sessions")
    }

    fn deregister<'a>(
        &'a self,
        _: Option<&'a Session>,
        _: &'a str,
        _: &'a str,
    ) -> BoxFuture<'a, Reply<()>> {
        unsupported("sessions")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::{Json, Router};
    use serde_json::json;
    use tokio::net::TcpListener;

    use super::{EurekaReader, Providers, TargetClient, parse_providers};
    use crate::history::registry::RawList;

    #[tokio::test]
    async fn a_mark_that_eureka_clients_ignore_is_not_a_warning() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let marked = || async { ([("roost-stale", "true")], Json(json!({"applications": {}}))) };
        tokio::spawn(axum::serve(listener, Router::new().fallback(marked)).into_future());

        let reader = EurekaReader::new(1, &addr, Duration::from_secs(60)).unwrap();
        assert_eq!(reader.lookup("web").await.unwrap(), RawList::unmarked(Vec::new()));
    }

    #[test]
    fn only_the_instances_of_the_service_that_are_up_are_listed() {
        let instances = [("a", "web", "UP"), ("b", "web", "DOWN"), ("c", "eureka", "UP")];
        let instances = instances.map(|(id, vip, status)| {
            json!({
                "instanceId": id, "vipAddress": vip, "status": status,
                "port": {"$": 80}, "metadata": {"site": "2"},
            })
        });
        let registry = json!({"versions__delta": "7", "application": [{"instance": instances}]});

        let list = [("a".to_owned(), (80, 2))].into();
        assert_eq!(parse_providers(&registry, "web"), Providers { zxid: 7, list });
    }
}
