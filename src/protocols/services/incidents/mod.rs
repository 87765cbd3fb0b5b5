//! The health of all services, for operators: which ones have problems, since when, and why.
//!
//! | file | task |
//! |---|---|
//! | `condition` | the condition of each service, and the problems of individual instances |
//! | `grouping` | groups those problems by cause |
//! | `sentence`, `remedy` | describe what happened, and what operators can do about it |
//! | `outage` | services without any instance that receives traffic, for `roost doctor` and the alerts |
//! | `overview` | summarizes a service's instances, with breakdowns by zone, version and other labels |
//! | `tally` | keeps that summary up to date as instances change |
//! | `callers` | which services run on a host |

mod callers;
mod condition;
mod grouping;
mod outage;
mod overview;
mod remedy;
mod sentence;
mod tally;

pub(crate) use callers::Callers;
pub(crate) use condition::{Fleet, ServiceCondition};
pub(crate) use grouping::{
    INCIDENT_GAP_MS_MAX, Incident, LABELS, effect_reason, recorded_incidents,
};
pub(crate) use outage::{Outages, find_outages, outage_finding};
pub(crate) use overview::OverviewCache;
