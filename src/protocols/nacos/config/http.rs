//! The HTTP requests of the configuration service.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::stream;
use serde_json::{Value, json};

use roost_core::limits::POLL_ANSWERED_MS_MAX;
use roost_core::types::Code;

use super::entry::{NOT_FOUND, reject_unsupported, unsupported_param};
use super::name::ConfigName;
use crate::nacos::clients::{NacosClient, Topic};
use crate::nacos::fields::string_param;
use crate::nacos::http::{
    ApiVersion, NacosRequest, UNSUPPORTED_REQUEST, error_response_with, json_response,
};
use crate::nacos::limits::NACOS_ENTRIES_HEARD_MAX;
use crate::services::ServiceError;

/// Separates the entries in a listener request and in its response.
const LINE_SEPARATOR: char = '\u{1}';
/// Separates the fields of one entry.
const WORD_SEPARATOR: char = '\u{2}';
/// A long poll returns this long before the client's own timeout.
const TIMEOUT_MARGIN_MS: u64 = 500;

impl NacosRequest<'_> {
    /// Handles a configuration request.
    pub(in crate::nacos) async fn handle_config_request(&self) -> Result<Response, ServiceError> {
        let NacosRequest { server, version, fields, caller, .. } = self;
        // As in Nacos, no cache may keep an entry, which can contain secrets.
        let no_store = [(CACHE_CONTROL, "no-cache,no-store")];

        match (self.parts.method.as_str(), self.path) {
            ("GET", "cs/configs") if !string_param(fields, "search").is_empty() => {
                Ok((no_store, self.search_configs().await?).into_response())
            }
            ("GET", "cs/configs" | "cs/config") => {
                Ok((no_store, self.get_config().await?).into_response())
            }
            ("POST", "cs/configs/listener") => self.listen().await,
            ("POST", _) => {
                if !self.header("betaIps").is_empty() {
                    return Err(unsupported_param("betaIps"));
                }
                let name = ConfigName::parse(fields)?;
                let content = string_param(fields, "content");
                server.publish(caller, &name, (&content, self.header("casMd5")), fields).await?;
                Ok(json_response(*version, "true"))
            }
            ("DELETE", _) => {
                server.remove_config(caller, &ConfigName::parse(fields)?, fields).await?;
                Ok(json_response(*version, "true"))
            }
            _ => Ok(UNSUPPORTED_REQUEST.into_response()),
        }
    }

    /// Returns a header's value, or an empty string if it is missing.
    fn header(&self, name: &str) -> &str {
        self.parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// Returns an entry in the format of the request's API version.
    async fn get_config(&self) -> Result<Response, ServiceError> {
        reject_unsupported(self.fields)?;
        let name = ConfigName::parse(self.fields)?;
        let entry = match self.server.read_config(&self.caller.authority, &name).await {
            // 20004 is the Nacos error code for a resource that was not found.
            Err(err) if err.has_code(Code::NoNode) && self.version == ApiVersion::V2 => {
                let body =
                    json!({ "code": 20_004, "message": "resource not found", "data": NOT_FOUND });
                return Ok((StatusCode::NOT_FOUND, axum::Json(body)).into_response());
            }
            Err(err) if err.has_code(Code::NoNode) => {
                return Ok(error_response_with(self.version, (StatusCode::NOT_FOUND, 20_004), err));
            }
            entry => entry?,
        };

        match self.version {
            ApiVersion::V1 => {}
            ApiVersion::V2 => {
                let content = Value::from(String::from_utf8_lossy(&entry.content));
                return Ok(json_response(self.version, &content.to_string()));
            }
            ApiVersion::V3 => {
                let fields = String::from_utf8_lossy(&entry.fields);
                return Ok(json_response(self.version, &format!("{{{fields}}}")));
            }
        }

        // Version 1 returns the raw content, with the attributes in headers.
        let content_type = [(CONTENT_TYPE, "text/plain;charset=UTF-8")];
        let mut response = (content_type, Bytes::copy_from_slice(&entry.content)).into_response();
        let headers = [
            ("content-md5", &entry.md5),
            ("config-type", &entry.kind),
            ("encrypted-data-key", &entry.encrypted_data_key),
        ];
        for (name, value) in headers {
            if let Ok(value) = HeaderValue::from_str(value) {
                response.headers_mut().insert(name, value);
            }
        }
        Ok(response)
    }

    /// Handles a listener request: returns the entries that differ from the client's copies. If
    /// there are none, it may long-poll for a change.
    async fn listen(&self) -> Result<Response, ServiceError> {
        let text = string_param(self.fields, "Listening-Configs");
        if text.is_empty() {
            return Err(ServiceError::bad_arguments(
                "Listening-Configs is missing: send it as a form",
            ));
        }

        let known = parse_listening_configs(&text);
        let client = NacosClient::new(self.server, self.parts.extensions.get(), None, "");
        let changed = self.server.listen(&client, &self.caller.authority, &known).await?;
        let timeout_ms: u64 = self.header("long-pulling-timeout").parse().unwrap_or(0);
        let may_wait = timeout_ms > 0 && self.header("long-pulling-timeout-no-hangup") != "true";
        if !changed.is_empty() || !may_wait {
            return Ok(changed
                .iter()
                .map(encode_changed_entry)
                .collect::<String>()
                .into_response());
        }

        let timeout_ms = timeout_ms.saturating_sub(TIMEOUT_MARGIN_MS).min(POLL_ANSWERED_MS_MAX);
        let server = self.server.clone();
        // Send the headers now and the body later, which clients accept. That way the waiting
        // request does not count against the limit on concurrent requests.
        let long_poll = async move {
            let changed = tokio::select! {
                biased;
                () = server.closing() => None,
                update = client.topics.next(Duration::from_millis(timeout_ms)) => update,
            };
            let Some(Ok(changed)) = changed else { return Ok(String::new()) };
            let names = changed.topics.iter().filter_map(|topic| match &**topic {
                Topic::Config(name) => Some(encode_changed_entry(name)),
                _ => None,
            });
            Ok::<_, Infallible>(names.collect())
        };
        Ok(Body::from_stream(stream::once(long_poll)).into_response())
    }
}

/// Parses `Listening-Configs`: the entries that a client has, each with its MD5.
///
/// Entries with invalid names cannot exist, and are skipped. Parsing stops just past the limit,
/// because parsed entries take far more memory than their text.
fn parse_listening_configs(text: &str) -> Vec<(ConfigName, String)> {
    let entry = |entry: &str| {
        let mut parts = entry.split(WORD_SEPARATOR);
        let [data_id, group, md5, tenant] = [(); 4].map(|()| parts.next().unwrap_or_default());
        Some((ConfigName::new(tenant, group, data_id).ok()?, md5.to_owned()))
    };
    text.split_terminator(LINE_SEPARATOR)
        .filter_map(entry)
        .take(NACOS_ENTRIES_HEARD_MAX + 1)
        .collect()
}

/// Encodes a changed entry for the response: URL-encoded, and with the tenant if the client sent
/// one.
fn encode_changed_entry(name: &ConfigName) -> String {
    let ConfigName { tenant, group, data_id, .. } = name;
    let tenant =
        if tenant.is_empty() { String::new() } else { format!("{WORD_SEPARATOR}{tenant}") };
    let entry = format!("{data_id}{WORD_SEPARATOR}{group}{tenant}{LINE_SEPARATOR}");
    percent_encoding::utf8_percent_encode(&entry, percent_encoding::NON_ALPHANUMERIC).to_string()
}
