//! `roost prepare --add`: generates the files of further nodes for a cluster with fixed ids.

use std::fs;
use std::path::Path;

use serde_json::json;

use roost_protocols::config::Config;

use super::{NodeNames, PrepareArgs, config_heading, url_host, write_node_dir};
use crate::cli::args::GlobalArgs;
use crate::cli::output::{CliError, Output, local, path_error};

pub(super) fn execute(args: &PrepareArgs, global: &GlobalArgs) -> Result<(), CliError> {
    let dir = &args.dir;
    let prepared = prepared_nodes(dir)?;
    let Some((newest, template)) = prepared.iter().max_by_key(|(config, _)| config.node.id) else {
        return Err(local(format!(
            "{} has no files from `roost prepare`: pass the cluster's directory with --dir",
            dir.display()
        )));
    };
    if newest.membership.is_automatic() {
        return Err(local(
            "this cluster has automatic membership: start the new node with the same files as \
             the others",
        ));
    }

    // Check every node before writing anything.
    let mut added = Vec::new();
    for (id, NodeNames(names)) in (args.id.unwrap_or(newest.node.id + 1)..).zip(&args.nodes) {
        let node_dir = dir.join(&names[0]);
        if node_dir.exists() {
            return Err(local(format!(
                "{} already exists: to replace that node, delete the directory, and add --id {id}",
                node_dir.display()
            )));
        }
        if prepared.iter().any(|(config, _)| config.node.id == id) {
            return Err(local(format!("node {id} exists already: choose another --id")));
        }
        added.push((id, names, renumber(template, id, &names[0])?));
    }

    let config_dir = newest.tls.certificate.parent().unwrap_or(&args.config_dir).display();
    let mut copies = String::new();
    let mut joins = String::new();
    for (id, names, settings) in &added {
        write_node_dir(dir, names, settings)?;

        let host = url_host(&names[0]);
        copies += &format!("  scp {}/* root@{host}:{config_dir}/\n", dir.join(&names[0]).display());
        joins += &format!("  {}\n", join_command(newest, *id, &host));
    }

    let names: Vec<&String> = added.iter().map(|(_, names, _)| &names[0]).collect();
    let ids: Vec<u64> = added.iter().map(|(id, ..)| *id).collect();
    let absolute_dir = fs::canonicalize(dir).map_err(path_error(dir.display()))?;
    let value = json!({ "dir": absolute_dir, "nodes": names, "ids": ids });
    Output { json: global.json }.result(&value, || {
        format!(
            "Copy each directory to its machine:\n{copies}\n\
             Start the nodes, and add them to the cluster:\n  . {}/env\n{joins}",
            dir.display()
        )
    })
}

/// Returns the configuration of each node in `dir`, along with its text.
fn prepared_nodes(dir: &Path) -> Result<Vec<(Config, String)>, CliError> {
    let mut nodes = Vec::new();
    for entry in fs::read_dir(dir).map_err(path_error(dir.display()))? {
        let file = entry.map_err(path_error(dir.display()))?.path().join("node.toml");
        if file.is_file() {
            let text = fs::read_to_string(&file).map_err(path_error(file.display()))?;
            nodes.push((Config::load(&file).map_err(local)?, text));
        }
    }
    Ok(nodes)
}

/// Adapts the configuration of another node. Editing its text keeps the operator's comments.
fn renumber(template: &str, id: u64, name: &str) -> Result<String, CliError> {
    let mut text = String::new();
    for line in template.lines() {
        if text.is_empty() && line.starts_with("# Node ") {
            text += &config_heading(&format!("Node {id}"), name);
        } else if line.split_once('=').is_some_and(|(key, _)| key.trim() == "id") {
            text += &format!("id = {id}");
        } else {
            text += line;
        }
        text.push('\n');
    }

    if Config::parse(&text).map_err(local)?.node.id != id {
        return Err(local("the newest node's configuration has no line of the form `id = 1`"));
    }
    Ok(text)
}

fn join_command(config: &Config, id: u64, host: &str) -> String {
    let peer = config.peer.listen.port();
    let http = config.http.listen.port();
    let zk = config.zk.listen.map(|zk| format!(" --zk {host}:{}", zk.port())).unwrap_or_default();
    format!("roost join --node {id} --peer {host}:{peer} --http {host}:{http}{zk}")
}
