//! Services over HTTP: instances register, consumers find them, and operators remove them.
//! [`crate::services`] has the rules. Here its values become JSON, in `json`.

pub(crate) mod discovery;
pub(crate) mod drain;
pub(crate) mod json;
pub(crate) mod list;
pub(crate) mod list_stream;
pub(crate) mod live;
pub(crate) mod metadata;
pub(crate) mod registrations;
pub(crate) mod stream;
pub(crate) mod subscribers;
pub(crate) mod versions;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use utoipa::IntoParams;

use super::error::ServiceError;
use super::{Caller, HttpServer, extract, fields};
use crate::api::Registration;
use crate::registry::own_directory;
use crate::services::operate::find_instance;
use crate::types::{PathError, ZnodePath};

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct NamespaceParams {
    /// The namespace. Default: the default namespace.
    #[serde(default)]
    namespace: String,
}

/// What a URL names: a namespace below `/v1/ns`, and some URLs a service, and an instance or a consumer of it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ServiceUrl {
    namespace: String,
    name: String,
    id: String,
}

impl ServiceUrl {
    pub(crate) fn providers(&self) -> Result<ZnodePath, PathError> {
        own_directory(&self.namespace, &self.name, "providers")
    }

    /// Returns the path of the instance that the URL names, in any layout.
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

    fn consumer(&self) -> Result<ZnodePath, PathError> {
        own_directory(&self.namespace, &self.name, "consumers")?.child(&self.id)
    }

    /// Returns a registration for the service that the URL names. Error: the registration names another one.
    fn naming(self, wanted: Registration) -> Result<Registration, ServiceError> {
        if let Some(service) = wanted.service.filter(|service| *service != self.name) {
            let why = format!("service is {service:?}, but the URL names {:?}", self.name);
            return Err(ServiceError::bad_arguments(why));
        }
        let namespace = Some(one_namespace(self.namespace, wanted.namespace)?);
        Ok(Registration { service: Some(self.name), namespace, ..wanted })
    }
}

/// Checks that this version knows all fields of a registration. While a member runs a later version, unknown ones are accepted: programs
/// already use them, and the registrations are for all members.
async fn check_fields(server: &HttpServer, wanted: &Registration) -> Result<(), ServiceError> {
    match wanted.more.keys().next() {
        Some(unknown) if !server.node().cluster().has_later_member().await => {
            let wrong = fields::unknown::<Registration>(unknown);
            Err(ServiceError::bad_request(wrong.to_string()))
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

    Ok((namespace, extract::read(Value::Object(body))?))
}

/// Returns the namespace of a request. The query or body may only repeat the one that the URL names.
fn one_namespace(url: String, asked: Option<String>) -> Result<String, ServiceError> {
    match asked.filter(|asked| !asked.is_empty()) {
        Some(asked) if !url.is_empty() && url != asked => {
            let why = format!("namespace is {asked:?}, but the URL names {url:?}");
            Err(ServiceError::bad_arguments(why))
        }
        asked => Ok(asked.unwrap_or(url)),
    }
}
