//! Tries out a link before either site stores it, so that a failure changes nothing.
//!
//! A trial is an acceptance without addresses, and with the extra field `trial`. Version 0.6.0
//! ignores that field. It verifies the invitation and then rejects the request for its lack of
//! addresses, so a trial has no effect there either.

use std::fmt;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use roost_core::api::{AcceptInvitation, SiteAddress};
use roost_core::sites;
use roost_core::tree::Tree;

use crate::http::{HttpServer, ServiceError};

/// Sends requests to other sites. The server supplies it, because this crate has no HTTP client.
pub trait SiteDialer: Send + Sync {
    /// Posts `body` to the acceptance route of `site`.
    fn send_trial<'a>(
        &'a self,
        site: &'a SiteAddress,
        body: &'a Value,
    ) -> BoxFuture<'a, Result<(), DialError>>;

    /// Returns the URLs of `site` at which its cluster responds to a new connection. Fails if there
    /// are none.
    fn probe<'a>(&'a self, site: &'a SiteAddress) -> BoxFuture<'a, Result<Vec<String>, DialError>>;
}

/// Why a request to another site failed.
#[derive(Debug)]
pub enum DialError {
    /// The site rejected the request with this message.
    Refused(String),
    /// None of the site's nodes could handle the request.
    Unavailable(String),
}

impl fmt::Display for DialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (DialError::Refused(reason) | DialError::Unavailable(reason)) = self;
        f.write_str(reason)
    }
}

impl std::error::Error for DialError {}

/// The field `trial` of an acceptance.
#[derive(Serialize, Deserialize)]
pub(super) struct LinkTrial {
    /// The name of the inviting site, according to the invitation.
    host: String,
    /// The addresses of the invited site.
    pub(super) urls: Vec<String>,
    /// Whether the invited site would give up an existing link.
    replaces_link: bool,
}

/// Asks the inviting site `host` whether it would accept `acceptance`.
pub(super) async fn ask_host(
    server: &HttpServer,
    host: &SiteAddress,
    acceptance: &AcceptInvitation,
    replaces_link: bool,
) -> Result<(), ServiceError> {
    let Some(dialer) = &server.0.extras.site_dialer else { return Ok(()) };

    let mut guest = acceptance.site.clone();
    let urls = std::mem::take(&mut guest.urls);
    let accepted_by_old_version = format!("the site {} has no addresses", guest.name);
    let secret = acceptance.secret.clone();
    let mut body = json!(AcceptInvitation { secret, site: guest, ..AcceptInvitation::default() });
    body["trial"] = json!(LinkTrial { host: host.name.clone(), urls, replaces_link });

    let site = &host.name;
    let message = match dialer.send_trial(host, &body).await {
        Ok(()) => return Ok(()),
        Err(DialError::Refused(reason)) if reason == accepted_by_old_version => return Ok(()),
        Err(DialError::Refused(reason)) => {
            format!("{site} refused the link, so nothing was changed: {reason}")
        }
        // A first link puts nothing at risk, so it may wait for the other site to come up.
        Err(DialError::Unavailable(_)) if !replaces_link => return Ok(()),
        Err(DialError::Unavailable(reason)) => {
            format!("cannot reach {site} with this invitation, so nothing was changed: {reason}")
        }
    };
    Err(ServiceError::bad_arguments(message))
}

impl LinkTrial {
    /// Runs the inviting site's part of the trial. The invitation must have been verified, because
    /// this connects to the addresses of `guest`.
    pub(super) async fn run(
        &self,
        server: &HttpServer,
        tree: &Tree,
        guest: &SiteAddress,
    ) -> Result<(), ServiceError> {
        if sites::own_name(tree) != Some(&self.host) {
            let message = "it was renamed after it issued the invitation: create a new one";
            return Err(ServiceError::bad_arguments(message));
        }

        let replaces_link = self.replaces_link || sites::link(tree, &guest.name).is_some();
        if replaces_link
            && let Some(dialer) = &server.0.extras.site_dialer
            && let Err(reason) = dialer.probe(guest).await
        {
            return Err(ServiceError::bad_arguments(format!(
                "it cannot reach {}: {reason}. Check the firewall, or pass other addresses with --via",
                guest.name
            )));
        }
        Ok(())
    }
}
