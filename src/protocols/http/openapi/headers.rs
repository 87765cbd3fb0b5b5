//! Declares the headers of responses.

use utoipa::openapi::RefOr;
use utoipa::openapi::header::Header;
use utoipa::openapi::path::Operation;
use utoipa::openapi::schema::{KnownFormat, ObjectBuilder, SchemaFormat, Type};

/// The responses that can have a header.
enum Scope {
    All,
    Errors,
    /// The successful responses of the operations that take this parameter.
    WithParameter(&'static str),
    /// The successful responses of these operations, in any namespace.
    Operations(&'static [&'static str]),
}

struct ResponseHeader {
    name: &'static str,
    value: Type,
    scope: Scope,
    description: &'static str,
}

const HEADERS: [ResponseHeader; 11] = [
    ResponseHeader {
        name: "Roost-Zxid",
        value: Type::Integer,
        scope: Scope::All,
        description: "The zxid of the state that the response reflects, or of the write that it \
                      confirms",
    },
    ResponseHeader {
        name: "Roost-Node",
        value: Type::Integer,
        scope: Scope::All,
        description: "The node that served the request",
    },
    ResponseHeader {
        name: "Roost-Cluster",
        value: Type::String,
        scope: Scope::All,
        description: "The ID of the node's cluster, once it has one",
    },
    ResponseHeader {
        name: "Roost-Age-Ms",
        value: Type::Integer,
        scope: Scope::WithParameter("consistency"),
        description: "For stale reads only: the time since the node was last known to be up to \
                      date, in ms",
    },
    ResponseHeader {
        name: "Roost-Stale",
        value: Type::Boolean,
        scope: Scope::WithParameter("Roost-Keep-Alive-Ms"),
        description: "For subscriptions only: `true` if no quorum confirms the node's state",
    },
    ResponseHeader {
        name: "Roost-Keep-Alive-Ms",
        value: Type::Integer,
        scope: Scope::WithParameter("Roost-Keep-Alive-Ms"),
        description: "For subscriptions that ask for it: the interval that the node uses, in ms",
    },
    ResponseHeader {
        name: "Roost-Heartbeats",
        value: Type::String,
        scope: Scope::WithParameter("Roost-Heartbeats"),
        description: "`client` if the client has to renew the session itself",
    },
    ResponseHeader {
        name: "ETag",
        value: Type::String,
        scope: Scope::Operations(&[
            "get_znode",
            "head_znode",
            "set_data",
            "get_service",
            "get_overview",
        ]),
        description: "The value for `If-None-Match` in a later read",
    },
    ResponseHeader {
        name: "Roost-ETag",
        value: Type::String,
        scope: Scope::Operations(&["get_znode", "head_znode", "create_znode", "set_data"]),
        description: "Identifies this state of the znode's data, for `If-Match` and \
                      `If-None-Match`",
    },
    ResponseHeader {
        name: "Retry-After",
        value: Type::Integer,
        scope: Scope::Errors,
        description: "For temporary errors: how long to wait before a retry, in seconds",
    },
    ResponseHeader {
        name: "Roost-Remembered-Ms",
        value: Type::Integer,
        scope: Scope::Errors,
        description: "With `key_forgotten`: how far back the stored responses reach, in ms",
    },
];

impl ResponseHeader {
    fn to_openapi(&self) -> Header {
        // Without a format, generated clients would use 32 bits.
        let is_integer = self.value == Type::Integer;
        let format = is_integer.then_some(SchemaFormat::KnownFormat(KnownFormat::Int64));
        let schema = ObjectBuilder::new().schema_type(self.value.clone()).format(format);
        Header::builder().schema(schema).description(Some(self.description)).build()
    }
}

/// Adds the headers to all responses of `operation`. Its errors are the `default` response.
pub(super) fn declare(operation: &mut Operation) {
    let id = operation.operation_id.as_deref().unwrap_or_default();
    let id = id.strip_suffix(super::IN_NAMESPACE_SUFFIX).unwrap_or(id);
    let parameters = operation.parameters.as_deref().unwrap_or_default();

    for (status, response) in &mut operation.responses.responses {
        let RefOr::T(response) = response else { continue };
        let is_error = status == "default";

        for header in &HEADERS {
            let applies = match header.scope {
                Scope::All => true,
                Scope::Errors => is_error,
                Scope::WithParameter(name) => {
                    !is_error && parameters.iter().any(|parameter| parameter.name == name)
                }
                Scope::Operations(ids) => !is_error && ids.contains(&id),
            };
            if applies {
                response.headers.insert(header.name.to_owned(), header.to_openapi());
            }
        }
    }
}
