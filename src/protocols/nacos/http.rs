//! The HTTP API, versions 1 to 3. Parameters come in the query string or a form, and the response
//! is JSON or `ok`.

use std::borrow::Cow;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use percent_encoding::percent_decode;
use serde_json::{Value, json};

use roost_cluster::node::PollingApi;
use roost_core::identity::{Credentials, Peer};
use roost_core::types::{Code, Error};

use super::fields::{Parameters, string_param, string_param_or};
use super::instance::{InstanceParams, beat_interval_ms};
use super::limits::NACOS_BODY_BYTES_MAX;
use super::list::{HTTP_CACHE_MS, ListFilter, ServiceSummary};
use super::name::{DEFAULT_GROUP, ServiceName};
use super::writes::{Liveness, instance_path, paths_at_address, register, renew, update};
use super::{NacosServer, REQUEST_TIMEOUT, increment, namespaces};
use crate::http_server::{
    BodyBudget, VALUE_BYTES, admit, authorization, build_response, check_client, estimate_memory,
    read_body, with_limits, work_for,
};
use crate::services::error::ErrorCause::{Failed, Rejected};
use crate::services::{self, Caller, ServiceError};

/// The route that reports whether this node is ready.
const STATUS_PATH: &str = "ns/operator/metrics";

const UNKNOWN_URL: (StatusCode, &str) = (StatusCode::NOT_FOUND, "unknown URL");
pub(super) const UNSUPPORTED_REQUEST: (StatusCode, &str) = (
    StatusCode::NOT_IMPLEMENTED,
    "roost does not support this Nacos request: use the `roost` CLI or roost's HTTP API",
);

/// How long an access token is valid, in seconds. Clients refresh it after nine tenths of that
/// time.
const TOKEN_TTL_S: u64 = 18_000;
/// The placeholder token that clients get while authentication is not required, and its TTL in
/// seconds.
const PLACEHOLDER_TOKEN: (&str, u64) = ("none", 300);

/// Builds the router for the HTTP port.
pub(super) fn router(server: &NacosServer) -> Router {
    Router::new().fallback(handle).with_state(server.clone())
}

/// The version of the HTTP API, from the URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ApiVersion {
    V1,
    V2,
    V3,
}

async fn handle(State(server): State<NacosServer>, request: Request) -> Response {
    let path = request.uri().path();
    let path = path.strip_prefix("/nacos").unwrap_or(path).trim_end_matches('/');
    let versions = [("/v1/", ApiVersion::V1), ("/v2/", ApiVersion::V2), ("/v3/", ApiVersion::V3)];
    let matched = versions
        .into_iter()
        .find_map(|(prefix, version)| Some((version, path.strip_prefix(prefix)?)));
    let Some((version, path)) = matched else { return UNKNOWN_URL.into_response() };
    let path = path.strip_prefix("client/").unwrap_or(path).to_owned();

    let network = Peer::client_network(request.extensions().get());
    let requests = &server.0.requests;
    let is_heartbeat = path == "ns/instance/beat";
    let permit =
        if is_heartbeat { requests.take_beyond_share(network) } else { requests.take(network, 1) };
    let future = Box::pin(serve_request(&server, version, &path, request));
    let result = with_limits(permit, REQUEST_TIMEOUT, future).await;
    result.unwrap_or_else(|err| error_response(&server, version, err))
}

/// Builds the response for a failed request. Clients try their next server after any error.
fn error_response(server: &NacosServer, version: ApiVersion, err: ServiceError) -> Response {
    let (status, code) = match &err.details().cause {
        Rejected(Code::AuthFailed | Code::NoAuth) => (StatusCode::FORBIDDEN, 10_002),
        Failed(Error::TooLarge { .. }) => (StatusCode::PAYLOAD_TOO_LARGE, 20_002),
        Rejected(Code::BadVersion) => (StatusCode::CONFLICT, 20_005),
        _ if err.is_temporary() => (StatusCode::SERVICE_UNAVAILABLE, 30_000),
        _ => (StatusCode::BAD_REQUEST, 20_002),
    };

    if status == StatusCode::SERVICE_UNAVAILABLE {
        increment(&server.0.counters.failures);
    }
    error_response_with(version, (status, code), err)
}

/// Builds an error response with an HTTP `status` and a Nacos error `code`.
pub(super) fn error_response_with(
    version: ApiVersion,
    (status, code): (StatusCode, u16),
    err: ServiceError,
) -> Response {
    let message = err.into_message();
    match version {
        ApiVersion::V1 => (status, message).into_response(),
        _ => (status, axum::Json(json!({ "code": code, "message": message, "data": null })))
            .into_response(),
    }
}

/// Decodes a URL-encoded name or value. It must be UTF-8: the declared charset is ignored, because
/// clients declare other encodings even when they send UTF-8.
fn url_decode(text: &[u8]) -> Result<String, ServiceError> {
    let spaced: Vec<u8> =
        text.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
    let text = percent_decode(&spaced).decode_utf8().map(Cow::into_owned);
    text.map_err(|_| {
        ServiceError::bad_request(
            "the parameters are not valid UTF-8: configure the client to use UTF-8",
        )
    })
}

/// Reads the parameters from the query string and, for a form, the body. Their memory stays
/// reserved until `budget` is dropped.
async fn read_parameters(
    server: &NacosServer,
    parts: &Parts,
    body: Body,
    budget: &BodyBudget,
) -> Result<Parameters, ServiceError> {
    let content_type =
        parts.headers.get(header::CONTENT_TYPE).and_then(|content_type| content_type.to_str().ok());
    let mut request = Request::new(body);
    request.extensions_mut().insert(budget.clone());
    let label = "the size of the parameters in bytes";
    let body = read_body(request, &server.0.bodies, label, NACOS_BODY_BYTES_MAX).await?;

    let is_form = content_type
        .is_some_and(|content_type| content_type.starts_with("application/x-www-form-urlencoded"));
    let query = parts.uri.query().unwrap_or_default().as_bytes();
    let form = if is_form { &body[..] } else { &[] };
    let pairs = || {
        let pairs = [query, form].into_iter().flat_map(|part| part.split(|byte| *byte == b'&'));
        pairs.filter(|field| !field.is_empty())
    };
    budget.reserve(&server.0.bodies, pairs().count() * VALUE_BYTES)?;

    let mut fields = Parameters::new();
    for field in pairs() {
        let mut sides = field.splitn(2, |byte| *byte == b'=').map(url_decode);
        let name = sides.next().transpose()?.unwrap_or_default();
        fields.insert(name, sides.next().transpose()?.unwrap_or_default().into());
    }

    // These two will be parsed as JSON, so reserve memory for that too.
    let json =
        ["beat", "metadata"].map(|name| estimate_memory(string_param(&fields, name).as_bytes()));
    budget.reserve(&server.0.bodies, json.iter().sum())?;
    Ok(fields)
}

/// Builds a successful response from the JSON `data`. Versions 2 and 3 wrap it in an envelope.
pub(super) fn json_response(version: ApiVersion, data: &str) -> Response {
    json_response_from_chunks(version, [data.as_bytes(), b""])
}

/// Like [`json_response`], for data in two chunks. It copies them only once.
fn json_response_from_chunks(version: ApiVersion, [head, tail]: [&[u8]; 2]) -> Response {
    let (prefix, suffix) = match version {
        ApiVersion::V1 => ("", ""),
        _ => (r#"{"code":0,"message":"success","data":"#, "}"),
    };
    let body = [prefix.as_bytes(), head, tail, suffix.as_bytes()].concat();
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

fn ok_response(version: ApiVersion) -> Response {
    match version {
        ApiVersion::V1 => "ok".into_response(),
        _ => json_response(version, r#""ok""#),
    }
}

/// Returns whether a parameter is `true`, ignoring case. As in Nacos, any other value is false.
fn is_true(fields: &Parameters, name: &str) -> bool {
    string_param(fields, name).trim().eq_ignore_ascii_case("true")
}

/// Extracts the credentials from a request, whose parameters `field` looks up. Some clients send a
/// token, others a username and password.
pub(super) fn parse_credentials(field: impl Fn(&str) -> String) -> Option<Credentials> {
    let token = field("accessToken");
    let name = field("username");
    match (token.is_empty(), name.is_empty()) {
        (false, _) => Some(Credentials::Token(token)),
        (true, false) => Some(Credentials::Password(format!("{name}:{}", field("password")))),
        (true, true) => None,
    }
}

impl NacosServer {
    /// Authenticates a user, and returns the response body with an access token. Fails if the
    /// username or password is wrong.
    pub(super) async fn log_in(
        &self,
        peer: Option<&Peer>,
        name: &str,
        password: &str,
    ) -> Result<Value, ServiceError> {
        let credentials = Credentials::Password(format!("{name}:{password}"));
        let caller = Caller::authenticate(self.node(), peer, Some(credentials)).await?;

        let (token, ttl_s) = match caller.new_token(self.node(), TOKEN_TTL_S).await? {
            Some(token) => (token, TOKEN_TTL_S),
            None => (PLACEHOLDER_TOKEN.0.to_owned(), PLACEHOLDER_TOKEN.1),
        };
        Ok(
            json!({ "accessToken": token, "tokenTtl": ttl_s, "globalAdmin": false, "username": name }),
        )
    }
}

/// An HTTP request whose caller has been authenticated, if that is required.
pub(super) struct NacosRequest<'a> {
    pub(super) server: &'a NacosServer,
    pub(super) version: ApiVersion,
    /// The path after the version prefix.
    pub(super) path: &'a str,
    pub(super) parts: &'a Parts,
    pub(super) fields: &'a Parameters,
    pub(super) caller: Caller,
}

/// Serves the endpoints that need no authentication, and authenticates and dispatches all others.
async fn serve_request(
    server: &NacosServer,
    version: ApiVersion,
    path: &str,
    request: Request,
) -> Result<Response, ServiceError> {
    let (parts, body) = request.into_parts();
    check_client(&parts)?;
    let peer = parts.extensions.get::<Peer>();
    let budget = BodyBudget::new(peer);
    let fields = &read_parameters(server, &parts, body, &budget).await?;

    match (parts.method.as_str(), path) {
        // A node that waits for its cluster is alive, and restarting it would not help.
        ("GET", "console/health/liveness" | "admin/core/state/liveness") => {
            return Ok(ok_response(version));
        }
        ("GET", "console/health/readiness" | "admin/core/state/readiness") => {
            server.check_readiness()?;
            return Ok(ok_response(version));
        }
        ("POST", "auth/login" | "auth/users/login" | "auth/user/login") => {
            let name = string_param(fields, "username");
            let password = string_param(fields, "password");
            let body_json = server.log_in(peer, &name, &password).await?;
            let bearer =
                format!("Bearer {}", body_json["accessToken"].as_str().unwrap_or_default());
            // The login response has no envelope, in any version.
            return Ok(([(header::AUTHORIZATION, bearer)], axum::Json(body_json)).into_response());
        }
        // Respond before authenticating, because clients probe URLs to detect the server's version.
        _ if !["ns/", "cs/", "admin/cs/"].iter().any(|prefix| path.starts_with(prefix))
            && !namespaces::is_namespace_path(path) =>
        {
            return Ok(UNKNOWN_URL.into_response());
        }
        _ => {}
    }

    let supplied = parse_credentials(|name| string_param(fields, name).into_owned());
    let credentials =
        supplied.map_or_else(|| authorization(&parts.headers), |supplied| Ok(Some(supplied)))?;
    let caller = if path == STATUS_PATH {
        Caller::authenticate_for_status(server.node(), peer, credentials).await?
    } else {
        Caller::authenticate(server.node(), peer, credentials).await?
    };
    NacosRequest { server, version, path, parts: &parts, fields, caller }.dispatch().await
}

impl NacosRequest<'_> {
    async fn dispatch(self) -> Result<Response, ServiceError> {
        match (self.parts.method.as_str(), self.path) {
            ("GET", STATUS_PATH) => {
                let status = if self.server.check_readiness().is_ok() { "UP" } else { "DOWN" };
                Ok(json_response(self.version, &json!({ "status": status }).to_string()))
            }
            ("POST", "ns/instance") | ("PUT", "ns/instance") | ("DELETE", "ns/instance") => {
                self.handle_instance(self.parts.method.as_str()).await
            }
            ("PUT", "ns/instance/beat") => self.handle_beat().await,
            ("GET", "ns/instance" | "ns/instance/list") => self.list_instances().await,
            ("GET", "ns/service/list" | "ns/catalog/services") => self.list_services().await,
            (_, "cs/configs" | "cs/config" | "admin/cs/config")
            | ("POST", "cs/configs/listener") => self.handle_config_request().await,
            ("POST", path) if namespaces::is_namespace_path(path) => self.create_namespace().await,
            ("GET", path) if namespaces::is_namespace_path(path) => Ok(self.list_namespaces()),
            _ => Ok(UNSUPPORTED_REQUEST.into_response()),
        }
    }

    /// Handles `ns/instance`: registers, updates, deregisters or renews an instance, depending on
    /// `method`.
    async fn handle_instance(&self, method: &str) -> Result<Response, ServiceError> {
        let NacosRequest { server, fields, caller, .. } = self;
        let name = ServiceName::parse(fields)?;
        let instance = InstanceParams::parse(fields)?;

        if method == "PUT" {
            update(server.node(), caller, &name, instance).await?;
        } else if method == "DELETE" {
            let paths = paths_at_address(&server.node().local(), &name, &instance)?;
            services::remove(server.node(), caller, &paths).await?;
        } else if !is_true(fields, "heartBeat") {
            if instance.has_port() {
                register(server, caller, &name, instance, Liveness::Heartbeats).await?;
            }
        } else if !renew(server.node(), caller, &name, &instance).await? {
            let not_found =
                json!({ "code": 21_003, "message": "instance not found", "data": null });
            return Ok(axum::Json(not_found).into_response());
        }
        Ok(ok_response(self.version))
    }

    /// Handles a heartbeat. A full beat, which carries the whole instance, registers it if
    /// necessary. A light beat for an unknown instance gets the code 20404, which makes the client
    /// re-register.
    async fn handle_beat(&self) -> Result<Response, ServiceError> {
        let node = self.server.node();
        let fields = self.fields;
        let full_beat = string_param(self.fields, "beat");

        let mut beat_fields = match &*full_beat {
            "" => fields.clone(),
            full_beat => serde_json::from_str(full_beat).map_err(|err| {
                ServiceError::bad_arguments(format!("beat: expected an instance as JSON: {err}"))
            })?,
        };

        // The cluster may be passed as a parameter instead of inside the beat.
        for field in ["clusterName", "cluster"] {
            if let Some(cluster) = fields.get(field) {
                beat_fields.entry(field).or_insert_with(|| cluster.clone());
            }
        }

        let name = ServiceName::parse(fields)?;
        let instance = InstanceParams::parse(&beat_fields)?;
        let path = instance_path(&node.local(), &name, &instance)?;

        // 10200 is the Nacos code for an accepted beat.
        let mut code = 10_200;

        // An instance without a port is never stored, so there is nothing to renew.
        if instance.has_port() && !renew(node, &self.caller, &name, &instance).await? {
            if full_beat.is_empty() {
                code = 20_404;
            } else {
                register(self.server, &self.caller, &name, instance, Liveness::OnlyHeartbeats)
                    .await?;
            }
        }

        let registered = node.local().registered(&path).unwrap_or_default();
        let metadata = serde_json::from_value(registered["metadata"].clone()).unwrap_or_default();
        let interval_ms = beat_interval_ms(&metadata);
        let body =
            json!({ "clientBeatInterval": interval_ms, "code": code, "lightBeatEnabled": true });
        Ok(json_response(ApiVersion::V1, &body.to_string()))
    }

    /// Lists one page of service names. The catalog endpoint adds each service's group and instance
    /// count.
    async fn list_services(&self) -> Result<Response, ServiceError> {
        increment(&self.server.0.counters.reads);
        let mark = self.server.prepare_list_read(&self.caller).await?;

        let is_catalog = self.path == "ns/catalog/services";
        let group = (!is_catalog).then_some(DEFAULT_GROUP);
        let (count, services) =
            self.server.list_services(&self.caller.authority, self.fields, group).await?;

        let render = |(group, service, count): &ServiceSummary| {
            if is_catalog {
                json!({ "name": service, "groupName": group, "ipCount": count })
            } else {
                json!(service)
            }
        };
        let key = match self.version {
            _ if is_catalog => "serviceList",
            ApiVersion::V1 => "doms",
            _ => "services",
        };
        let services: Value = services.iter().map(render).collect();
        let body = json!({ "count": count, key: services }).to_string();
        Ok(mark.add_to(json_response(self.version, &body)))
    }

    /// Lists the instances of a service, or returns a single one for `ns/instance`.
    async fn list_instances(&self) -> Result<Response, ServiceError> {
        let fields = self.fields;
        let name = ServiceName::parse(self.fields)?;
        increment(&self.server.0.counters.reads);
        let mark = self.server.prepare_list_read(&self.caller).await?;

        let filter = ListFilter {
            clusters: string_param_or(fields, "clusters", "clusterName").into_owned(),
            only_healthy: is_true(fields, "healthyOnly"),
        };
        let list = self.server.service_list(&self.caller.authority, &name).await?;

        if self.path == "ns/instance" {
            let ip = string_param(fields, "ip");
            let port = string_param(fields, "port");
            let is_match = |host: &Value| host["ip"] == *ip && host["port"].to_string() == port;
            let Some(mut instance) = list.list.find(&filter.clusters, is_match) else {
                let response = (StatusCode::NOT_FOUND, "no matched ip found!").into_response();
                return Ok(mark.add_to(response));
            };
            instance["service"] = instance["serviceName"].clone();
            return Ok(mark.add_to(json_response(self.version, &instance.to_string())));
        }

        let service = (name.namespace.as_str(), name.service.as_str());
        self.server.node().watching().record_poll(PollingApi::NacosHttp, Some(service));

        let build = || {
            if self.version == ApiVersion::V3 {
                return json_response(self.version, &list.list.hosts_json(&filter));
            }
            let times = (list.time_ms, HTTP_CACHE_MS);
            let [head, tail] = list.list.service_info(&name.grouped(), &name, &filter, times);
            json_response_from_chunks(self.version, [&head, &tail])
        };
        let network = Peer::client_network(self.parts.extensions.get());
        let bytes = list.list.unfiltered.len();
        admit(self.server.node(), network, work_for(0, bytes)).await;
        Ok(mark.add_to(build_response(self.server.node(), network, bytes, build).await?))
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::sync::CancellationToken;

    use roost_cluster::node::Node;

    use super::*;

    #[tokio::test]
    async fn parameters_reserve_memory_until_the_budget_is_dropped() {
        let server = NacosServer::new(Node::lone().await, CancellationToken::new());
        let request = Request::builder()
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Body::from("a=b"));
        let (parts, body) = request.unwrap().into_parts();

        let budget = BodyBudget::new(None);
        let fields = read_parameters(&server, &parts, body, &budget).await.unwrap();
        assert_eq!(string_param(&fields, "a"), "b");
        assert_eq!(server.0.bodies.taken(), 3 + VALUE_BYTES);

        drop(budget);
        assert_eq!(server.0.bodies.taken(), 0);
        server.node().stop().await;
    }
}
