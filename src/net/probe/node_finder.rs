use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::Request;
use hyper::header::HOST;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::describe;
use super::exchange::{Body, HttpConnection, read_prefix};
use crate::dial;
use crate::tls::{Duplex, TlsFiles, connect_unverified};

/// The timeout for identifying the node at an address.
const FIND_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of response bytes to read. Even the largest cluster's response is smaller.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// The identity of the node that responds at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundNode {
    /// The node id, or `None` if the node does not disclose it.
    pub node: Option<u64>,
    /// The cluster id, or `None` if the node has no cluster or does not disclose it.
    pub cluster: Option<u128>,
}

/// Identifies the node behind an address that is advertised to clients. An error briefly explains
/// why no node was found.
pub trait NodeFinder: Send + Sync + 'static {
    /// Identifies the node whose HTTP API listens on `addr`.
    fn http(&self, addr: &str) -> BoxFuture<'static, Result<FoundNode, String>>;

    /// Identifies the node whose ZooKeeper listener is at `addr`.
    fn zk(&self, addr: &str) -> BoxFuture<'static, Result<FoundNode, String>>;
}

/// A `NodeFinder` that connects over the network, trying both plaintext and TLS.
#[derive(Clone, Debug, Default)]
pub struct NetNodeFinder {
    /// The client certificate to present if the port requires one.
    pub identity: TlsFiles,
}

impl NodeFinder for NetNodeFinder {
    fn http(&self, addr: &str) -> BoxFuture<'static, Result<FoundNode, String>> {
        find(false, addr.to_owned(), self.identity.clone()).boxed()
    }

    fn zk(&self, addr: &str) -> BoxFuture<'static, Result<FoundNode, String>> {
        find(true, addr.to_owned(), self.identity.clone()).boxed()
    }
}

/// Tries both plaintext and TLS. If both fail, returns the plaintext error.
async fn find(is_zk: bool, addr: String, identity: TlsFiles) -> Result<FoundNode, String> {
    let attempts = async {
        // Start with the mode that this node uses itself, because a TLS-only port reports a
        // plaintext connection as a rejected client.
        let begins_with_tls = identity.certificate.is_some();
        let mut error = String::new();
        for is_secure in [begins_with_tls, !begins_with_tls] {
            let tls = Some(&identity).filter(|_| is_secure);
            let found =
                if is_zk { find_by_zk(&addr, tls).await } else { find_by_http(&addr, tls).await };
            match found {
                Ok(found) => return Ok(found),
                Err(reason) if !is_secure => error = reason,
                Err(_) => {}
            }
        }
        Err(error)
    };

    timeout(FIND_TIMEOUT, attempts)
        .await
        .unwrap_or_else(|_| Err("timed out waiting for a response".to_owned()))
}

async fn connect(addr: &str, tls: Option<&TlsFiles>) -> Result<Box<dyn Duplex>, String> {
    match tls {
        Some(identity) => connect_unverified(addr, identity).await.map_err(|err| err.to_string()),
        None => Ok(Box::new(dial::connect(addr).await.map_err(|err| err.to_string())?)),
    }
}

async fn find_by_http(addr: &str, tls: Option<&TlsFiles>) -> Result<FoundNode, String> {
    let request = Request::get("/v1/cluster").header(HOST, addr).body(Body::default());
    let request = request.map_err(|err| err.to_string())?;
    let connection = HttpConnection::open(connect(addr, tls).await?, false).await;
    let mut connection = connection.map_err(|err| describe(&err))?;
    let response = connection.send(request).await.map_err(|err| describe(&err))?;

    // If the cluster requires authentication, the node only discloses its id, in a header.
    let id =
        response.headers().get(NODE_ID_HEADER).and_then(|id| id.to_str().ok()?.trim().parse().ok());
    let from_header = id.map(|id| FoundNode { node: Some(id), cluster: None });
    let from_body =
        parse_cluster_response(&read_prefix(response.into_body(), RESPONSE_BYTES_MAX).await);
    from_body
        .or(from_header)
        .ok_or_else(|| "another application is listening on this port".to_owned())
}

/// The header in which a node includes its id in every response.
const NODE_ID_HEADER: &str = "roost-node";

/// Parses the response to `/v1/cluster`. Returns `None` if it did not come from a roost node.
fn parse_cluster_response(body: &[u8]) -> Option<FoundNode> {
    let cluster: Value = serde_json::from_slice(body).ok()?;
    let id = cluster.get("cluster_id")?.as_str();
    let id = id.map(|id| u128::from_str_radix(id, 16)).transpose().ok()?;
    Some(FoundNode { node: Some(cluster.get("node")?.as_u64()?), cluster: id })
}

async fn find_by_zk(addr: &str, tls: Option<&TlsFiles>) -> Result<FoundNode, String> {
    let version = send_command(addr, tls, "srvr").await?;
    let settings = send_command(addr, tls, "conf").await?;
    let found = parse_zk_responses(&version, &settings);
    found.ok_or_else(|| "another application is listening on this port: it is not the ZooKeeper port of a roost node".into())
}

/// Sends a ZooKeeper four-letter command and returns the response.
async fn send_command(addr: &str, tls: Option<&TlsFiles>, command: &str) -> Result<String, String> {
    let mut stream = connect(addr, tls).await?;
    stream.write_all(command.as_bytes()).await.map_err(|err| err.to_string())?;
    // Close the write side, so that a server that expects more input does not keep waiting.
    stream.shutdown().await.map_err(|err| err.to_string())?;

    let mut response = Vec::new();
    // Ignore read errors: one after the response is harmless, and one before it leaves the response
    // empty.
    let _ = stream.take(RESPONSE_BYTES_MAX as u64).read_to_end(&mut response).await;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// Identifies a node from its responses to `srvr` (`version`) and `conf` (`settings`). Either
/// command can be disabled in the configuration, and `srvr` omits the version until the node is
/// serving.
fn parse_zk_responses(version: &str, settings: &str) -> Option<FoundNode> {
    let is_rejected_command = |response: &str| {
        response.contains("not in the whitelist") || response.contains("requires a login")
    };
    let is_real_zookeeper =
        version.starts_with("Zookeeper version:") && !version.contains("-roost-");
    if is_real_zookeeper {
        return None;
    }

    let id = settings.lines().find_map(|line| line.strip_prefix("serverId="));
    match id {
        Some(id) => Some(FoundNode { node: Some(id.parse().ok()?), cluster: None }),
        None => is_rejected_command(settings).then_some(FoundNode { node: None, cluster: None }),
    }
}

#[cfg(test)]
mod tests {
    use super::{FoundNode, parse_cluster_response, parse_zk_responses};

    #[test]
    fn only_a_valid_cluster_response_identifies_a_node() {
        let fresh = parse_cluster_response(br#"{"cluster_id":null,"node":4,"members":[]}"#);
        assert_eq!(fresh, Some(FoundNode { node: Some(4), cluster: None }));
        let member = parse_cluster_response(
            br#"{"cluster_id":"0000000000000000000000000000001f","node":4}"#,
        );
        assert_eq!(member, Some(FoundNode { node: Some(4), cluster: Some(31) }));

        for other in
            ["", "<html>", "{}", r#"{"cluster_id":"x","node":4}"#, r#"{"cluster_id":null}"#]
        {
            assert_eq!(parse_cluster_response(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn zookeeper_port_is_identified_by_four_letter_commands() {
        let idle = "This ZooKeeper instance is not currently serving requests\n";
        let off = |word| format!("{word} is not executed because it is not in the whitelist.\n");
        let roost = "Zookeeper version: 3.9.3-roost-0.1.0, built on x\n";
        let node = |node| Some(FoundNode { node, cluster: None });
        let settings = "clientPort=2181\nserverId=4\n";

        assert_eq!(parse_zk_responses(idle, settings), node(Some(4)));
        assert_eq!(parse_zk_responses(roost, settings), node(Some(4)));
        assert_eq!(parse_zk_responses(&off("srvr"), &off("conf")), node(None));
        let closed = "conf is not executed because this cluster requires a login.\n";
        assert_eq!(parse_zk_responses(closed, closed), node(None));

        let zookeeper = "Zookeeper version: 3.9.3-c26634f, built on x\n";
        assert_eq!(parse_zk_responses(zookeeper, settings), None);
        assert_eq!(parse_zk_responses(zookeeper, &off("conf")), None);
        assert_eq!(parse_zk_responses("", "HTTP/1.1 400 Bad Request"), None);
    }
}
