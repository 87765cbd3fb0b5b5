//! The parts of `roost run` that depend on the instance's host, which can change with `--port`.

use std::net::IpAddr;
use std::sync::Arc;

use roost_client::client::encode_element;
use roost_client::sdk::{Registration, ServiceProvider, SessionStore};

use super::super::output::{CliError, local};
use super::super::own_host::OwnHost;
use super::args::RunArgs;
use super::check::{Check, RestartDetector};

/// An instance at one address.
pub(super) struct Placement {
    pub(super) service: ServiceProvider,
    pub(super) check: Option<Check>,
    pub(super) restarts: Arc<RestartDetector>,
    pub(super) sessions: SessionStore,
}

impl Placement {
    /// Fails if the arguments are invalid, even while the host is not known yet.
    pub(super) fn new(args: &RunArgs, own_ip: Option<IpAddr>) -> Result<Placement, CliError> {
        let service = ServiceProvider::new(&args.service, args.instance.registration(own_ip));
        let Registration { host, port, .. } = &service.registration;
        let host = if host.is_empty() { "localhost" } else { host };

        let check = args.check.as_ref().map(|check| check.resolve(host, *port));
        Ok(Placement {
            check: check.transpose().map_err(CliError::Usage)?,
            restarts: Arc::new(RestartDetector::new(host, *port)),
            sessions: open_session_store(args, &service)?,
            service,
        })
    }

    /// Waits until the instance has another host. With `--addr`, it never has.
    pub(super) async fn next(&self, args: &RunArgs, own_host: &OwnHost) -> Placement {
        if args.instance.addr.is_some() {
            return std::future::pending().await;
        }

        let own_ip = own_host.replacement(self.service.registration.host.parse().ok()).await;
        let service = ServiceProvider::new(&args.service, args.instance.registration(Some(own_ip)));
        let Registration { host, port, .. } = &service.registration;

        // The command is running, so nothing may fail any more. `new` has validated the check.
        let check = args.check.as_ref().and_then(|check| check.resolve(host, *port).ok());
        let sessions = open_session_store(args, &service).ok().filter(|_| args.state_dir.is_some());
        Placement {
            check,
            restarts: Arc::new(RestartDetector::new(host, *port)),
            sessions: sessions.unwrap_or_else(|| self.sessions.clone()),
            service,
        }
    }

    pub(super) fn has_host(&self) -> bool {
        !self.service.registration.host.is_empty()
    }
}

/// Opens the store that persists the session. Each registration gets its own subdirectory, because
/// several may share `--state-dir`.
fn open_session_store(args: &RunArgs, service: &ServiceProvider) -> Result<SessionStore, CliError> {
    let Some(dir) = &args.state_dir else { return Ok(SessionStore::default()) };
    let name = match &*args.of.namespace {
        "" => format!("{}~{}", service.name, service.id()),
        namespace => format!("{namespace}~{}~{}", service.name, service.id()),
    };

    let dir = dir.join(encode_element(&name));
    SessionStore::open(&dir).map_err(|err| {
        local(format!(
            "cannot store the session in {}: {err}; choose another --state-dir",
            dir.display()
        ))
    })
}
