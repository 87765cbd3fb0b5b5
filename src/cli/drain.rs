//! The command `drain`: for one instance, or for all at an address or with some metadata.

use std::time::Duration;

use clap::ArgGroup;
use futures::{StreamExt, stream};
use serde_json::json;
use tokio::time::Instant;

use super::output::{CliError, local};
use super::{Context, confirm, explain, parse};
use crate::client::model::{Drain, DrainMany, Drained};
use crate::client::{Client, Error};
use crate::limits::POLL_WAIT_MS_MAX;

/// For how many instances the command waits at the same time.
const AT_ONCE: usize = 16;

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("target").required(true).args(["instance", "ip", "selector"]))]
pub struct DrainArgs {
    /// Path of the registration, or its id if --service is given.
    #[arg(value_name = "PATH|ID")]
    pub instance: Option<String>,
    /// All instances at this address, in all services.
    #[arg(long, value_name = "ADDR[:PORT]")]
    pub ip: Option<String>,
    /// All instances with this metadata. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::pair)]
    pub selector: Vec<(String, String)>,
    /// Name of the service, in any layout.
    #[arg(long, value_name = "NAME")]
    pub service: Option<String>,
    /// Namespace of the service. Without it, the default namespace is used.
    #[arg(long, value_name = "NAME", requires = "service")]
    pub namespace: Option<String>,
    /// Time after which the instance is removed, even if some consumers were not notified.
    #[arg(long, value_name = "TIME", value_parser = parse::duration, default_value = "30s")]
    pub deadline: Duration,
    /// Do not wait until all consumers are notified.
    #[arg(long)]
    pub no_wait: bool,
    /// Do not ask if no other instance of the service gets traffic. Only a terminal is asked.
    #[arg(long)]
    pub force: bool,
    /// End the drain before its deadline. The instance stays registered and gets traffic again.
    #[arg(long, conflicts_with_all = ["deadline", "no_wait", "force"])]
    pub end: bool,
    /// Reason, shown in the audit.
    #[arg(long)]
    pub reason: Option<String>,
}

impl DrainArgs {
    /// Returns a client for the namespace of the service.
    fn client(&self, context: &Context) -> Client {
        context.client.in_namespace(self.namespace.as_deref().unwrap_or_default())
    }

    fn drain(&self) -> Drain {
        let deadline_ms = millis(self.deadline);
        let wait = if self.no_wait { "none" } else { "all_subscribers" }.to_owned();
        let wait_ms = Some(deadline_ms.min(POLL_WAIT_MS_MAX));
        Drain { deadline_ms, wait, wait_ms, reason: self.reason.clone() }
    }

    fn selection(&self, dry_run: bool) -> DrainMany {
        DrainMany {
            instances: None,
            ip: self.ip.clone(),
            selector: (!self.selector.is_empty()).then(|| self.selector.iter().cloned().collect()),
            services: self.service.clone().map(|service| vec![service]),
            pattern: None,
            deadline_ms: millis(self.deadline),
            reason: self.reason.clone(),
            dry_run,
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

pub(super) async fn execute(context: &Context, args: DrainArgs) -> Result<(), CliError> {
    match &args.instance {
        _ if args.end => end(context, &args).await,
        Some(instance) => drain(context, &args, instance).await,
        None => drain_all(context, &args).await,
    }
}

async fn drain(context: &Context, args: &DrainArgs, instance: &str) -> Result<(), CliError> {
    let service = args.service.as_deref();
    // The drain itself explains better what is wrong with the instance. Nodes of earlier versions know no warning.
    let client = args.client(context);
    let warning = client.drain_warning(service, instance).await;
    if let Ok(Some(warning)) = warning {
        confirm::confirm(&warning, "Drain it nevertheless?", args.force)?;
    }
    let drain = args.drain();
    let client = patient(&client, args.deadline);
    let done = match service {
        Some(service) => client.drain(service, instance, &drain).await,
        None => client.drain_instance(instance, &drain).await,
    };
    let done = done.map_err(|error| unknown(error, service, instance))?;
    context.output.result(&done, || told(&done) + "\n" + &silent(&done))
}

/// Returns a client for requests whose answer may wait for this time.
fn patient(client: &Client, wait: Duration) -> Client {
    let wait = wait.min(Duration::from_millis(POLL_WAIT_MS_MAX));
    client.with_timeout(client.timeout() + wait)
}

/// Returns the failure of a command on one instance.
fn unknown(error: Error, service: Option<&str>, instance: &str) -> CliError {
    let hint = match service {
        Some(service) => format!("`roost service get {service}` lists all"),
        None if instance.starts_with('/') => "`roost ls -R /services` lists all".to_owned(),
        None => return no_path(instance),
    };
    explain::named(error, &format!("the instance {instance}"), &hint)
}

fn no_path(instance: &str) -> CliError {
    CliError::Usage(format!("{instance} is not a path: add --service"))
}

fn told(done: &Drained) -> String {
    format!("{} consumers notified, {} not yet", done.notified, done.lagging)
}

fn silent(done: &Drained) -> String {
    let line = |node: &u64| format!("node {node} did not report its consumers\n");
    done.unknown.iter().map(line).collect()
}

/// Announces the drains of all instances first, and waits then.
async fn drain_all(context: &Context, args: &DrainArgs) -> Result<(), CliError> {
    let client = args.client(context);
    let trial = client.drain_all(&args.selection(true)).await?;
    if !trial.unserved.is_empty() {
        let warning = format!("no other instance of {} gets traffic", trial.unserved.join(", "));
        confirm::confirm(&warning, "Drain them nevertheless?", args.force)?;
    }
    let began = Instant::now();
    let done = client.drain_all(&args.selection(false)).await?;
    if done.instances.is_empty() && done.refused.is_empty() {
        explain::warn_no_match(args.service.as_slice(), client.namespace());
    }
    let progress = stream::iter(&done.instances).map(async |path| {
        let left = args.deadline.saturating_sub(began.elapsed());
        patient(&client, left).drain_progress(path, left).await
    });
    let mut drained = Vec::new();
    if !args.no_wait {
        let mut progress = progress.buffered(AT_ONCE);
        while let Some(one) = progress.next().await {
            match one {
                Ok(one) => drained.push(one),
                // It has been removed, or somebody has ended its drain.
                Err(error) if error.code() == "no_node" => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    let value =
        json!({ "instances": done.instances, "refused": done.refused, "progress": drained });
    context.output.result(&value, || {
        let lines = done.instances.iter().map(|path| {
            let progress = drained.iter().find(|one| one.path == *path);
            let progress = progress.map(|one| format!(": {}\n{}", told(one), silent(one)));
            format!("draining {path}{}", progress.unwrap_or_else(|| "\n".to_owned()))
        });
        lines.collect::<String>()
    })?;
    let refused = done.refused.iter().map(|one| format!("{}: {}", one.path, one.message));
    let refused: Vec<String> = refused.collect();
    match refused.is_empty() {
        true => Ok(()),
        false => Err(local(format!("not drained: {}", refused.join("; ")))),
    }
}

async fn end(context: &Context, args: &DrainArgs) -> Result<(), CliError> {
    let client = args.client(context);
    let paths = match (&args.instance, &args.service) {
        (Some(instance), Some(service)) => {
            let listed = client.service(service).await;
            let listed = listed.map_err(|error| unknown(error, Some(service), instance))?;
            let found = listed.providers.into_iter().find(|one| {
                let etcd_id = one.id.strip_prefix('=').filter(|_| one.layout == "etcd");
                one.id == *instance || etcd_id == Some(instance)
            });
            let missing = || local(format!("{service} has no instance {instance}"));
            vec![found.ok_or_else(missing)?.path]
        }
        (Some(path), None) if path.starts_with('/') => vec![path.clone()],
        (Some(id), None) => return Err(no_path(id)),
        (None, _) => client.drain_all(&args.selection(true)).await?.instances,
    };
    let mut ended = Vec::new();
    for path in paths {
        match client.end_drain(&path, args.reason.as_deref()).await {
            Ok(_) => ended.push(path),
            // Of several, only some may be draining.
            Err(error) if args.instance.is_none() && error.code() == "no_node" => {}
            Err(error) => return Err(error.into()),
        }
    }
    if ended.is_empty() {
        eprintln!("roost: warning: no draining instance matches, so nothing was changed");
    }
    context.output.result(&json!({ "ended": ended }), || {
        ended.iter().map(|path| format!("{path} gets traffic again\n")).collect::<String>()
    })
}
