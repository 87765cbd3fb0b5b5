//! An HTTP session that tells the checkers what it has been promised.

use roost::types::SessionId;
use serde_json::json;

use super::Client;
use super::http::{Request, Response};
use crate::generator::moments::Moment;

pub(super) struct Session {
    id: SessionId,
    token: String,
    opened: u64,
    pub(super) timeout_ms: u64,
    /// When the last confirmed heartbeat was sent.
    renewed_us: u64,
    /// Whether a request got no response, and may still count as a heartbeat.
    has_lost_request: bool,
}

impl Session {
    pub(super) async fn open(client: &mut Client, timeout_ms: u64) -> Option<Session> {
        let sent_us = client.now_us();
        let request = Request::new("POST /v1/sessions", json!({ "timeout_ms": timeout_ms }));
        let response = client.request(request, timeout_ms / 3).await?;

        let session = Session {
            id: response.body["session"].as_str()?.parse().ok()?,
            token: response.body["token"].as_str()?.to_owned(),
            opened: response.zxid,
            timeout_ms,
            renewed_us: sent_us,
            has_lost_request: false,
        };
        session.record_promise(client);

        let sessions = &mut client.checkers().sessions;
        sessions.record_live(session.id, session.opened, timeout_ms, client.is_diligent());
        Some(session)
    }

    fn record_promise(&self, client: &Client) {
        let until_us = self.renewed_us + self.timeout_ms * 1_000;
        client.checkers().history.record_promise(self.id, self.opened, until_us);
    }

    /// Returns how long a request may take, so that there is time to try other nodes.
    pub(super) fn patience_ms(&self) -> u64 {
        self.timeout_ms / 6
    }

    pub(super) async fn request(
        &mut self,
        client: &mut Client,
        request: Request,
    ) -> Option<Response> {
        let request = request.header("Roost-Session", &self.token);
        let response = client.request(request, self.patience_ms()).await;
        self.has_lost_request |= response.is_none();
        response
    }

    /// Sends heartbeats until one gets a response. Returns `None` if the session has ended.
    pub(super) async fn renew(&mut self, client: &mut Client) -> Option<()> {
        loop {
            if let Some(is_alive) = self.renew_once(client).await {
                return is_alive.then_some(());
            }
        }
    }

    /// Sends one heartbeat. Returns whether the session exists, if there is a response.
    pub(super) async fn renew_once(&mut self, client: &mut Client) -> Option<bool> {
        let sent_us = client.now_us();
        let heartbeat = Request::new(format!("PUT /v1/sessions/{}", self.id), "");
        if !self.request(client, heartbeat).await?.is_ok() {
            client.checkers().count("lost session");
            return Some(false);
        }

        self.renewed_us = sent_us;
        self.record_promise(client);
        Some(true)
    }

    /// Waits until the next heartbeat is due, and sends it.
    pub(super) async fn keep_alive(&mut self, client: &mut Client) -> Option<()> {
        let age_ms = (client.now_us() - self.renewed_us) / 1_000;
        client.handle.sleep_ms((self.timeout_ms / 4).saturating_sub(age_ms)).await;
        self.renew(client).await
    }

    /// Creates an ephemeral znode. It is coordination data, so no mode may prolong the session.
    pub(super) async fn create_ephemeral(&mut self, client: &mut Client) -> Option<()> {
        let path = format!("/e/{}", self.id);
        let create = Request::new(format!("POST /v1/znodes{path}?mode=ephemeral"), "");
        let response = self.request(client, create).await.filter(Response::is_ok)?;
        client.checkers().history.track_znode(path, response.zxid, Ok(self.id));
        Some(())
    }

    /// Sends one more heartbeat, and then stops renewing the session.
    pub(super) async fn die(mut self, client: &mut Client) {
        self.renew(client).await;
        client.log(&format!("stops renewing {}", self.id));

        let mut checkers = client.checkers();
        if self.has_lost_request {
            checkers.sessions.abandon(self.id);
        } else {
            checkers.record(Moment::DeadClient);
            checkers.sessions.record_death(self.id, client.now_us());
        }
    }

    /// Stops expecting that the session survives.
    pub(super) fn abandon(&self, client: &Client) {
        client.checkers().sessions.abandon(self.id);
    }

    /// Returns the request that closes the session, which the client must then send.
    pub(super) fn begin_close(&self, client: &Client) -> Request {
        self.abandon(client);
        client.checkers().history.record_close_request(self.id);
        Request::new(format!("DELETE /v1/sessions/{}", self.id), "")
            .header("Roost-Session", &self.token)
    }

    pub(super) async fn close(self, client: &mut Client) {
        let close = self.begin_close(client);
        client.request(close, self.patience_ms()).await;
    }
}
