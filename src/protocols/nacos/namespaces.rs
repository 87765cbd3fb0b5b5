//! The namespace endpoints, which installation scripts use. A namespace exists once it has been
//! created or contains something.

use axum::response::Response;
use serde_json::{Value, json};

use roost_core::access::Right;
use roost_core::tree::Tree;
use roost_core::types::{CreateMode, Data, ZnodePath};

use super::fields::{string_param, string_param_or};
use super::http::{ApiVersion, NacosRequest, json_response};
use crate::services::{self, ServiceError};

/// The parent znode of all namespaces except the default one.
const NAMESPACES: &str = "/ns";
/// The name of the default namespace, whose ID is empty.
const DEFAULT: &str = "public";

/// Returns whether `path` is a namespace endpoint.
pub(super) fn is_namespace_path(path: &str) -> bool {
    ["console/namespace", "admin/core/namespace"].iter().any(|prefix| path.starts_with(prefix))
}

impl NacosRequest<'_> {
    /// Creates a namespace. Responds with `false` if it already exists.
    pub(super) async fn create_namespace(&self) -> Result<Response, ServiceError> {
        let id = string_param_or(self.fields, "customNamespaceId", "namespaceId");
        let name = string_param(self.fields, "namespaceName");
        // Nacos generates an ID if there is none, but the name is more meaningful.
        let id = if id.is_empty() { name } else { id };
        let path = ZnodePath::parse(NAMESPACES)?.child(&id)?;

        let node = self.server.node();
        let tree = node.local();
        let authority = &self.caller.authority;
        // Only a caller who may create the namespace learns whether it exists.
        let may_create = tree.access().may_traverse(authority, path.as_str(), Right::Register);
        let exists = id == DEFAULT || may_create && tree.get(path.as_str()).is_some();

        if !exists {
            // The write itself would also be allowed to a consumer, as the folder of a service.
            if !may_create {
                let session = self.caller.session;
                node.access().permit_at(session, authority, path.as_str(), Right::Register)?;
            }

            let data = Some(Data::new(b""));
            let plan =
                |tree: &Tree| Ok(tree.create_ops(&path, data.clone(), CreateMode::Persistent));
            services::change(node, &self.caller, plan).await?;
        }
        Ok(json_response(self.version, if exists { "false" } else { "true" }))
    }

    /// Lists the namespaces that the client may read, or reports whether a given one exists.
    pub(super) fn list_namespaces(&self) -> Response {
        let tree = self.server.node().local();
        let authority = &self.caller.authority;
        let children = tree.get(NAMESPACES).into_iter().flat_map(|znode| znode.children());
        let children = children.filter(|path| !tree.is_copy(path.as_str()));
        let readable =
            children.map(ZnodePath::as_str).filter(|path| tree.readable(path, authority).is_ok());
        let ids: Vec<&str> = readable.filter_map(|path| Some(path.rsplit_once('/')?.1)).collect();

        let requested = string_param(self.fields, "customNamespaceId");
        if string_param(self.fields, "checkNamespaceIdExist") == "true" {
            let exists = requested == DEFAULT || ids.contains(&&*requested);
            return json_response(ApiVersion::V1, if exists { "true" } else { "false" });
        }

        let render = |(id, display_name): (&str, &str)| {
            // In Nacos, type 0 is the default namespace, whose ID is empty, and type 2 is a custom
            // one.
            let kind = if id.is_empty() { 0 } else { 2 };
            json!({ "namespace": id, "namespaceShowName": display_name, "namespaceDesc": null, "quota": 200,
                "configCount": 0, "type": kind })
        };
        let entries = [("", DEFAULT)].into_iter().chain(ids.into_iter().map(|id| (id, id)));
        let entries: Value = entries.map(render).collect();

        match self.version {
            ApiVersion::V1 => {
                let body = json!({ "code": 200, "message": null, "data": entries });
                json_response(ApiVersion::V1, &body.to_string())
            }
            version => json_response(version, &entries.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::NacosFixture;

    #[tokio::test]
    async fn created_namespaces_are_listed() {
        let bed = NacosFixture::new().await;
        let new = [("customNamespaceId", "dev"), ("namespaceName", "for tests")];
        for (created, expected) in [(true, "true"), (false, "false")] {
            let response = bed.request("POST /nacos/v1/console/namespaces", &new).await;
            assert_eq!(
                (response.status, &response.body[..]),
                (200, expected.as_bytes()),
                "{created}"
            );
        }

        let v2_response =
            bed.request("POST /nacos/v2/console/namespace", &[("namespaceId", "b")]).await;
        assert_eq!(v2_response.json(), json!({"code": 0, "message": "success", "data": true}));

        let listing = bed.request("GET /nacos/v1/console/namespaces", &[]).await.json();
        let ids = listing["data"].as_array().unwrap().iter().map(|entry| &entry["namespace"]);
        assert_eq!(ids.collect::<Vec<_>>(), ["", "b", "dev"]);

        let params = [("checkNamespaceIdExist", "true"), ("customNamespaceId", "none")];
        assert_eq!(bed.request("GET /nacos/v1/console/namespaces", &params).await.body, b"false");
        assert_eq!(
            bed.request("POST /nacos/v1/console/namespaces", &[("namespaceName", "a/b")])
                .await
                .status,
            400
        );
        bed.node.stop().await;
    }
}
