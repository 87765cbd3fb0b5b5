//! `roost protection`: inspects and confirms the expiries that removal protection holds back.

use clap::Subcommand;
use serde_json::{Value, json};

use super::Context;
use super::fleet::fetch_all_pages;
use super::output::{CliError, cell, cells, items, table_with_heading};

#[derive(Debug, Subcommand)]
pub enum ProtectionCommand {
    /// List the unresponsive sessions whose expiry is being held, and the affected services.
    Ls,
    /// Confirm that the clients of held sessions are dead, and expire those sessions.
    Confirm {
        #[command(flatten)]
        whose: SessionSelector,
        /// Reason for the confirmation, recorded in the audit log.
        #[arg(long)]
        reason: String,
    },
}

/// Selects the sessions to expire.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct SessionSelector {
    /// Id of the session to expire (0x…).
    session: Option<String>,
    /// Expire all held sessions of this service, given as the parent path of its instances.
    #[arg(long, value_name = "PATH")]
    service: Option<String>,
    /// Expire all held sessions of this incident.
    #[arg(long, value_name = "ID")]
    incident: Option<String>,
    /// Expire all held sessions.
    #[arg(long)]
    all: bool,
}

pub(super) async fn execute(
    context: &Context,
    command: &ProtectionCommand,
) -> Result<(), CliError> {
    match command {
        ProtectionCommand::Ls => list(context).await,
        ProtectionCommand::Confirm { whose, reason } => {
            let target = match whose {
                SessionSelector { session: Some(session), .. } => ("session", json!(session)),
                SessionSelector { service: Some(service), .. } => ("service", json!(service)),
                SessionSelector { incident: Some(incident), .. } => ("incident", json!(incident)),
                _ => ("all", json!(true)),
            };
            let response = context.client.confirm_removal(target, reason).await?;
            context.output.result(&response, || {
                let ended = items(&response["ended"]).filter_map(Value::as_str);
                ended.map(|session| format!("{session}\n")).collect::<String>()
            })
        }
    }
}

async fn list(context: &Context) -> Result<(), CliError> {
    let fetch_page =
        async |after: Option<String>| context.client.protection(after.as_deref()).await;
    let response = fetch_all_pages(["suspects"], fetch_page).await?;
    context.output.result(&response, || {
        let service = |entry: &Value| {
            cells(entry, ["service", "policy", "mode", "present", "lost", "budget"])
        };
        let heading = ["SERVICE", "POLICY", "MODE", "PRESENT", "LOST", "BUDGET"];
        let services = table_with_heading(heading, items(&response["services"]).map(service));

        let suspects = items(&response["suspects"]).map(|entry| {
            let seconds =
                |name: &str| format!("{}s", entry[name].as_u64().unwrap_or_default() / 1000);
            let times = vec![seconds("since_ms"), seconds("left_ms")];
            [vec![cell(entry, "session")], times, cells(entry, ["services", "reason"])].concat()
        });
        let suspects =
            table_with_heading(["SUSPECT", "SINCE", "LEFT", "SERVICES", "REASON"], suspects);
        format!("{services}\n{suspects}")
    })
}
