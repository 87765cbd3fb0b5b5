//! A model of Netflix's Eureka server, with one instance.

use serde_json::{Value, json};

use roost_client::client::EurekaClient;

use super::{Model, Received, key, serve};
use crate::mirror::registry::Registry;

#[derive(Default)]
struct EurekaModel {
    instance: Option<Value>,
}

impl EurekaModel {
    fn register(&mut self, mut new: Value) {
        if let Some(old) = &self.instance {
            let dirty = |instance: &Value| -> u64 {
                instance["lastDirtyTimestamp"].as_str().unwrap().parse().unwrap()
            };
            if dirty(old) > dirty(&new) {
                new = old.clone();
            }

            // Between these two statuses, the existing lease decides.
            let is_sticky = |it: &Value| it["status"] == "UP" || it["status"] == "OUT_OF_SERVICE";
            if is_sticky(old) && is_sticky(&new) {
                new["status"] = old["status"].clone();
            }
        }
        self.instance = Some(new);
    }
}

impl Model for EurekaModel {
    fn respond(&mut self, request: &Received) -> (u16, Value) {
        match (request.method.as_str(), &request.segments()[..]) {
            ("GET", ["apps"]) => {
                let application = json!([{ "instance": self.instance }]);
                return (200, json!({ "applications": { "application": application } }));
            }
            ("GET", ["apps", "SHOP", "a"]) if self.instance.is_some() => {
                return (200, json!({ "instance": self.instance }));
            }
            ("POST", ["apps", "SHOP"]) => self.register(request.json["instance"].clone()),
            ("DELETE", ["apps", "SHOP", "a"]) => self.instance = None,
            _ => return (404, Value::Null),
        }
        (200, Value::Null)
    }
}

/// Returns the registration of a provider that started long ago.
fn provider(status: &str) -> Value {
    json!({"app": "SHOP", "instanceId": "a", "ipAddr": "10.0.0.7", "status": status,
        "lastDirtyTimestamp": "1600000000000"})
}

/// Returns the copy that the mirror makes of a provider with `status`.
async fn copy_of(status: &str) -> Value {
    let (_, servers) = serve(EurekaModel { instance: Some(provider(status)) }, None).await;
    let contents = EurekaClient(servers).read().await.unwrap();
    contents.instances[&key("SHOP", "a")].copy.clone().unwrap().0
}

#[tokio::test]
async fn a_drain_and_its_end_reach_eureka() {
    let (model, servers) = serve(EurekaModel::default(), None).await;
    let eureka: &dyn Registry = &EurekaClient(servers);

    for (status, expected) in [("UP", "UP"), ("OUT_OF_SERVICE", "DOWN"), ("UP", "UP")] {
        eureka.register(&key("SHOP", "a"), copy_of(status).await).await.unwrap();
        assert_eq!(model.lock().instance.clone().unwrap()["status"], expected);
    }

    eureka.remove(&key("SHOP", "a")).await.unwrap();
    assert_eq!(model.lock().instance, None);
}

#[tokio::test]
async fn a_provider_that_moves_back_keeps_its_registration() {
    let (model, servers) = serve(EurekaModel::default(), None).await;
    let eureka: &dyn Registry = &EurekaClient(servers);
    let name = key("SHOP", "a");
    eureka.register(&name, copy_of("OUT_OF_SERVICE").await).await.unwrap();
    model.lock().register(provider("UP"));

    // The cached list still shows the copy, so the mirror may try either of these.
    eureka.register(&name, copy_of("DOWN").await).await.unwrap();
    eureka.remove(&name).await.unwrap();
    assert_eq!(model.lock().instance, Some(provider("UP")));
}
