//! The users that the clients log in as.

use hyper::header::{AUTHORIZATION, HeaderValue};

use roost_client::client::Credentials;
use roost_net::text::secret_file_name;

use crate::cli::bench::args::{DeployArgs, DeployProtocol};
use crate::cli::bench::connection::BenchHost;
use crate::cli::output::{CliError, local};

/// How the clients of one user reach the servers.
pub(super) struct BenchLogin {
    /// The servers, with the user's `Authorization` header.
    pub(super) hosts: Vec<BenchHost>,
    /// The credentials for ZooKeeper clients, in the form `NAME:PASSWORD`.
    pub(super) digest: Option<String>,
}

/// Returns the users in the file that `--logins` names, or else only `default`.
pub(super) fn load(args: &DeployArgs, default: BenchLogin) -> Result<Vec<BenchLogin>, CliError> {
    let Some(path) = &args.logins else { return Ok(vec![default]) };
    if args.protocol == DeployProtocol::Etcd {
        return Err(CliError::Usage("--logins does not work with --protocol etcd".to_owned()));
    }

    let file = secret_file_name(path, "the file of logins");
    let text =
        std::fs::read_to_string(path).map_err(|err| local(format!("cannot read {file}: {err}")))?;
    let logins: Option<Vec<_>> = text.lines().map(|line| parse(line, &default.hosts)).collect();
    logins
        .filter(|logins| !logins.is_empty())
        .ok_or_else(|| local(format!("{file}: expected NAME:PASSWORD on each line")))
}

fn parse(line: &str, hosts: &[BenchHost]) -> Option<BenchLogin> {
    let (name, password) = line.split_once(':')?;
    let credentials =
        Credentials::Password { name: name.to_owned(), password: password.to_owned() };
    let authorization = HeaderValue::from_str(&credentials.authorization()).ok()?;

    let mut hosts = hosts.to_vec();
    for host in &mut hosts {
        host.headers.insert(AUTHORIZATION, authorization.clone());
    }
    Some(BenchLogin { hosts, digest: Some(line.to_owned()) })
}
