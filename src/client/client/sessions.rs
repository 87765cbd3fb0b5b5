use hyper::Method;
use serde::Deserialize;
use serde_json::json;

use super::call::{Call, encode_path};
use super::error::Error;
use super::model::{
    ClosedSession, LocatedSession, LocatedSessions, OpenedSession, RenewedSession, SessionDetail,
    Sessions,
};
use super::request::Client;

/// The response to a session renewal, with the extra fields that the SDK uses.
#[derive(Debug, Deserialize)]
pub(crate) struct Renewal {
    #[serde(flatten)]
    pub(crate) renewed: RenewedSession,
    /// The number of ephemeral znodes that the session owns as of `zxid`. Older versions omit it.
    pub(crate) ephemerals: Option<u64>,
    /// How many of those are instances that are draining.
    #[serde(default)]
    pub(crate) draining: u64,
    #[serde(default)]
    pub(crate) zxid: u64,
}

/// Returns the URL path of the session that `token` belongs to. A token has the form
/// `<session id>.<secret>`.
fn token_path(token: &str) -> Result<String, Error> {
    match token.split_once('.') {
        Some((session, _)) => Ok(session_path(session)),
        None => Err(Error::Invalid(
            "invalid session token: expected the session id, a dot and the secret".to_owned(),
        )),
    }
}

fn session_path(session: &str) -> String {
    format!("/v1/sessions/{}", encode_path(session))
}

impl Client {
    /// Opens a session. The cluster clamps `timeout_ms` to its configured range, and the response
    /// contains the effective timeout.
    pub async fn open_session(&self, timeout_ms: u64) -> Result<OpenedSession, Error> {
        let call = Call::write(Method::POST, "/v1/sessions");
        self.send(&call.json(&json!({ "timeout_ms": timeout_ms }))).await
    }

    /// Renews the session of `token`. Fails with `session_expired`, but only once the session's
    /// ephemeral znodes have been deleted.
    pub async fn renew_session(&self, token: &str) -> Result<RenewedSession, Error> {
        self.with_session(token).send(&Call::write(Method::PUT, token_path(token)?)).await
    }

    /// Like [`Client::renew_session`], but also returns the number of ephemeral znodes that the
    /// session owns.
    pub(crate) async fn renew_and_count(&self, token: &str) -> Result<Renewal, Error> {
        self.with_session(token).send(&Call::write(Method::PUT, token_path(token)?)).await
    }

    /// Closes the session of `token`. Its ephemeral znodes are deleted before this returns. Fails
    /// with `session_expired` if the session no longer exists.
    pub async fn close_session(&self, token: &str) -> Result<ClosedSession, Error> {
        self.with_session(token).send(&Call::write(Method::DELETE, token_path(token)?)).await
    }

    /// Returns all sessions, following pagination.
    pub async fn sessions(&self) -> Result<Sessions, Error> {
        let LocatedSessions { sessions, next, zxid } = self.located_sessions().await?;
        let sessions = sessions.into_iter().map(|session| session.summary).collect();
        Ok(Sessions { sessions, next, zxid })
    }

    /// Like [`Client::sessions`], with the addresses of the clients.
    pub async fn located_sessions(&self) -> Result<LocatedSessions, Error> {
        let mut all: LocatedSessions = self.send(&self.read("/v1/sessions")).await?;
        while let Some(after) = all.next.take() {
            let call = self.read("/v1/sessions").param("after", Some(after));
            let page: LocatedSessions = self.send(&call).await?;
            all.sessions.extend(page.sessions);
            (all.next, all.zxid) = (page.next, page.zxid);
        }
        Ok(all)
    }

    /// Returns the session with the id `session` (`0x…`), including the paths of its ephemeral
    /// znodes. Fails with `session_expired` if it does not exist.
    pub async fn session(&self, session: &str) -> Result<SessionDetail, Error> {
        Ok(self.located_session(session).await?.detail)
    }

    /// Like [`Client::session`], with the address of the client.
    pub async fn located_session(&self, session: &str) -> Result<LocatedSession, Error> {
        self.send(&self.read(session_path(session))).await
    }
}
