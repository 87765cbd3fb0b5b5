//! The health of all services, for operators: which ones have problems, since when, and why.
//!
//! | file | task |
//! |---|---|
//! | `condition` | the condition of each service, and the problems of individual instances |
//! | `grouping` | groups those problems by cause |
//! | `sentence`, `remedy` | describe what happened, and what operators can do about it |
//! | `evidence` | finds a block, a rejection or a lost node that keeps the applications out |
//! | `prior_change` | finds the change that may have caused an incident |
//! | `reporter` | the leader's task, which records incidents and calls the webhook |
//! | `unknown` | open incidents from before a gap in this node's history |
//! | `outage` | services without any instance that receives traffic, for `roost doctor` and the alerts |
//! | `overview` | summarizes a service's instances, with breakdowns by zone, version and other labels |
//! | `tally` | keeps that summary up to date as instances change |
//! | `callers` | which services run on a host |

mod callers;
mod condition;
mod evidence;
mod grouping;
mod outage;
mod overview;
mod prior_change;
mod remedy;
mod reporter;
mod sentence;
mod tally;
mod unknown;

pub(crate) use callers::Callers;
pub(crate) use condition::{Fleet, ServiceCondition};
pub(crate) use evidence::Evidence;
pub(crate) use grouping::{
    INCIDENT_GAP_MS_MAX, Incident, LABELS, cause_from_id, effect_reason, recorded_incidents,
};
pub(crate) use outage::{
    Outages, find_losses_and_outages, find_outages, outage_finding, unparsable_finding,
};
pub(crate) use overview::OverviewCache;
pub(crate) use prior_change::{PriorChange, changes_before, prior_change};
pub(crate) use reporter::IncidentTask;
#[cfg(test)]
pub(crate) use reporter::Reporter;
pub use reporter::{DeliveryError, WebhookSender};
pub(crate) use unknown::{
    resolve_action, resolved_by_operator, unknown_incidents, unknown_incidents_finding,
};
