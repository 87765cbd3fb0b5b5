//! How version 0.9.0 of the library sends requests. It gives up on a node before it tries the next,
//! and only keeps the connection of its heartbeats.

use std::time::Duration;

use bytes::Bytes;
use hyper::header::CONNECTION;
use tokio::time::Instant;

use super::caller::{LibraryCall, LibraryCaller, OpenResponse};
use super::connection::{Connection, RESPONSE_TIMEOUT};
use super::retry::RequestFailure;
use crate::cli::bench::deploy::client::DeployClient;
use crate::cli::bench::deploy::progress::ClientActivity;

/// How long a call waits for a connection while other nodes remain to be tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a node gets even if the deadline is closer.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// Asks the current node for an event stream.
pub(super) async fn open(
    client: &DeployClient,
    call: &LibraryCall<'_>,
) -> Result<OpenResponse, RequestFailure> {
    let mut connection = Connection::open(client, RESPONSE_TIMEOUT).await?;
    let request = (call.request)().header(CONNECTION, "close");
    let response = connection.send(request, call.body.to_owned(), RESPONSE_TIMEOUT).await?;
    Ok((connection, response))
}

pub(super) async fn fetch(
    caller: &LibraryCaller<'_>,
    call: &LibraryCall<'_>,
) -> Result<Bytes, RequestFailure> {
    match call.activity {
        ClientActivity::Heartbeat => send_heartbeat(caller, call).await,
        _ => call_each_node(caller.client, call).await,
    }
}

/// Sends a heartbeat to the current node. It fails when a newer library would send a copy.
async fn send_heartbeat(
    caller: &LibraryCaller<'_>,
    call: &LibraryCall<'_>,
) -> Result<Bytes, RequestFailure> {
    let mut kept = caller.take_idle();
    kept.take_if(|connection| connection.host_index != caller.client.host_index());
    loop {
        let is_reused = kept.is_some();
        let mut connection = match kept.take() {
            Some(connection) => connection,
            None => Connection::open(caller.client, RESPONSE_TIMEOUT).await?,
        };

        match connection.fetch((call.request)(), String::new(), call.stagger.max).await {
            Ok(body) => {
                caller.keep(connection);
                return Ok(body);
            }
            Err(failure) if is_reused && failure.status.is_none() && !failure.is_timeout() => {}
            Err(failure) => return Err(failure),
        }
    }
}

/// Tries each node once, and in turn.
async fn call_each_node(
    client: &DeployClient,
    call: &LibraryCall<'_>,
) -> Result<Bytes, RequestFailure> {
    let start = Instant::now();
    let mut nodes_left = client.host_count();

    loop {
        nodes_left -= 1;
        let remaining = call.limit.saturating_sub(start.elapsed()).max(ATTEMPT_TIMEOUT_MIN);
        let connect_limit = if nodes_left > 0 { CONNECT_TIMEOUT } else { RESPONSE_TIMEOUT };
        let request = (call.request)().header(CONNECTION, "close");
        let result = match Connection::open(client, remaining.min(connect_limit)).await {
            Ok(mut connection) => connection.fetch(request, call.body.to_owned(), remaining).await,
            Err(failure) => Err(failure),
        };

        match result {
            Err(failure)
                if !failure.is_final() && nodes_left > 0 && start.elapsed() < call.limit =>
            {
                client.progress().record_failure(call.activity, &failure.code);
                client.rotate();
            }
            result => return result,
        }
    }
}
