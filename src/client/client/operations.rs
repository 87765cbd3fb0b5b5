//! Operator calls, other than those for [records](super::records) and cluster membership.

use hyper::Method;
use serde_json::{Value, json};

use super::call::{Call, RetryPolicy};
use super::error::Error;
use super::model::{
    Checkup, Deregistered, Deregistration, Done, DrainMany, DrainedMany, KubernetesCluster,
    MirroredClusters, Prune, Pruned, Undo, Undone, WhoAmI,
};
use super::request::Client;

impl Client {
    /// Returns this client's identity, and its permissions at `path`.
    pub async fn who_am_i(&self, path: Option<&str>) -> Result<WhoAmI, Error> {
        self.ask("/v1/whoami", &[("path", path)]).await
    }

    /// Returns the Kubernetes clusters whose pods `roost mirror --kubernetes` has copied.
    pub async fn mirrored_clusters(&self) -> Result<MirroredClusters, Error> {
        self.ask("/v1/mirrors", &[]).await
    }

    /// Confirms that the copies of the pods of `cluster` are current. Fails with `no_auth` if this
    /// client may not change all of them.
    pub async fn confirm_mirror(&self, cluster: &KubernetesCluster) -> Result<Done, Error> {
        // Repeating a confirmation is harmless, so it needs no idempotency key.
        self.send(&Call::new(Method::POST, "/v1/mirrors", RetryPolicy::Read).json(cluster)).await
    }

    /// Returns the services that have problems, worst first, in `namespace` or in all namespaces.
    pub async fn troubled_services(&self, namespace: Option<&str>) -> Result<Value, Error> {
        let call = self.read("/v1/overview").param("troubled", Some(true));
        self.send(&call.param("namespace", namespace)).await
    }

    /// Returns one page of the services and instances that match every word in `text`.
    pub async fn search(&self, text: &str, after: Option<&str>) -> Result<Value, Error> {
        let call = self.read("/v1/search").param("limit", Some(10_000));
        self.send(&call.param("text", Some(text)).param("after", after)).await
    }

    /// Returns one page of the znodes under `below` whose path or data matches every word in
    /// `text`.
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

    /// Returns the instances that were added or removed in the last hour, for `service` or for all
    /// services.
    pub async fn history(
        &self,
        service: Option<&str>,
        namespace: Option<&str>,
    ) -> Result<Value, Error> {
        self.ask("/v1/history", &[("service", service), ("namespace", namespace)]).await
    }

    /// Returns the audit log entries that the responding node holds in memory. See
    /// `docs/operations/MONITORING.md`.
    pub async fn audit(&self, after: u64, limit: Option<usize>) -> Result<Value, Error> {
        self.search_audit("", after, limit).await
    }

    /// Returns the audit log entries that match every word in `text`.
    pub async fn search_audit(
        &self,
        text: &str,
        after: u64,
        limit: Option<usize>,
    ) -> Result<Value, Error> {
        // Omit an empty `text`, because version 0.1 does not support the parameter.
        let text = Some(text).filter(|text| !text.is_empty());
        let call = Call::read("/v1/audit").param("text", text);
        self.send(&call.param("after", Some(after)).param("limit", limit)).await
    }

    /// Runs a cluster checkup and returns the problems found. The responding node queries all other
    /// nodes, which can take a few seconds.
    pub async fn checkup(&self) -> Result<Checkup, Error> {
        self.ask("/v1/cluster/checkup", &[]).await
    }

    /// Returns the state of the services and one page of the sessions held by removal protection,
    /// as raw JSON. The page starts after the session `after`.
    pub async fn protection(&self, after: Option<&str>) -> Result<Value, Error> {
        self.send(&self.read("/v1/protection").param("after", after)).await
    }

    /// Acknowledges an incident or retires a decommissioned service. See `POST /v1/incidents` for
    /// the fields of `request`.
    ///
    /// Fails with `no_auth`, or with `no_node` if the incident is resolved or the service has lost
    /// no instances.
    pub async fn remark(&self, request: &Value) -> Result<Done, Error> {
        self.send(&Call::write(Method::POST, "/v1/incidents").json(request)).await
    }

    /// Expires sessions held by removal protection. `selector` is a key (`session`, `service`,
    /// `incident` or `all`) and its value.
    ///
    /// Fails with `no_auth`, or with `no_node` if the session is not suspect.
    pub async fn confirm_removal(
        &self,
        selector: (&str, Value),
        reason: &str,
    ) -> Result<Value, Error> {
        let call = Call::write(Method::POST, "/v1/protection/confirm");
        let (key, value) = selector;
        self.send(&call.json(&json!({ key: value, "reason": reason }))).await
    }

    /// Deregisters the selected instances in one transaction, and optionally blocks them from
    /// registering again for a while.
    ///
    /// Fails with `bad_arguments` or `no_auth`, in which case nothing is removed.
    pub async fn deregister_all(&self, request: &Deregistration) -> Result<Deregistered, Error> {
        let body = self.add_namespace(request)?;
        self.send(&Call::write(Method::POST, "/v1/deregister").json(&body)).await
    }

    /// Drains the selected instances, or previews the effect in a dry run. Does not wait for
    /// subscribers.
    ///
    /// Fails as a whole with `bad_arguments` or `no_auth`.
    pub async fn drain_all(&self, request: &DrainMany) -> Result<DrainedMany, Error> {
        let body = self.add_namespace(request)?;
        self.send(&Call::write(Method::POST, "/v1/drains").json(&body)).await
    }

    /// Serializes an instance selection, scoping its `services` to the client's namespace.
    fn add_namespace(&self, selection: &impl serde::Serialize) -> Result<serde_json::Value, Error> {
        let mut body =
            serde_json::to_value(selection).map_err(|err| Error::Invalid(err.to_string()))?;
        if !self.namespace().is_empty() && body.get("services").is_some() {
            body["namespace"] = self.namespace().into();
        }
        Ok(body)
    }

    /// Cancels the drain of the instance at `path` before its deadline, so that it receives traffic
    /// again.
    ///
    /// Fails with `no_auth`, or with `no_node` if the instance is not draining.
    pub async fn end_drain(&self, path: &str, reason: Option<&str>) -> Result<Done, Error> {
        let call = Call::write(Method::DELETE, "/v1/drains").param("instance", Some(path));
        self.send(&call.param("reason", reason)).await
    }

    /// Undoes a deletion, or restores znodes to an earlier state.
    ///
    /// Fails with `no_auth`, or with `no_node` if the node no longer remembers the deletion.
    pub async fn undo(&self, request: &Undo) -> Result<Undone, Error> {
        self.send(&Call::write(Method::POST, "/v1/undo").json(request)).await
    }

    /// Like [`Client::undo`], but changes only what is at or under `path`. With `overwrite`, the
    /// znodes in `request` also replace the data of existing ones.
    ///
    /// A node before version 0.7.0 fails with `bad_request`.
    pub async fn undo_under(
        &self,
        path: &str,
        request: &Undo,
        overwrite: bool,
    ) -> Result<Undone, Error> {
        let mut body = json!(request);
        body["path"] = path.into();
        if overwrite {
            body["overwrite"] = true.into();
        }
        self.send(&Call::write(Method::POST, "/v1/undo").json(&body)).await
    }

    /// Returns the services that would lose live instances because of a write, without making it.
    /// See `POST /v1/preview` for the fields of `write`.
    pub async fn preview(&self, write: &Value) -> Result<Value, Error> {
        self.send(&Call::new(Method::POST, "/v1/preview", RetryPolicy::Read).json(write)).await
    }

    /// Removes the folders of services and namespaces that are empty.
    pub async fn prune(&self, request: &Prune) -> Result<Pruned, Error> {
        self.send(&Call::write(Method::POST, "/v1/prune").json(request)).await
    }
}
