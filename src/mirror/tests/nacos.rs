//! A model of a Nacos server that requires authentication, with one service.

use serde_json::{Value, json};

use super::{Model, Received, key, serve};
use crate::mirror::nacos::Nacos;
use crate::mirror::registry::Registry;

#[derive(Default)]
struct NacosModel {
    hosts: Vec<Value>,
    /// The number of the only token that has not expired.
    token: u32,
    /// Whether the server overlooks the `Authorization` header, as Nacos 2.1 does.
    ignores_header: bool,
    /// Whether the service falls between two pages of the catalog.
    skips_service: bool,
    access_log: String,
}

impl Model for NacosModel {
    fn respond(&mut self, request: &Received) -> (u16, Value) {
        self.access_log += &request.url;
        let valid_token = format!("token-{}", self.token);
        if request.segments() == ["v1", "auth", "users", "login"] {
            if (request.param("username"), request.param("password")) != ("ann", "se&cret") {
                return (403, json!("user not found!"));
            }
            return (200, json!({ "accessToken": valid_token }));
        }

        let in_header = request.authorization.strip_prefix("Bearer ");
        match in_header.filter(|_| !self.ignores_header).unwrap_or(request.param("accessToken")) {
            "" => return (403, json!("user not found!")),
            token if token != valid_token => return (403, json!("token expired!")),
            _ => {}
        }

        match (request.method.as_str(), &request.segments()[2..]) {
            ("GET", ["catalog", "services"]) => {
                let shop = json!([{ "name": "shop", "groupName": "G" }]);
                let page = if self.skips_service { json!([]) } else { shop };
                (200, json!({ "count": 1, "serviceList": page }))
            }
            ("GET", ["instance", "list"]) => (200, json!({ "hosts": self.hosts })),
            // Only a provider that uses gRPC is safe from changes over HTTP.
            ("POST" | "DELETE", ["instance"]) => {
                self.hosts.retain(|host| host["metadata"]["api"] == "grpc");
                (200, json!("ok"))
            }
            _ => (404, Value::Null),
        }
    }
}

fn host(metadata: &Value) -> Value {
    json!({ "ip": "10.0.0.7", "port": 80, "clusterName": "C", "metadata": metadata })
}

fn with_provider() -> NacosModel {
    NacosModel { hosts: vec![host(&json!({}))], ..NacosModel::default() }
}

#[tokio::test]
async fn the_password_is_in_no_url_and_an_expired_token_is_replaced() {
    for ignores_header in [false, true] {
        let model = NacosModel { ignores_header, ..with_provider() };
        let (model, servers) = serve(model, Some("ann:se&cret")).await;
        let nacos = Nacos::new(servers);

        for token in [1, 1, 2] {
            model.lock().token = token;
            assert_eq!(nacos.read().await.unwrap().instances.len(), 1);
        }

        let log = model.lock().access_log.clone();
        assert!(!log.contains("cret"), "{log}");
        assert_eq!(log.matches("login").count(), 2, "{log}");
        assert_eq!(log.contains("token-"), ignores_header, "{log}");
    }
}

#[tokio::test]
async fn a_service_that_is_on_no_page_keeps_its_instances() {
    let (model, servers) = serve(with_provider(), Some("token-0")).await;
    let nacos = Nacos::new(servers);
    nacos.read().await.unwrap();

    model.lock().skips_service = true;
    assert_eq!(nacos.read().await.unwrap().instances.len(), 1);
}

#[tokio::test]
async fn only_the_copy_of_a_provider_that_moves_back_is_removed() {
    let (model, servers) = serve(with_provider(), Some("token-0")).await;
    let nacos = Nacos::new(servers);
    let name = key("G@@shop", "80#10.0.0.7#C");
    nacos.register(&name, json!({})).await.unwrap();
    nacos.remove(&name).await.unwrap();
    assert_eq!(model.lock().hosts.len(), 1);

    let own = host(&json!({ "api": "grpc" }));
    model.lock().hosts = vec![own.clone(), host(&json!({ "roost-mirror": "nacos-1" }))];
    assert_eq!(nacos.read().await.unwrap().instances[&name].mark, None);
    nacos.remove(&name).await.unwrap();
    assert_eq!(model.lock().hosts, [own]);
}
