use hyper::Method;
use serde_json::{Value, json};

use super::call::{Call, RetryPolicy};
use super::error::Error;
use super::model::{
    Cluster, ClusterMode, CurrentMode, DigestAnswer, DiscoveredNodes, Member, ModeSet,
    NewAddresses, NodeStatus, SetMode,
};
use super::request::Client;
use super::znodes::ReadOptions;

impl Client {
    /// Returns one node's view of the cluster, including each member's replication progress as
    /// reported by the leader.
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        self.ask("/v1/cluster", &[]).await
    }

    /// Returns the zxid and digest of the responding node's local state.
    pub async fn digest(&self) -> Result<DigestAnswer, Error> {
        self.ask("/v1/digest", &[]).await
    }

    /// Returns the responding node's own status: its state and its health.
    pub async fn node_status(&self) -> Result<NodeStatus, Error> {
        self.ask("/v1/digest", &[]).await
    }

    /// Succeeds if the responding node knows a leader and has caught up. Requires no
    /// authentication.
    pub async fn ready(&self) -> Result<(), Error> {
        self.send_for_bytes(&Call::read("/readyz")).await.map(drop)
    }

    /// Bootstraps a new cluster with `members` as voters, and returns the JSON response. The node
    /// that receives the request must be one of the members. Fails with `refused` if a cluster
    /// already exists.
    pub async fn init_cluster(&self, members: &[Member]) -> Result<Value, Error> {
        self.cluster_post("init", &json!({ "members": members })).await
    }

    /// Like [`Client::init_cluster`], for a cluster in `mode`. Strict mode needs version 0.7.0 on
    /// every member.
    pub async fn init_cluster_with_mode(
        &self,
        members: &[Member],
        mode: ClusterMode,
    ) -> Result<Value, Error> {
        match mode {
            // Older nodes reject the field.
            ClusterMode::Protective => self.init_cluster(members).await,
            mode => self.cluster_post("init", &json!({ "members": members, "mode": mode })).await,
        }
    }

    /// Lists the nodes that the responding node finds at the addresses in `membership.join`.
    pub async fn discover_nodes(&self) -> Result<DiscoveredNodes, Error> {
        self.ask("/v1/cluster/discovery", &[]).await
    }

    /// Gives the ids 1, 2, 3 and so on to the empty nodes with `disks`, which then restart.
    pub async fn assign_node_ids(&self, disks: &[String]) -> Result<Value, Error> {
        self.cluster_post("ids", &json!({ "disks": disks })).await
    }

    /// Returns the cluster's mode.
    pub async fn mode(&self) -> Result<CurrentMode, Error> {
        let consistency = (self.reads() == ReadOptions::Stale).then_some("stale");
        self.ask("/v1/mode", &[("consistency", consistency)]).await
    }

    /// Changes the cluster's mode, or previews the change.
    pub async fn set_mode(&self, request: &SetMode) -> Result<ModeSet, Error> {
        self.send(&Call::write(Method::PUT, "/v1/mode").json(request)).await
    }

    /// Adds a learner and waits for it to catch up, which may take longer than the default timeout.
    pub async fn add_learner(&self, member: &Member) -> Result<Value, Error> {
        self.cluster_post("learners", &json!(member)).await
    }

    /// Updates a member's addresses. Only the given addresses change, and an empty `zk_addr`
    /// removes that address.
    pub async fn set_addresses(&self, addresses: &NewAddresses) -> Result<Value, Error> {
        self.cluster_post("addresses", &json!(addresses)).await
    }

    /// Promotes a learner to a voter.
    pub async fn promote(&self, node: u64) -> Result<Value, Error> {
        self.cluster_post("promote", &json!({ "node": node })).await
    }

    /// Removes a member.
    pub async fn remove_member(&self, node: u64) -> Result<Value, Error> {
        self.cluster_post("remove", &json!({ "node": node })).await
    }

    /// Transfers leadership to `node`.
    pub async fn transfer_leader(&self, node: u64) -> Result<Value, Error> {
        self.cluster_post("transfer", &json!({ "node": node })).await
    }

    async fn cluster_post(&self, action: &str, body: &Value) -> Result<Value, Error> {
        let call = Call::new(Method::POST, format!("/v1/cluster/{action}"), RetryPolicy::Never);
        let bytes = self.send_for_bytes(&call.json(body)).await?;
        // The body may be empty, and the caller only needs to know that the request succeeded.
        Ok(serde_json::from_slice(&bytes).unwrap_or_else(|_| json!({})))
    }
}
