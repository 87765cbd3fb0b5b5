//! `roost site` and `roost sites`: links sites, shows their state, and evacuates them.

use std::io;
use std::path::Path;
use std::time::Duration;

use clap::Subcommand;
use tokio::time::{Instant, sleep};

use roost_client::client::Client;
use roost_client::client::model::{
    InviteSite, LinkSite, LinkState, LinkedSite, SiteEvacuation, Sites, full_name,
};
use roost_core::sites::{INVITATION_PREFIX, Invitation};
use roost_net::text::secret_file_name;

use super::output::{CliError, counted, escape_controls, local, path_error, table_with_heading};
use super::{Context, parse};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long `link` and `unlink` wait for the result, unless `--timeout` is given.
const LINK_TIMEOUT: Duration = Duration::from_secs(60);

/// How long `link` tolerates errors, because a single node may be down or behind.
const LINK_ERROR_GRACE: Duration = Duration::from_secs(10);

/// The number of failovers that `roost sites` names for each site.
const FAILOVERS_SHOWN: usize = 5;

#[derive(Debug, Subcommand)]
pub enum SiteCommand {
    /// Invite another site, and print the token for `roost site link`.
    ///
    /// The token is a secret. It is valid once, for an hour.
    Invite {
        /// Name of the site to invite.
        site: String,
        /// Name of this site. Required the first time.
        #[arg(long = "as", value_name = "NAME")]
        own_name: Option<String>,
        #[command(flatten)]
        via: ViaArgs,
    },
    /// Link this site with the one that issued an invitation, in both directions.
    ///
    /// Waits until the first import has finished, and exits with status 1 unless both directions
    /// work. Nothing is shared until a site has an `export` policy. To change the addresses or
    /// credentials of a link, invite and link again.
    Link {
        /// File that contains the token, - for standard input, or the token itself.
        token: String,
        #[command(flatten)]
        via: ViaArgs,
    },
    /// Remove the link to a site, and all instances that were imported from it.
    ///
    /// Run this in both sites. The other site keeps its copies until it unlinks too.
    Unlink {
        /// Name of the linked site.
        site: String,
        /// Reason for the change, recorded in the audit log.
        #[arg(long)]
        reason: String,
    },
    /// Move traffic away from a site, and wait until consumers have been notified.
    ///
    /// Run in the site itself, this applies to all linked sites. Run in another site, it applies
    /// only there, which is how you give up on a site that is down. A service that no other site
    /// provides keeps its instances. Exits with status 1 if a site or a consumer has not been
    /// notified by the deadline. The evacuation continues regardless.
    Evacuate {
        /// Name of the site.
        site: String,
        /// Reason for the evacuation, shown to operators.
        #[arg(long)]
        reason: String,
        /// How long to wait for the notifications.
        #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse::duration)]
        deadline: Duration,
    },
    /// End the evacuation of a site.
    Resume {
        /// Name of the site.
        site: String,
        /// Reason for the change, recorded in the audit log.
        #[arg(long)]
        reason: String,
    },
}

/// The addresses of this site.
#[derive(Debug, clap::Args)]
pub struct ViaArgs {
    /// Addresses at which the other site reaches this one, separated by commas. Defaults to the
    /// members' HTTP addresses.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    via: Vec<String>,
}

pub(super) async fn execute(context: &Context, command: SiteCommand) -> Result<(), CliError> {
    let client = &context.client;
    let timeout = context.timeout.unwrap_or(LINK_TIMEOUT);

    match command {
        SiteCommand::Invite { site, own_name, via } => {
            let invited = client.invite_site(&InviteSite { site, own_name, via: via.via }).await?;
            context.output.result(&invited, || format!("{}\n", invited.token))
        }
        SiteCommand::Link { token, via } => {
            let request = LinkSite { token: read_token(&token)?, via: via.via };
            let site = client.link_site(&request).await?.site;
            let link = wait_until_linked(client, &site, timeout).await?;

            let imported = counted(link.instances as usize, "instance");
            context.output.result(&link, || format!("linked with {site}: {imported} imported\n"))
        }
        SiteCommand::Unlink { site, reason } => {
            let changed = client.unlink_site(&site, &reason).await?;
            let is_gone = |sites: &Sites| sites.links.iter().all(|link| link.name != site);
            if !is_gone(&poll(client, timeout, is_gone).await?) {
                let message = format!("the copies from {site} are still being deleted");
                return Err(local(format!("{message}: check the progress with `roost sites`")));
            }

            let text = format!("unlinked {site}: run `roost site unlink` there too\n");
            context.output.result(&changed, || text)
        }
        SiteCommand::Evacuate { site, reason, deadline } => {
            evacuate(context, &site, &reason, deadline).await
        }
        SiteCommand::Resume { site, reason } => {
            let changed = client.resume_site(&site, &reason).await?;
            context.output.result(&changed, || format!("{site} is no longer evacuated\n"))
        }
    }
}

/// Prints the links and the evacuations.
pub(super) async fn list(context: &Context) -> Result<(), CliError> {
    let sites = context.client.sites().await?;
    context.output.result(&sites, || sites_text(&sites))
}

fn sites_text(sites: &Sites) -> String {
    let Some(own_name) = sites.site.as_ref().filter(|_| !sites.links.is_empty()) else {
        return "This site has no links. To add one, run `roost site invite`.\n".to_owned();
    };

    let heading = ["SITE", "STATE", "AGE", "INSTANCES", "FAILOVER"];
    let table = table_with_heading(heading, sites.links.iter().map(link_row));

    let mut notes = vec![format!("This site is {own_name}.")];
    for SiteEvacuation { site, set_by, reason, .. } in &sites.evacuations {
        notes.push(format!("{site} was evacuated by {set_by}: {reason}"));
    }
    for link in &sites.links {
        notes.extend(link.error.iter().map(|error| format!("{}: {error}", link.name)));
    }
    notes.extend(sites.omissions.iter().map(|omission| format!("warning: {}", omission.message)));

    format!("{table}\n{}", lines(&notes))
}

fn link_row(link: &LinkedSite) -> Vec<String> {
    let evacuated = if link.evacuated { ", evacuated" } else { "" };
    let age = match link.age_ms {
        None => "-".to_owned(),
        Some(ms) if ms < 120_000 => format!("{}.{} s", ms / 1_000, ms % 1_000 / 100),
        Some(ms) => format!("{} min", ms / 60_000),
    };

    let shown = link.failovers.iter().take(FAILOVERS_SHOWN);
    let mut failovers: Vec<String> = shown
        .map(|it| format!("{} ({})", full_name(&it.namespace, &it.service), it.instances))
        .collect();
    if link.failovers.len() > FAILOVERS_SHOWN {
        failovers.push(format!("and {} more", link.failovers.len() - FAILOVERS_SHOWN));
    }

    let state = format!("{}{evacuated}", link.state.name());
    vec![link.name.clone(), state, age, link.instances.to_string(), failovers.join(", ")]
}

fn read_token(argument: &str) -> Result<String, CliError> {
    let text = match argument {
        token if Invitation::unwrap_token(token).starts_with(INVITATION_PREFIX) => token.to_owned(),
        "-" => io::read_to_string(io::stdin()).map_err(path_error("standard input"))?,
        file => {
            let file = Path::new(file);
            let name = secret_file_name(file, "the invitation file");
            roost_net::text::read(file).map_err(path_error(name))?
        }
    };

    // Nodes before version 0.8.0 do not unwrap the token themselves.
    Ok(Invitation::unwrap_token(&text))
}

/// Waits until the first import from `site` has finished and that site has reached this one.
/// Returns the link.
pub(super) async fn wait_until_linked(
    client: &Client,
    site: &str,
    timeout: Duration,
) -> Result<LinkedSite, CliError> {
    let started = Instant::now();
    let works = |link: &LinkedSite| link.state == LinkState::Linked && link.error.is_none();
    let is_settled = |sites: &Sites| {
        sites.links.iter().filter(|link| link.name == site).all(|link| {
            let has_failed = link.error.is_some() && started.elapsed() > LINK_ERROR_GRACE;
            works(link) || has_failed
        })
    };

    let links = poll(client, timeout, is_settled).await?.links;
    match links.into_iter().find(|link| link.name == site) {
        Some(link) if works(&link) => Ok(link),
        Some(link) => {
            let reason = link.error.as_deref().unwrap_or("the first import has not finished");
            Err(local(format!(
                "{site} is not linked yet: {reason}. This site keeps trying until you run `roost \
                 site unlink {site}`"
            )))
        }
        None => Err(local(format!("the link to {site} was removed in the meantime"))),
    }
}

async fn evacuate(
    context: &Context,
    site: &str,
    reason: &str,
    deadline: Duration,
) -> Result<(), CliError> {
    context.client.evacuate_site(site, reason).await?;

    let is_done = |sites: &Sites| {
        sites.evacuations.iter().filter(|it| it.site == site).all(|it| not_notified(it).is_empty())
    };
    let evacuations = poll(&context.client, deadline, is_done).await?.evacuations;
    let Some(evacuation) = evacuations.iter().find(|it| it.site == site) else {
        return Err(local(format!("the evacuation of {site} was ended in the meantime")));
    };

    context.output.result(evacuation, || evacuation_text(evacuation))?;
    match not_notified(evacuation).join(", ") {
        names if names.is_empty() => Ok(()),
        names => Err(local(format!(
            "not every consumer in {names} has been notified, so some may still call {site}: the \
             evacuation continues"
        ))),
    }
}

/// Returns the sites that have not reported, or that have consumers that were not notified.
fn not_notified(evacuation: &SiteEvacuation) -> Vec<&str> {
    let lagging = evacuation.reports.iter().filter(|report| report.lagging > 0);
    let lagging = lagging.map(|report| &report.site);
    lagging.chain(&evacuation.pending).map(String::as_str).collect()
}

fn evacuation_text(evacuation: &SiteEvacuation) -> String {
    let mut text = Vec::new();

    for report in &evacuation.reports {
        let consumers = counted(report.notified as usize, "consumer");
        let mut line = format!("{}: {consumers} notified", report.site);
        if report.lagging > 0 {
            line += &format!(", {} not yet", report.lagging);
        }
        if report.staying_count > 0 {
            let services = counted(report.staying_count as usize, "service");
            line += &format!(", {services} still using {}", evacuation.site);
        }
        text.push(line);
    }
    text.extend(evacuation.pending.iter().map(|site| format!("{site}: not notified")));

    for staying in evacuation.reports.iter().flat_map(|report| &report.staying) {
        let service = full_name(&staying.namespace, &staying.service);
        text.push(format!("stays: {service} ({})", staying.reason));
    }

    for report in evacuation.reports.iter().filter(|report| report.emptied_count > 0) {
        for emptied in &report.emptied {
            let service = full_name(&emptied.namespace, &emptied.service);
            text.push(format!("empty: {service} ({})", emptied.filters));
        }
        text.push(format!(
            "warning: tags or clusters of {} have no instances left. If consumers ask for them, \
             add \"per\":[\"tag\",\"cluster\"] to a failover policy",
            counted(report.emptied_count as usize, "service")
        ));
    }

    lines(&text)
}

/// Joins lines that contain text from users or from other sites.
fn lines(lines: &[String]) -> String {
    lines.iter().map(|line| escape_controls(line) + "\n").collect()
}

/// Reads the sites until `is_done` accepts them or `timeout` has passed, and returns the last
/// result.
async fn poll(
    client: &Client,
    timeout: Duration,
    is_done: impl Fn(&Sites) -> bool,
) -> Result<Sites, CliError> {
    let deadline = Instant::now() + timeout;

    loop {
        let sites = client.sites().await?;
        if is_done(&sites) || Instant::now() >= deadline {
            return Ok(sites);
        }
        sleep(POLL_INTERVAL).await;
    }
}
