//! `roost kv export` and `roost kv import`, which use the format of `consul kv export`.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::ser::{PrettyFormatter, Serializer};

use roost_client::client::model::{Encoding, KeyInfo, KeyName, KeyStore};
use roost_client::client::{KeyFilter, PutKey};
use roost_net::text;

use super::{KvImportArgs, read_input};
use crate::cli::Context;
use crate::cli::output::{CliError, counted, local};

/// The number of keys that an import writes concurrently.
const CONCURRENT_PUTS_MAX: usize = 16;

/// One element of the exported array. Consul ignores fields that it does not know.
#[derive(Debug, Serialize, Deserialize)]
struct ExportedKey {
    key: String,
    #[serde(default)]
    flags: u64,
    /// The value in base64.
    value: Option<String>,
    /// The format of a Nacos entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    format: Option<String>,
}

impl ExportedKey {
    fn new(info: KeyInfo) -> Result<ExportedKey, CliError> {
        if info.key_encoding != Encoding::Utf8 {
            return Err(local(format!(
                "the key at {} is not valid UTF-8, which this format requires: export a prefix \
                 without it, or use `roost backup`",
                info.path
            )));
        }

        let value = info.value.and_then(|value| value.0).unwrap_or_default();
        Ok(ExportedKey {
            key: info.key,
            flags: info.flags.map_or(Ok(0), |flags| flags.parse()).map_err(local)?,
            value: Some(BASE64_STANDARD.encode(value)),
            format: info.format,
        })
    }
}

pub(super) async fn export(context: &Context, prefix: &KeyName) -> Result<(), CliError> {
    let list = context.client.keys(&KeyFilter::values_under(prefix)).await?;
    let keys: Vec<ExportedKey> =
        list.keys.into_iter().map(ExportedKey::new).collect::<Result<_, _>>()?;

    // Indent with tabs, as Consul does, so that the two outputs can be compared with `diff`.
    let mut text = Vec::new();
    let formatter = PrettyFormatter::with_indent(b"\t");
    keys.serialize(&mut Serializer::with_formatter(&mut text, formatter)).map_err(local)?;
    text.push(b'\n');
    context.output.result(&keys, || text)
}

pub(super) async fn import(context: &Context, args: &KvImportArgs) -> Result<(), CliError> {
    let prefix = args.store.name(args.prefix.as_bytes())?;
    let writes = parse(&read_input(&args.file)?, &prefix)
        .map_err(|reason| local(format!("{}: {reason}", args.file.display())))?;
    let total = writes.len();

    let puts = stream::iter(writes).map(async |(name, (value, options))| {
        let options = PutKey { reason: args.reason.clone(), ..options };
        let result = context.client.put_key(&name, value, &options).await;
        result.map_err(|error| (name, error))
    });
    let mut puts = std::pin::pin!(puts.buffered(CONCURRENT_PUTS_MAX));

    while let Some(result) = puts.next().await {
        if let Err((name, error)) = result {
            if !context.output.json {
                eprintln!("roost: the import is incomplete: it stopped at {name}");
            }
            return Err(error.into());
        }
    }

    let text = format!("Imported {}\n", counted(total, "key"));
    context.output.result(&json!({ "imported": total }), || text)
}

/// The value and the options to write for each key.
type PlannedWrites = BTreeMap<KeyName, (Vec<u8>, PutKey)>;

/// Parses a whole export, so that a mistake in it is found before the first write. If a key occurs
/// twice, its last value counts.
fn parse(file: &[u8], prefix: &KeyName) -> Result<PlannedWrites, String> {
    let json = text::decode(file).map_err(|err| err.to_string())?;
    let keys: Vec<ExportedKey> = serde_json::from_str(&json)
        .map_err(|err| format!("expected the output of `consul kv export`: {err}"))?;

    let mut writes = PlannedWrites::new();
    for ExportedKey { key, flags, value, format } in keys {
        let name = KeyName { key: [&prefix.key, key.as_bytes()].concat(), ..prefix.clone() };
        name.path().map_err(|err| format!("{name}: {}", err.reason))?;
        let value = BASE64_STANDARD
            .decode(value.unwrap_or_default())
            .map_err(|err| format!("the value of {name} is not valid base64: {err}"))?;

        let is_consul = name.store == KeyStore::Consul;
        if flags != 0 && !is_consul {
            return Err(format!("{name} has flags, which only Consul can store"));
        }

        let flags = is_consul.then_some(flags);
        let format = format.filter(|_| name.store == KeyStore::Nacos);
        writes.insert(name, (value, PutKey { flags, format, ..PutKey::default() }));
    }
    Ok(writes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_for(store: KeyStore, json: &str) -> Result<PlannedWrites, String> {
        parse(json.as_bytes(), &KeyName::new(store, "", b"new/").unwrap())
    }

    #[test]
    fn an_export_of_consul_keeps_its_bytes_and_flags() {
        let json = r#"[
            {"key": "a", "flags": 0, "value": "b2xk", "namespace": "default"},
            {"key": "a", "flags": 18446744073709551615, "value": "/w0K"},
            {"key": "folder/", "flags": 0, "value": null}
        ]"#;
        let writes = parse_for(KeyStore::Consul, json).unwrap();

        let writes: Vec<_> = writes
            .iter()
            .map(|(name, (value, options))| (name.text().unwrap(), &value[..], options.flags))
            .collect();
        let expected: [(&str, &[u8], _); 2] =
            [("new/a", b"\xff\r\n", Some(u64::MAX)), ("new/folder/", b"", Some(0))];
        assert_eq!(writes, expected);
    }

    #[test]
    fn mistakes_are_named_before_anything_is_written() {
        for (store, json, cause) in [
            (KeyStore::Consul, r#"{"key": "a"}"#, "consul kv export"),
            (KeyStore::Consul, r#"[{"key": "a", "value": "plain text"}]"#, "not valid base64"),
            (KeyStore::Etcd, r#"[{"key": "a", "flags": 1, "value": ""}]"#, "has flags"),
            (KeyStore::Nacos, r#"[{"key": "", "value": "YQ=="}]"#, "GROUP/DATA_ID"),
        ] {
            let reason = parse_for(store, json).unwrap_err();
            assert!(reason.contains(cause), "{reason}");
        }
    }
}
