use serde::{Deserialize, Serialize};

use crate::registry::{CheckStatus, HealthCheck};

/// A health check of an instance, with its latest result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct InstanceCheck {
    /// The check ID.
    pub id: String,
    /// The name of the check, or its ID if it has no name.
    pub name: String,
    /// `ttl`, `http`, `tcp` or `grpc`. Empty for a check that neither expires nor is run by roost.
    pub kind: String,
    /// `passing`, `warning` or `critical`.
    pub status: String,
    /// Whether the check is critical only because it has no result yet.
    pub pending: bool,
    /// The output that accompanied the status.
    pub output: String,
    /// The notes in the check's definition.
    pub notes: String,
}

impl From<HealthCheck> for InstanceCheck {
    fn from(check: HealthCheck) -> InstanceCheck {
        let scheme = check.probe.as_deref().and_then(|probe| probe.split_once("://"));
        let kind = match scheme {
            Some((scheme, _)) => scheme,
            None if check.ttl_ms.is_some() => "ttl",
            None => "",
        };

        InstanceCheck {
            kind: kind.to_owned(),
            status: check.status.name().to_owned(),
            pending: check.status == CheckStatus::Critical && !check.has_failed(),
            name: if check.name.is_empty() { check.id.clone() } else { check.name },
            id: check.id,
            output: check.output,
            notes: check.notes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_without_a_name_goes_by_its_id() {
        for (name, expected) in [("", "db"), ("Database", "Database")] {
            let check = HealthCheck { id: "db".into(), name: name.into(), ..Default::default() };
            assert_eq!(InstanceCheck::from(check).name, expected);
        }
    }
}
