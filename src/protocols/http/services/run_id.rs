//! The header with which a provider identifies one run of its process, so that a drain can tell a
//! repeated registration from a restart.
//!
//! It is not a field of the request body, because older nodes reject unknown fields.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;

use roost_core::api::Registration;
use roost_core::limits::RUN_ID_BYTES_MAX;

use crate::http::ServiceError;
use crate::services::registration::set_run_id;

/// Extracts the header `Roost-Run-Id`.
pub(crate) struct RunId(Option<String>);

impl RunId {
    /// Adds the run ID to the fields that are stored with `registration`.
    pub(super) fn add_to(&self, mut registration: Registration) -> Registration {
        if let Some(id) = &self.0 {
            set_run_id(&mut registration, id);
        }
        registration
    }
}

impl<S: Sync> FromRequestParts<S> for RunId {
    type Rejection = ServiceError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<RunId, ServiceError> {
        let Some(value) = parts.headers.get("roost-run-id") else { return Ok(RunId(None)) };
        match value.to_str() {
            Ok(id) if (1..=RUN_ID_BYTES_MAX).contains(&id.len()) => Ok(RunId(Some(id.to_owned()))),
            _ => Err(ServiceError::bad_arguments(format!(
                "Roost-Run-Id must have between 1 and {RUN_ID_BYTES_MAX} ASCII characters"
            ))),
        }
    }
}
