//! Metadata shared by the instances of a service. It is stored once per revision, instead of in
//! every instance.

use std::borrow::Cow;

use axum::http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use roost_core::api::Encoding;
use roost_core::policy::Reach;
use roost_core::registry::{namespaced, native_directory};
use roost_core::tree::Tree;
use roost_core::types::{Code, CreateMode, Op, Reply, ZnodePath};

use super::NamespaceParams;
use crate::http::dto::EncodedData;
use crate::http::request::read;
use crate::http::{
    HttpResult, IfNoneMatch, PathParam, QueryRequest, RawData, ReadParams, ReadRequest,
    ServiceError, answer, error,
};
use crate::services::write;

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct MetadataKept<'a> {
    /// The service name.
    name: &'a str,
    /// The name of the revision.
    revision: &'a str,
    /// The path of the znode that holds the metadata.
    path: &'a str,
    /// The zxid of the transaction that stored the revision or, if it already existed, of the state
    /// that was read.
    zxid: u64,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Metadata<'a> {
    /// The service name.
    name: &'a str,
    /// The name of the revision.
    revision: &'a str,
    /// The path of the znode that holds the metadata.
    path: &'a str,
    /// The metadata, as a string or in base64.
    data: Option<Cow<'a, str>>,
    encoding: Option<Encoding>,
    zxid: u64,
}

fn metadata_path(namespace: &str, name: &str, revision: &str) -> Result<ZnodePath, ServiceError> {
    Ok(native_directory(namespace, name, "metadata")?.child(revision)?)
}

/// Stores a revision of a service's shared metadata. Revisions are permanent and immutable.
#[utoipa::path(put, path = "/v1/services/{name}/metadata/{revision}", tag = "services",
    params(("revision" = String, Path, description = "The revision name, such as a hash of the content"),
        ("If-None-Match" = Option<String>, Header, description = "`*`: fail if the revision already exists, even with the same content"),
        NamespaceParams),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses((status = 201, description = "The revision was stored", body = MetadataKept),
        (status = 200, description = "The revision already exists with the same content", body = MetadataKept)))]
pub(crate) async fn put_metadata(
    PathParam((name, revision)): PathParam<(String, String)>,
    QueryRequest { server, caller, params }: QueryRequest<NamespaceParams>,
    if_none_match: IfNoneMatch,
    RawData(data): RawData,
) -> HttpResult {
    let create_only = if_none_match.is_create_only()?;
    let path = metadata_path(&params.namespace, &name, &revision)?;

    // For a create-only write, always plan a create, so that the tree rejects it if the revision
    // exists.
    let plan = |tree: &Tree| match tree.get(path.as_str()).filter(|_| !create_only) {
        Some(znode) if znode.data() == Some(&data) => {
            Ok(Op::Check { path: path.clone(), version: None })
        }
        Some(_) => {
            let message = format!(
                "{path} already exists with different content, and revisions are immutable: \
                     store this content as a new revision"
            );
            Err(ServiceError::with_message(Code::NodeExists, message))
        }
        None => {
            let mut ops = tree.create_missing_list_ops(path.parent().as_ref());
            ops.push(tree.create_op(&path, Some(data.clone()), CreateMode::Persistent));
            Ok(write::combine_ops(ops))
        }
    };

    let settle = error::settle(create_only, &path);
    let (reply, zxid) = write::submit_planned(server.node(), &caller, plan, settle).await?;
    let status = match write::last_reply(reply) {
        Reply::Created { .. } => StatusCode::CREATED,
        Reply::Checked => StatusCode::OK,
        _ => return Err(write::idempotency_key_mismatch(zxid)),
    };
    let revision = revision.as_str();
    let path = path.as_str();
    Ok(answer::json_at(status, zxid, &MetadataKept { name: &name, revision, path, zxid: zxid.0 }))
}

/// Returns a revision of a service's shared metadata. This includes the metadata of Dubbo
/// applications.
#[utoipa::path(get, path = "/v1/services/{name}/metadata/{revision}", tag = "services",
    params(("revision" = String, Path, description = "The `metadata_revision` of an instance"), NamespaceParams, ReadParams),
    responses((status = 200, description = "The metadata", body = Metadata)))]
pub(crate) async fn get_metadata(
    PathParam((name, revision)): PathParam<(String, String)>,
    ReadRequest { server, caller, params, consistency: fresh }: ReadRequest<NamespaceParams>,
) -> HttpResult {
    let mut path = metadata_path(&params.namespace, &name, &revision)?;
    read::admit_subscription(&server, &caller, path.as_str(), Reach::Znode)?;
    let view = fresh.view(&server).await?;

    // Fall back to where Dubbo stores application metadata.
    if view.tree.get(path.as_str()).is_none() {
        let dubbo = ZnodePath::parse("/dubbo/metadata")?.child(&name)?.child(&revision)?;
        path = namespaced(&params.namespace, &dubbo)?;
        read::admit_subscription(&server, &caller, path.as_str(), Reach::Znode)?;
    }

    let znode = read::get_readable(&view, path.as_str(), &caller)?;
    let EncodedData { data, encoding } = EncodedData::new(znode.data());
    let zxid = view.tree.zxid();
    let revision = revision.as_str();
    let path = path.as_str();
    read::respond(&view, &Metadata { name: &name, revision, path, data, encoding, zxid: zxid.0 })
}
