//! The addresses of an instance. The HTTP API exposes this type unchanged.

use serde::{Deserialize, Serialize};

/// One of an instance's addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Endpoint {
    /// The protocol. Empty if the registration does not specify one.
    pub protocol: String,
    /// The host name or IP address.
    pub host: String,
    /// The port.
    pub port: u16,
}
