//! Just enough HTTP/1.1 for the simulated clients. Libraries neither pipeline nor hang up early.

use std::fmt::Display;

use futures::FutureExt;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use super::{Client, Ending, Outcome};
use crate::sockets::{Protocol, Socket};

#[derive(Clone)]
pub(super) struct Request {
    /// The method and the URL.
    line: String,
    headers: String,
    body: String,
}

impl Request {
    pub(super) fn new(line: impl Into<String>, body: impl ToString) -> Request {
        Request { line: line.into(), headers: String::new(), body: body.to_string() }
    }

    pub(super) fn header(mut self, name: &str, value: impl Display) -> Request {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }
}

#[derive(Debug, Default)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) zxid: u64,
    pub(super) body: Value,
}

impl Response {
    pub(super) fn is_ok(&self) -> bool {
        self.status < 300
    }

    /// Returns whether repeating the request would not help.
    pub(super) fn is_final(&self) -> bool {
        self.status < 500 && self.status != 429
    }
}

/// Its methods return `None` if the node has closed it.
pub(super) struct Connection(BufReader<Socket>);

impl Connection {
    pub(super) async fn send(&mut self, request: &Request) -> Option<()> {
        let Request { line, headers, body } = request;
        let length = body.len();
        let head = format!("{line} HTTP/1.1\r\nHost: roost\r\nContent-Length: {length}\r\n");
        self.0.write_all(format!("{head}{headers}\r\n{body}").as_bytes()).await.ok()
    }

    /// Reads a response. If it is a stream, its body is left to `chunk`.
    pub(super) async fn receive(&mut self) -> Option<Response> {
        let status = self.line().await?.split(' ').nth(1)?.parse().ok()?;
        let mut response = Response { status, ..Response::default() };

        let mut length = 0;
        while let Some((name, value)) = self.line().await?.split_once(": ") {
            match name {
                "content-length" => length = value.parse().ok()?,
                "roost-zxid" => response.zxid = value.parse().ok()?,
                _ => {}
            }
        }

        response.body = serde_json::from_str(&self.text(length).await?).unwrap_or_default();
        Some(response)
    }

    pub(super) async fn chunk(&mut self) -> Option<String> {
        let length = usize::from_str_radix(&self.line().await?, 16).ok()?;
        let chunk = self.text(length).await?;
        self.line().await?;
        (length > 0).then_some(chunk)
    }

    async fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        self.0.read_line(&mut line).await.ok()?;
        line.strip_suffix("\r\n").map(str::to_owned)
    }

    async fn text(&mut self, length: usize) -> Option<String> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).await.ok()?;
        String::from_utf8(bytes).ok()
    }
}

impl Client {
    /// Returns the next connection of the pool, or a new one.
    pub(super) fn http_connection(&mut self) -> Connection {
        if self.pool.len() >= self.manners.pool_size
            && let Some(mut connection) = self.pool.pop_front()
        {
            let is_open = connection.0.fill_buf().now_or_never().is_none();
            if is_open {
                return connection;
            }
        }
        Connection(BufReader::new(self.connect(Protocol::Http)))
    }

    /// Sends all `requests` over one connection, and then waits up to `patience_ms` for each
    /// response. Returns those that have arrived.
    pub(super) async fn exchange(
        &mut self,
        requests: &[Request],
        patience_ms: u64,
    ) -> Vec<Response> {
        let handle = self.handle.clone();
        let mut connection = self.http_connection();
        for request in requests {
            self.log(&format!("{} {:.100}", request.line, request.body));
            handle.timeout(patience_ms, connection.send(request)).await;
        }
        if patience_ms == 0 {
            self.log("hangs up");
            return Vec::new();
        }

        let mut responses = Vec::new();
        for request in requests {
            let sent_us = self.now_us();
            let result = handle.timeout(patience_ms, connection.receive()).await;
            let Some(Some(response)) = result else {
                let ending = if result.is_none() { Ending::TimedOut } else { Ending::Failed };
                self.log(&format!("gets no response: {ending:?}"));
                self.record_ending(sent_us, ending);
                return responses;
            };

            let message = response.body["message"].as_str().unwrap_or_default();
            self.log(&format!("gets {} at zxid {} {message}", response.status, response.zxid));
            self.expect(response.status != 400, || format!("a request is invalid: {message}"));

            // If a tiny table evicts results while a copy is on its way, the tree rejects the copy,
            // and nobody knows the outcome. A write that times out instead is still too slow.
            let may_be_forgotten = response.body["code"] == "outcome_unknown"
                && request.headers.contains("Idempotency-Key")
                && self.plan.stored_results <= 16;
            let is_served = response.is_final() || may_be_forgotten;
            self.record_ending(sent_us, if is_served { Ending::Served } else { Ending::Failed });
            responses.push(response);
        }

        if self.manners.pool_size > 0 {
            self.pool.push_back(connection);
        }
        responses
    }

    /// Makes one attempt. Without a final response, backs off and returns `None`.
    pub(super) async fn request(&mut self, request: Request, patience_ms: u64) -> Option<Response> {
        let response =
            self.exchange(&[request], patience_ms).await.pop().filter(Response::is_final);
        if response.is_none() {
            self.back_off().await;
        }
        response
    }

    /// Sends writes to `path`, each with its label, and records their outcomes. Returns the last
    /// response if that write has succeeded.
    pub(super) async fn write_all(
        &mut self,
        path: &str,
        writes: Vec<(String, Request)>,
        patience_ms: u64,
    ) -> Option<Response> {
        let sent_us = self.now_us();
        let (labels, requests): (Vec<_>, Vec<_>) = writes.into_iter().unzip();
        let patience_ms = if self.chance(self.manners.hang_up_percent) { 0 } else { patience_ms };
        let responses = self.exchange(&requests, patience_ms).await;

        for (index, label) in labels.iter().enumerate() {
            match responses.get(index) {
                Some(response) if response.is_ok() => {
                    self.record_success(label, path, sent_us, response.zxid);
                    if index > 0 {
                        // A node reads a pipelined request only after it has served the others.
                        self.end_write(label, Outcome::Unknown);
                    }
                }
                Some(response) if response.status != 500 => {
                    self.end_write(label, Outcome::Rejected)
                }
                _ => self.end_write(label, Outcome::Abandoned(self.now_us())),
            }
        }

        let last = responses.into_iter().nth(labels.len() - 1).filter(Response::is_final);
        if last.is_none() {
            self.back_off().await;
        }
        last.filter(Response::is_ok)
    }
}

/// Returns the data and the version of a znode in a response or an event.
pub(super) fn data_and_version(znode: &Value) -> Option<(Vec<u8>, i32)> {
    let data = znode["data"].as_str().unwrap_or_default();
    Some((data.into(), znode["stat"]["version"].as_i64()? as i32))
}
