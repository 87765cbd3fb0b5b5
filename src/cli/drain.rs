//! `roost drain`: drains one instance, or all instances that match an address or metadata.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::ArgGroup;
use futures::{StreamExt, stream};
use serde_json::json;
use tokio::time::Instant;

use roost_client::client::model::{Drain, DrainDelay, DrainMany, DrainReport, Drained};
use roost_client::client::{Client, Error};
use roost_core::limits::POLL_WAIT_MS_MAX;
use roost_core::types::is_key_label;

use super::output::{CliError, counted, escape_controls, local};
use super::{Context, confirm, explain, parse};

/// The number of instances whose drain progress is polled concurrently.
const CONCURRENT_POLLS_MAX: usize = 16;
const DEADLINE_DEFAULT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("target").required(true).args(["instance", "ip", "selector"]))]
pub struct DrainArgs {
    /// Path or etcd:KEY of the registration, or the instance id if --service is given.
    #[arg(value_name = "PATH|ID")]
    pub instance: Option<String>,
    /// Drain all instances at this address, across all services.
    #[arg(long, value_name = "ADDR[:PORT]")]
    pub ip: Option<String>,
    /// Drain all instances with this metadata. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::pair)]
    pub selector: Vec<(String, String)>,
    /// Name of the service, in any layout.
    #[arg(long, value_name = "NAME")]
    pub service: Option<String>,
    /// Namespace of the service. Defaults to the default namespace.
    #[arg(long, value_name = "NAME", requires = "service")]
    pub namespace: Option<String>,
    /// Remove the instance after this long, even if some consumers have not been notified, and stop
    /// waiting. Without this option, the instance is removed after 30s, but the command still waits
    /// for a framework with a longer delay.
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    pub deadline: Option<Duration>,
    /// Return without waiting for all consumers to be notified.
    #[arg(long)]
    pub no_wait: bool,
    /// Skip the confirmation when no other instance of the service receives traffic.
    #[arg(long)]
    pub force: bool,
    /// Cancel the drain before its deadline. The instance stays registered and receives traffic
    /// again.
    #[arg(long, conflicts_with_all = ["deadline", "no_wait", "force"])]
    pub end: bool,
    /// Reason for the drain, recorded in the audit log.
    #[arg(long)]
    pub reason: Option<String>,
}

impl DrainArgs {
    /// Returns a client that is scoped to the service's namespace.
    fn client(&self, context: &Context) -> Client {
        context.client.in_namespace(self.namespace.as_deref().unwrap_or_default())
    }

    fn deadline(&self) -> Duration {
        self.deadline.unwrap_or(DEADLINE_DEFAULT)
    }

    /// Returns how much of a framework's `delay` to wait for, in a drain that began at `start`.
    fn allowed_wait(&self, delay: &DrainDelay, start: Instant) -> Duration {
        let remaining = Duration::from_millis(delay.remaining_ms);
        match self.deadline {
            _ if self.no_wait => Duration::ZERO,
            Some(deadline) => remaining.min(deadline.saturating_sub(start.elapsed())),
            None => remaining,
        }
    }

    /// Returns the advice on how to cancel this drain.
    fn undo(&self) -> String {
        let labels: Vec<String> =
            self.selector.iter().map(|(key, value)| format!("{key}={value}")).collect();

        let mut options = Vec::new();
        for (name, value) in
            [("service", &self.service), ("namespace", &self.namespace), ("ip", &self.ip)]
        {
            options.extend(value.as_deref().map(|value| (name, value)));
        }
        options.extend(labels.iter().map(|label| ("selector", label.as_str())));

        let instance = self.instance.as_deref();
        let advice = confirm::undo_with("drain --end", instance.as_slice(), &options);
        format!("{advice} before the deadline")
    }

    fn to_request(&self) -> Drain {
        let deadline_ms = saturating_millis(self.deadline());
        let wait = if self.no_wait { "none" } else { "all_subscribers" }.to_owned();
        let wait_ms = Some(deadline_ms.min(POLL_WAIT_MS_MAX));
        Drain { deadline_ms, wait, wait_ms, reason: self.reason.clone() }
    }

    fn to_bulk_request(&self, dry_run: bool) -> DrainMany {
        DrainMany {
            instances: None,
            ip: self.ip.clone(),
            selector: (!self.selector.is_empty()).then(|| self.selector.iter().cloned().collect()),
            services: self.service.clone().map(|service| vec![service]),
            pattern: None,
            deadline_ms: saturating_millis(self.deadline()),
            reason: self.reason.clone(),
            dry_run,
        }
    }
}

fn saturating_millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

pub(super) async fn execute(context: &Context, mut args: DrainArgs) -> Result<(), CliError> {
    // With --service, the argument is an instance id, even if it looks like a key: `etcd:2379`.
    if let (Some(instance), None) = (&mut args.instance, &args.service)
        && is_key_label(instance)
    {
        *instance = parse::path(instance).map_err(CliError::Usage)?;
    }

    match &args.instance {
        _ if args.end => cancel_drains(context, &args).await,
        Some(instance) => drain_one(context, &args, instance).await,
        None => drain_all(context, &args).await,
    }
}

async fn drain_one(context: &Context, args: &DrainArgs, instance: &str) -> Result<(), CliError> {
    let service = args.service.as_deref();

    let client = args.client(context);
    let preview = client.preview_drain(service, instance).await;
    let delay = preview.as_ref().ok().and_then(|preview| preview.delay.clone());
    let reminder = match preview.map(|preview| preview.progress.warning) {
        Ok(Some(warning)) => confirm::confirm(context, &warning, "Drain it anyway?", args.force)?,
        Err(error) if confirm::must_refuse(context, args.force) => {
            confirm::proceed_without_preview(context, error, args.force)?
        }
        // The drain itself fails with a better message, and earlier versions have no such warning.
        Ok(None) | Err(_) => confirm::Reminder::Nothing,
    };
    // Print it now, because the drain may not return before its deadline.
    reminder.print(&args.undo());

    let start = Instant::now();
    announce_delays(args, delay.as_slice(), start);

    let client = long_poll_client(&client, args.deadline());
    let report = client.drain_and_report(service, instance, &args.to_request()).await;
    let mut report =
        report.map_err(|error| instance_error(error, client.namespace(), service, instance))?;
    finish_delay(args, &mut report, start, Instant::now()).await;

    print_warnings(args, std::slice::from_ref(&report));
    context.output.result(&report, || {
        // Without a wait, the other nodes have not even applied the drain yet.
        let unknown =
            if args.no_wait { String::new() } else { format_unknown_nodes(&report.progress) };
        format_progress(&report) + "\n" + &unknown
    })
}

/// Says what the command is about to wait for.
fn announce_delays(args: &DrainArgs, delays: &[DrainDelay], start: Instant) {
    let causes: BTreeSet<&str> = delays.iter().map(|delay| delay.cause.as_str()).collect();
    for cause in causes {
        let delays = delays.iter().filter(|delay| delay.cause == cause);
        let wait = delays.map(|delay| args.allowed_wait(delay, start)).max().unwrap_or_default();
        if !wait.is_zero() {
            let seconds = saturating_millis(wait).div_ceil(1_000);
            eprintln!("roost: waiting {seconds} s for {}", escape_controls(cause));
        }
    }
}

/// Waits for the part of a delay that the server has not waited for, because it ends after the
/// deadline or after the longest request. `reported` is when `report` was received.
async fn finish_delay(
    args: &DrainArgs,
    report: &mut DrainReport,
    start: Instant,
    reported: Instant,
) {
    let Some(mut delay) = report.delay.take() else { return };
    delay.remaining_ms = delay.remaining_ms.saturating_sub(saturating_millis(reported.elapsed()));

    let wait = args.allowed_wait(&delay, start);
    tokio::time::sleep(wait).await;
    delay.remaining_ms -= saturating_millis(wait);
    report.delay = Some(delay).filter(|delay| delay.remaining_ms > 0);
}

/// Warns about the consumers that may still call the instances.
fn print_warnings(args: &DrainArgs, reports: &[DrainReport]) {
    let is_unconfirmed = |DrainReport { progress, .. }: &DrainReport| {
        progress.lagging > 0 || !progress.unknown.is_empty()
    };
    if !args.no_wait && reports.iter().any(is_unconfirmed) {
        eprintln!(
            "roost: warning: calls may continue, because not every consumer has confirmed the \
             drain in time"
        );
    }

    let delays = reports.iter().filter_map(|report| report.delay.as_ref());
    if let Some(DrainDelay { cause, remaining_ms }) = delays.max_by_key(|delay| delay.remaining_ms)
    {
        eprintln!(
            "roost: warning: calls may continue for another {} s because of {}",
            remaining_ms.div_ceil(1_000),
            escape_controls(cause)
        );
    }

    let unreachable = reports.iter().flat_map(|report| &report.unreachable);
    let lines: BTreeSet<String> =
        unreachable.map(|found| format!("{}: {}", found.consumer, found.message)).collect();
    for line in lines {
        eprintln!("roost: warning: cannot reach {}", escape_controls(&line));
    }

    // Without a wait, the command makes no claim that the calls have stopped.
    if !args.no_wait {
        let caveats: BTreeSet<&String> =
            reports.iter().flat_map(|report| &report.caveats).collect();
        for caveat in caveats {
            eprintln!("roost: warning: {}", escape_controls(caveat));
        }
    }
}

/// Returns a client whose timeout allows for a long poll of up to `wait`.
fn long_poll_client(client: &Client, wait: Duration) -> Client {
    let wait = wait.min(Duration::from_millis(POLL_WAIT_MS_MAX));
    client.with_timeout(client.timeout() + wait)
}

/// Explains the failure of a command on one instance.
fn instance_error(
    error: Error,
    namespace: &str,
    service: Option<&str>,
    instance: &str,
) -> CliError {
    let hint = match service {
        Some(service) => {
            format!(
                "list the instances with `{}`",
                explain::service_get_command(service, namespace)
            )
        }
        None if instance.starts_with('/') => {
            "list the instances with `roost ls -R /services`".to_owned()
        }
        None => return not_a_path_error(instance),
    };
    explain::not_found(error, &format!("the instance {instance}"), &hint)
}

fn not_a_path_error(instance: &str) -> CliError {
    CliError::Usage(format!("{instance} is not a path: add --service to drain an instance by id"))
}

fn format_progress(report: &DrainReport) -> String {
    let notified = counted(report.progress.notified as usize, "consumer");
    let counts = format!("{notified} notified, {} not yet", report.progress.lagging);
    match report.unreachable.len() {
        0 => counts,
        count => format!("{counts}, {count} unreachable"),
    }
}

/// Returns the reports for the drains of `paths`, each with the time at which it was received. Each
/// request waits for the consumers until `until` at most.
async fn fetch_reports(
    client: &Client,
    paths: &[String],
    until: Instant,
) -> Result<Vec<(DrainReport, Instant)>, Error> {
    let reports = stream::iter(paths).map(async |path| {
        let remaining = until.saturating_duration_since(Instant::now());
        let report = long_poll_client(client, remaining).drain_report(path, remaining).await;
        report.map(|report| (report, Instant::now()))
    });
    let mut reports = reports.buffered(CONCURRENT_POLLS_MAX);

    let mut received = Vec::new();
    while let Some(result) = reports.next().await {
        match result {
            Ok(report) => received.push(report),
            // The instance was removed, or someone cancelled its drain.
            Err(error) if error.code() == "no_node" => {}
            Err(error) => return Err(error),
        }
    }
    Ok(received)
}

/// Waits for the consumers of the drains of `paths`, which began at `start` and share one deadline.
async fn wait_for_all(
    client: &Client,
    args: &DrainArgs,
    paths: &[String],
    start: Instant,
) -> Result<Vec<DrainReport>, Error> {
    // Learn the delays first, because a drain no longer reports its own after the deadline.
    let first = fetch_reports(client, paths, start).await?;
    let delays: Vec<_> = first.iter().filter_map(|(report, _)| report.delay.clone()).collect();
    announce_delays(args, &delays, start);

    let mut latest = fetch_reports(client, paths, start + args.deadline()).await?;
    let mut reports = Vec::new();
    for earlier in first {
        let path = &earlier.0.progress.path;
        let index = latest.iter().position(|(report, _)| report.progress.path == *path);
        let (mut report, reported) = index.map_or(earlier, |index| latest.remove(index));
        finish_delay(args, &mut report, start, reported).await;
        reports.push(report);
    }
    Ok(reports)
}

fn format_unknown_nodes(progress: &Drained) -> String {
    let line = |node: &u64| format!("node {node} did not report its consumers\n");
    progress.unknown.iter().map(line).collect()
}

/// Starts the drains of all matching instances, and then waits for their consumers.
async fn drain_all(context: &Context, args: &DrainArgs) -> Result<(), CliError> {
    let client = args.client(context);

    // Do a dry run first, to warn about services that would be left without traffic.
    let dry_run = client.drain_all(&args.to_bulk_request(true)).await?;
    if !dry_run.unserved.is_empty() {
        let warning =
            format!("no other instance of {} receives traffic", dry_run.unserved.join(", "));
        confirm::confirm(context, &warning, "Drain them anyway?", args.force)?.print(&args.undo());
    }

    let start = Instant::now();
    let response = client.drain_all(&args.to_bulk_request(false)).await?;
    if response.instances.is_empty() && response.refused.is_empty() {
        explain::warn_no_match(args.service.as_slice(), client.namespace());
    }
    explain::warn_if_incomplete(&client, args.service.as_slice()).await;

    let mut drained = Vec::new();
    if !args.no_wait {
        drained = wait_for_all(&client, args, &response.instances, start).await?;
    }
    print_warnings(args, &drained);

    let value = json!({ "instances": response.instances, "refused": response.refused, "progress": drained });
    context.output.result(&value, || {
        let lines = response.instances.iter().map(|path| {
            let progress = drained.iter().find(|status| status.progress.path == *path);
            let progress = progress.map(|status| {
                format!(": {}\n{}", format_progress(status), format_unknown_nodes(&status.progress))
            });
            format!("draining {path}{}", progress.unwrap_or_else(|| "\n".to_owned()))
        });
        lines.collect::<String>()
    })?;

    let refused = response.refused.iter().map(|entry| format!("{}: {}", entry.path, entry.message));
    let refused: Vec<String> = refused.collect();
    if refused.is_empty() {
        Ok(())
    } else {
        Err(local(format!("failed to drain {}", escape_controls(&refused.join("; ")))))
    }
}

/// Asks the cluster for the path of an instance whose id is abbreviated, such as a Consul
/// `ServiceID` without its node.
async fn resolve_short_id(client: &Client, service: &str, id: &str) -> Result<String, CliError> {
    match client.preview_drain(Some(service), id).await {
        Ok(preview) => Ok(preview.progress.path),
        Err(error) if error.is("no_node") => Err(local(format!("{service} has no instance {id}"))),
        Err(error) => Err(error.into()),
    }
}

/// Cancels the drains of the selected instances.
async fn cancel_drains(context: &Context, args: &DrainArgs) -> Result<(), CliError> {
    let client = args.client(context);
    let paths = match (&args.instance, &args.service) {
        (Some(instance), Some(service)) => {
            let listed = client.service(service).await;
            let listed = listed.map_err(|error| {
                instance_error(error, client.namespace(), Some(service), instance)
            })?;
            match listed.providers.into_iter().find(|provider| provider.id == *instance) {
                Some(provider) => vec![provider.path],
                None => vec![resolve_short_id(&client, service, instance).await?],
            }
        }
        (Some(path), None) if path.starts_with('/') => vec![path.clone()],
        (Some(id), None) => return Err(not_a_path_error(id)),
        // Use a dry run to list the instances that match the selection.
        (None, _) => client.drain_all(&args.to_bulk_request(true)).await?.instances,
    };

    let mut ended = Vec::new();
    for path in paths {
        match client.end_drain(&path, args.reason.as_deref()).await {
            Ok(_) => ended.push(path),
            // In a bulk selection, not every instance is necessarily draining.
            Err(error) if args.instance.is_none() && error.code() == "no_node" => {}
            Err(error) => return Err(error.into()),
        }
    }

    if args.instance.is_none() {
        explain::warn_if_incomplete(&client, args.service.as_slice()).await;
    }
    if ended.is_empty() {
        eprintln!("roost: warning: no draining instance matches, so nothing was changed");
    }
    context.output.result(&json!({ "ended": ended }), || {
        ended.iter().map(|path| format!("{path} receives traffic again\n")).collect::<String>()
    })
}
