//! A client that posts JSON messages to a webhook, such as that of a chat or a pager.

use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, DATE, RETRY_AFTER};
use hyper::{HeaderMap, Request};
use serde_json::Value;
use tokio::time::timeout;

use roost_net::probe::full_body;
use roost_net::tls::{CA_ADVICE, TlsFiles};

use super::servers::Server;
use super::transport::{Transport, read};
use super::{Error, Refusal};

/// The timeout for one request, including its response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How much of a rejection's body is quoted in the error, in characters.
const QUOTED_CHARS_MAX: usize = 200;

/// The receiver of a webhook. Its errors never include the path of the URL, which is a secret.
#[derive(Clone, Debug)]
pub struct Webhook {
    server: Server,
    transport: Transport,
}

impl Webhook {
    /// Creates a client for `url`, which may contain credentials. The URL is used as it is, because
    /// some receivers, such as Grafana OnCall, insist on their trailing slash.
    pub fn new(url: &str) -> Result<Webhook, Error> {
        let server = Server::parse(url, None).ok_or_else(|| {
            Error::Invalid("the URL is not valid: expected https://HOST/PATH".to_owned())
        })?;
        Ok(Webhook { server, transport: Transport::new(TlsFiles::default()) })
    }

    /// Posts `message`. If the receiver rejects it and asks for a pause, the error's
    /// [`retry_after_ms`](Error::retry_after_ms) is the length of that pause.
    pub async fn post(&self, message: &Value) -> Result<(), Error> {
        let address = self.server.address();
        let result = timeout(TIMEOUT, self.send(message, &address)).await;
        result.map_err(|_| Error::Timeout(format!("{address} is not responding")))?
    }

    async fn send(&self, message: &Value, address: &str) -> Result<(), Error> {
        let mut request =
            Request::post(self.server.url.as_str()).header(CONTENT_TYPE, "application/json");
        if let Some(credentials) = &self.server.credentials {
            request = request.header(AUTHORIZATION, credentials.authorization());
        }

        let body = full_body(Bytes::from(message.to_string()));
        let response = self.transport.send(request, body).await;
        let response = response.map_err(|error| {
            let advice = "add the receiver's CA to the system's trusted CAs, and restart the node";
            Error::Unreachable(format!("{address}: {}", error.message().replace(CA_ADVICE, advice)))
        })?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }

        // The body usually names the cause, such as Slack's `channel_is_archived`.
        let retry_after_ms = retry_after_ms(response.headers());
        let body = read(response).await.unwrap_or_default();
        let cause: String = String::from_utf8_lossy(&body).chars().take(QUOTED_CHARS_MAX).collect();
        Err(Error::Refused(Refusal {
            status: status.as_u16(),
            code: "refused".to_owned(),
            message: format!("{address} returned {status} {cause}").trim_end().to_owned(),
            retry_after_ms,
            ..Refusal::default()
        }))
    }
}

/// Parses `Retry-After`, which is either a number of seconds or a date. A date is compared with the
/// receiver's own `Date` header, so that a difference between the two clocks does not matter.
fn retry_after_ms(headers: &HeaderMap) -> Option<u64> {
    let header = |name| headers.get(name)?.to_str().ok();
    let retry_after = header(RETRY_AFTER)?;
    if let Ok(seconds) = retry_after.parse::<u64>() {
        return Some(seconds.saturating_mul(1_000));
    }

    let retry_at = httpdate::parse_http_date(retry_after).ok()?;
    let now = httpdate::parse_http_date(header(DATE)?).ok()?;
    u64::try_from(retry_at.duration_since(now).ok()?.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::http::StatusCode;
    use axum::routing::post;
    use serde_json::json;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_url_is_used_as_it_is_and_a_rejection_names_its_cause() {
        let limited = || async { (StatusCode::TOO_MANY_REQUESTS, [(RETRY_AFTER, "30")], "slow") };
        let router =
            Router::new().route("/key/", post(|| async { "ok" })).route("/secret", post(limited));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(async move { axum::serve(listener, router).await });

        let send = async |path: &str| {
            Webhook::new(&format!("http://{address}{path}")).unwrap().post(&json!({})).await
        };
        assert_eq!(send("/key/").await, Ok(()));

        let error = send("/secret").await.unwrap_err();
        assert_eq!(error.message(), format!("{address} returned 429 Too Many Requests slow"));
        assert_eq!(error.retry_after_ms(), 30_000);
        server.abort();
    }

    #[test]
    fn retry_after_can_be_a_date() {
        let mut headers = HeaderMap::new();
        headers.insert(DATE, "Sat, 26 Dec 2026 10:00:00 GMT".parse().unwrap());
        headers.insert(RETRY_AFTER, "Sat, 26 Dec 2026 10:02:00 GMT".parse().unwrap());
        assert_eq!(retry_after_ms(&headers), Some(120_000));
    }
}
