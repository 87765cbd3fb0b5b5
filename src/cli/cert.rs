//! `roost cert`: creates a certificate authority (CA) and issues node and client certificates.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use clap::Subcommand;
use serde_json::json;

use roost_net::clock::Clock;
use roost_net::tls::{Authority, Issued, Subject, TlsFiles, check_name, names_in};

use super::args::GlobalArgs;
use super::output::{CliError, Output, local, path_error};

/// The file stem of the CA's certificate and key.
const AUTHORITY: &str = "ca";

/// The name of a node's certificate in the directory that `roost prepare` created for it.
const CERTIFICATE: &str = "node.crt";

/// TLS options for connecting to https endpoints.
#[derive(Clone, Debug, clap::Args)]
pub struct TlsArgs {
    /// CA certificate for verifying https endpoints. Defaults to the system's trust store.
    #[arg(long, global = true, env = TlsFiles::CA, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Client certificate, for nodes that require one.
    #[arg(long, global = true, env = TlsFiles::CERTIFICATE, value_name = "FILE")]
    // If the PEM text is given by mistake, neither the help nor a usage error may print it.
    #[arg(hide_env_values = true, allow_hyphen_values = true)]
    cert: Option<PathBuf>,
    /// Private key for the client certificate, if it is in a separate file.
    #[arg(long, global = true, env = TlsFiles::KEY, value_name = "FILE")]
    #[arg(hide_env_values = true, allow_hyphen_values = true)]
    key: Option<PathBuf>,
}

impl TlsArgs {
    /// Returns the configured files. An empty path counts as not set.
    pub(super) fn files(&self) -> TlsFiles {
        let non_empty =
            |path: &Option<PathBuf>| path.clone().filter(|path| !path.as_os_str().is_empty());
        TlsFiles {
            ca: non_empty(&self.ca),
            certificate: non_empty(&self.cert),
            key: non_empty(&self.key),
        }
    }
}

#[derive(Debug, Subcommand)]
pub enum CertCommand {
    /// Create a certificate authority (CA): ca.crt and its private key ca.key.
    ///
    /// All nodes and clients need ca.crt. Only `roost cert` needs ca.key, so keep it secret and off
    /// the nodes.
    Ca {
        #[command(flatten)]
        place: CertDir,
        /// Validity period, in days.
        #[arg(long, default_value_t = 3_650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
    /// Issue a node certificate: NAME.crt and its private key NAME.key.
    ///
    /// Requires the files from `roost cert ca` in the same directory. If `roost prepare` created a
    /// directory NAME there, this renews the certificate in that directory.
    Node {
        /// All host names and IP addresses that clients and other nodes use to reach the node. The
        /// files are named after the first one. When renewing, give only the first name to keep all
        /// existing names.
        #[arg(required = true, value_name = "NAME", value_parser = check_name)]
        names: Vec<String>,
        #[command(flatten)]
        place: CertDir,
        /// Validity period, in days.
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
    /// Issue a client certificate: NAME.crt and its private key NAME.key.
    ///
    /// Requires the files from `roost cert ca` in the same directory.
    Client {
        /// Name of the client.
        #[arg(value_parser = parse_client_name)]
        name: String,
        #[command(flatten)]
        place: CertDir,
        /// Validity period, in days.
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
}

/// The directory that holds the CA and the certificates that it issues.
#[derive(Debug, clap::Args)]
pub struct CertDir {
    /// Directory for the certificates and keys. Created if missing.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

/// Validates a client name, which is also used as a file name.
fn parse_client_name(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_alphanumeric() || "-_.@".contains(c);
    let is_name = text.chars().all(is_allowed) && (1..=64).contains(&text.chars().count());
    if !is_name || text.starts_with('.') {
        return Err("expected up to 64 letters, digits and -_.@".to_owned());
    }
    Ok(text.to_owned())
}

pub(super) fn execute(command: CertCommand, global: &GlobalArgs) -> Result<(), CliError> {
    let now_s = Clock::system().wall_ms() / 1_000;
    let (dir, name, issued) = match &command {
        CertCommand::Ca { place, days } => {
            (&place.dir, AUTHORITY, Authority::generate(*days, now_s).map_err(local)?)
        }
        CertCommand::Node { names, place, days } => {
            let first = names[0].as_str();
            let prepared = place.dir.join(first);

            // Renewing with only the first name keeps all names of the old certificate.
            let existing_names =
                names_in(&prepared.join(CERTIFICATE)).ok().filter(|_| names.len() == 1);
            let names = existing_names.as_ref().unwrap_or(names);

            let issued = issue(&place.dir, Subject::Node(names), *days, now_s)?;

            // If the node has its own directory from `roost prepare`, replace the certificate in
            // there.
            if prepared.is_dir() {
                return report(write_node(&prepared, &issued)?, &issued, global);
            }
            (&place.dir, first, issued)
        }
        CertCommand::Client { name, place, days } => {
            let issued = issue(&place.dir, Subject::Client(name), *days, now_s)?;
            (&place.dir, name.as_str(), issued)
        }
    };

    report(write(dir, name, &issued)?, &issued, global)
}

fn report(
    (certificate, key): (PathBuf, PathBuf),
    issued: &Issued,
    global: &GlobalArgs,
) -> Result<(), CliError> {
    let expires = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(issued.expires_s));
    let value = json!({ "certificate": certificate, "key": key, "expires": expires });
    Output { json: global.json }.result(&value, || {
        let certificate = certificate.display();
        let key = key.display();
        format!("{certificate}  valid until {expires}\n{key}  secret\n")
    })
}

/// Issues a certificate for `subject` with the CA in `dir`.
pub(super) fn issue(
    dir: &Path,
    subject: Subject<'_>,
    days: u32,
    now_s: u64,
) -> Result<Issued, CliError> {
    let read = |extension: &str| {
        let path = dir.join(AUTHORITY).with_extension(extension);
        fs::read_to_string(&path).map_err(|err| match err.kind() {
            io::ErrorKind::NotFound => local(format!(
                "{} does not exist: create a CA with `roost cert ca --dir {}`",
                path.display(),
                dir.display()
            )),
            _ => path_error(path.display())(err),
        })
    };
    let ca_error = |reason| local(format!("{}: {reason}", dir.join("ca.crt").display()));

    let authority = Authority::from_pem(&read("crt")?, &read("key")?).map_err(ca_error)?;
    authority.issue_certificate(subject, days, now_s).map_err(ca_error)
}

/// Writes a node's certificate and key into its directory, replacing existing ones. They are
/// group-readable, because the node reads them through its user's group.
pub(super) fn write_node(dir: &Path, issued: &Issued) -> Result<(PathBuf, PathBuf), CliError> {
    let write = |name: &str, text: &str| {
        let path = dir.join(name);
        let new = dir.join(format!("{name}.new"));
        // An earlier attempt may have left this file behind.
        let _ = fs::remove_file(&new);
        let written = create(&new, text, 0o640).and_then(|()| fs::rename(&new, &path));
        written.map_err(path_error(path.display())).map(|()| path)
    };
    Ok((write(CERTIFICATE, &issued.certificate)?, write("node.key", &issued.key)?))
}

/// Writes a certificate and its key to new files and returns their paths. Writes neither if one of
/// them already exists.
pub(super) fn write(
    dir: &Path,
    name: &str,
    issued: &Issued,
) -> Result<(PathBuf, PathBuf), CliError> {
    fs::create_dir_all(dir).map_err(path_error(dir.display()))?;

    // Keep the `*` of a wildcard name out of the file name.
    let path = |extension: &str| dir.join(format!("{}.{extension}", name.replace('*', "_")));
    let certificate = path("crt");
    let key = path("key");

    create(&key, &issued.key, 0o600).map_err(path_error(key.display()))?;
    create(&certificate, &issued.certificate, 0o644).map_err(|err| {
        // The key that was just created is useless without its certificate.
        let _ = fs::remove_file(&key);
        path_error(certificate.display())(err)
    })?;
    Ok((certificate, key))
}

/// Durably writes a new file, and removes it again on failure.
pub(super) fn create(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).inspect_err(|_| {
        let _ = fs::remove_file(path);
    })
}
