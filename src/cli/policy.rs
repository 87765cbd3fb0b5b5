//! `roost policy` and `roost audit`.

use clap::Subcommand;
use serde_json::{Map, Value, json};

use roost_client::client::Error;
use roost_net::text;

use super::output::{CliError, cell, cells, items, local};
use super::parse;
use super::path_style::table_with_keys;
use super::{Context, confirm, explain};

const MISSING_TTL: &str =
    "a policy of this kind or mode must expire: add --ttl, for example --ttl 2h";

#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// List all policies, including the built-in ones.
    Ls {
        /// List only policies of this kind.
        kind: Option<String>,
    },
    /// Print a policy as JSON.
    Get {
        /// Kind of the policy: removal, admission, disconnect, overrides, probe, notify, layout,
        /// curator, liveness, folders, history, export or failover.
        kind: String,
        /// Name of the policy.
        name: String,
    },
    /// Create or replace a policy.
    Set {
        /// Kind of the policy. See `get` for the list.
        kind: String,
        /// Name of the policy.
        name: String,
        #[command(flatten)]
        policy: PolicyArgs,
        /// Skip the confirmation when the policy affects live instances.
        #[arg(long)]
        force: bool,
    },
    /// Remove a policy.
    Rm {
        /// Kind of the policy. See `get` for the list.
        kind: String,
        /// Name of the policy.
        name: String,
        /// Reason for the removal, recorded in the audit log.
        #[arg(long)]
        reason: Option<String>,
        /// With --require-force, remove it even if a service would lose live instances.
        #[arg(long)]
        force: bool,
    },
    /// Validate a policy and show its effect, without applying it.
    ///
    /// The policy must be complete: it needs a reason, and a TTL if its kind or mode requires one.
    Test {
        /// Kind of the policy. See `get` for the list.
        kind: String,
        #[command(flatten)]
        policy: PolicyArgs,
        /// Check whether the policy allows a write to this path.
        #[arg(long, value_name = "PATH")]
        write: Option<String>,
        /// Data to use for the write check.
        #[arg(long, requires = "write")]
        data: Option<String>,
        /// Check whether the policy allows clients to watch the children of this path.
        #[arg(long, value_name = "PATH", conflicts_with = "write")]
        follow: Option<String>,
        /// Address of the client that writes or watches. Defaults to your own.
        #[arg(long, value_name = "IP")]
        from: Option<String>,
    },
}

/// The content of a policy.
#[derive(Debug, clap::Args)]
pub struct PolicyArgs {
    /// The policy as a JSON object, or @FILE to read it from a file.
    #[arg(value_name = "JSON")]
    pub text: String,
    /// Reason for the policy. Required, unless the JSON contains one.
    #[arg(long)]
    pub reason: Option<String>,
    /// Remove the policy automatically after this long, e.g. 90s, 2h or 7d.
    #[arg(long, value_name = "TIME", value_parser = parse::ttl)]
    pub ttl: Option<u64>,
}

impl PolicyArgs {
    /// Returns the policy as JSON, with `--reason` and `--ttl` merged in.
    fn policy(&self) -> Result<Value, CliError> {
        let text = match self.text.strip_prefix('@') {
            None => self.text.clone(),
            Some(file) => text::read(file.as_ref())
                .map_err(|err| local(format!("cannot read the policy from {file}: {err}")))?,
        };
        let parsed: Result<Map<String, Value>, _> = serde_json::from_slice(text.as_bytes());
        let mut fields = parsed.map_err(|err| self.syntax_error(&err, text.as_bytes()))?;

        if let Some(Value::String(pattern)) = fields.get_mut("pattern") {
            *pattern = parse::pattern(pattern).map_err(CliError::Usage)?;
        }
        if let Some(reason) = &self.reason {
            fields.insert("reason".to_owned(), json!(reason));
        }
        if let Some(ttl_s) = self.ttl {
            fields.insert("ttl_s".to_owned(), json!(ttl_s));
        }
        Ok(Value::Object(fields))
    }

    /// Explains a policy that does not parse. An argument that does not even start like JSON is
    /// probably a file name without its `@`.
    fn syntax_error(&self, err: &serde_json::Error, json: &[u8]) -> CliError {
        let text = self.text.trim();
        let is_file_name = !text.is_empty() && !text.starts_with(['@', '{', '[', '"', '\'']);
        CliError::Usage(if is_file_name {
            format!("the policy is not a JSON object: to read it from a file, write @{text}")
        } else {
            let reason = text::syntax_error(err, json, err.line(), err.column());
            format!("the policy is not a JSON object: {reason}")
        })
    }
}

pub(super) async fn execute(context: &Context, command: &PolicyCommand) -> Result<(), CliError> {
    match command {
        PolicyCommand::Ls { kind } => list(context, kind.as_deref()).await,
        PolicyCommand::Get { kind, name } => {
            let response = context.client.policy(kind, name).await;
            let response = response.map_err(|error| policy_error(error, kind, name))?;
            context.output.result(&response, || pretty(&response["policy"]))
        }
        PolicyCommand::Set { kind, name, policy, force } => {
            set(context, (kind, name), &policy.policy()?, *force).await
        }
        PolicyCommand::Rm { kind, name, reason, force } => {
            let write = json!({ "remove_policy": format!("{kind}/{name}") });
            confirm::refuse_impact(context, context.client.preview(&write), *force).await?;

            let removed = context.client.remove_policy(kind, name, reason.as_deref()).await;
            let removed = removed.map_err(|error| policy_error(error, kind, name))?;
            context.output.result(&removed, String::new)
        }
        PolicyCommand::Test { kind, policy, write, data, follow, from } => {
            let write =
                write.as_ref().map(|path| json!({ "path": path, "data": data, "address": from }));
            let follow = follow.as_ref().map(|path| json!({ "path": path, "address": from }));
            let policy = policy.policy()?;
            let request =
                json!({ "kind": kind, "policy": policy, "write": write, "follow": follow });
            let response = context.client.test_policy(&request).await;
            let response = response.map_err(|error| explain_missing_ttl(error, &policy))?;
            context.output.result(&response, || pretty(&response))
        }
    }
}

/// Sets a policy. Asks for confirmation first if it would affect live instances.
pub(super) async fn set(
    context: &Context,
    (kind, name): (&str, &str),
    policy: &Value,
    force: bool,
) -> Result<(), CliError> {
    let request = json!({ "kind": kind, "name": name, "policy": policy });
    let preview = context.client.test_policy(&request);
    let reminder = confirm::confirm_impact(context, preview, "Set it anyway?", force).await?;

    let response = context.client.set_policy(kind, name, policy).await;
    let response = response.map_err(|error| explain_missing_ttl(error, policy))?;
    reminder.print(&confirm::undo_with("undo", &[&format!("/roost/policies/{kind}/{name}")], &[]));
    context.output.result(&response, || response.text())
}

/// Suggests `--ttl` if `policy` was rejected for having no TTL. The node's own advice is meant for
/// users of the HTTP API.
fn explain_missing_ttl(error: Error, policy: &Value) -> Error {
    match error {
        Error::Refused(mut refusal)
            if refusal.message.starts_with("ttl_s:") && policy["ttl_s"].is_null() =>
        {
            refusal.message = MISSING_TTL.to_owned();
            Error::Refused(refusal)
        }
        other => other,
    }
}

/// Explains the failure of a command on a policy that may not exist.
fn policy_error(error: Error, kind: &str, name: &str) -> CliError {
    let hint = format!("list the policies with `roost policy ls {kind}`");
    explain::not_found(error, &format!("the policy {kind}/{name}"), &hint)
}

async fn list(context: &Context, kind: Option<&str>) -> Result<(), CliError> {
    let response = context.client.policies(kind).await?;
    let heading = ["KIND", "NAME", "MODE", "PATTERN", "SET BY", "ENDS", "REASON"];
    let row = |entry: &Value| {
        let policy = &entry["policy"];
        let mode = policy["mode"].as_str().unwrap_or("enforce").to_owned();
        let rest = cells(policy, ["pattern", "set_by", "expires_at_ms", "reason"]);
        [cells(entry, ["kind", "name"]), vec![mode], rest].concat()
    };

    context.output.result(&response, || {
        if let Some(hidden @ 1..) = response["hidden"].as_u64() {
            eprintln!("roost: {hidden} more hidden by your permissions");
        }
        table_with_keys(heading, items(&response["policies"]).map(row))
    })
}

#[derive(Debug, clap::Args)]
pub struct AuditArgs {
    /// Show only entries after this sequence number.
    #[arg(long, value_name = "N")]
    pub after: Option<u64>,
    /// Maximum number of entries to show. Without --after, shows the most recent ones.
    #[arg(long, value_name = "N")]
    pub limit: Option<usize>,
    /// Show only operator actions and denied requests. Hides what providers do to instances that
    /// may be their own.
    #[arg(long)]
    pub people: bool,
    /// Show only entries that contain all of these words, for example in the path, key name,
    /// client or reason.
    pub words: Vec<String>,
}

pub(super) async fn audit(context: &Context, args: &AuditArgs) -> Result<(), CliError> {
    let AuditArgs { after, limit, people, words } = args;
    let text = words.join(" ");

    // A node applies the limit to the oldest entries. Without `--after` the user wants the newest,
    // so the limit is applied here instead.
    let server_limit = limit.filter(|_| after.is_some()).map(|limit| limit.to_string());
    let after = after.map(|after| after.to_string());
    let parameters = [
        // Earlier versions do not know the first two parameters, so only send them if they are set.
        ("text", Some(&*text).filter(|text| !text.is_empty())),
        ("people", people.then_some("true")),
        ("after", after.as_deref()),
        ("limit", server_limit.as_deref()),
    ];

    let mut response: Value = context.client.ask("/v1/audit", &parameters).await?;
    if let (Some(limit), Some(lines)) = (limit, response["lines"].as_array_mut()) {
        lines.drain(..lines.len().saturating_sub(*limit));
    }

    let heading = ["SEQ", "ZXID", "TIME", "OP", "RESULT", "PATH", "WHO", "REASON"];
    let row = |line: &Value| {
        let who: Vec<_> = items(&line["who"]).filter_map(Value::as_str).collect();
        // A denial has the rule that caused it. Other entries have the operator's reason.
        let reason = cell(line, if line["rule"].is_null() { "reason" } else { "why" });
        let reason = format!("{} {reason}", cell(line, "rule")).trim().to_owned();
        let what = cells(line, ["seq", "zxid", "at_ms", "op", "result", "path"]);
        [what, vec![who.join(","), reason]].concat()
    };
    context
        .output
        .result(&response, || table_with_keys(heading, items(&response["lines"]).map(row)))
}

fn pretty(value: &Value) -> String {
    format!("{value:#}\n")
}
