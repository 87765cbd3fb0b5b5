//! Finds the node that runs on this machine, and its local credentials.
//!
//! A user who can read the node's data directory already has the whole state, and so needs no other
//! credentials to read from the running cluster. This is meant for `roost doctor` and for backups
//! from cron. The node's configuration gives the location of the data directory.

use std::path::PathBuf;

use roost_client::client::{Error, Refusal};
use roost_cluster::file_access::{self, BACKUP_CREDENTIAL, CREDENTIAL};
use roost_net::tls::TlsFiles;
use roost_protocols::config::Config;

use super::output::CliError;
use roost::server::{is_running, local_endpoint};

/// The environment variable that names the data directory of a local node.
const DATA_DIR: &str = "ROOST_DATA_DIR";
/// Where to look for a local node's configuration: `roost dev` in the current directory, then the
/// packaged installation.
const CONFIGS: [&str; 2] = ["data/dev/1/node.toml", "/etc/roost/node.toml"];
/// The packaged installation's data directory, used as a last resort.
const DATA_DIR_DEFAULT: &str = "/var/lib/roost";

/// Returns the configuration of the first local node that is running, or that this user cannot tell
/// is stopped.
fn config() -> Option<Config> {
    let mut all = CONFIGS.iter().filter_map(|file| Config::load(file.as_ref()).ok());
    all.find(|config| is_running(&config.node.data_dir) != Some(false))
}

/// Returns the local node's read and backup credentials, if this user can read its data directory.
/// Earlier versions only write the read credential, which then also permits backups.
pub(super) fn credentials() -> Vec<String> {
    let from_env = std::env::var_os(DATA_DIR).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let dir = from_env.or_else(|| Some(config()?.node.data_dir));
    let dir = dir.unwrap_or_else(|| DATA_DIR_DEFAULT.into());
    let files = [CREDENTIAL, BACKUP_CREDENTIAL].map(|name| dir.join(name));
    files.iter().filter_map(|file| file_access::read(file).ok()).collect()
}

/// Returns the local node's address and TLS files, if this user can read its configuration.
pub(super) fn node() -> Option<(String, TlsFiles)> {
    local_endpoint(config()?)
}

/// Extends an anonymous client's authentication error with a hint on how to use the local node's
/// credentials.
pub(super) fn explain(failure: CliError) -> CliError {
    match failure {
        CliError::Client(Error::Refused(refusal))
            if ["auth_failed", "no_auth"].contains(&refusal.code.as_str()) =>
        {
            let message = format!(
                "{}. On a node's machine, root and the node's user need no credentials: if \
                     the data directory is not {}, set {DATA_DIR} to the node's `node.data_dir`",
                refusal.message, DATA_DIR_DEFAULT
            );
            CliError::Client(Error::Refused(Refusal { message, ..refusal }))
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authentication_errors_mention_the_data_dir_variable() {
        let refused = |code: &str| {
            let code = code.to_owned();
            let message = "log in".to_owned();
            explain(CliError::Client(Error::Refused(Refusal {
                code,
                message,
                ..Refusal::default()
            })))
        };
        assert!(refused("auth_failed").to_string().contains(DATA_DIR));
        assert!(!refused("no_node").to_string().contains(DATA_DIR));
    }
}
