//! The service API: providers register instances, consumers discover them, and operators remove
//! them. The rules live in [`crate::services`]. The `json` module converts its values to JSON.

pub(crate) mod change_log;
mod default_host;
pub(crate) mod discovery;
pub(crate) mod drain;
pub(crate) mod json;
mod lazy_array;
pub(crate) mod list;
mod list_cache;
pub(crate) mod list_stream;
pub(crate) mod live;
pub(crate) mod metadata;
pub(crate) mod mirrors;
pub(crate) mod prune;
pub(crate) mod receipts;
pub(crate) mod registrations;
mod run_id;
pub(crate) mod stream;
pub(crate) mod stream_events;
pub(crate) mod subscribers;
pub(crate) mod versions;
mod visibility_cache;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use utoipa::IntoParams;

use roost_core::api::Registration;
use roost_core::registry::native_directory;
use roost_core::types::{PathError, ZnodePath};

use super::error::ServiceError;
use super::request::{extract, fields};
use super::{Caller, HttpServer};
use crate::services::admin::find_instance;
use crate::services::discovery::Selection;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct NamespaceParams {
    /// The namespace. Default: the default namespace.
    #[serde(default)]
    namespace: String,
}

/// The path parameters of a service route: the namespace (under `/v1/ns`), the service name, and
/// the ID of an instance or consumer. Parameters that the route does not have are empty.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ServiceUrl {
    namespace: String,
    name: String,
    id: String,
}

impl ServiceUrl {
    pub(crate) fn providers_path(&self) -> Result<ZnodePath, PathError> {
        native_directory(&self.namespace, &self.name, "providers")
    }

    pub(crate) fn selection(&self) -> Selection {
        Selection::new(&self.namespace, &self.name)
    }

    /// Returns the path of the instance in the URL, whichever layout it uses.
    async fn find_provider(
        &self,
        server: &HttpServer,
        caller: &Caller,
    ) -> Result<ZnodePath, ServiceError> {
        let ServiceUrl { namespace, name, id } = self;
        let tree = server.node().local();
        let found = find_instance(&tree, &caller.authority, namespace, name, id);
        if found.as_ref().is_ok_and(|path| tree.get(path.as_str()).is_some()) {
            return found;
        }

        // The instance may have just registered through another node.
        let latest = server.latest().await?;
        find_instance(&latest.tree, &caller.authority, namespace, name, id)
    }

    fn consumer_path(&self) -> Result<ZnodePath, PathError> {
        native_directory(&self.namespace, &self.name, "consumers")?.child(&self.id)
    }

    /// Fills in a registration's service and namespace from the URL. Fails if the registration
    /// specifies different ones.
    fn apply_to(self, registration: Registration) -> Result<Registration, ServiceError> {
        if let Some(service) = registration.service.filter(|service| *service != self.name) {
            let message = format!("service is {service:?}, but the URL specifies {:?}", self.name);
            return Err(ServiceError::bad_arguments(message));
        }
        let namespace = Some(resolve_namespace(self.namespace, registration.namespace)?);
        Ok(Registration { service: Some(self.name), namespace, ..registration })
    }
}

/// Rejects a registration with unknown fields. They are accepted while any member runs a newer
/// version, because providers may already use them and registrations are shared by all members.
async fn check_fields(
    server: &HttpServer,
    registration: &Registration,
) -> Result<(), ServiceError> {
    match registration.more.keys().next() {
        Some(unknown) if !server.node().cluster().has_newer_member().await => {
            let err = fields::unknown_field_error::<Registration>(unknown);
            Err(ServiceError::bad_request(err.to_string()))
        }
        _ => Ok(()),
    }
}

/// Splits the body of a request that selects instances into the namespace of its `services` and
/// the remaining fields.
fn split_namespace<T: DeserializeOwned>(
    mut body: Map<String, Value>,
) -> Result<(String, T), ServiceError> {
    let namespace = match body.remove("namespace") {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(namespace)) => namespace,
        Some(other) => {
            let reason = format!("namespace is {other}: expected a string");
            return Err(ServiceError::bad_request(reason));
        }
    };

    // Ignoring the namespace would select instances in all namespaces.
    let services = body.get("services");
    let has_services = services.is_some_and(|services| {
        !services.is_null() && services.as_array().is_none_or(|names| !names.is_empty())
    });
    if !namespace.is_empty() && !has_services {
        return Err(ServiceError::bad_arguments(
            "namespace requires services: to select a whole namespace, use a pattern such as /ns/NAME/**",
        ));
    }

    Ok((namespace, extract::deserialize_body(Value::Object(body))?))
}

/// Returns the namespace of a request. If the URL has one, the query or body may only repeat it.
fn resolve_namespace(url: String, requested: Option<String>) -> Result<String, ServiceError> {
    match requested.filter(|requested| !requested.is_empty()) {
        Some(requested) if !url.is_empty() && url != requested => {
            let message = format!("namespace is {requested:?}, but the URL specifies {url:?}");
            Err(ServiceError::bad_arguments(message))
        }
        requested => Ok(requested.unwrap_or(url)),
    }
}
