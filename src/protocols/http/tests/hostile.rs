//! Generates invalid requests by randomly mutating valid ones.

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::{IndexedMutRandom, IndexedRandom};
use serde_json::{Value, json};

use super::api::Call;

const TEXTS: [&str; 22] = [
    "",
    "/",
    "//",
    ".",
    "..",
    "a/../b",
    "a//b",
    "\0",
    "\u{1f}",
    "\u{fff0}",
    "é",
    "\u{1f980}",
    "%",
    "%zz",
    "a b",
    "'\"<>",
    "zookeeper",
    "0x0",
    "0xffffffffffffffff",
    "-1",
    "null",
    "web",
];
const NUMBERS: [&str; 14] = [
    "-1",
    "0",
    "1",
    "1.5",
    "1e400",
    "-0",
    "255",
    "256",
    "65536",
    "2147483648",
    "4294967296",
    "9223372036854775808",
    "18446744073709551615",
    "99999999999999999999999999",
];

fn random_text(rng: &mut StdRng) -> String {
    match rng.random_range(0..10) {
        0 => "x".repeat(rng.random_range(1..6000)),
        1 => (0..rng.random_range(1..20)).map(|_| rng.random::<char>()).collect(),
        _ => (*TEXTS.choose(rng).unwrap()).to_owned(),
    }
}

fn url_encode(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

/// Generates random JSON that uses the API's field names.
fn random_json(rng: &mut StdRng, depth: u32) -> Value {
    const NAMES: [&str; 22] = [
        "ops",
        "op",
        "path",
        "data",
        "encoding",
        "version",
        "mode",
        "ttl_ms",
        "acl",
        "perms",
        "scheme",
        "id",
        "timeout_ms",
        "providers",
        "service",
        "host",
        "port",
        "metadata",
        "members",
        "node",
        "peer_addr",
        "what?",
    ];
    const WORDS: [&str; 9] =
        ["create", "set", "delete", "check", "base64", "ttl", "ephemeral", "cdrwa", "/a/b"];

    match rng.random_range(0..if depth == 0 { 5 } else { 8 }) {
        0 => Value::Null,
        1 => json!(rng.random::<bool>()),
        2 => serde_json::from_str(NUMBERS.choose(rng).unwrap()).unwrap_or(json!(0.5)),
        3 => json!(random_text(rng)),
        4 => json!(WORDS.choose(rng).unwrap()),
        5 => (0..rng.random_range(0..4)).map(|_| random_json(rng, depth - 1)).collect(),
        _ => {
            let field = |rng: &mut StdRng| {
                ((*NAMES.choose(rng).unwrap()).to_owned(), random_json(rng, depth - 1))
            };
            (0..rng.random_range(0..5)).map(|_| field(rng)).collect()
        }
    }
}

/// Corrupts a body, either by replacing a random value in it or by adding an unknown field.
fn break_json(rng: &mut StdRng, value: &mut Value) {
    match value {
        Value::Object(fields) if !fields.is_empty() && rng.random_range(0..8) > 0 => {
            let index = rng.random_range(0..fields.len());
            let inner = fields.values_mut().nth(index).unwrap();
            break_json(rng, inner);
        }
        Value::Object(fields) => drop(fields.insert("unknown".to_owned(), json!(1))),
        Value::Array(items) if !items.is_empty() && rng.random_range(0..8) > 0 => {
            let inner = items.choose_mut(rng).unwrap();
            break_json(rng, inner);
        }
        other => *other = random_json(rng, 2),
    }
}

fn hostile_body(rng: &mut StdRng, valid: &[u8]) -> Vec<u8> {
    match rng.random_range(0..6) {
        0 => valid.to_vec(),
        1 => (0..rng.random_range(0..200)).map(|_| rng.random()).collect(),
        2 => valid[..rng.random_range(0..=valid.len())].to_vec(),
        3 => "[".repeat(rng.random_range(1..5000)).into_bytes(),
        4 => random_json(rng, 4).to_string().into_bytes(),
        _ => {
            let mut value = serde_json::from_slice(valid).unwrap_or_else(|_| random_json(rng, 3));
            break_json(rng, &mut value);
            value.to_string().into_bytes()
        }
    }
}

/// Mutates a valid call into a hostile one. It never sets a long `wait_ms` or a future `min_zxid`,
/// because the node would really wait.
pub(super) fn make_hostile(
    rng: &mut StdRng,
    document: &Value,
    mut call: Call,
    token: &str,
) -> Call {
    let operation = &document["paths"][&call.template][&call.method];

    // Fill the path parameters with random text, but sometimes keep the valid path.
    let mut uri = String::new();
    for (index, part) in call.template.split('/').enumerate() {
        if index > 0 {
            uri.push('/');
        }
        if part.starts_with('{') {
            uri.push_str(&url_encode(&random_text(rng)))
        } else {
            uri.push_str(part)
        }
    }
    if rng.random_range(0..3) == 0 {
        uri = call.uri.split('?').next().unwrap().to_owned();
    }

    // Add random values for some of the query parameters, and sometimes an unknown parameter.
    let parameters = operation["parameters"].as_array().cloned().unwrap_or_default();
    let mut separator = '?';
    for parameter in parameters.iter().filter(|parameter| parameter["in"] == "query") {
        if rng.random_range(0..3) > 0 {
            continue;
        }
        let name = parameter["name"].as_str().unwrap();
        let value = match (name, rng.random_range(0..3)) {
            ("min_zxid" | "wait_ms", _) => {
                (*["-1", "x", "1.5", "", "0"].choose(rng).unwrap()).to_owned()
            }
            ("watch", 0) => format!("subtree:{}", random_text(rng)),
            (_, 1) => (*NUMBERS.choose(rng).unwrap()).to_owned(),
            _ => random_text(rng),
        };
        uri.push_str(&format!("{separator}{name}={}", url_encode(&value)));
        separator = '&';
    }
    if rng.random_range(0..10) == 0 {
        uri.push_str(&format!(
            "{separator}{}={}",
            url_encode(&random_text(rng)),
            url_encode(&random_text(rng))
        ));
    }

    call.uri = uri;
    call.body = hostile_body(rng, &call.body);

    call.headers.clear();
    for name in
        ["roost-session", "if-match", "idempotency-key", "last-event-id", "accept", "content-type"]
    {
        let value = match (name, rng.random_range(0..8)) {
            ("roost-session", 0..4) => token.to_owned(),
            (_, 0) => (*NUMBERS.choose(rng).unwrap()).to_owned(),
            (_, 1) => random_text(rng),
            _ => continue,
        };
        if reqwest::header::HeaderValue::from_str(&value).is_ok() {
            call = call.with_header(name, &value);
        }
    }

    if rng.random_range(0..20) == 0 {
        let methods = ["get", "put", "post", "delete", "patch"];
        call.method = (*methods.choose(rng).unwrap()).to_owned();
    }
    call
}
