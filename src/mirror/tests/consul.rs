//! A model of a Consul agent, whose catalog has one copy that another agent registered.

use serde_json::{Value, json};

use super::{Model, Received, key, serve};
use crate::mirror::consul::Consul;
use crate::mirror::registry::Registry;

#[derive(Default)]
struct ConsulModel {
    /// The registration that this agent knows.
    registered: Option<Value>,
    hides_nodes: bool,
    hides_services: bool,
}

impl Model for ConsulModel {
    fn respond(&mut self, request: &Received) -> (u16, Value) {
        match &request.segments()[1..] {
            ["catalog", "services"] if self.hides_services => (200, json!({})),
            ["catalog", "services"] => (200, json!({ "consul": [], "shop": [] })),
            ["health", "service", "shop"] if self.hides_nodes => (200, json!([])),
            ["health", "service", "shop"] => {
                let copy = json!({"Service": "shop", "Address": "10.0.0.7", "Port": 80,
                    "Meta": {"roost-mirror": "consul-1"}});
                (200, json!([{ "Service": copy }]))
            }
            ["agent", "service", "register"] => {
                self.registered = Some(request.json.clone());
                (200, Value::Null)
            }
            ["agent", "check", "pass", _] if self.registered.is_some() => (200, Value::Null),
            ["agent", "check", "pass", _] => (500, json!("Unknown check")),
            _ => (404, Value::Null),
        }
    }
}

#[tokio::test]
async fn a_copy_that_the_agent_does_not_know_is_registered_when_it_is_renewed() {
    let (model, servers) = serve(ConsulModel::default(), None).await;
    let consul = Consul::agents(servers);
    consul.read().await.unwrap();
    consul.renew([key("shop", "10.0.0.7:80")].into()).await.unwrap();

    let copy = model.lock().registered.clone().unwrap();
    assert_eq!(copy["ID"], "roost-mirror-shop-10.0.0.7:80");
    assert_eq!(copy["Meta"], json!({ "roost-mirror": "consul-1" }));
}

#[tokio::test]
async fn a_filtered_catalog_is_not_mistaken_for_an_empty_one() {
    let model = ConsulModel { hides_services: true, hides_nodes: true, registered: None };
    let (model, servers) = serve(model, None).await;
    let consul = Consul::agents(servers);
    assert!(consul.read().await.unwrap().warning.unwrap().contains("lists no service"));

    model.lock().hides_services = false;
    assert!(consul.read().await.unwrap().problem.unwrap().contains("node:read"));
    assert!(consul.hides(&key("shop", "10.0.0.8:80")));

    model.lock().hides_services = true;
    assert!(consul.read().await.unwrap_err().message().contains("no longer lists"));
}
