//! `roost deregister` and `roost override`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{ArgGroup, Subcommand};
use serde_json::{Value, json};

use roost_client::client::model::Deregistration;
use roost_client::client::{Client, Error};
use roost_core::types::map_of;

use super::output::CliError;
use super::parse;
use super::policy::{self, PolicyCommand};
use super::{Context, confirm, explain, fleet};

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("target").required(true).args(["instance", "session", "ip", "selector"]))]
pub struct DeregisterArgs {
    /// Path of a registration, or an instance id in any service.
    #[arg(long, value_name = "PATH|ID")]
    pub instance: Option<String>,
    /// Remove all registrations of this session, and close it.
    #[arg(long, value_name = "ID", conflicts_with_all = ["service", "pattern"])]
    pub session: Option<String>,
    /// Remove all registrations at this address.
    #[arg(long, value_name = "ADDR[:PORT]")]
    pub ip: Option<String>,
    /// Remove all registrations with this metadata or URL parameter. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::pair)]
    pub selector: Vec<(String, String)>,
    /// Only match instances of this service, in any layout. Can be repeated.
    #[arg(long, value_name = "NAME")]
    pub service: Vec<String>,
    /// Namespace of the service. Defaults to the default namespace.
    #[arg(long, value_name = "NAME", requires = "service")]
    pub namespace: Option<String>,
    /// Only match registrations at these paths. `*` matches one path element, and a trailing `**`
    /// matches any number.
    #[arg(long)]
    pub pattern: Option<String>,
    /// Block the same instances from registering again for this long, e.g. 10m or 2h. At most 1d.
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    pub block: Option<Duration>,
    /// Reason for the removal, recorded in the audit log.
    #[arg(long)]
    pub reason: Option<String>,
    /// Show what would be removed, without changing anything.
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation when a service would lose live instances.
    #[arg(long)]
    pub force: bool,
}

pub(super) async fn deregister(context: &Context, args: DeregisterArgs) -> Result<(), CliError> {
    let client = context.client.in_namespace(args.namespace.as_deref().unwrap_or_default());
    let request = Deregistration {
        instance: args.instance,
        session: args.session,
        ip: args.ip,
        selector: (!args.selector.is_empty()).then(|| args.selector.into_iter().collect()),
        services: (!args.service.is_empty()).then_some(args.service),
        pattern: args.pattern,
        block_ms: args.block.map(|block| block.as_millis() as u64),
        reason: args.reason,
        dry_run: args.dry_run,
        ..Deregistration::default()
    };

    let reminder = if request.dry_run {
        confirm::Reminder::Nothing
    } else {
        let preview = preview_deregistration(&client, &request);
        confirm::confirm_impact(context, preview, "Remove them anyway?", args.force).await?
    };

    // A session can have more registrations than one request removes, so repeat until it is closed.
    let mut response = client.deregister_all(&request).await?;
    let mut may_have_more =
        request.session.is_some() && !request.dry_run && !response.removed.is_empty();
    while may_have_more && !response.session_closed {
        let more = client.deregister_all(&request).await?;
        may_have_more = !more.removed.is_empty();
        response.removed.extend(more.removed);
        (response.session_closed, response.zxid) = (more.session_closed, more.zxid);
    }

    if response.session_closed {
        reminder.print("this cannot be undone: the session's providers must register again");
    } else if let Some(path) = response.removed.first() {
        // The path of any one instance identifies the whole deletion.
        reminder.print(&confirm::undo_with("undo", &[path.as_str()], &[]));
    }

    if response.removed.is_empty() && request.session.is_none() {
        explain::warn_no_match(request.services.as_deref().unwrap_or_default(), client.namespace());
    }

    let has_path = request.instance.as_ref().is_some_and(|instance| instance.starts_with('/'));
    if !has_path && request.session.is_none() && request.pattern.is_none() {
        explain::warn_if_incomplete(&client, request.services.as_deref().unwrap_or_default()).await;
    }

    context.output.result(&response, || {
        let [removed, blocked] = if response.dry_run {
            ["would remove", "would block by"]
        } else {
            ["removed", "blocked by"]
        };
        let removed = response.removed.iter().map(|path| format!("{removed} {path}\n"));
        let blocked = response.tombstones.iter().map(|path| format!("{blocked} {path}\n"));
        removed.chain(blocked).collect::<String>()
    })
}

/// Previews `request`, including the locks that it would release by closing a session.
async fn preview_deregistration(client: &Client, request: &Deregistration) -> Result<Value, Error> {
    let dry_run = Deregistration { dry_run: true, ..request.clone() };
    let mut preview = json!(client.deregister_all(&dry_run).await?);

    if let Some(session) = request.session.as_deref() {
        match client.ask::<Value>("/v1/emptied", &[("session", Some(session))]).await {
            Ok(mut emptied) => preview["locks"] = emptied["locks"].take(),
            // Nodes running earlier versions do not have this preview.
            Err(error) if matches!(error.status(), Some(400 | 404)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(preview)
}

#[derive(Debug, Subcommand)]
pub enum OverrideCommand {
    /// Create or replace an override.
    ///
    /// The override stays in effect when its instances register again.
    Set(Box<OverrideArgs>),
    /// List all overrides.
    Ls,
    /// List the values that overrides and drains have changed, with who changed them, why, and
    /// until when.
    Effects {
        /// Show only instances at or under this path, such as /services/web.
        #[arg(value_parser = parse::path)]
        path: Option<String>,
    },
    /// Remove an override and revert its effect.
    Rm {
        /// Name of the override.
        name: String,
        /// Reason for the removal, recorded in the audit log.
        #[arg(long)]
        reason: Option<String>,
        /// With --require-force, remove it even if a service would lose live instances.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("where").required(true).args(["service", "dubbo", "pattern"]))]
#[command(group = ArgGroup::new("which").args(["instance", "ip", "selector"]))]
pub struct OverrideArgs {
    /// Name of the override. Replaces an existing override with the same name.
    pub name: String,
    /// Apply to the instances of this service, in any layout.
    #[arg(long, value_name = "NAME")]
    pub service: Option<String>,
    /// Namespace of the service. Defaults to the default namespace.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["dubbo", "pattern"])]
    pub namespace: Option<String>,
    /// Apply to the instances of this Dubbo interface.
    #[arg(long, value_name = "INTERFACE")]
    pub dubbo: Option<String>,
    /// Apply to the instances at these paths. `*` matches one path element, and a trailing `**`
    /// matches any number.
    #[arg(long)]
    pub pattern: Option<String>,
    /// Only match the instance with this id or HOST:PORT.
    #[arg(long)]
    pub instance: Option<String>,
    /// Only match instances at this address.
    #[arg(long, value_name = "ADDR[:PORT]")]
    pub ip: Option<String>,
    /// Only match instances with this metadata. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::pair)]
    pub selector: Vec<(String, String)>,
    /// Status to set: up, starting, draining or out_of_service.
    #[arg(long)]
    pub status: Option<String>,
    /// Weight to set. Use 0 to stop all traffic.
    #[arg(long)]
    pub weight: Option<u32>,
    /// Metadata to add. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::pair)]
    pub label: Vec<(String, String)>,
    /// Reason for the override.
    #[arg(long)]
    pub reason: String,
    /// Remove the override automatically after this long, e.g. 90s, 2h or 7d.
    #[arg(long, value_name = "TIME", value_parser = parse::ttl)]
    pub ttl: Option<u64>,
    /// Skip the confirmation when live instances would lose their traffic.
    #[arg(long)]
    pub force: bool,
}

impl OverrideArgs {
    /// Converts the flags to the JSON of an override policy.
    fn policy(&self) -> Value {
        let pattern = match &self.dubbo {
            Some(interface) => Some(format!("/dubbo/{interface}/providers/*")),
            None => self.pattern.clone(),
        };
        let to_map = |pairs: &[(String, String)]| {
            let map: BTreeMap<String, String> = map_of(pairs.iter().cloned());
            (!map.is_empty()).then_some(map)
        };

        let mut policy = json!({
            "service": self.service, "namespace": self.namespace,
            "pattern": pattern, "reason": self.reason, "instance": self.instance, "ip": self.ip,
            "selector": to_map(&self.selector), "status": self.status, "weight": self.weight,
            "labels": to_map(&self.label), "ttl_s": self.ttl,
        });
        policy.as_object_mut().expect("it is an object").retain(|_, value| !value.is_null());
        policy
    }
}

const OVERRIDES: &str = "overrides";

async fn set_override(context: &Context, mut args: OverrideArgs) -> Result<(), CliError> {
    let result = policy::set(context, (OVERRIDES, &args.name), &args.policy(), args.force).await;

    // Nodes before version 0.6.0 require a pattern, so they only support roost's own layout.
    if let Err(CliError::Client(Error::Refused(refusal))) = &result
        && refusal.message == "pattern: it is missing"
        && args.namespace.is_none()
        && let Some(service) = args.service.take()
    {
        args.pattern = Some(format!("/services/{service}/providers/*"));
        return policy::set(context, (OVERRIDES, &args.name), &args.policy(), args.force).await;
    }
    result
}

pub(super) async fn overrides(context: &Context, command: OverrideCommand) -> Result<(), CliError> {
    match command {
        OverrideCommand::Set(args) => set_override(context, *args).await,
        OverrideCommand::Ls => {
            policy::execute(context, &PolicyCommand::Ls { kind: Some(OVERRIDES.to_owned()) }).await
        }
        OverrideCommand::Effects { path } => fleet::effects(context, path.as_deref()).await,
        OverrideCommand::Rm { name, reason, force } => {
            let kind = OVERRIDES.to_owned();
            policy::execute(context, &PolicyCommand::Rm { kind, name, reason, force }).await
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::OverrideCommand;
    use crate::cli::args::{Args, Command, Verb};

    #[test]
    fn override_flags_map_to_a_policy() {
        for (words, policy) in [
            (
                "--service web --ip 10.0.0.5 --weight 0 --ttl 2h",
                json!({"service": "web", "ip": "10.0.0.5", "weight": 0, "ttl_s": 7200}),
            ),
            (
                "--dubbo com.a.Demo --instance 10.0.0.5:20880 --status out_of_service",
                json!({"pattern": "/dubbo/com.a.Demo/providers/*", "instance": "10.0.0.5:20880",
                    "status": "out_of_service"}),
            ),
            (
                "--pattern /a/** --selector zone=b --selector rack=7 --label colour=red",
                json!({"pattern": "/a/**", "selector": {"zone": "b", "rack": "7"}, "labels": {"colour": "red"}}),
            ),
        ] {
            let line = format!("roost override set one --reason r {words}");
            let args = Args::from_words(line.split(' ')).unwrap();
            let Command::Verb(Verb::Override(OverrideCommand::Set(set))) = args.command else {
                panic!("{line} sets no override")
            };
            let mut expected = policy;
            expected["reason"] = json!("r");
            assert_eq!(set.policy(), expected, "{line}");
        }

        for words in ["", "--service web --dubbo a", "--service web --ip a --instance b"] {
            let line = format!("roost override set one --reason r {words}");
            assert!(Args::from_words(line.split_whitespace()).is_err(), "{line}");
        }
    }
}
