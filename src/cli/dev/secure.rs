//! `roost dev --secure`: TLS on all ports and mandatory authentication. All files are created in
//! the cluster's directory.

use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use roost_client::client::{Client, Credentials, TlsFiles};
use roost_cluster::node::{Founder, generate_password};
use roost_net::clock::Clock;
use roost_net::tls::{Authority, Subject};

use crate::cli::cert;
use crate::cli::output::{CliError, local, path_error};

/// The name of the administrator.
const ADMINISTRATOR: &str = "admin";
/// The validity period of the certificates. Once they expire, a new directory is needed.
const DAYS: u32 = 3_650;
/// The names in the nodes' certificate.
const NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The CA certificate and credentials for a secure cluster.
#[derive(Clone, Debug)]
pub(super) struct DevLogin {
    pub(super) ca: PathBuf,
    pub(super) auth: String,
}

impl DevLogin {
    /// Configures `client` to trust the cluster's CA and to authenticate.
    pub(super) fn configure(&self, client: Client) -> Result<Client, CliError> {
        let client = client.with_tls(TlsFiles { ca: Some(self.ca.clone()), ..TlsFiles::default() });
        let credentials: Credentials = self.auth.parse().map_err(local)?;
        Ok(client.with_login(credentials))
    }

    /// Returns the nodes' `[access]` section, which creates the administrator and requires
    /// authentication.
    pub(super) fn access_section(&self) -> Value {
        let (name, password) = self.auth.split_once(':').unwrap_or_default();
        json!({ "administrator": Founder::new(name, password).to_string() })
    }
}

/// Returns the nodes' `[tls]` section for the cluster in `dir`.
pub(super) fn tls_section(dir: &Path) -> Value {
    let path = |name| dir.join("certs").join(name);
    json!({ "certificate": path("localhost.crt"), "key": path("localhost.key"), "ca": path("ca.crt") })
}

/// Creates the certificates and the administrator's password, or reuses those from an earlier run.
pub(super) fn prepare(dir: &Path, host: Option<IpAddr>) -> Result<DevLogin, CliError> {
    let certs = dir.join("certs");
    let now_s = Clock::system().wall_ms() / 1_000;
    if !certs.join("ca.crt").exists() {
        let authority = Authority::generate(DAYS, now_s).map_err(local)?;
        cert::write(&certs, "ca", &authority)?;
    }

    if !certs.join("localhost.crt").exists() {
        let mut names = NAMES.map(str::to_owned).to_vec();
        names.extend(host.map(|host| host.to_string()).filter(|host| !NAMES.contains(&&**host)));
        let issued = cert::issue(&certs, Subject::Node(&names), DAYS, now_s)?;
        cert::write(&certs, &names[0], &issued)?;
    }

    let file = dir.join("auth");
    let auth = match fs::read_to_string(&file) {
        Ok(auth) => auth.trim().to_owned(),
        Err(err) if err.kind() == ErrorKind::NotFound => {
            let auth = format!("{ADMINISTRATOR}:{}", generate_password());
            cert::create(&file, &format!("{auth}\n"), 0o600).map_err(path_error(file.display()))?;
            auth
        }
        Err(err) => return Err(path_error(file.display())(err)),
    };
    Ok(DevLogin { ca: certs.join("ca.crt"), auth })
}
