use std::fmt;

use crate::client::Error;

/// The reason why there is no instance to call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupError {
    /// The instance list is unknown: no registry has responded or granted access to it, and it is
    /// not in the disk cache. Check the connection to the registry.
    NoKnownProviders {
        /// The name of the service.
        service: String,
        /// The error from the last attempt.
        why: Option<Error>,
    },
    /// The registry reports that the service has no providers.
    Empty {
        /// The name of the service.
        service: String,
    },
    /// No provider accepts traffic. Each has weight 0, or is starting, draining or out of service.
    NoneWanted {
        /// The name of the service.
        service: String,
    },
}

impl fmt::Display for LookupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LookupError::NoKnownProviders { service, why: None } => {
                write!(f, "the instances of {service} are not known yet: no registry has responded")
            }
            LookupError::NoKnownProviders { service, why: Some(why) } => {
                write!(f, "the instances of {service} are not known: {why}")
            }
            LookupError::Empty { service } => write!(f, "the service {service} has no instances"),
            LookupError::NoneWanted { service } => {
                write!(
                    f,
                    "no instance of {service} is accepting traffic: all have weight 0, or \
                         are starting or draining"
                )
            }
        }
    }
}

impl std::error::Error for LookupError {}

/// The error for instance lists that did not arrive in time, with one entry per service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotReady(pub Vec<LookupError>);

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.0.first().map(ToString::to_string).unwrap_or_default();
        write!(f, "timed out waiting for the instances of {} services; {first}", self.0.len())
    }
}

impl std::error::Error for NotReady {}
