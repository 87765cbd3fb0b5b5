//! Calls that link and evacuate sites, and the calls that one site sends to another.

use std::time::Duration;

use hyper::Method;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use roost_core::limits::EXPORT_RESPONSE_BYTES_MAX;
use roost_net::probe::full_body;

use super::attempt::{ResponseHead, classify_error_response};
use super::call::{Call, RetryPolicy, encode_element};
use super::error::Error;
use super::model::{
    AcceptInvitation, EvacuateSite, ExportPage, InviteSite, LinkSite, SiteChanged, SiteInvited,
    Sites,
};
use super::request::Client;
use super::transport::next_chunk;

/// How long another site may stay silent during a request. An export request waits for up to a
/// second, and there must be time to try another node before the site counts as unreachable.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);

impl Client {
    /// Returns the name of this site, its links and its evacuations.
    pub async fn sites(&self) -> Result<Sites, Error> {
        self.send(&self.read("/v1/sites")).await
    }

    /// Creates an invitation for another site, which replaces any earlier one for that site.
    pub async fn invite_site(&self, request: &InviteSite) -> Result<SiteInvited, Error> {
        let call = Call::new(Method::POST, "/v1/sites/invitations", RetryPolicy::Never);
        self.send(&call.json(request)).await
    }

    /// Links this site with the one that issued an invitation. The link is `connecting` until the
    /// other site has responded.
    pub async fn link_site(&self, request: &LinkSite) -> Result<SiteChanged, Error> {
        self.send(&Call::write(Method::POST, "/v1/sites/links").json(request)).await
    }

    /// Removes the link to `site`, and with it the instances that were imported from there.
    pub async fn unlink_site(&self, site: &str, reason: &str) -> Result<SiteChanged, Error> {
        let call = Call::write(Method::DELETE, format!("/v1/sites/links/{}", encode_element(site)));
        self.send(&call.param("reason", Some(reason))).await
    }

    /// Starts to move traffic away from `site`. [`Client::sites`] reports the progress.
    pub async fn evacuate_site(&self, site: &str, reason: &str) -> Result<SiteChanged, Error> {
        let request = EvacuateSite { reason: reason.to_owned() };
        self.send(&Call::write(Method::PUT, evacuation_url(site)).json(&request)).await
    }

    /// Ends the evacuation of `site`. Fails with `no_node` if it is not evacuated.
    pub async fn resume_site(&self, site: &str, reason: &str) -> Result<SiteChanged, Error> {
        let call = Call::write(Method::DELETE, evacuation_url(site));
        self.send(&call.param("reason", Some(reason))).await
    }

    /// Completes a link at the inviting site. Only a node calls this.
    #[doc(hidden)]
    pub async fn accept_invitation(
        &self,
        request: &AcceptInvitation,
    ) -> Result<SiteChanged, Error> {
        let call = Call::new(Method::POST, "/v1/sites/acceptances", RetryPolicy::Never);
        self.call_site(&call.json(request)).await
    }

    /// Asks the inviting site whether it would accept a link. Only a node calls this.
    #[doc(hidden)]
    pub async fn try_invitation(&self, body: &serde_json::Value) -> Result<SiteChanged, Error> {
        let call = Call::new(Method::POST, "/v1/sites/acceptances", RetryPolicy::Never);
        self.call_site(&call.json(body)).await
    }

    /// Sends an export request with the query `parameters`. Only a node calls this.
    #[doc(hidden)]
    pub async fn export(&self, parameters: &[(&str, String)]) -> Result<ExportPage, Error> {
        let mut call = Call::read("/v1/export");
        for (name, value) in parameters {
            call = call.param(name, Some(value));
        }

        self.call_site(&call).await
    }

    /// Sends `call` once. After a failure, the next call goes to another node.
    async fn call_site<T: DeserializeOwned>(&self, call: &Call) -> Result<T, Error> {
        let target = self.target();
        let result = self.call_node(target.index, call).await;
        if result.is_err() {
            self.fail_over(target, false);
        }

        result
    }

    /// Sends `call` to the endpoint at `index`. The timeout applies to each pause rather than to
    /// the whole call, so a cut link is noticed quickly while a slow one still works.
    async fn call_node<T: DeserializeOwned>(&self, index: usize, call: &Call) -> Result<T, Error> {
        let endpoint = self.address_at(index);
        let silent = |_| Error::Timeout(format!("{endpoint} is not responding"));
        let failed = |reason: &str| Error::Unreachable(format!("{endpoint}: {reason}"));

        let request = self.build_request(index, call, Instant::now() + SILENCE_TIMEOUT);
        let sending = self.http.send(request, full_body(call.body.clone()));
        let response = timeout(SILENCE_TIMEOUT, sending).await.map_err(silent)?;
        let response = response.map_err(|error| failed(error.message()))?;
        let head = ResponseHead::new(&response);

        let mut body = response.into_body();
        let mut bytes = Vec::new();
        loop {
            let chunk = timeout(SILENCE_TIMEOUT, next_chunk(&mut body)).await.map_err(silent)?;
            let Some(chunk) = chunk.map_err(|reason| failed(&reason))? else { break };
            bytes.extend_from_slice(&chunk);
            if bytes.len() > EXPORT_RESPONSE_BYTES_MAX {
                return Err(Error::BadAnswer(format!("the response of {endpoint} is too large")));
            }
        }

        if !head.status.is_success() {
            return Err(classify_error_response(endpoint, call.retry_policy, head, &bytes).error);
        }
        serde_json::from_slice(&bytes).map_err(|err| {
            Error::BadAnswer(format!("cannot parse the response of {endpoint}: {err}"))
        })
    }
}

fn evacuation_url(site: &str) -> String {
    format!("/v1/sites/evacuations/{}", encode_element(site))
}
