//! Opens connections to other sites.

use std::path::PathBuf;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use serde_json::Value;
use tempfile::NamedTempFile;
use tokio::time::timeout;

use roost_client::client::{Client, Error, TlsFiles};
use roost_cluster::file_access;
use roost_core::api::SiteAddress;
use roost_net::tls::CA_ADVICE;
use roost_protocols::http::{DialError, SiteDialer};

/// How long a node has to respond to a probe. During a trial, the other site waits 3 s for the
/// result.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

const NO_ADDRESSES: &str = "the site has no addresses";

/// Creates clients for other sites.
#[derive(Clone)]
pub(in crate::server) struct Dialer {
    /// Where to store certificate authorities, because a client reads them from a file.
    pub(in crate::server) data_dir: PathBuf,
}

impl Dialer {
    /// Returns the client that imports from `site`. Fails with a message for operators.
    pub(super) fn link_client(&self, site: &SiteAddress) -> Result<Client, String> {
        let files = store_ca(site, self.data_dir.join(format!("site-{}.ca.crt", site.name)))?;
        new_client(site.urls.clone(), files)
    }

    /// Returns one client per URL of `site`, and the file that they need. The certificate authority
    /// is not proven yet, so it must not replace that of the link.
    fn trial_clients(&self, site: &SiteAddress) -> Result<(Vec<Client>, NamedTempFile), String> {
        let file = NamedTempFile::with_prefix_in("site-trial-", &self.data_dir)
            .map_err(|err| format!("cannot write to {}: {err}", self.data_dir.display()))?;
        let files = store_ca(site, file.path().to_owned())?;

        let clients = site.urls.iter().map(|url| new_client(vec![url.clone()], files.clone()));
        Ok((clients.collect::<Result<_, _>>()?, file))
    }
}

impl SiteDialer for Dialer {
    fn send_trial<'a>(
        &'a self,
        site: &'a SiteAddress,
        body: &'a Value,
    ) -> BoxFuture<'a, Result<(), DialError>> {
        Box::pin(async move {
            let (clients, _ca_file) = self.trial_clients(site).map_err(DialError::Unavailable)?;
            let mut requests = FuturesUnordered::new();
            for client in &clients {
                requests.push(client.try_invitation(body));
            }

            // Any node can decide, so do not wait for those that are down.
            let mut failure = DialError::Unavailable(NO_ADDRESSES.to_owned());
            while let Some(result) = requests.next().await {
                let Err(error) = result else { return Ok(()) };
                if is_refusal(&error) {
                    return Err(DialError::Refused(error.message().to_owned()));
                }
                failure = DialError::Unavailable(describe_failure(&error));
            }
            Err(failure)
        })
    }

    fn probe<'a>(&'a self, site: &'a SiteAddress) -> BoxFuture<'a, Result<Vec<String>, DialError>> {
        Box::pin(async move {
            let (clients, _ca_file) = self.trial_clients(site).map_err(DialError::Unavailable)?;
            let parameters = [("probe", site.cluster_id.clone())];
            let mut requests = Vec::new();
            for client in &clients {
                requests.push(timeout(PROBE_TIMEOUT, client.export(&parameters)));
            }

            let mut responding = Vec::new();
            let mut failure = DialError::Unavailable(NO_ADDRESSES.to_owned());
            for (result, url) in join_all(requests).await.into_iter().zip(&site.urls) {
                match result {
                    Ok(Ok(_)) => responding.push(url.clone()),
                    Ok(Err(error)) if is_refusal(&error) => {
                        failure = DialError::Refused(describe_failure(&error));
                    }
                    Ok(Err(error)) => failure = DialError::Unavailable(describe_failure(&error)),
                    Err(_) => failure = DialError::Unavailable(format!("{url} is not responding")),
                }
            }
            if responding.is_empty() { Err(failure) } else { Ok(responding) }
        })
    }
}

/// Returns whether the other site has rejected a request for a reason that only an operator can
/// fix.
pub(super) fn is_refusal(error: &Error) -> bool {
    error.status().is_some_and(|status| status < 500 && status != 429)
}

/// Describes a failed request for operators. A link gets its certificate authority from the other
/// site, so the advice for the command line does not apply.
pub(super) fn describe_failure(error: &Error) -> String {
    error.message().replace(CA_ADVICE, "check `tls.ca` in that site, then invite and link again")
}

/// Writes the certificate authority of `site` to `path`, if it has one.
fn store_ca(site: &SiteAddress, path: PathBuf) -> Result<TlsFiles, String> {
    let mut files = TlsFiles::default();
    if let Some(ca) = &site.ca {
        roost_cluster::blocking::in_place(|| file_access::write(&path, ca))
            .map_err(|err| format!("cannot write {}: {err}", path.display()))?;
        files.ca = Some(path);
    }
    Ok(files)
}

fn new_client(urls: Vec<String>, files: TlsFiles) -> Result<Client, String> {
    Ok(Client::new(urls).map_err(|err| err.message().to_owned())?.with_tls(files))
}
