//! `roost run`, `roost render` and `roost lock`: registration, discovery and locks for applications
//! that do not know about roost.
//!
//! `run` keeps a command registered while it runs and, if there is a health check, while that check
//! passes. `render` writes a file from a template and runs a command when a service's instances or
//! keys change. `lock` runs a command while it holds a lock. All three are built on the
//! [`sdk`](roost_client::sdk).
//!
//! Rules:
//!
//! - A registry outage affects neither the command of `run` nor a file that has been written.
//! - No file is written from a service or a key prefix that the client may not read.
//! - Files are replaced atomically, and the latest state is always written, however fast changes
//!   arrive.
//! - `run` drains its command before it signals it, and a drain waits until `render` has written
//!   its file and run its command.
//! - Registrations are untrusted input. A template only sees hosts that are valid names or
//!   addresses.
//!
//! Restarting and supervising the command is left to whatever starts `roost`.

pub(super) mod args;
pub(super) mod check;
mod keys;
mod lines;
pub(super) mod lock;
mod placement;
pub(super) mod render;
mod rendered;
pub(super) mod run;
mod shell;
mod signals;
mod template;
mod urgent_pace;
mod witness;

use roost_client::client::Error;
use roost_client::sdk::Registry;

use super::args::GlobalArgs;
use super::service::NamespaceArgs;
use super::warn_secret_in_args;

/// Builds a registry client for the cluster and namespace given on the command line.
fn registry(namespace_args: &NamespaceArgs, global: &GlobalArgs) -> Result<Registry, Error> {
    let registry = Registry::new("registry", &global.endpoint)?.with_tls(global.tls.files());
    // The commands report outages themselves, as JSON if necessary.
    let registry = registry.with_warnings(|_| {});

    // Credentials in the environment need no handling here, because the registry reads them itself.
    let registry = match (global.credentials()?, &global.auth_file) {
        (Some(credentials), _) if global.auth.is_some() => {
            warn_secret_in_args("ROOST_AUTH or --auth-file");
            registry.with_login(credentials)
        }
        (_, Some(file)) => registry.with_login_file(file)?,
        _ => registry,
    };

    Ok(match &*namespace_args.namespace {
        "" => registry,
        namespace => registry.in_namespace(namespace),
    })
}
