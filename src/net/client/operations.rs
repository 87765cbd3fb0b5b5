//! What operators ask and do, apart from [records](super::records) and members.

use hyper::Method;
use serde_json::{Value, json};

use super::call::Call;
use super::error::Error;
use super::model::{
    Checkup, Deregistered, Deregistration, Done, DrainMany, DrainedMany, Undo, Undone, WhoAmI,
};
use super::request::Client;

impl Client {
    /// Returns who this client is, and what it may do at a path.
    pub async fn who_am_i(&self, path: Option<&str>) -> Result<WhoAmI, Error> {
        self.ask("/v1/whoami", &[("path", path)]).await
    }

    /// Returns the services with problems, the worst first: of a namespace, or of all.
    pub async fn troubled_services(&self, namespace: Option<&str>) -> Result<Value, Error> {
        let call = self.read("/v1/overview").param("troubled", Some(true));
        self.send(&call.param("namespace", namespace)).await
    }

    /// Returns one page of the services and instances that contain all these words.
    pub async fn search(&self, text: &str, after: Option<&str>) -> Result<Value, Error> {
        let call = self.read("/v1/search").param("limit", Some(10_000));
        self.send(&call.param("text", Some(text)).param("after", after)).await
    }

    /// Returns one page of the znodes below a path whose paths or data contain all these words.
    pub async fn search_znodes(
        &self,
        text: &str,
        below: &str,
        after: Option<&str>,
    ) -> Result<Value, Error> {
        let call = self.read("/v1/search/znodes").param("limit", Some(10_000));
        let call = call.param("text", Some(text)).param("below", Some(below));
        self.send(&call.param("after", after)).await
    }

    /// Returns which instances came and went within the last hour: of one service, or of all.
    pub async fn history(
        &self,
        service: Option<&str>,
        namespace: Option<&str>,
    ) -> Result<Value, Error> {
        self.ask("/v1/history", &[("service", service), ("namespace", namespace)]).await
    }

    /// Returns the audit that the answering node has in memory; see docs/MONITORING.md.
    pub async fn audit(&self, after: u64, limit: Option<usize>) -> Result<Value, Error> {
        self.search_audit("", after, limit).await
    }

    /// Returns only the lines with all words of this text.
    pub async fn search_audit(
        &self,
        text: &str,
        after: u64,
        limit: Option<usize>,
    ) -> Result<Value, Error> {
        // Version 0.1 does not know this parameter.
        let text = Some(text).filter(|text| !text.is_empty());
        let call = Call::read("/v1/audit").param("text", text);
        self.send(&call.param("after", Some(after)).param("limit", limit)).await
    }

    /// Returns the problems of the cluster as one node finds them. It asks all others, which can take some seconds.
    pub async fn checkup(&self) -> Result<Checkup, Error> {
        self.ask("/v1/cluster/checkup", &[]).await
    }

    /// Returns the sessions after this one that removal protection keeps, and the state of the services, as JSON of the HTTP interface.
    pub async fn protection(&self, after: Option<&str>) -> Result<Value, Error> {
        self.send(&self.read("/v1/protection").param("after", after)).await
    }

    /// Says that somebody takes care of an incident, or has given up a service: `POST /v1/incidents` explains the fields of `wish`. Errors:
    /// `no_node` if the incident is over, or the service has lost nothing; `no_auth`.
    pub async fn remark(&self, wish: &Value) -> Result<Done, Error> {
        self.send(&Call::write(Method::POST, "/v1/incidents").json(wish)).await
    }

    /// Ends sessions that removal protection keeps: `what` is `session`, `service`, `incident` or `all` with its value. Errors:
    /// `no_node` for a session that is not suspect; `no_auth`.
    pub async fn confirm_removal(&self, what: (&str, Value), reason: &str) -> Result<Value, Error> {
        let call = Call::write(Method::POST, "/v1/protection/confirm");
        let (key, value) = what;
        self.send(&call.json(&json!({ key: value, "reason": reason }))).await
    }

    /// Deregisters the selected instances in one transaction, and refuses new registrations of them for a while if requested. Errors:
    /// `bad_arguments`, `no_auth` (then nothing is gone).
    pub async fn deregister_all(&self, wish: &Deregistration) -> Result<Deregistered, Error> {
        let body = self.add_namespace(wish)?;
        self.send(&Call::write(Method::POST, "/v1/deregister").json(&body)).await
    }

    /// Drains the selected instances, or only returns what would happen. Does not wait for subscribers. Errors: `bad_arguments`, `no_auth`
    /// (for all of them).
    pub async fn drain_all(&self, wish: &DrainMany) -> Result<DrainedMany, Error> {
        let body = self.add_namespace(wish)?;
        self.send(&Call::write(Method::POST, "/v1/drains").json(&body)).await
    }

    /// Returns a selection of instances as JSON. Its `services` are in the client's namespace.
    fn add_namespace(&self, selection: &impl serde::Serialize) -> Result<serde_json::Value, Error> {
        let mut body =
            serde_json::to_value(selection).map_err(|err| Error::Invalid(err.to_string()))?;
        if !self.namespace().is_empty() && body.get("services").is_some() {
            body["namespace"] = self.namespace().into();
        }
        Ok(body)
    }

    /// Ends the drain of the instance at this path before its deadline, so that it gets traffic again. Errors: `no_node` if it is not
    /// draining, `no_auth`.
    pub async fn end_drain(&self, path: &str, reason: Option<&str>) -> Result<Done, Error> {
        let call = Call::write(Method::DELETE, "/v1/drains").param("instance", Some(path));
        self.send(&call.param("reason", reason)).await
    }

    /// Restores a deletion, or znodes as they were. Errors: `no_node` (the node does not remember the deletion), `no_auth`.
    pub async fn undo(&self, wish: &Undo) -> Result<Undone, Error> {
        self.send(&Call::write(Method::POST, "/v1/undo").json(wish)).await
    }
}
