//! Locates libfaketime for clock faults, and probes whether a node responds.

use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The paths of libfaketime on Debian, Fedora and Arch.
const LIBRARIES: [&str; 5] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib64/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
    "/usr/local/lib/faketime/libfaketimeMT.so.1",
];
/// How long a probe waits for a response.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the path of libfaketime, or `None` if it is not installed.
pub(super) fn find_libfaketime() -> Option<&'static str> {
    LIBRARIES.into_iter().find(|path| Path::new(path).is_file())
}

/// Sends a raw HTTP health check to `addr`, and returns the response. Returns `None` after an error
/// or a timeout.
pub(super) async fn probe_health(addr: &str) -> Option<String> {
    let request = "GET /healthz HTTP/1.1\r\nhost: probe\r\nconnection: close\r\n\r\n";
    let exchange = async {
        let mut stream = TcpStream::connect(addr).await.ok()?;
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.ok()?;
        Some(String::from_utf8_lossy(&response).into_owned())
    };
    timeout(PROBE_TIMEOUT, exchange).await.ok()?
}
