//! `roost prepare`: generates everything that a new, secured cluster needs, with one directory per
//! node.

mod add;

use std::fs;
use std::net::Ipv6Addr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use roost_cluster::node::{Founder, generate_password};
use roost_core::limits::NODE_ID_MAX;
use roost_net::clock::Clock;
use roost_net::tls::{Authority, Subject, check_name};
use roost_protocols::config::INTERFACES;
use roost_protocols::interface::ProtocolInfo;

use super::args::GlobalArgs;
use super::cert;
use super::dev::new_cluster_secret;
use super::output::{CliError, Output, local, path_error};

/// The name of the initial administrator.
const ADMINISTRATOR: &str = "admin";
/// The validity periods of the CA and of the node certificates.
const AUTHORITY_DAYS: u32 = 3_650;
const NODE_DAYS: u32 = 365;
const HTTP_PORT: u16 = 8_081;
const PEER_PORT: u16 = 7_081;
const ZK_PORT: u16 = 2_181;
/// The maximum number of voters.
const NODES_MAX: usize = 7;

#[derive(Debug, clap::Args)]
pub struct PrepareArgs {
    /// Host name or IP address at which clients and other nodes reach a node. Append any additional
    /// names for its certificate, separated by commas. Give one argument per node. A node listens
    /// on IPv6 if one of its names is an IPv6 address.
    #[arg(required_unless_present = "join", value_name = "NAME[,NAME...]", value_parser = parse_node_names)]
    nodes: Vec<NodeNames>,
    /// Turn on automatic membership, and write one directory that all nodes share. The first name
    /// must resolve to the addresses of all nodes. Append the nodes' own names for the certificate,
    /// such as *.nodes.example.com.
    #[arg(long, value_name = "NAME,NAME...", value_parser = parse_node_names, conflicts_with = "nodes")]
    join: Option<NodeNames>,
    /// Add the nodes to the cluster that was prepared in --dir. They get the configuration of its
    /// newest node.
    #[arg(long, conflicts_with_all = ["join", "config_dir", "data_dir"])]
    add: bool,
    /// With --add, the id of the first new node. Defaults to one more than the highest in --dir.
    #[arg(long, requires = "add", value_parser = clap::value_parser!(u64).range(1..=NODE_ID_MAX))]
    id: Option<u64>,
    /// Output directory. Must not exist yet, except with --add.
    #[arg(long, default_value = "cluster")]
    dir: PathBuf,
    /// Directory in which each node's files will be installed on its machine.
    #[arg(long, value_name = "DIR", default_value = "/etc/roost")]
    config_dir: PathBuf,
    /// Directory in which each node stores its data.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/roost")]
    data_dir: PathBuf,
}

/// The names in a node's certificate. The first one is its address.
#[derive(Clone, Debug)]
struct NodeNames(Vec<String>);

fn parse_node_names(text: &str) -> Result<NodeNames, String> {
    let parsed: Result<Vec<String>, _> =
        text.split(',').map(|name| check_name(name.trim())).collect();
    let parsed = parsed.map_err(|err| err.to_string())?;
    if parsed[0].contains('*') {
        return Err(
            "the first name is the node's address and cannot contain a wildcard (*)".to_owned()
        );
    }
    Ok(NodeNames(parsed))
}

pub(super) fn execute(args: &PrepareArgs, global: &GlobalArgs) -> Result<(), CliError> {
    let nodes = args.join.as_ref().map_or(args.nodes.as_slice(), std::slice::from_ref);
    let mut addresses: Vec<&str> = nodes.iter().map(|node| node.0[0].as_str()).collect();
    addresses.sort_unstable();
    addresses.dedup();
    if addresses.len() < nodes.len() || nodes.len() > NODES_MAX {
        let message = format!("expected up to {NODES_MAX} nodes with distinct names");
        return Err(CliError::Usage(message));
    }

    if args.add {
        return add::execute(args, global);
    }
    if let Some(NodeNames(names)) = args.join.as_ref().filter(|join| join.0.len() < 2) {
        return Err(CliError::Usage(format!(
            "the certificate also needs the nodes' own names or IP addresses, as in --join \
             '{},*.nodes.example.com'",
            names[0]
        )));
    }

    let dir = &args.dir;
    if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        fs::create_dir_all(parent).map_err(path_error(parent.display()))?;
    }
    // The directory's mode keeps its files private, whatever their own modes are.
    fs::DirBuilder::new().mode(0o700).create(dir).map_err(path_error(dir.display()))?;
    let write = |path: PathBuf, text: &str, mode| {
        cert::create(&path, text, mode).map_err(path_error(path.display()))
    };

    // The directory is often created inside a repository, and none of its files may be committed.
    write(dir.join(".gitignore"), "*\n", 0o644)?;

    let now_s = Clock::system().wall_ms() / 1_000;
    let authority = Authority::generate(AUTHORITY_DAYS, now_s).map_err(local)?;
    cert::write(dir, "ca", &authority)?;
    let secret = new_cluster_secret();
    let password = generate_password();
    let founder = Founder::new(ADMINISTRATOR, &password).to_string();

    for (index, NodeNames(names)) in nodes.iter().enumerate() {
        let settings = node_config(index + 1, &names[0], args, (&secret, &founder));
        write_node_dir(dir, names, &settings)?;
    }

    write(dir.join("login"), &format!("{ADMINISTRATOR}:{password}\n"), 0o600)?;
    let absolute_dir = fs::canonicalize(dir).map_err(path_error(dir.display()))?;
    write(dir.join("env"), &env_script(nodes, &absolute_dir, args.join.is_none()), 0o600)?;

    let value = json!({ "dir": absolute_dir, "nodes": nodes.iter().map(|node| &node.0[0]).collect::<Vec<_>>() });
    Output { json: global.json }.result(&value, || next_steps(args))
}

/// Creates a node's directory in `dir`, with its `settings` and a certificate for `names`.
fn write_node_dir(dir: &Path, names: &[String], settings: &str) -> Result<(), CliError> {
    let now_s = Clock::system().wall_ms() / 1_000;
    let issued = cert::issue(dir, Subject::Node(names), NODE_DAYS, now_s)?;
    let ca_file = dir.join("ca.crt");
    let ca = fs::read_to_string(&ca_file).map_err(path_error(ca_file.display()))?;

    // `[::]` accepts IPv4 too, but cannot be the default, because IPv6 may be disabled.
    let mut settings = settings.to_owned();
    if names.iter().any(|name| name.parse::<Ipv6Addr>().is_ok()) {
        settings = settings.replace("listen = \"0.0.0.0:", "listen = \"[::]:");
    }

    let node = dir.join(&names[0]);
    fs::create_dir(&node).map_err(path_error(node.display()))?;
    for (name, text) in [("node.toml", settings.as_str()), ("ca.crt", ca.as_str())] {
        // Group-readable, because the node reads these files through its user's group.
        let path = node.join(name);
        cert::create(&path, text, 0o640).map_err(path_error(path.display()))?;
    }
    cert::write_node(&node, &issued).map(drop)
}

/// Returns the first line of the configuration of `subject`, such as "Node 1".
fn config_heading(subject: &str, name: &str) -> String {
    format!(
        "# {subject} of a secured cluster: {name}. `roost manual CONFIGURATION` explains every key."
    )
}

/// Renders a node's configuration file, given the cluster secret and the initial administrator.
fn node_config(
    id: usize,
    name: &str,
    args: &PrepareArgs,
    (secret, founder): (&str, &str),
) -> String {
    // A JSON string is also a valid TOML string.
    let quoted = |text: &str| Value::from(text).to_string();
    let path = |file: &str| quoted(&args.config_dir.join(file).display().to_string());
    let data_dir = quoted(&args.data_dir.display().to_string());
    let certificate = path("node.crt");
    let key = path("node.key");
    let ca = path("ca.crt");
    let secret = quoted(secret);
    let founder = quoted(founder);

    let interfaces = INTERFACES.iter().filter(|about| about.has_tls).map(|about| {
        let ProtocolInfo { name, port, .. } = about;

        // Only ZooKeeper's listener is enabled. The others are commented out.
        let (comment_prefix, other_keys) = if *port == ZK_PORT {
            ("", "publish_addresses = false\nsession_timeout_ms_min = 4000\n")
        } else {
            ("# ", "")
        };
        format!(
            "[{name}]\n{comment_prefix}listen = \"0.0.0.0:{port}\"\n\
             tls = \"required\"\n{other_keys}\n"
        )
    });
    let interfaces: String = interfaces.collect();

    let (heading, id_line, membership) = if args.join.is_some() {
        let join = quoted(&format!("{}:{PEER_PORT}", url_host(name)));
        (
            config_heading("All nodes", name),
            String::new(),
            format!("[membership]\njoin = [{join}]\n\n"),
        )
    } else {
        (config_heading(&format!("Node {id}"), name), format!("id = {id}\n"), String::new())
    };

    format!(
        r#"{heading}

[node]
{id_line}data_dir = {data_dir}

[http]
listen = "0.0.0.0:{HTTP_PORT}"
tls = "required"

[peer]
listen = "0.0.0.0:{PEER_PORT}"
tls = "required"

{interfaces}[tls]
certificate = {certificate}
key = {key}
ca = {ca}

[cluster]
# The same on all nodes.
secret = {secret}

{membership}[discovery]
# Keeps DNS, Eureka, Nacos and xDS lookups working without a quorum.
serve_stale = true

[access]
# Creates the cluster, and administers it from then on.
administrator = {founder}
"#
    )
}

/// Renders a shell script with the environment variables that point `roost` and the SDKs at the
/// cluster.
fn env_script(nodes: &[NodeNames], dir: &Path, has_fixed_ids: bool) -> String {
    let join_nodes = |render: &dyn Fn(usize, &str) -> String, separator: &str| {
        let all =
            nodes.iter().enumerate().map(|(index, node)| render(index + 1, &url_host(&node.0[0])));
        all.collect::<Vec<_>>().join(separator)
    };
    let quoted = |file: &str| {
        let path = dir.join(file).display().to_string();
        format!("'{}'", path.replace('\'', r"'\''"))
    };

    let mut script = format!(
        "# For the shell: . ./env\nexport ROOST_ENDPOINTS={}\nexport ROOST_CA={}\nexport ROOST_AUTH_FILE={}\n",
        join_nodes(&|_, host| format!("https://{host}:{HTTP_PORT}"), ","),
        quoted("ca.crt"),
        quoted("login"),
    );
    if has_fixed_ids {
        let members = join_nodes(
            &|id, host| format!("{id}={host}:{PEER_PORT},{host}:{HTTP_PORT},{host}:{ZK_PORT}"),
            " ",
        );
        script += &format!("export ROOST_MEMBERS='{members}'\n");
    }
    script
}

/// Formats a host for use in a URL, with brackets around an IPv6 address.
fn url_host(name: &str) -> String {
    if name.contains(':') { format!("[{name}]") } else { name.to_owned() }
}

fn next_steps(args: &PrepareArgs) -> String {
    let dir = args.dir.display();
    let config_dir = args.config_dir.display();
    if let Some(NodeNames(names)) = &args.join {
        return format!(
            "{dir} contains the files of all nodes, and the administrator's credentials. \
             Keep it secret.\n\n\
             Copy {dir}/{}/* to {config_dir}/ on every machine. Unless the certificate has a \
             machine's\nIP address, set ROOST_ADVERTISE to its name in the node's environment.\n\n\
             Start the nodes, and create the cluster:\n  . {dir}/env\n  \
             roost init --strict --wait --nodes 3 --record {dir}/record\n",
            names[0]
        );
    }

    let copies = args.nodes.iter().map(|node| {
        let name = &node.0[0];
        format!("  scp {dir}/{name}/* root@{}:{config_dir}/\n", url_host(name))
    });
    format!(
        "{dir} contains a directory for each node, and the administrator's credentials. \
         Keep it secret.\n\n\
         Copy each directory to its machine:\n{}\n\
         Start the nodes, and create the cluster:\n  . {dir}/env\n  roost init --strict\n",
        copies.collect::<String>()
    )
}
