//! The HTTP requests behind the operator's commands, and a nemesis that aims them at contenders.

use rand::Rng;
use roost::tree::Tree;
use serde_json::{Value, json};

use super::client::{Client, RequestError};
use super::locks::{CONTENDERS, LOCKS, SERVICE, host_of};
use super::steering::Layout;

/// The commands that [`Client::command`] counts.
pub(crate) const COMMANDS: [&str; 5] = ["drain", "override", "deregister", "undo", "restore"];

impl Client {
    pub(super) async fn drain(
        &mut self,
        host: &str,
        deadline_ms: u64,
    ) -> Result<Value, RequestError> {
        let body = json!({ "ip": host, "deadline_ms": deadline_ms });
        self.command("drain", "POST /v1/drains", body).await
    }

    /// Takes all instances at a host out of service. The override is named after the host.
    pub(super) async fn set_override(
        &mut self,
        host: &str,
        ttl_s: u64,
    ) -> Result<Value, RequestError> {
        let body = json!({
            "pattern": "/**",
            "ip": host,
            "status": "out_of_service",
            "ttl_s": ttl_s,
            "reason": "simulation",
        });
        self.command("override", &format!("PUT {}", override_url(host)), body).await
    }

    pub(super) async fn remove_override(&mut self, host: &str) -> Result<Value, RequestError> {
        self.command("override", &format!("DELETE {}", override_url(host)), Value::Null).await
    }

    pub(super) async fn deregister(&mut self, host: &str) -> Result<Value, RequestError> {
        self.command("deregister", "POST /v1/deregister", json!({ "ip": host })).await
    }

    /// Undoes the latest deletion at `path` that the node knows about.
    pub(super) async fn undo(&mut self, path: &str) -> Result<Value, RequestError> {
        let (_, list) = self.http(&format!("GET /v1/deletions?path={path}"), Value::Null).await?;
        let Some(deletion) = list["deletions"][0]["deletion"].as_u64() else {
            return Err(RequestError::Unknown(format!("no deletion at {path}")));
        };
        self.command("undo", "POST /v1/undo", json!({ "deletion": deletion })).await
    }

    /// Restores a path from an earlier state, as `roost restore --path` does. Ephemeral znodes that
    /// are not etcd keys are sent too, so that the node has to reject the locks among them.
    pub(super) async fn restore(
        &mut self,
        backup: &Tree,
        path: &str,
    ) -> Result<Value, RequestError> {
        let mut znodes = Vec::new();
        for (path, znode) in backup.descendants(path) {
            // Only the backup knows whether a conditional transaction has created a key.
            let is_leased_key = path.key().is_some() && znode.ephemeral_owner().is_some();
            if is_leased_key && !backup.is_instance(path, znode) {
                continue;
            }

            let data = String::from_utf8_lossy(znode.bytes().unwrap_or_default());
            let mut entry = json!({ "path": path.as_str(), "data": data });
            if let Some(session) = znode.ephemeral_owner() {
                entry["mode"] = json!("ephemeral");
                entry["session"] = json!(session.to_string());
            }
            znodes.push(entry);
        }
        self.command("restore", "POST /v1/undo", json!({ "znodes": znodes })).await
    }

    async fn command(
        &mut self,
        name: &'static str,
        line: &str,
        body: Value,
    ) -> Result<Value, RequestError> {
        let (status, response) = self.http(line, body).await?;
        if status >= 300 {
            return Err(RequestError::Unknown(format!("{line}: {response}")));
        }
        *self.history.borrow_mut().commands.entry(name).or_default() += 1;
        Ok(response)
    }
}

fn override_url(host: &str) -> String {
    format!("/v1/policies/overrides/host-{}", host.replace('.', "-"))
}

/// Runs random commands until the workload ends. None of them may affect a lock, whatever its
/// outcome, so the outcomes are not recorded.
pub(super) async fn disturb_contenders(mut client: Client) {
    while !client.is_over() {
        client.pause(30..250).await;
        client.choose_node();

        let host = host_of(client.random.random_range(0..CONTENDERS));
        let (lock, _) = LOCKS[client.random.random_range(0..LOCKS.len())];
        let _ = match client.random.random_range(0..7) {
            0 => client.drain(&host, 700).await,
            1 => client.set_override(&host, 1).await,
            2 => client.deregister(&host).await,
            3 => client.undo(&Layout::Spring.directory(SERVICE)).await,
            4 => client.undo(&Layout::Endpoints.directory(SERVICE)).await,
            5 => client.undo(lock).await,
            _ => back_up_and_restore(&mut client, lock).await,
        };
    }
}

async fn back_up_and_restore(client: &mut Client, path: &str) -> Result<Value, RequestError> {
    let backup = client.read().await?;
    client.pause(100..500).await;
    client.restore(&backup, path).await
}
