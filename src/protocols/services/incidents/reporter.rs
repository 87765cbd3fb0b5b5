//! The leader's task that records incidents and reports them to a webhook.
//!
//! Each incident has a record under `/roost/incidents/`, so that it keeps its ID while instances
//! join it and recover. The webhook is called when an incident starts, when it turns critical, and
//! when it is resolved. The records are replicated, so a new leader continues where the previous
//! one stopped, and does not report an incident again.
//!
//! A leader may lack the departures that an incident consists of. It then leaves the incident open
//! (see `unknown`).
//!
//! In strict mode, an incident only gets a record if an operator has asked for something that needs
//! one, by configuring a webhook or by acknowledging the incident.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, SecondsFormat};
use futures::future::{BoxFuture, join_all};
use serde_json::{Value, json};
use tokio::time::Instant;

use roost_cluster::blocking;
use roost_cluster::node::{Consistency, Node};
use roost_core::api::Cause;
use roost_core::identity::superuser;
use roost_core::limits::{INCIDENTS_NOTED_MAX, REPORT_ATTEMPTS_MAX};
use roost_core::system::IncidentRecord;
use roost_core::tree::{Guard, Tree};
use roost_core::types::{Data, Error, Op, Zxid};

use super::unknown::may_be_ongoing;
use super::{
    Fleet, INCIDENT_GAP_MS_MAX, OverviewCache, changes_before, prior_change, recorded_incidents,
};
use crate::services::{Caller, ServiceError, write};

/// Sends a message to the webhook. Fails if the message was not accepted.
pub type WebhookSender =
    Box<dyn Fn(Value) -> BoxFuture<'static, Result<(), DeliveryError>> + Send + Sync>;

/// The reason that the webhook did not accept a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeliveryError {
    /// A description for operators. It must not include the URL's path, which is a secret.
    pub reason: String,
    /// The pause that the receiver asked for, in ms, or 0 if it did not ask for one.
    pub retry_after_ms: u64,
}

/// The pause between scans, as a multiple of the last scan's duration. This keeps the cost low in a
/// large fleet.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(3);
const PAUSE_MAX: Duration = Duration::from_secs(15);
const CONCURRENT_MESSAGES_MAX: usize = 32;
/// How long an incident must last before it is reported, in ms. Incidents grow during their first
/// seconds, and a provider that merely restarted is back by then.
const SETTLE_MS: u64 = 10_000;
/// The base of the exponential backoff for webhook calls, in ms. It is doubled for every failure,
/// including the first.
const RETRY_MS: u64 = 2_000;
/// The longest pause that a receiver can ask for, in ms.
const RETRY_AFTER_MS_MAX: u64 = 15 * 60_000;

/// A pending webhook call.
struct Notification {
    id: String,
    message: Value,
    /// The incident's record once the call is done, or `None` to delete the record.
    record: Option<IncidentRecord>,
}

/// The backoff state of a webhook call that has failed.
struct Retry {
    failures: u32,
    /// The earliest time for the next attempt, in ms since the Unix epoch.
    not_before_ms: u64,
}

/// The state that the leader keeps between scans.
#[derive(Default)]
pub(crate) struct Reporter {
    /// Whether messages are discarded, because no webhook is configured.
    lacks_webhook: bool,
    /// When each recorded incident was first seen to be resolved, in ms since the Unix epoch.
    resolved_at_ms: BTreeMap<String, u64>,
    /// The recorded incidents that this leader has seen while they were ongoing.
    witnessed: BTreeSet<String>,
    /// The failed webhook calls, by incident ID.
    retries: HashMap<String, Retry>,
    /// When the pause that the receiver asked for ends, in ms since the Unix epoch. A rate limit
    /// applies to the whole webhook, so no incident is reported before then.
    paused_until_ms: u64,
    /// If the last scan found nothing to do, its zxid and the time from which it knew the
    /// departures. Scans are skipped until either changes.
    idle_at: Option<(Zxid, u64)>,
    /// How long to wait before the next scan.
    pause: Duration,
}

/// The leader's task, with what it needs from the node.
pub(crate) struct IncidentTask {
    pub(crate) node: Node,
    /// Shared with the requests that list services, so that each service is only read once.
    pub(crate) overviews: Arc<OverviewCache>,
    /// The console's base URL, if an operator has configured one.
    pub(crate) origin: Option<String>,
}

impl IncidentTask {
    /// Records incidents whenever this node is the leader, and reports them if there is a
    /// `webhook`. Never returns.
    pub(crate) async fn run(self, webhook: Option<WebhookSender>) {
        let lacks_webhook = webhook.is_none();
        let send = webhook.unwrap_or_else(|| Box::new(|_| Box::pin(async { Ok(()) })));

        let new_reporter = || Reporter { lacks_webhook, ..Reporter::default() };
        let mut reporter = new_reporter();
        loop {
            tokio::time::sleep(reporter.pause.max(PAUSE_MIN)).await;
            if !self.node.is_leading() {
                reporter = new_reporter();
                self.node.monitoring().set_webhook_failure(None);
            } else if let Err(error) = reporter.scan(&self, &send).await {
                tracing::debug!(?error, "cannot record incidents: retrying");
                // A write that has timed out can still take effect. Scanning before it does would
                // repeat both the write and its webhook call.
                self.node.wait_for_pending_writes().await;
            }
        }
    }

    /// Returns the console's base URL: the configured origin, or else this node's address.
    fn console_url(&self) -> String {
        if let Some(origin) = &self.origin {
            return origin.clone();
        }

        let members = self.node.cluster().local_status().members;
        let id = self.node.id();
        let own = members.into_iter().map(|status| status.member).find(|member| member.node == id);
        format!("http://{}", own.map_or_else(String::new, |member| member.http_addr))
    }

    /// Returns the ID of each ongoing incident, and the record that it will have once it has been
    /// reported. Incidents that only merit a notice are omitted, and with `only_acknowledged`, so
    /// are those that nobody has acknowledged.
    async fn current_incidents(
        &self,
        only_acknowledged: bool,
    ) -> Result<Vec<(String, IncidentRecord)>, ServiceError> {
        let view = self.node.read(Consistency::Linearizable, Zxid(0)).await?;
        let node = self.node.clone();
        let overviews = self.overviews.clone();

        let scanning = blocking::run(move || {
            let authority = [superuser()];
            let fleet = Fleet::new(&node, &view.tree, &authority, &overviews);
            let mut incidents = fleet.incidents();
            incidents.retain(|incident| incident.cause != Cause::Left);
            incidents.retain(|incident| !only_acknowledged || incident.acknowledged.is_some());

            let changes = changes_before(&node, &fleet, &incidents);
            let records = incidents.iter().map(|incident| {
                let summary = fleet.summary(incident);
                let told = match prior_change(&changes, &fleet, incident) {
                    Some((change, _)) => Some(change.append_to(&summary)),
                    None => Some(summary),
                };
                let is_critical = incident.down > 0;
                (incident.id.clone(), IncidentRecord { to_ms: incident.to_ms, told, is_critical })
            });
            records.collect()
        });
        Ok(scanning.await.map_err(|err| Error::Io(err.to_string()))?)
    }
}

impl Reporter {
    /// Scans once for incidents that are new, have grown or are resolved, updates their records,
    /// and calls the webhook.
    pub(crate) async fn scan(
        &mut self,
        task: &IncidentTask,
        send: &WebhookSender,
    ) -> Result<(), ServiceError> {
        let term = task.node.leadership().term;
        let tree = task.node.local();
        let known_since_ms = task.node.monitoring().departures_since_ms();
        if self.idle_at == Some((tree.zxid(), known_since_ms)) {
            return Ok(());
        }

        let started = Instant::now();
        let only_acknowledged = self.lacks_webhook && tree.mode().is_strict();
        let ongoing = task.current_incidents(only_acknowledged).await?;
        self.pause = (PAUSE_FACTOR * started.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX);

        let now_ms = task.node.wall_ms();
        let mut records = recorded_incidents(&tree);
        let is_idle = ongoing.is_empty() && records.is_empty();
        self.idle_at = if is_idle { Some((tree.zxid(), known_since_ms)) } else { None };

        self.witnessed.extend(ongoing.iter().map(|(id, _)| id.clone()));
        self.witnessed.retain(|id| records.contains_key(id));

        // Record new incidents, and report those that have settled or turned critical.
        let mut free_slots = INCIDENTS_NOTED_MAX.saturating_sub(records.len());
        let mut notifications = Vec::new();
        for (id, mut current) in ongoing {
            let Some(stored) = records.remove(&id) else {
                if free_slots > 0 {
                    free_slots -= 1;
                    write_record(task, term, &id, Some(IncidentRecord { told: None, ..current }))
                        .await?;
                }
                continue;
            };

            current.to_ms = current.to_ms.max(stored.to_ms);
            let is_settled = IncidentRecord::start_ms(&id).saturating_add(SETTLE_MS) <= now_ms;
            let is_unreported = stored.told.is_none() && is_settled;
            let has_escalated = stored.told.is_some() && current.is_critical && !stored.is_critical;
            if (is_unreported || has_escalated) && self.is_attempt_due(now_ms, &id) {
                let message = webhook_message(task, &id, &current, None);
                notifications.push(Notification { id, message, record: Some(current) });
            } else if current.to_ms > stored.to_ms {
                write_record(
                    task,
                    term,
                    &id,
                    Some(IncidentRecord { to_ms: current.to_ms, ..stored }),
                )
                .await?;
            }
        }

        // The remaining records belong to incidents that are resolved, unless this node merely does
        // not know them.
        records.retain(|id, record| {
            self.witnessed.contains(id) || !may_be_ongoing(&task.node, known_since_ms, id, record)
        });
        self.resolved_at_ms.retain(|id, _| records.contains_key(id));
        for (id, record) in records {
            // Wait before closing the incident, so that a crash loop counts as one.
            let resolved_at_ms = *self.resolved_at_ms.entry(id.clone()).or_insert(now_ms);
            if resolved_at_ms.saturating_add(INCIDENT_GAP_MS_MAX) > now_ms {
                continue;
            }

            if record.told.is_none() {
                write_record(task, term, &id, None).await?;
            } else if self.is_attempt_due(now_ms, &id) {
                let message = webhook_message(task, &id, &record, Some(resolved_at_ms));
                notifications.push(Notification { id, message, record: None });
            }
        }

        // Send concurrently, so that one slow call does not delay the others. Messages beyond the
        // limit wait for the next scan.
        notifications.truncate(CONCURRENT_MESSAGES_MAX);
        let calls = notifications.iter().map(|notification| send(notification.message.clone()));
        let results = join_all(calls).await;
        if !results.is_empty() {
            let failure = results.iter().find_map(|result| result.as_ref().err());
            task.node.monitoring().set_webhook_failure(failure.map(|err| err.reason.clone()));
        }

        // The calls can take seconds, and a pause counts from the response.
        let now_ms = task.node.wall_ms();
        for (result, Notification { id, record, .. }) in results.into_iter().zip(notifications) {
            if self.record_attempt(now_ms, &id, result) {
                write_record(task, term, &id, record).await?;
            }
        }
        Ok(())
    }

    /// Returns whether the webhook may be called for incident `id`, or a backoff or a pause is
    /// still running.
    fn is_attempt_due(&self, now_ms: u64, id: &str) -> bool {
        self.paused_until_ms <= now_ms
            && self.retries.get(id).is_none_or(|retry| retry.not_before_ms <= now_ms)
    }

    /// Records the result of a webhook call. Returns `true` if no retry is needed, because the call
    /// succeeded or has failed too often.
    fn record_attempt(&mut self, now_ms: u64, id: &str, result: Result<(), DeliveryError>) -> bool {
        let Err(DeliveryError { reason, retry_after_ms }) = result else {
            self.retries.remove(id);
            return true;
        };
        tracing::warn!(id, reason, retry_after_ms, "the webhook rejected an incident notification");

        // A receiver that names a time will accept the message later, so this does not count as a
        // failure. Otherwise a burst of incidents would use up their attempts on a rate limit.
        if retry_after_ms > 0 {
            let until_ms = now_ms + retry_after_ms.min(RETRY_AFTER_MS_MAX);
            self.paused_until_ms = self.paused_until_ms.max(until_ms);
            return false;
        }

        let failures = 1 + self.retries.remove(id).map_or(0, |retry| retry.failures);
        if failures >= REPORT_ATTEMPTS_MAX {
            return true;
        }
        let not_before_ms = now_ms + (RETRY_MS << failures);
        self.retries.insert(id.to_owned(), Retry { failures, not_before_ms });
        false
    }
}

/// Stores the record of incident `id`, or deletes it if `record` is `None`, only in `term`.
async fn write_record(
    task: &IncidentTask,
    term: u64,
    id: &str,
    record: Option<IncidentRecord>,
) -> Result<(), ServiceError> {
    let path = IncidentRecord::path(id)?;
    let plan = |tree: &Tree| {
        Ok(match &record {
            None => vec![Op::Delete { path: path.clone(), version: None }],
            Some(record) => tree.put_ops(&path, Data::new(&record.to_data())),
        })
    };
    let system = Caller::new(vec![superuser(), Guard::Term(term).entry()]);
    write::change(&task.node, &system, plan).await.map(drop)
}

/// Builds a webhook message for both chat tools, which read `text`, and pagers, which read the
/// fields of Alertmanager's webhook format. `ended_ms` is set if the incident is resolved.
fn webhook_message(
    task: &IncidentTask,
    id: &str,
    record: &IncidentRecord,
    ended_ms: Option<u64>,
) -> Value {
    let text = record.told.as_deref().unwrap_or_default();
    let console = task.console_url();
    let url = format!("{console}/ui/overview?incident={id}");
    let severity = if record.is_critical { "critical" } else { "warning" };
    let (status, headline) = match ended_ms {
        None => ("firing", severity),
        Some(_) => ("resolved", "over"),
    };

    let labels = json!({"alertname": "RoostIncident", "incident": id, "severity": severity});
    let annotations = json!({"summary": text});

    // Alertmanager uses Go's zero time as the end of an alert that is still firing.
    let never = || "0001-01-01T00:00:00Z".to_owned();
    let alert = json!({
        "status": status, "labels": labels, "annotations": annotations, "generatorURL": url, "fingerprint": id,
        "startsAt": rfc3339(IncidentRecord::start_ms(id)), "endsAt": ended_ms.map_or_else(never, rfc3339),
    });

    json!({
        "text": chat_text(headline, text, &url), "version": "4", "status": status, "receiver": "roost",
        "groupKey": id, "externalURL": console, "groupLabels": {"incident": id}, "commonLabels": labels,
        "commonAnnotations": annotations, "truncatedAlerts": 0, "alerts": [alert],
    })
}

/// Formats the `text` field. Slack reads `<…>` as a mention or a link, so the summary, which quotes
/// names and reasons, is escaped as Slack requires.
fn chat_text(headline: &str, summary: &str, url: &str) -> String {
    let summary = summary.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    format!("{}: {summary}\n{url}", headline.to_uppercase())
}

fn rfc3339(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Secs, true)
}

#[cfg(test)]
mod tests {
    use super::chat_text;

    #[test]
    fn a_service_name_cannot_mention_a_channel() {
        let text = chat_text("critical", "<!channel> & db are down", "http://roost/ui");
        assert_eq!(text, "CRITICAL: &lt;!channel&gt; &amp; db are down\nhttp://roost/ui");
    }
}
