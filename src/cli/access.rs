//! `roost access`: manages users, tokens, permissions, and whether authentication is required.

use std::collections::BTreeSet;
use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use roost_client::client::model::{
    Access, AccessClient, AccessClients, CreateToken, SetGrant, SetLogins, SetUser,
};
use roost_net::text;

use super::block::{self, BlockArgs};
use super::confirm::{self, Reminder};
use super::output::{
    CliError, cell, escape_controls, format_time, items, path_error, table_with_heading,
};
use super::path_style::table_with_keys;
use super::{Context, explain, parse, warn_password_whitespace};

#[derive(Debug, Subcommand)]
pub enum AccessCommand {
    /// List users, tokens and grants, and the clients that still use an old password.
    Show,
    /// List unauthenticated clients and what they have registered.
    Clients,
    /// Create or update a user.
    ///
    /// Without --password-file, a new user gets a random password, which is printed.
    User {
        /// Name of the user.
        name: String,
        /// Group that the user belongs to. Repeat for each group. Replaces the user's current
        /// groups.
        #[arg(long = "group", value_name = "GROUP")]
        groups: Vec<String>,
        /// Read the password from this file, or from standard input if it is -.
        #[arg(long, value_name = "FILE", conflicts_with = "new_password")]
        password_file: Option<PathBuf>,
        /// Generate a new random password.
        #[arg(long)]
        new_password: bool,
        /// Keep accepting the old password for this long, e.g. 7d. By default it stops working
        /// immediately.
        #[arg(long, value_name = "TIME", value_parser = parse::ttl)]
        keep_old: Option<u64>,
        /// Also allow SASL DIGEST-MD5, for ZooKeeper clients that use it. This stores a weaker
        /// password hash.
        #[arg(long)]
        sasl: bool,
        #[command(flatten)]
        how: ForceArgs,
    },
    /// Remove a user and revoke its tokens.
    RemoveUser {
        /// Name of the user.
        name: String,
        #[command(flatten)]
        how: ForceArgs,
    },
    /// Create a token that authenticates a machine as a user.
    ///
    /// The token is printed only once.
    Token {
        /// Name of the user.
        user: String,
        /// Lifetime of the token, e.g. 90d.
        #[arg(long, value_name = "TIME", value_parser = parse::ttl, default_value = "90d")]
        ttl: u64,
        #[command(flatten)]
        why: ReasonArgs,
    },
    /// Revoke a token.
    RevokeToken {
        /// Token id, as listed by `roost access show`.
        id: String,
        /// With --require-force, revoke the token even if clients of its user are connected.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        why: ReasonArgs,
    },
    /// Grant a permission on a set of paths.
    ///
    /// The permissions are read, follow, register, write, steer, operate and administer. Each one
    /// includes those before it, except that steer does not include register or write.
    Grant {
        /// Permission to grant: read, follow, register, write, steer, operate or administer.
        permission: String,
        /// A service, as in service:web, service:* or service/NAMESPACE:web, or a path pattern.
        /// There, * matches one path element, and a trailing ** matches the rest. A lone / means
        /// the cluster itself. For keys, write consul:app/**, etcd:/config/db or nacos:GROUP/**.
        #[arg(value_parser = parse::pattern)]
        pattern: String,
        /// Grantee: user:NAME, group:NAME, x509:SUBJECT or anyone. Repeat the flag or separate
        /// values with commas.
        #[arg(long, required = true, value_name = "WHO")]
        to: Vec<String>,
        /// Name of the grant. By default, it is derived from the permission, the pattern and the
        /// grantees.
        #[arg(long)]
        name: Option<String>,
        #[command(flatten)]
        how: ForceArgs,
    },
    /// Revoke a grant.
    Revoke {
        /// Name of the grant, as listed by `roost access show`.
        name: String,
        #[command(flatten)]
        how: ForceArgs,
    },
    /// Require all clients to authenticate.
    ///
    /// You must be authenticated as an administrator. If unauthenticated clients are connected and
    /// would be cut off, the command lists them and asks for confirmation on a terminal.
    Require {
        /// Skip the confirmation when unauthenticated clients would lose their registrations.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        why: ReasonArgs,
    },
    /// Stop requiring authentication, which gives everyone full access.
    Open {
        #[command(flatten)]
        why: ReasonArgs,
    },
    /// Stop a client in every protocol for a limited time.
    ///
    /// The client's connections are closed, and its requests and heartbeats are rejected. If it has
    /// instances or locks, the command asks for confirmation on a terminal. You cannot block your
    /// own address or user.
    Block(BlockArgs),
    /// Lift a block before it expires.
    Unblock {
        /// IP address, network or user, as listed by `roost access blocks`.
        #[arg(value_name = "ADDRESS|USER")]
        client: String,
        #[command(flatten)]
        why: ReasonArgs,
    },
    /// List the blocked clients.
    Blocks,
    /// Check whether a client's request would be allowed, and show what decides that.
    ///
    /// The request is checked against grants, admission policies, access control lists and blocks.
    Test {
        /// Identity to check: user:NAME, group:NAME, x509:SUBJECT or anyone.
        who: String,
        /// Permission to check: read, follow, register, write, steer, operate or administer.
        permission: String,
        /// Path to check, a service such as service:web, or a key such as consul:app/port.
        path: String,
        /// Address of the client. Defaults to your own.
        #[arg(long, value_name = "IP")]
        from: Option<IpAddr>,
        /// Data to register or write. Defaults to an instance at the client's address.
        #[arg(long)]
        data: Option<String>,
    },
}

/// Options for a change that can cut off clients.
#[derive(Debug, clap::Args)]
pub struct ForceArgs {
    /// Skip the confirmation when connected clients would lose credentials or a permission that
    /// they use.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    why: ReasonArgs,
}

/// The reason for a change.
#[derive(Debug, clap::Args)]
pub struct ReasonArgs {
    /// Reason for the change, recorded in the audit log.
    #[arg(long)]
    reason: Option<String>,
}

/// The result of `roost access show`.
#[derive(Deserialize, Serialize)]
struct ShownAccess {
    #[serde(flatten)]
    access: Access,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    old_passwords: Vec<Value>,
}

pub(super) async fn execute(context: &Context, command: AccessCommand) -> Result<(), CliError> {
    let client = &context.client;
    let output = &context.output;
    let not_found =
        |what: String| move |error| explain::not_found(error, &what, "see `roost access show`");

    match command {
        AccessCommand::Show => {
            let shown: ShownAccess = client.ask("/v1/access", &[context.consistency()]).await?;
            output.result(&shown, || {
                format_access(&shown.access) + &format_old_passwords(&shown.old_passwords)
            })
        }
        AccessCommand::Clients => {
            let clients = client.access_clients(None).await?;
            output.result(&clients, || format_clients(&clients, |_| true))
        }
        AccessCommand::User {
            name,
            groups,
            password_file,
            new_password,
            keep_old: keep_old_s,
            sasl,
            how: ForceArgs { force, why },
        } => {
            let password = password_file.map(|file| read_password(&file, &name)).transpose()?;
            let groups = (!groups.is_empty()).then_some(groups);
            let has_new_password = new_password || password.is_some();
            let replacement = json!({ "groups": groups, "new_password": has_new_password, "keep_old_s": keep_old_s });
            let (reminder, before) = check_dependents(
                context,
                &format!("user:{name}"),
                Some(&replacement),
                force,
                KEEP_OLD_ADVICE,
            )
            .await?;

            let sasl = sasl.then_some(true);
            let reason = why.reason;
            let user = SetUser { password, new_password, keep_old_s, groups, sasl, reason };
            let response = client.set_user(&name, &user).await?;
            reminder.print(&undo_user(before.as_ref(), &name, has_new_password));
            output.result(&response, || match &response.password {
                Some(password) => format!("{name}:{password}\n"),
                None => String::new(),
            })
        }
        AccessCommand::RemoveUser { name, how: ForceArgs { force, why } } => {
            let (reminder, before) = check_dependents(
                context,
                &format!("user:{name}"),
                None,
                force,
                REPLACE_FIRST_ADVICE,
            )
            .await?;
            let response = client.remove_user(&name, why.reason.as_deref()).await;
            let response = response.map_err(not_found(format!("the user {name}")))?;
            reminder.print(&format!(
                "{}. Revoked tokens cannot be restored",
                undo_user(before.as_ref(), &name, true)
            ));
            output.result(&response, String::new)
        }
        AccessCommand::Token { user, ttl, why } => {
            let ttl_s = Some(ttl);
            let token =
                client.create_token(&CreateToken { user, ttl_s, reason: why.reason }).await?;
            output.result(&token, || format!("{}\n", token.token))
        }
        AccessCommand::RevokeToken { id, force, why } => {
            // Nodes know the user of a client but not its token, so any client of that user counts.
            if confirm::must_refuse(context, force) {
                let tokens = client.access().await?.tokens;
                if let Some(token) = tokens.iter().find(|token| token.id == id) {
                    let user = format!("user:{}", token.user);
                    let _ =
                        check_dependents(context, &user, None, force, OTHER_TOKEN_ADVICE).await?;
                }
            }

            let response = client.revoke_token(&id, why.reason.as_deref()).await;
            let response = response.map_err(not_found(format!("the token {id}")))?;
            output.result(&response, String::new)
        }
        AccessCommand::Grant { permission, pattern, to, name, how: ForceArgs { force, why } } => {
            let to: Vec<String> = to.iter().flat_map(|to| split_grantees(to)).collect();

            // Only a grant with an explicit name is treated as replacing an existing one.
            let (reminder, before) = if let Some(name) = &name {
                let replacement = json!({ "may": permission, "pattern": pattern, "to": to });
                check_dependents(context, name, Some(&replacement), force, REPLACE_FIRST_ADVICE)
                    .await?
            } else {
                (Reminder::Nothing, None)
            };

            let name = name.unwrap_or_else(|| default_name(&permission, &pattern, &to));
            let grant = SetGrant { may: permission, pattern, to, reason: why.reason };
            let response = client.set_grant_with_warnings(&name, &grant).await?;
            if !output.json {
                for warning in items(&response["warnings"]).filter_map(Value::as_str) {
                    eprintln!("roost: warning: {}", escape_controls(warning));
                }
            }

            reminder.print(&undo_grant(before.as_ref(), &name));
            output.result(&response, || format!("{name}\n"))
        }
        AccessCommand::Revoke { name, how: ForceArgs { force, why } } => {
            let (reminder, before) =
                check_dependents(context, &name, None, force, REPLACE_FIRST_ADVICE).await?;
            let response = client.remove_grant(&name, why.reason.as_deref()).await;
            let response = response.map_err(not_found(format!("the grant {name}")))?;
            reminder.print(&undo_grant(before.as_ref(), &name));
            output.result(&response, String::new)
        }
        AccessCommand::Require { force, why } => {
            let reminder =
                confirm_clients_at_risk(context, &[], force, &advice_for_anonymous_clients).await?;
            set_logins(context, true, why).await?;
            reminder.print(&confirm::undo_with("access open", &[], &[]));
            Ok(())
        }
        AccessCommand::Open { why } => set_logins(context, false, why).await,
        AccessCommand::Block(args) => block::block(context, args).await,
        AccessCommand::Unblock { client: blocked, why } => {
            let done = client.unblock_client(&blocked, why.reason.as_deref()).await?;
            output.result(&done, String::new)
        }
        AccessCommand::Blocks => block::list(context).await,
        AccessCommand::Test { who, permission, path, from, data } => {
            // Earlier versions do not know the optional fields, so only send those that are set.
            let mut request = json!({ "who": who, "may": permission, "path": path });
            if let Some(address) = from {
                request["address"] = json!(address);
            }
            if let Some(data) = data {
                request["data"] = json!(data);
            }

            let verdict = client.explain_access(&request).await?;
            output.result(&verdict, || {
                format_verdict(&verdict, &format!("{who} to {permission} {path}"))
            })
        }
    }
}

/// Formats the result of `roost access test`. `action` says who wants to do what.
fn format_verdict(verdict: &Value, action: &str) -> String {
    let mut text = match (verdict["grant"].as_str(), verdict["reason"].as_str()) {
        (Some(grant), _) => format!("yes: the grant {grant} allows {action}\n"),
        (None, Some(reason)) => format!("no: {}\n", escape_controls(reason)),
        (None, None) => format!("no: no grant allows {action}\n"),
    };

    if verdict["logins_required"] == false {
        text += "Authentication is not required, so everyone has every permission: see `roost \
                 access require`\n";
    }
    text
}

/// The advice for clients that still use the old password.
const KEEP_OLD_ADVICE: &str =
    "Add --keep-old 7d to keep the old password valid while clients switch over";
/// The advice for clients that would lose a user or a permission.
const REPLACE_FIRST_ADVICE: &str = "Give these clients other credentials or permissions first";
/// The advice for clients that may use a token that is being revoked.
const OTHER_TOKEN_ADVICE: &str = "Make sure that none of them uses this token";

/// Confirms a change to a grant or user that connected clients depend on. `target` is the grant's
/// name or `user:NAME`, and `replacement` is its new definition. Also returns the settings before
/// the change, from which to build the undo command.
async fn check_dependents(
    context: &Context,
    target: &str,
    replacement: Option<&Value>,
    force: bool,
    advice: &str,
) -> Result<(Reminder, Option<Access>), CliError> {
    let access = match context.client.access().await {
        Ok(access) if access.logins_required => access,
        Err(error) if confirm::must_refuse(context, force) => return Err(error.into()),
        // Skip the check if the query fails. The change itself then fails with a better error.
        Ok(_) | Err(_) => return Ok((Reminder::Nothing, None)),
    };

    let replacement = replacement.map(Value::to_string);
    let parameters = [("without", Some(target)), ("instead", replacement.as_deref())];
    let reminder =
        confirm_clients_at_risk(context, &parameters, force, &|_clients| advice.to_owned()).await?;
    Ok((reminder, Some(access)))
}

/// Returns the advice on how to make the user `name` what it was `before`.
fn undo_user(before: Option<&Access>, name: &str, lost_password: bool) -> String {
    let Some(user) = before.and_then(|access| access.users.iter().find(|user| user.name == name))
    else {
        return confirm::undo_with("access remove-user", &[name], &[]);
    };

    let mut options: Vec<_> = user.groups.iter().map(|group| ("group", group.as_str())).collect();
    if !lost_password {
        return confirm::undo_with("access user", &[name], &options);
    }

    options.push(("password-file", "-"));
    let command = if user.sasl { "access user --sasl" } else { "access user" };
    let advice = confirm::undo_with(command, &[name], &options);
    format!("{advice} with the old password on standard input")
}

/// Returns the advice on how to make the grant `name` what it was `before`.
fn undo_grant(before: Option<&Access>, name: &str) -> String {
    let Some(grant) =
        before.and_then(|access| access.grants.iter().find(|grant| grant.name == name))
    else {
        return confirm::undo_with("access revoke", &[name], &[]);
    };

    let mut options = vec![("name", name)];
    options.extend(grant.to.iter().map(|grantee| ("to", grantee.as_str())));
    confirm::undo_with("access grant", &[grant.may.as_str(), grant.pattern.as_str()], &options)
}

/// Returns advice on how to keep unauthenticated clients working once authentication is required.
fn advice_for_anonymous_clients(clients: &AccessClients) -> String {
    let at_risk = clients.clients.iter().filter(|client| client.at_risk);
    let paths = at_risk.flat_map(|client| &client.ephemerals);
    let folders: BTreeSet<&str> = paths.filter_map(|path| path.split('/').nth(1)).collect();
    if folders.is_empty() {
        return "Give these clients credentials first".to_owned();
    }

    let grants = folders
        .iter()
        .map(|folder| format!("`roost access grant register '/{folder}/**' --to anyone`"));
    format!(
        "Give these clients credentials, or first run {}",
        grants.collect::<Vec<_>>().join(" and ")
    )
}

/// Lists the connected clients that a change would cut off, and confirms the change.
async fn confirm_clients_at_risk(
    context: &Context,
    change: &[(&str, Option<&str>)],
    force: bool,
    advice: &dyn Fn(&AccessClients) -> String,
) -> Result<Reminder, CliError> {
    let clients: AccessClients = match context.client.ask("/v1/access/clients", change).await {
        Ok(clients) => clients,
        Err(error) => return confirm::proceed_without_preview(context, error, force),
    };

    let at_risk = clients.clients.iter().filter(|client| client.at_risk).count();
    if at_risk > 0 && !context.output.json {
        eprint!("{}", format_clients(&clients, |client| client.at_risk));
    }

    let message = match at_risk {
        0 if clients.unknown.is_empty() => return Ok(Reminder::Nothing),
        0 => format!("clients may be cut off. {}", describe_unknown_nodes(&clients)),
        1 => format!("1 client is connected and would be cut off. {}", advice(&clients)),
        _ => format!("{at_risk} clients are connected and would be cut off. {}", advice(&clients)),
    };

    confirm::confirm(
        context,
        &format!("{message} (docs/operations/SECURITY.md)"),
        "Change it anyway?",
        force,
    )
}

/// Describes the nodes whose clients are unknown.
fn describe_unknown_nodes(clients: &AccessClients) -> String {
    let nodes: Vec<String> = clients.unknown.iter().map(ToString::to_string).collect();
    let nodes = nodes.join(", ");
    let after_s = clients.known_after_ms.div_ceil(1_000);
    format!(
        "Clients of node {nodes} may be missing: the node is unreachable or started less than \
         {after_s} s ago"
    )
}

/// Formats the clients that pass `is_shown` as a table, and notes if the list may be incomplete.
fn format_clients(clients: &AccessClients, is_shown: impl Fn(&AccessClient) -> bool) -> String {
    let shown: Vec<_> = clients.clients.iter().filter(|client| is_shown(client)).collect();
    let rows =
        shown.iter().map(|AccessClient { address, user, session, ephemerals, at_risk, .. }| {
            let address = match user {
                Some(user) => format!("{address} ({user})"),
                None => address.clone(),
            };
            let at_risk = if *at_risk { "yes" } else { "" };
            let session = session.clone().unwrap_or_default();
            vec![address, session, at_risk.to_owned(), ephemerals.join(" ")]
        });

    let mut text = match (shown.is_empty(), clients.unknown.is_empty()) {
        (true, true) => "No unauthenticated clients are connected.\n".to_owned(),
        // Some nodes did not report their clients, so do not claim that there are none.
        (true, false) => String::new(),
        (false, _) => table_with_heading(["ADDRESS", "SESSION", "AT RISK", "REGISTERED"], rows),
    };

    if clients.more {
        text += "The list is truncated.\n";
    }
    if !clients.unknown.is_empty() {
        text += &format!("The list may be incomplete. {}.\n", describe_unknown_nodes(clients));
    }
    text
}

async fn set_logins(context: &Context, required: bool, why: ReasonArgs) -> Result<(), CliError> {
    let done = context.client.set_logins(&SetLogins { required, reason: why.reason }).await?;
    context.output.result(&done, String::new)
}

/// Splits a comma-separated list of grantees. A certificate subject is kept whole, because it may
/// contain commas.
fn split_grantees(text: &str) -> Vec<String> {
    if text.starts_with("x509:") {
        vec![text.to_owned()]
    } else {
        text.split(',').map(|grantee| grantee.trim().to_owned()).collect()
    }
}

/// Derives a deterministic name for a grant from its content.
fn default_name(permission: &str, pattern: &str, to: &[String]) -> String {
    let hash = Sha256::digest(format!("{pattern} {}", to.join(" ")));
    let digits: String = hash.iter().take(4).map(|byte| format!("{byte:02x}")).collect();
    format!("{}-{digits}", permission.trim().to_lowercase())
}

/// Reads a password from `file`, or from stdin for `-`, and strips the trailing newline.
fn read_password(file: &Path, user: &str) -> Result<String, CliError> {
    let mut input = Vec::new();
    let read = if file.as_os_str() == "-" {
        std::io::stdin().read_to_end(&mut input).and_then(|_| text::decode(&input))
    } else {
        text::read(file)
    };
    let name = text::secret_file_name(file, "the file");
    let text = read.map_err(path_error(format!("cannot read the password from {name}")))?;

    let password = text.trim_end_matches(['\r', '\n']);
    warn_password_whitespace(password);

    // A password may contain a colon, so this cannot be rejected or corrected.
    if password.starts_with(&format!("{user}:")) {
        eprintln!(
            "roost: warning: the password starts with the user's name and a colon, which count as \
             part of it: --password-file takes only the password, not NAME:PASSWORD"
        );
    }
    Ok(password.to_owned())
}

fn format_access(access: &Access) -> String {
    let users = access.users.iter().map(|user| {
        let sasl = if user.sasl { "yes" } else { "" };
        vec![user.name.clone(), user.groups.join(","), sasl.to_owned()]
    });
    let grants = access.grants.iter().map(|grant| {
        vec![grant.name.clone(), grant.may.clone(), grant.pattern.clone(), grant.to.join(",")]
    });
    let tokens = access.tokens.iter();
    let tokens = tokens
        .map(|token| vec![token.id.clone(), token.user.clone(), format_time(token.expires_at_ms)]);

    let mut text = if access.logins_required {
        "Authentication is required.\n".to_owned()
    } else {
        "Authentication is not required: everyone has full access.\n".to_owned()
    };
    for (is_empty, table) in [
        (access.users.is_empty(), table_with_heading(["USER", "GROUPS", "SASL"], users)),
        (
            access.grants.is_empty(),
            table_with_keys(["GRANT", "PERMISSION", "PATTERN", "TO"], grants),
        ),
        (access.tokens.is_empty(), table_with_heading(["TOKEN", "USER", "EXPIRES"], tokens)),
    ] {
        if !is_empty {
            text += &format!("\n{table}");
        }
    }
    text
}

/// Formats the passwords that `--keep-old` keeps valid, with a row for each client that uses one.
fn format_old_passwords(passwords: &[Value]) -> String {
    let Some(first) = passwords.first() else { return String::new() };
    let time = |value: &Value| format_time(value.as_u64().unwrap_or_default());

    let mut rows = Vec::new();
    for password in passwords {
        let row = |client, last_used| {
            vec![cell(password, "user"), time(&password["expires_at_ms"]), client, last_used]
        };
        for client in items(&password["clients"]) {
            rows.push(row(cell(client, "address"), time(&client["last_used_ms"])));
        }
        if items(&password["clients"]).next().is_none() {
            rows.push(row("(none seen)".to_owned(), String::new()));
        }
    }

    let heading = ["OLD PASSWORD OF", "EXPIRES", "USED BY", "LAST USED"];
    let mut text = format!("\n{}", table_with_heading(heading, rows.into_iter()));
    for node in items(&first["unknown"]) {
        text += &format!(
            "Clients of node {node} are missing: it is unreachable or runs an earlier version.\n"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::{
        AccessClient, AccessClients, advice_for_anonymous_clients, default_name, split_grantees,
    };

    #[test]
    fn default_names_are_deterministic_and_distinct() {
        let name = |pattern, to: &str| default_name("register", pattern, &split_grantees(to));
        assert_eq!(name("/a/b", "user:ann"), name("/a/b", " user:ann"));
        assert_ne!(name("/a/b", "user:ann"), name("/a_b", "user:ann"));
        assert_eq!(split_grantees("user:a, group:b"), ["user:a", "group:b"]);
        assert_eq!(split_grantees("x509:CN=a,O=b"), ["x509:CN=a,O=b"]);
    }

    #[test]
    fn the_advice_grants_what_clients_at_risk_have_registered() {
        let client = |at_risk, path: &str| AccessClient {
            at_risk,
            ephemerals: vec![path.to_owned()],
            ..AccessClient::default()
        };
        let mut clients = AccessClients {
            clients: vec![
                client(true, "/dubbo/com.example.Pay/providers/a"),
                client(true, "/dubbo/com.example.Pay/providers/b"),
                client(false, "/services/web/providers/a"),
            ],
            ..AccessClients::default()
        };

        let advice = advice_for_anonymous_clients(&clients);
        assert_eq!(advice.matches("'/dubbo/**'").count(), 1, "{advice}");
        assert!(!advice.contains("/services"), "{advice}");

        clients.clients.retain(|client| !client.at_risk);
        assert_eq!(advice_for_anonymous_clients(&clients), "Give these clients credentials first");
    }
}
