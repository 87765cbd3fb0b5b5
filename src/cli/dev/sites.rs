//! `roost dev --sites`: several development clusters that are linked with each other and export
//! all of their services.

use std::path::Path;

use serde_json::{Value, json};

use roost_client::client::Client;
use roost_client::client::model::{InviteSite, LinkSite};

use super::{CONFIG, DevArgs, DevNode, READY_TIMEOUT, ports, prepare};
use crate::cli::args::GlobalArgs;
use crate::cli::output::{CliError, Output};
use crate::cli::site::wait_until_linked;

/// The names of the sites, which are also the names of their directories.
const NAMES: [&str; 3] = ["east", "west", "north"];

/// Writes or loads the configurations of all clusters. A single cluster uses `dir` itself.
pub(super) fn prepare_all(dir: &Path, args: &DevArgs) -> Result<Vec<Vec<DevNode>>, CliError> {
    if args.sites == 1 {
        return Ok(vec![prepare(dir, args)?]);
    }

    if args.base_port.is_some_and(|port| port > u16::MAX - args.sites * ports::BLOCK) {
        let message = format!("--base-port is too high: each site needs {} ports", ports::BLOCK);
        return Err(CliError::Usage(message));
    }

    let mut clusters = Vec::new();
    let mut next_port = args.base_port.unwrap_or(ports::BASE);
    for name in NAMES.iter().take(args.sites.into()) {
        let dir = dir.join(name);
        let is_new = !dir.join("1").join(CONFIG).exists();

        // The earlier clusters are not running yet, so their ports look free.
        let base_port = match args.base_port {
            Some(_) => Some(next_port),
            None if is_new => Some(ports::free_base_from(next_port, args.nodes)),
            None => None,
        };

        let nodes = prepare(&dir, &DevArgs { base_port, ..args.clone() })?;
        next_port = nodes[0].config.http.listen.port().saturating_add(ports::BLOCK);
        clusters.push(nodes);
    }

    Ok(clusters)
}

/// Links the sites that have never been linked, and makes them export everything. A site that has a
/// name is left as the user has configured it.
pub(super) async fn link_all(clusters: &[Vec<DevNode>]) -> Result<(), CliError> {
    let mut sites: Vec<(&str, Client, bool)> = Vec::new();
    for (name, nodes) in NAMES.into_iter().zip(clusters) {
        let client = nodes[0].probe()?.with_timeout(READY_TIMEOUT);
        let is_new = client.sites().await?.site.is_none();
        sites.push((name, client, is_new));
    }

    for (index, (guest_name, guest, is_new)) in sites.iter().enumerate() {
        if !is_new {
            continue;
        }

        let policy = json!({ "pattern": "/**", "reason": "set by roost dev --sites" });
        guest.set_policy("export", "all", &policy).await?;

        for (host_name, host, _) in &sites[..index] {
            let site = (*guest_name).to_owned();
            let own_name = Some((*host_name).to_owned());
            let invited = host.invite_site(&InviteSite { site, own_name, via: Vec::new() }).await?;

            guest.link_site(&LinkSite { token: invited.token, via: Vec::new() }).await?;
            wait_until_linked(guest, host_name, READY_TIMEOUT).await?;
            wait_until_linked(host, guest_name, READY_TIMEOUT).await?;
        }
    }

    Ok(())
}

/// Prints the endpoints of each site, and some commands to try. `summaries` has the JSON
/// description of each cluster.
pub(super) fn announce(
    clusters: &[Vec<DevNode>],
    summaries: Vec<Value>,
    global: &GlobalArgs,
) -> Result<(), CliError> {
    let mut value = json!({ "sites": {} });
    let mut text = format!("{} linked sites are ready\n", clusters.len());

    for ((name, nodes), summary) in NAMES.into_iter().zip(clusters).zip(summaries) {
        let endpoints: Vec<String> = nodes.iter().map(DevNode::url).collect();
        text += &format!("  {name}  {}  logs in {}\n", endpoints.join(","), site_dir(nodes));
        if let Some(login) = &nodes[0].login {
            text += &format!("        ROOST_CA={} ROOST_AUTH={}\n", login.ca.display(), login.auth);
        }
        value["sites"][name] = summary;
    }

    let east = clusters[0][0].url();
    let west = clusters[1][0].url();
    text += &format!(
        "Try, in another terminal:\n  \
         roost -e {east} run --service web --addr 127.0.0.1:9001 -- sleep 600 &\n  \
         roost -e {west} service get web\n  \
         roost -e {west} sites\n\
         Press Ctrl-C to stop all sites.\n"
    );

    Output { json: global.json }.result(&value, || text)
}

fn site_dir(nodes: &[DevNode]) -> String {
    nodes[0].dir.parent().unwrap_or(&nodes[0].dir).display().to_string()
}
