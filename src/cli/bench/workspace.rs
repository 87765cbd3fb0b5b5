use futures::{StreamExt, stream};
use rand::Rng;

use roost_client::client::Client;
use roost_client::client::model::{Create, Mode, MultiOp, Payload};

use crate::cli::output::CliError;
use crate::cli::znode::remove_subtree;

const ROOT: &str = "/bench";
/// The maximum number of operations per multi request during setup.
const OPS_MAX: usize = 500;
/// The maximum number of concurrent multi requests.
const MULTIS_MAX: usize = 8;
/// The maximum data per multi request, in bytes. This is well below a node's limit, even after JSON
/// encoding.
const OPS_BYTES_MAX: usize = 1 << 20;

/// The subtree in which one benchmark run works.
#[derive(Clone, Debug)]
pub(super) struct Workspace {
    /// The client for setup and cleanup, which are not measured.
    pub(super) client: Client,
    pub(super) path: String,
}

impl Workspace {
    pub(super) async fn new(client: Client) -> Result<Workspace, CliError> {
        let path = format!("{ROOT}/{:08x}", rand::rng().random::<u32>());
        client.create(&Create { path: path.clone(), parents: true, ..Create::default() }).await?;
        Ok(Workspace { client, path })
    }

    /// Returns a client that starts with endpoint number `index`, which spreads the clients over
    /// the nodes.
    ///
    /// Each client has its own connections. In a shared pool, a request takes whichever connection
    /// becomes idle first, so clients would steal each other's connections and dial again.
    pub(super) fn client_at(&self, index: usize) -> Result<Client, CliError> {
        let mut endpoints = self.client.endpoints().to_vec();
        let first = index % endpoints.len();
        endpoints.rotate_left(first);
        Ok(self.client.with_endpoints(endpoints)?.with_own_connections())
    }

    pub(super) fn key(&self, index: u32) -> String {
        format!("{}/k{index:07}", self.path)
    }

    /// Creates `keys` znodes that hold `data`, and reports the running count to `progress`.
    pub(super) async fn fill(
        &self,
        keys: u32,
        data: &[u8],
        progress: &dyn Fn(u32),
    ) -> Result<(), CliError> {
        // Allow 100 bytes per op for the path and the other fields.
        let ops_max = (OPS_BYTES_MAX / (data.len() + 100)).clamp(1, OPS_MAX);
        let multis = (0..keys).step_by(ops_max).map(|first| async move {
            let create = |index| MultiOp::Create {
                path: self.key(index),
                payload: Payload(Some(data.to_vec())),
                mode: Mode::Persistent,
                sequential: false,
                ttl_ms: None,
            };
            let end = keys.min(first.saturating_add(ops_max as u32));
            let ops: Vec<_> = (first..end).map(create).collect();
            self.client.multi(&ops).await.map(|_| end - first)
        });

        let mut multis = stream::iter(multis).buffer_unordered(MULTIS_MAX);
        let mut done = 0;
        while let Some(created) = multis.next().await {
            done += created?;
            progress(done);
        }
        Ok(())
    }

    /// Removes the workspace, and also `/bench` if no other run is using it.
    pub(super) async fn clear(self) -> Result<(), CliError> {
        remove_subtree(&self.client, &self.path).await?;
        match self.client.delete(ROOT, None).await {
            Err(error) if !error.is("no_node") && !error.is("not_empty") => Err(error.into()),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use axum::Router;
    use axum::extract::ConnectInfo;
    use serde_json::{Value, json};
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::{Client, Workspace};

    #[tokio::test]
    async fn a_response_counts_if_the_server_then_closes_the_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(vec![listener.local_addr().unwrap().to_string()]).unwrap();
        let server = tokio::spawn(async move {
            loop {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                while stream.read_line(&mut String::new()).await.unwrap() > "\r\n".len() {}
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}").await.unwrap();
            }
        });

        let workspace = Workspace { client, path: "/bench/x".to_owned() };
        for index in 0..10 {
            let client = workspace.client_at(index).unwrap();
            assert_eq!(client.ask::<Value>("/", &[]).await.unwrap(), json!({}));
        }
        server.abort();
    }

    #[tokio::test]
    async fn each_client_keeps_its_own_connection() {
        let port = async |ConnectInfo(peer): ConnectInfo<SocketAddr>| peer.port().to_string();
        let service =
            Router::new().fallback(port).into_make_service_with_connect_info::<SocketAddr>();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(vec![listener.local_addr().unwrap().to_string()]).unwrap();
        let server = tokio::spawn(async move { axum::serve(listener, service).await });

        let workspace = Workspace { client, path: "/bench/x".to_owned() };
        let clients = [0, 1].map(|index| workspace.client_at(index).unwrap());
        let mut ports = Vec::new();
        for client in clients.iter().cycle().take(4) {
            ports.push(client.ask::<u16>("/", &[]).await.unwrap());
        }
        server.abort();

        assert_ne!(ports[0], ports[1]);
        assert_eq!(ports[..2], ports[2..]);
    }
}
