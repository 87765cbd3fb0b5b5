//! Builds the document at `/openapi.json`. The handlers declare the operations. This module adds
//! what they all share: request and response headers, the error response, and the authentication
//! schemes.

mod headers;
mod unions;

use axum::http::Method;
use utoipa::openapi::path::{Operation, Parameter, ParameterBuilder, ParameterIn, Paths};
use utoipa::openapi::response::Response;
use utoipa::openapi::schema::{KnownFormat, ObjectBuilder, Schema, SchemaFormat, Type};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{
    Content, InfoBuilder, License, OpenApi, OpenApiBuilder, PathItem, Ref, RefOr, Required,
};
use utoipa::{PartialSchema, ToSchema};

use super::error::ErrorBody;
use super::request::guards::{FENCE, accepts_fences};

const PASSWORD: &str = "password";
const TOKEN: &str = "token";
/// What the ID of an operation ends with in its variant for namespaces.
const IN_NAMESPACE_SUFFIX: &str = "_in";
/// The probes, which ignore credentials.
const PROBES: [&str; 3] = ["/healthz", "/readyz", "/v1/cluster/restart-check"];
/// The router's syntax for a parameter that matches the rest of the URL.
pub(crate) const WILDCARD: &str = "{*path}";
/// The default descriptions of path parameters, by the URL segment that contains them. An operation
/// may provide its own.
const SEGMENTS: [(&str, &str); 11] = [
    ("ns/{namespace}", "The namespace"),
    (WILDCARD, "The znode path"),
    ("services/{name}", "The service name"),
    ("providers/{id}", "The instance ID"),
    ("consumers/{id}", "The consumer ID"),
    ("sessions/{session}", "The session ID"),
    ("policies/{kind}", "The policy kind"),
    ("{kind}/{name}", "The policy name"),
    ("users/{name}", "The user name"),
    ("grants/{name}", "The grant name"),
    ("tokens/{id}", "The token ID"),
];

/// Converts a route template to OpenAPI syntax, which has no wildcards.
pub(crate) fn to_openapi_path(template: &str) -> String {
    template.replace(WILDCARD, "{path}")
}

/// Returns a document that has only the `info` section.
pub(crate) fn base_document() -> OpenApi {
    let mut license = License::new("Apache-2.0");
    license.identifier = Some(license.name.clone());

    let info = InfoBuilder::new()
        .title("roost")
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some(
            "The HTTP API of roost, a replicated service registry. docs/guides/HTTP.md describes \
                 the conventions that apply to all requests. Later versions can add fields to \
                 responses and values to enumerations, so clients must ignore unknown ones.",
        ))
        .license(Some(license))
        .build();
    OpenApiBuilder::new().info(info).build()
}

/// Adds the shared schemas, security schemes, parameters and responses to a document that has only
/// the operations.
pub(crate) fn complete(mut api: OpenApi) -> OpenApi {
    let components = api.components.get_or_insert_default();
    components.schemas.insert(ErrorBody::name().into_owned(), ErrorBody::schema());
    unions::flatten(components);

    let mut password = Http::new(HttpAuthScheme::Basic);
    password.description = Some(
        "A user name and password. Together they form the `digest` identity used in access \
         control lists"
            .to_owned(),
    );
    components.add_security_scheme(PASSWORD, SecurityScheme::Http(password));

    let mut token = Http::new(HttpAuthScheme::Bearer);
    token.description = Some("A user's token".to_owned());
    components.add_security_scheme(TOKEN, SecurityScheme::Http(token));

    let paths = std::mem::take(&mut api.paths.paths);
    for (template, mut item) in paths {
        for (is_write, operation) in operations(&mut item) {
            complete_operation(&template, is_write, operation);
            describe_binary_bodies(operation);
        }
        api.paths.paths.insert(to_openapi_path(&template), item);
    }
    api
}

/// Marks raw bodies as binary. utoipa describes a `Vec<u8>` as an array of integers, which
/// generated clients would send as JSON.
fn describe_binary_bodies(operation: &mut Operation) {
    const OCTETS: &str = "application/octet-stream";

    let request = operation.request_body.as_mut().and_then(|body| body.content.get_mut(OCTETS));
    let responses = operation.responses.responses.values_mut().filter_map(|response| {
        let RefOr::T(response) = response else { return None };
        response.content.get_mut(OCTETS)
    });

    for content in responses.chain(request) {
        let binary = ObjectBuilder::new()
            .schema_type(Type::String)
            .format(Some(SchemaFormat::KnownFormat(KnownFormat::Binary)));
        content.schema = Some(RefOr::T(Schema::Object(binary.build())));
    }
}

/// Derives the namespaced variants (`/v1/ns/{namespace}/...`) of the operations under
/// `/v1/services`.
pub(crate) fn in_namespace(mut paths: Paths) -> Paths {
    for (template, mut item) in std::mem::take(&mut paths.paths) {
        for (_, operation) in operations(&mut item) {
            let id = operation.operation_id.take();
            operation.operation_id = id.map(|id| id + IN_NAMESPACE_SUFFIX);
            let summary = operation.summary.take();
            operation.summary = summary.map(|text| format!("{} In a namespace.", text.trim_end()));
        }

        let template = template.replacen("/v1/", "/v1/ns/{namespace}/", 1);
        paths.paths.insert(template, item);
    }
    paths
}

/// Returns the methods of a path that take no query parameters. HEAD falls back to GET.
pub(crate) fn methods_without_query(item: &PathItem) -> Vec<Method> {
    let PathItem { get, head, post, put, delete, .. } = item;
    let methods = [Method::GET, Method::HEAD, Method::POST, Method::PUT, Method::DELETE];
    let operations = [get, if head.is_some() { head } else { get }, post, put, delete];

    let mut without_query = Vec::new();
    for (method, operation) in methods.into_iter().zip(operations) {
        let Some(operation) = operation else { continue };
        let mut parameters = operation.parameters.iter().flatten();
        if !parameters.any(|parameter| parameter.parameter_in == ParameterIn::Query) {
            without_query.push(method);
        }
    }
    without_query
}

/// Iterates over the operations of a path, each with a flag that says whether it is a write.
fn operations(item: &mut PathItem) -> impl Iterator<Item = (bool, &mut Operation)> {
    let PathItem { get, head, post, put, delete, .. } = item;
    let reads = [get, head].into_iter().flatten().map(|operation| (false, operation));
    let writes = [post, put, delete].into_iter().flatten().map(|operation| (true, operation));
    reads.chain(writes)
}

fn complete_operation(template: &str, is_write: bool, operation: &mut Operation) {
    // Describe the path parameters that the operation has not described itself.
    let parameters = operation.parameters.get_or_insert_default();
    let segments = SEGMENTS.iter().filter(|(segment, _)| template.contains(segment));
    for (segment, description) in segments.rev() {
        let name = segment.rsplit('{').next().unwrap_or_default().trim_matches(['*', '}']);
        let is_same =
            |known: &Parameter| known.name == name && known.parameter_in == ParameterIn::Path;
        if !parameters.iter().any(is_same) {
            parameters.insert(0, string_parameter(ParameterIn::Path, name, description));
        }
    }

    let is_client_route = template.starts_with("/v1/")
        && !template.starts_with("/v1/cluster")
        && template != "/v1/digest";
    let mut add_header = |name: &str, description: &str| {
        if !parameters.iter().any(|parameter| parameter.name.eq_ignore_ascii_case(name)) {
            parameters.push(string_parameter(ParameterIn::Header, name, description));
        }
    };

    if !PROBES.contains(&template) {
        let anonymous = SecurityRequirement::default();
        let authenticated =
            [PASSWORD, TOKEN].map(|scheme| SecurityRequirement::new(scheme, Vec::<String>::new()));
        operation.security = Some([anonymous].into_iter().chain(authenticated).collect());
    }

    // Client routes accept a session, and most of their writes accept an idempotency key.
    if is_client_route {
        add_header("Roost-Session", "A session token. The request also renews the session");
    }

    let takes_no_key = ["renew_session", "create_token", "acquire_lock"];
    let takes_key = |id: &str| !takes_no_key.contains(&id);
    if is_client_route && is_write && operation.operation_id.as_deref().is_none_or(takes_key) {
        add_header(
            "Idempotency-Key",
            "Makes the request safe to retry: a retry with the same key gets the original \
                 response. 1 to 128 bytes",
        );
        add_header(
            "Roost-Sent-After",
            "A zxid that the client had seen before its first attempt. A copy then fails with \
             `key_forgotten` if the original's response may have been evicted",
        );
    }
    if is_write && accepts_fences(template) {
        let description = "`TOKEN:PATH` of a lock. The write is applied only while that token \
                           holds the lock, and otherwise fails with `lock_lost`";
        parameters.push(string_parameter(ParameterIn::Query, FENCE, description));
    }

    // Document the error response and the response headers.
    let mut error = Response::new("The request failed. `code` and `message` contain the reason");
    let schema = Ref::from_schema_name(ErrorBody::name());
    error.content.insert("application/json".to_owned(), Content::new(Some(RefOr::Ref(schema))));
    operation.responses.responses.insert("default".to_owned(), RefOr::T(error));
    headers::declare(operation);
}

/// Builds an optional string parameter. utoipa makes it required if it is part of the path.
fn string_parameter(location: ParameterIn, name: &str, description: &str) -> Parameter {
    ParameterBuilder::new()
        .name(name)
        .parameter_in(location)
        .required(Required::False)
        .description(Some(description))
        .schema(Some(ObjectBuilder::new().schema_type(Type::String)))
        .build()
}
