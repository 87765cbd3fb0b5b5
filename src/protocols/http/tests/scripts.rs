//! Golden transcripts of requests and responses in `tests/scripts/http/`. Each runs against its own
//! cluster. Set `UPDATE_GOLDENFILES=1` to rewrite the expected responses.
//!
//!     ann: [if-match: "0"] PUT /v1/znodes/a text | stat.version → 200 1
//!
//! This line is a request from the client `ann`, with a header and a body, followed by a response
//! field to show. The client name is optional. After the arrow come the status, the code and
//! message of any error, and the selected fields (see `select`).
//!
//! `name=field` stores a field instead of showing it, and later lines can refer to it as `$name`.
//! `until VALUE GET /… | field` repeats a request, advancing the clock, until the field has that
//! value. Other lines are commands: see [`World::run`].

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use base64::Engine;
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};

use super::requests::Request;
use super::{TestApi, TestResponse, advance_time, flush_writes};

/// Stored values of at least this length are shown as `$name` in responses.
const NAMED_CHARS_MIN: usize = 9;
/// How many times `until` repeats a request, one second apart.
const ATTEMPTS_MAX: usize = 60;

/// The state of a running transcript.
struct World {
    api: TestApi,
    /// The headers that each client sends with every request.
    clients: BTreeMap<String, Vec<(String, String)>>,

    /// The stored values, by name.
    variables: BTreeMap<String, String>,
    runtime: Runtime,
}

impl World {
    fn new() -> World {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let api = runtime.block_on(TestApi::new());
        World { api, clients: BTreeMap::new(), variables: BTreeMap::new(), runtime }
    }

    /// Runs one line, and returns it with the actual response.
    fn run(&mut self, line: &str) -> String {
        let line = line.split(" → ").next().unwrap();
        let client = line.split_once(": ");
        let client =
            client.filter(|(client_name, _)| client_name.chars().all(char::is_alphanumeric));
        let (client_name, command) = client.unwrap_or(("", line));
        let mut add_header = |name: &str, value: String| {
            self.clients.entry(client_name.to_owned()).or_default().push((name.to_owned(), value));
        };

        match command.split_once(' ').unwrap_or((command, "")) {
            ("" | "#", _) => {}
            // Starts over with a new cluster.
            ("anew", _) => *self = World::new(),
            // Opens a session, whose token the client sends from now on. `$client` is its ID.
            ("session", _) => {
                let open = Request::parse(r#"POST /v1/sessions {"timeout_ms":60000}"#);
                let opened = self.send(&open).json();
                let text = |name: &str| opened[name].as_str().unwrap().to_owned();
                self.variables.insert(client_name.to_owned(), text("session"));
                let headers = self.clients.entry(client_name.to_owned()).or_default();
                headers.push(("roost-session".to_owned(), text("token")));
            }
            // `login NAME:PASSWORD` makes the client send these credentials from now on.
            ("login", credentials) => {
                let text = base64::prelude::BASE64_STANDARD.encode(credentials);
                add_header("authorization", format!("Basic {text}"));
            }
            // `bearer NAME` makes the client send the token stored as `NAME` from now on.
            ("bearer", name) => {
                add_header("authorization", format!("Bearer {}", self.variables[name]))
            }
            _ => return format!("{line} → {}", self.request(client_name, command)),
        }
        line.to_owned()
    }

    fn send(&self, Request { headers, method, uri, body }: &Request) -> TestResponse {
        let headers: Vec<_> = headers.iter().map(|(name, value)| (&**name, &**value)).collect();
        self.runtime.block_on(self.api.send(&format!("{method} {uri}"), &headers, body.clone()))
    }

    /// Sends a request, and returns the response as a transcript shows it.
    fn request(&mut self, client_name: &str, line: &str) -> String {
        let fill = |text: String, (name, value): (&String, &String)| {
            text.replace(&format!("${name}"), value)
        };
        let line = self.variables.iter().rev().fold(line.to_owned(), fill);

        // Parse the request, the `until` prefix and the fields to show.
        let (request, fields) = line.split_once(" | ").unwrap_or((&line, ""));
        let awaited = request.strip_prefix("until ").and_then(|rest| rest.split_once(' '));
        let mut request = Request::parse(awaited.map_or(request, |(_, request)| request));
        let awaited = awaited.map(|(value, _)| serde_json::from_str::<Value>(value).unwrap());
        request.headers.extend(self.clients.get(client_name).into_iter().flatten().cloned());
        let fields: Vec<&str> = fields.split_whitespace().collect();

        let mut response = self.send(&request);
        for _ in 0..ATTEMPTS_MAX {
            if awaited.as_ref().is_none_or(|value| select(&response, fields[0]) == *value) {
                break;
            }
            self.runtime.block_on(async {
                flush_writes(&self.api.node).await;
                advance_time(Duration::from_secs(1)).await;
            });
            response = self.send(&request);
        }

        let mut output = response.status.to_string();
        if response.status >= 400 && !response.body.is_empty() {
            let text = |name| select(&response, name).as_str().unwrap_or_default().to_owned();
            output += &format!(" {}: {}", text("code"), text("message"));
        }
        for field in fields {
            let Some((name, field)) = field.split_once('=') else {
                output += &format!(" {}", select(&response, field));
                continue;
            };
            let value = match select(&response, field) {
                Value::String(text) => text,
                other => other.to_string(),
            };
            self.variables.insert(name.to_owned(), value);
        }

        let long = self.variables.iter().filter(|(_, value)| value.len() >= NAMED_CHARS_MIN);
        long.fold(output, |text, (name, value)| text.replace(value, &format!("${name}")))
    }
}

/// Selects part of a response. `a.b` is a nested field, `a.0` an item of a list, `a.*` all items,
/// and `a.#` their number. `@name` is a header, and `text` is the whole body.
fn select(response: &TestResponse, path: &str) -> Value {
    fn select_in(value: &Value, path: &str) -> Value {
        let (first, rest) = path.split_once('.').unwrap_or((path, ""));
        match (first, value) {
            ("", _) => value.clone(),
            ("#", Value::Array(items)) => json!(items.len()),
            ("*", Value::Array(items)) => items.iter().map(|item| select_in(item, rest)).collect(),
            (index, Value::Array(items)) => {
                let item = index.parse().ok().and_then(|index: usize| items.get(index));
                item.map_or(Value::Null, |item| select_in(item, rest))
            }
            _ => select_in(&value[first], rest),
        }
    }

    match path.strip_prefix('@') {
        Some(name) => json!(response.header(name)),
        None if path == "text" => json!(String::from_utf8_lossy(&response.body)),
        None => serde_json::from_slice(&response.body)
            .map_or(Value::Null, |body| select_in(&body, path)),
    }
}

#[test]
fn responses_match_the_transcripts() {
    let mut mismatches = Vec::new();
    for script in
        fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/scripts/http")).unwrap()
    {
        let path = script.unwrap().path();
        let mut world = World::new();
        let text = fs::read_to_string(&path).unwrap();
        let lines: Vec<(&str, String)> = text.lines().map(|line| (line, world.run(line))).collect();

        if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
            let actual = lines.iter().map(|(_, actual)| format!("{actual}\n"));
            fs::write(&path, actual.collect::<String>()).unwrap();
            continue;
        }

        let differing = lines.iter().filter(|(expected, actual)| expected != actual);
        mismatches.extend(
            differing.map(|(expected, actual)| format!("{path:?}:\n- {expected}\n+ {actual}")),
        );
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}
