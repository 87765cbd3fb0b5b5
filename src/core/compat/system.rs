//! Deprecated methods of the types in [`crate::system`].

use crate::system::{Drain, Effect, IncidentRecord, Loss, Remark, Suspect};
use crate::types::{PathError, SessionId, ZnodePath};

impl Drain {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_path`")]
    pub fn note_of(target: &ZnodePath) -> Result<ZnodePath, PathError> {
        Self::record_path(target)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `target_path`")]
    pub fn target_of(record: &ZnodePath) -> Option<ZnodePath> {
        Self::target_path(record)
    }
}

impl Effect {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_path`")]
    pub fn note_of(target: &ZnodePath) -> Result<ZnodePath, PathError> {
        Self::record_path(target)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `target_path`")]
    pub fn target_of(record: &ZnodePath) -> Option<ZnodePath> {
        Self::target_path(record)
    }
}

impl Remark {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `incident_path`")]
    pub fn on_incident(id: &str) -> Result<ZnodePath, PathError> {
        Self::incident_path(id)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `service_path`")]
    pub fn on_service(namespace: &str, name: &str) -> Result<ZnodePath, PathError> {
        Self::service_path(namespace, name)
    }
}

impl IncidentRecord {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `start_ms`")]
    pub fn from_ms(id: &str) -> u64 {
        Self::start_ms(id)
    }
}

impl Suspect {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_path`")]
    pub fn note_of(session: SessionId) -> ZnodePath {
        Self::record_path(session)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `session_from_path`")]
    pub fn session_of(record: &ZnodePath) -> Option<SessionId> {
        Self::session_from_path(record)
    }
}

impl Loss {
    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `parent_path`")]
    pub fn notes_of(service: &str) -> Result<ZnodePath, PathError> {
        Self::parent_path(service)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `record_path`")]
    pub fn note_of(service: &str, at_ms: u64) -> Result<ZnodePath, PathError> {
        Self::record_path(service, at_ms)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.6.0", note = "renamed to `service_from_path`")]
    pub fn service_of(parent: &ZnodePath) -> Option<ZnodePath> {
        Self::service_from_path(parent)
    }
}
