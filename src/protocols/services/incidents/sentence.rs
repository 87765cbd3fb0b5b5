use roost_core::api::{Cause, full_name};
use roost_core::checkup::join_with_and;

use super::condition::{Fleet, ServiceCondition};
use super::grouping::Incident;

/// The number of services that a summary names before abbreviating the rest. A single extra service
/// is named too.
const NAMED_SERVICES_MAX: usize = 2;

impl ServiceCondition<'_> {
    pub(crate) fn full_name(&self) -> String {
        full_name(&self.namespace, &self.name)
    }
}

impl Fleet<'_> {
    /// Summarizes in one sentence what happened, and what the affected instances have in common.
    pub(crate) fn summary(&self, incident: &Incident) -> String {
        let Incident { cause, because, from_ms, to_ms, .. } = incident;
        let count = incident.instances.len();
        let sessions = incident.sessions.len();
        let names = self.list_services(incident);
        let instances = format!("{} of {names}", pluralize(count, "instance"));

        let describe_loss = |how: &str| match (count, sessions) {
            (1, _) => format!("An instance of {names} {how}"),
            (_, 0) => format!("{instances} {how}"),
            _ => {
                let within = describe_span(to_ms.saturating_sub(*from_ms));
                format!("{} {how}{within}: {instances}", pluralize(sessions, "client"))
            }
        };

        let by = because.set_by.as_deref();
        let event = match cause {
            Cause::Died => describe_loss("died"),
            // The instances may still be sending heartbeats to a site that is unreachable.
            Cause::Silent if self.is_in_other_sites(incident) => {
                describe_loss("from another site became suspect")
            }
            Cause::Silent => describe_loss("stopped sending heartbeats"),
            Cause::Unhealthy if count == 1 => format!("{instances} is failing its health check"),
            Cause::Unhealthy => format!("{instances} are failing their health checks"),
            Cause::Removed => {
                let by = by.unwrap_or("An operator");
                format!("{by} removed {instances}, and none remain")
            }
            Cause::Unserved => match by {
                Some(by) => format!("{by} took {names} out of service"),
                None => format!("No instance of {names} is accepting traffic"),
            },
            _ => format!("The last instances of {names} deregistered"),
        };

        let reason = because.reason.as_ref().map_or(String::new(), |reason| format!(" ({reason})"));
        format!("{event}{reason}{}", describe_commonalities(incident))
    }

    /// Lists the services that `incident` affects, abbreviating a long list.
    fn list_services(&self, incident: &Incident) -> String {
        let services = &incident.services;
        let shown = if services.len() <= NAMED_SERVICES_MAX + 1 {
            services.len()
        } else {
            NAMED_SERVICES_MAX
        };
        let names =
            services.iter().take(shown).map(|impact| self.services[impact.index].full_name());
        let more = (services.len() > shown).then(|| format!("{} more", services.len() - shown));
        join_with_and(names.chain(more))
    }
}

/// Formats the time within which an incident's problems started. Returns an empty string for a
/// second or less.
fn describe_span(span_ms: u64) -> String {
    match span_ms.div_ceil(1_000) {
        0 | 1 => String::new(),
        seconds @ 2..=120 => format!(" within {seconds} s"),
        seconds => format!(" within {} min", seconds.div_ceil(60)),
    }
}

/// Returns the end of the summary, which gives the labels and the location that the instances
/// share.
fn describe_commonalities(incident: &Incident) -> String {
    let Incident { shared, hosts, networks, instances, .. } = incident;
    let labels: Vec<String> = shared.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let labels = if labels.is_empty() {
        String::new()
    } else {
        format!(", all with {}", labels.join(" and "))
    };

    let place = match (&hosts[..], &networks[..]) {
        ([], _) => String::new(),
        ([(host, _)], _) => format!(", on {host}"),
        (_, [(network, count)]) if *count == instances.len() as u64 => {
            format!(", all on {network}")
        }
        _ => format!(", on {} hosts", hosts.len()),
    };

    labels + &place
}

/// Formats a count with its noun, such as `1 instance` or `3 instances`.
fn pluralize(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
