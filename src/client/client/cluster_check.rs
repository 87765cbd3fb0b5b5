//! Checks that a connection leads to the cluster that a client has been using.

use std::sync::Arc;

use hyper::Uri;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::Instant;

use super::resolver::LookupShare;

/// The header in which a node names its cluster. Before version 0.12.0, only subscriptions had it.
pub(super) const CLUSTER_HEADER: &str = "roost-cluster";
/// The most bytes that are read from an unknown server.
const RESPONSE_BYTES_MAX: u64 = 16 << 10;

/// The extension of a request whose client knows which cluster it expects.
#[derive(Clone)]
pub(super) struct ClusterCheck {
    /// The endpoint's URL, which may have a path if it is a proxy.
    pub(super) endpoint: String,
    pub(super) cluster_id: Arc<str>,
    /// When the caller gives up, which limits the wait for the name server.
    pub(super) deadline: Instant,
    pub(super) lookup_share: LookupShare,
}

impl ClusterCheck {
    /// Asks the server behind `stream`, without revealing any credentials. The response has no
    /// body, so the stream is ready for the next request afterwards.
    pub(super) async fn passes(&self, stream: impl AsyncRead + AsyncWrite + Unpin) -> bool {
        self.ask(stream).await.is_some_and(|reported| *reported == *self.cluster_id)
    }

    async fn ask(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> Option<String> {
        let uri: Uri = format!("{}/healthz", self.endpoint).parse().ok()?;
        let request = format!("HEAD {} HTTP/1.1\r\nHost: {}\r\n\r\n", uri.path(), uri.authority()?);
        stream.write_all(request.as_bytes()).await.ok()?;
        stream.flush().await.ok()?;

        let mut lines = BufReader::new(stream.take(RESPONSE_BYTES_MAX)).lines();
        let mut reported = None;
        loop {
            let line = lines.next_line().await.ok()??;
            if line.is_empty() {
                return reported;
            }

            if let Some((name, value)) = line.split_once(':')
                && name.eq_ignore_ascii_case(CLUSTER_HEADER)
            {
                reported = Some(value.trim().to_owned());
            }
        }
    }
}
