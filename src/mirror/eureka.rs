//! Reads service instances from Eureka, and registers their copies there.

use serde_json::{Map, Value, json};

use roost_client::client::{Error, EurekaClient};
use roost_net::clock::Clock;

use super::registry::{
    CopyChange, InstanceKey, Instances, LEASE_S, MARK, MirroredInstance, Registry, RegistryFuture,
    mark_of,
};

const PROTOCOL: &str = "eureka";

/// Fields that differ between servers or change with every heartbeat.
const VOLATILE: [&str; 7] = [
    "actionType",
    "lastDirtyTimestamp",
    "lastUpdatedTimestamp",
    "leaseInfo",
    "overriddenStatus",
    "overriddenstatus",
    "sid",
];

impl Registry for EurekaClient {
    fn instances(&self) -> RegistryFuture<'_, Instances> {
        Box::pin(async move { parse_instances(&self.apps().await?).map_err(Error::BadAnswer) })
    }

    fn change<'a>(&'a self, (app, id): &'a InstanceKey, change: CopyChange) -> RegistryFuture<'a> {
        Box::pin(async move {
            match change {
                CopyChange::Register(mut copy) => {
                    // Netflix's server ignores a registration unless it is newer than the previous
                    // one.
                    copy["lastDirtyTimestamp"] = Clock::system().wall_ms().to_string().into();
                    self.register(app, &copy).await
                }
                CopyChange::Renew => self.renew(app, id).await,
                CopyChange::Remove => self.cancel(app, id).await,
            }
        })
    }
}

/// Parses the response to `GET apps`. Fails if it has a different shape.
fn parse_instances(response: &Value) -> Result<Instances, String> {
    let applications =
        response.get("applications").ok_or("the response contains no applications")?;

    let mut instances = Instances::new();
    for app in one_or_many(applications.get("application")) {
        for instance in one_or_many(app.get("instance")).filter_map(Value::as_object) {
            let text = |name: &str| Some(instance.get(name)?.as_str()?.to_owned());
            let id = text("instanceId").or_else(|| text("hostName"));
            if let Some(name) = text("app").zip(id) {
                instances.insert(name, parse_instance(instance));
            }
        }
    }
    Ok(instances)
}

/// Iterates over a JSON list. Older servers encode a one-element list as just the element.
fn one_or_many(value: Option<&Value>) -> impl Iterator<Item = &Value> {
    let list = match value {
        Some(Value::Array(values)) => values.as_slice(),
        Some(value) => std::slice::from_ref(value),
        None => &[],
    };
    list.iter()
}

fn parse_instance(instance: &Map<String, Value>) -> MirroredInstance {
    let mark = instance.get("metadata").and_then(|metadata| metadata.get(MARK)?.as_str());
    // Eureka rejects instances without an address.
    let has_address = instance.contains_key("ipAddr");
    MirroredInstance::new(PROTOCOL, mark, || has_address.then(|| build_copy(instance)))
}

/// Builds the registration for a copy of an instance, and returns it with its mark.
fn build_copy(original: &Map<String, Value>) -> (Value, String) {
    let mut copy = original.clone();
    copy.retain(|name, _| !VOLATILE.contains(&name.as_str()));
    let mut metadata = match copy.remove("metadata") {
        Some(Value::Object(metadata)) => metadata,
        _ => Map::new(),
    };
    metadata.remove("@class");
    copy.insert("metadata".to_owned(), metadata.clone().into());

    // The mark is computed before the mirror adds its own fields.
    let mut copy = Value::Object(copy);
    let mark = mark_of(PROTOCOL, &copy);
    metadata.insert(MARK.to_owned(), mark.clone().into());
    copy["metadata"] = metadata.into();
    copy["leaseInfo"] = json!({"durationInSecs": LEASE_S, "renewalIntervalInSecs": LEASE_S / 3});
    (copy, mark)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(zone: &str) -> Value {
        json!({"app": "A", "instanceId": "a", "ipAddr": "10.0.0.7", "status": "UP", "lastUpdatedTimestamp": "1",
            "metadata": {"zone": zone}})
    }

    /// Parses a response that contains only `instance`, encoded as older servers do.
    fn parse_single(instance: &Value) -> MirroredInstance {
        let response = json!({"applications": {"application": {"instance": instance}}});
        parse_instances(&response).unwrap().remove(&("A".to_owned(), "a".to_owned())).unwrap()
    }

    #[test]
    fn copy_keeps_the_fields_that_consumers_read_and_has_a_lease() {
        let (copy, mark) = parse_single(&instance("x")).copy.unwrap();
        assert_eq!(copy["metadata"], json!({"zone": "x", "roost-mirror": mark}));
        assert_eq!((&copy["ipAddr"], &copy["status"]), (&json!("10.0.0.7"), &json!("UP")));
        assert_eq!(copy["leaseInfo"]["durationInSecs"], LEASE_S);
        assert_eq!(parse_single(&copy), MirroredInstance { mark: Some(mark.clone()), copy: None });

        let mut from_consul = copy;
        from_consul["metadata"][MARK] = "consul-1".into();
        assert_eq!(parse_single(&from_consul), MirroredInstance::default());

        let mut later = instance("x");
        later["lastUpdatedTimestamp"] = "2".into();
        assert_eq!(parse_single(&later).copy.unwrap().1, mark);
        assert_ne!(parse_single(&instance("y")).copy.unwrap().1, mark);
    }

    #[test]
    fn an_instance_without_an_address_is_not_copied() {
        let mut no_address = instance("x");
        no_address.as_object_mut().unwrap().remove("ipAddr");
        assert_eq!(parse_single(&no_address), MirroredInstance::default());
        assert_eq!(parse_instances(&json!({"applications": {}})).unwrap().len(), 0);
        assert!(parse_instances(&json!({})).is_err());
    }
}
