//! `roost prepare-secret`: generates a cluster's secrets into a Kubernetes Secret.
//!
//! The Helm chart runs this in a Job at every installation and upgrade. The rendered chart
//! therefore contains no random values, and the Secret outlives the release, as the volumes do.

use std::collections::BTreeMap;
use std::path::PathBuf;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use toml::Table;

use roost_client::client::KubernetesObject;
use roost_cluster::file_access::{BACKUP_CREDENTIAL, METRICS_CREDENTIAL};
use roost_cluster::node::{Founder, Purpose, generate_password};
use roost_net::clock::Clock;
use roost_net::text::secret_file_name;
use roost_net::tls::{Authority, Subject, check_name};

use super::args::GlobalArgs;
use super::dev::new_cluster_secret;
use super::output::{CliError, Output, local};

/// The entry with the secret part of the nodes' configuration, as `section.key = value` lines.
const SETTINGS: &str = "secrets.toml";
/// The entry with a whole configuration, in the Secrets that were made for version 0.6 or earlier.
const OLD_SETTINGS: &str = "node.toml";
/// The entry that lists the names for which this command has issued the certificate.
const NAMES: &str = "node.names";
/// The entry with the value of `login` from which `access.administrator` was last computed.
const APPLIED_LOGIN: &str = "login.applied";
/// The entry with the NAME:PASSWORD of `roost mirror --kubernetes`.
const MIRROR_LOGIN: &str = "mirror-login";
/// How long the CA and the certificate are valid. Nothing renews them.
const VALIDITY_DAYS: u32 = 3_650;
/// The keys of an old configuration that the chart's pods must set for themselves.
const POD_KEYS: [&str; 8] = [
    "node.id",
    "node.data_dir",
    "http.listen",
    "peer.listen",
    "zk.listen",
    "tls.certificate",
    "tls.key",
    "tls.ca",
];

/// The decoded contents of a Secret.
type SecretEntries = BTreeMap<String, String>;

#[derive(Debug, clap::Args)]
pub struct PrepareSecretArgs {
    /// Name of the Secret, in the pod's namespace.
    secret: String,
    /// Host name or IP address for the nodes' certificate. Can be repeated. Without it, no
    /// certificate is issued.
    #[arg(long = "name", value_name = "NAME", value_parser = check_name)]
    names: Vec<String>,
    /// File with the administrator's NAME:PASSWORD, which replaces the Secret's `login`.
    #[arg(long, value_name = "FILE")]
    login_file: Option<PathBuf>,
    /// Also generate a password for this user, as which the mirror authenticates.
    #[arg(long, value_name = "NAME")]
    mirror_user: Option<String>,
}

pub(super) async fn execute(args: &PrepareSecretArgs, global: &GlobalArgs) -> Result<(), CliError> {
    let name = &args.secret;
    let secret = KubernetesObject::new("secrets", name)?;
    let mut object = secret.get().await?.unwrap_or_else(|| json!({}));

    let before = decode(&object);
    let mut entries = before.clone();
    if let Some(path) = &args.login_file {
        let file = secret_file_name(path, "the login file");
        let login = std::fs::read_to_string(path)
            .map_err(|err| local(format!("cannot read {file}: {err}")))?;
        entries.insert("login".to_owned(), login);
    }
    if let Some(user) = &args.mirror_user {
        let generate = || format!("{user}:{}", generate_password());
        entries.entry(MIRROR_LOGIN.to_owned()).or_insert_with(generate);
    }

    complete(&mut entries, &args.names).map_err(|err| local(format!("Secret {name}: {err}")))?;
    entries.retain(|key, value| before.get(key) != Some(&*value));

    object["stringData"] = json!(entries);
    if !entries.is_empty() && !secret.save(object).await? {
        return Err(local(format!("Secret {name} was changed concurrently: try again")));
    }

    let written: Vec<String> = entries.into_keys().collect();
    let text = if written.is_empty() {
        format!("Secret {name} is up to date\n")
    } else {
        format!("wrote {} to Secret {name}\n", written.join(", "))
    };
    Output { json: global.json }.result(&json!({ "written": written }), || text)
}

fn decode(object: &Value) -> SecretEntries {
    let encoded = object["data"].as_object().into_iter().flatten();
    let decoded = encoded.filter_map(|(key, value)| {
        let bytes = BASE64_STANDARD.decode(value.as_str()?).ok()?;
        Some((key.clone(), String::from_utf8_lossy(&bytes).into_owned()))
    });
    decoded.collect()
}

/// Adds the missing entries, and updates those that are derived from others.
fn complete(entries: &mut SecretEntries, names: &[String]) -> Result<(), CliError> {
    let mut settings = read_settings(entries)?;

    let secret =
        settings.entry("cluster.secret".to_owned()).or_insert_with(|| new_cluster_secret().into());
    for (purpose, key) in
        [(Purpose::Backup, BACKUP_CREDENTIAL), (Purpose::Metrics, METRICS_CREDENTIAL)]
    {
        let credential = purpose.derive_credential(secret.as_str().unwrap_or_default());
        let credential = credential.ok_or_else(|| {
            local("cluster.secret is guessable: use the output of `openssl rand -hex 32`")
        })?;
        entries.insert(key.to_owned(), credential);
    }

    let has_administrator = settings.contains_key("access.administrator");
    if has_administrator && !entries.contains_key("login") {
        return Err(local("add the administrator's NAME:PASSWORD under the key `login`"));
    }

    // Empty nodes only accept a restore from `access.administrator`, so it has to follow `login`.
    let login = entries
        .entry("login".to_owned())
        .or_insert_with(|| format!("admin:{}", generate_password()))
        .clone();
    if !has_administrator || entries.get(APPLIED_LOGIN) != Some(&login) {
        settings.insert("access.administrator".to_owned(), hash_login(&login)?.into());
        entries.insert(APPLIED_LOGIN.to_owned(), login);
    }

    // JSON values are also valid in TOML, and always fit on one line.
    let lines = settings.iter().map(|(key, value)| format!("{key} = {value}\n"));
    entries.insert(SETTINGS.to_owned(), lines.collect());

    issue_certificate(entries, names)
}

/// Returns the settings by their full keys. From an old configuration, it takes the secrets and
/// whatever the operator has customized.
fn read_settings(entries: &SecretEntries) -> Result<BTreeMap<String, Value>, CliError> {
    let source = if entries.contains_key(SETTINGS) { SETTINGS } else { OLD_SETTINGS };
    let text = entries.get(source).map_or("", String::as_str);

    // Report only the message, because the whole error would quote a secret.
    let sections: BTreeMap<String, Table> =
        toml::from_str(text).map_err(|err| local(format!("{source}: {}", err.message())))?;

    let mut settings = BTreeMap::new();
    for (section, table) in sections {
        for (key, value) in table {
            let key = format!("{section}.{key}");
            let is_set_by_chart = POD_KEYS.contains(&key.as_str())
                || (key.ends_with(".tls") && value.as_str() == Some("required"));
            if source == SETTINGS || !is_set_by_chart {
                settings.insert(key, json!(value));
            }
        }
    }
    Ok(settings)
}

/// Converts `NAME:PASSWORD` to the value of `access.administrator`.
fn hash_login(login: &str) -> Result<String, CliError> {
    let (name, password) = login.trim_end_matches(['\r', '\n']).split_once(':').unwrap_or_default();
    let hashed = Founder::new(name, password).to_string();
    if password.is_empty() || hashed.parse::<Founder>().is_err() {
        return Err(local("`login` must have the form NAME:PASSWORD"));
    }
    Ok(hashed)
}

/// Issues the nodes' certificate if there is none, or if its names have changed. A certificate that
/// the operator has provided without the CA's key is left alone.
fn issue_certificate(entries: &mut SecretEntries, names: &[String]) -> Result<(), CliError> {
    let listed = names.join("\n");
    let has_ca = entries.contains_key("ca.crt") && entries.contains_key("ca.key");
    let is_outdated = has_ca && entries.get(NAMES) != Some(&listed);
    if names.is_empty() || (entries.contains_key("node.crt") && !is_outdated) {
        return Ok(());
    }

    let now_s = Clock::system().wall_ms() / 1_000;
    if !has_ca {
        let ca = Authority::generate(VALIDITY_DAYS, now_s).map_err(local)?;
        entries.insert("ca.crt".to_owned(), ca.certificate);
        entries.insert("ca.key".to_owned(), ca.key);
    }

    let issued = Authority::from_pem(&entries["ca.crt"], &entries["ca.key"])
        .and_then(|ca| ca.issue_certificate(Subject::Node(names), VALIDITY_DAYS, now_s))
        .map_err(|err| local(format!("cannot issue a certificate from ca.crt: {err}")))?;
    entries.insert("node.crt".to_owned(), issued.certificate);
    entries.insert("node.key".to_owned(), issued.key);
    entries.insert(NAMES.to_owned(), listed);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completed(mut entries: SecretEntries, name: &str) -> SecretEntries {
        complete(&mut entries, &[name.to_owned()]).unwrap();
        entries
    }

    #[test]
    fn a_second_run_changes_only_a_certificate_whose_names_differ() {
        let first = completed(SecretEntries::new(), "roost");
        assert_eq!(completed(first.clone(), "roost"), first);

        let mut renamed = completed(first.clone(), "registry");
        renamed.retain(|key, value| first[key] != *value);
        assert_eq!(renamed.into_keys().collect::<Vec<_>>(), ["node.crt", "node.key", NAMES]);
    }

    #[test]
    fn an_old_secret_keeps_its_certificate_secrets_and_custom_settings() {
        let config = "[node]\nid = 1\n[http]\ntls = \"required\"\n[zk]\ntls = \"optional\"\n\
             [cluster]\nsecret = \"0123456789abcdef\"\n[access]\nadministrator = \"admin:hash\"";
        let old = [(OLD_SETTINGS, config), ("node.crt", "theirs")];
        let mut old: SecretEntries =
            old.map(|(key, text)| (key.to_owned(), text.to_owned())).into();

        let err = complete(&mut old.clone(), &[]).unwrap_err();
        assert!(err.to_string().contains("`login`"), "{err}");

        old.insert("login".to_owned(), "admin:password".to_owned());
        let new = completed(old, "roost");
        assert_eq!(new["node.crt"], "theirs");
        let (administrator, others) = new[SETTINGS].split_once('\n').unwrap();
        assert!(administrator.contains("admin:$argon2id$"), "{administrator}");
        assert_eq!(others, "cluster.secret = \"0123456789abcdef\"\nzk.tls = \"optional\"\n");
    }

    #[test]
    fn the_administrator_follows_a_changed_login() {
        let mut entries = completed(SecretEntries::new(), "roost");
        entries.insert("login".to_owned(), "ann:password".to_owned());
        assert!(completed(entries, "roost")[SETTINGS].contains("ann:$argon2id$"));
    }

    #[test]
    fn a_login_needs_a_name_and_a_password() {
        for login in ["", "password", "admin:", "a/b:password"] {
            assert!(hash_login(login).is_err(), "{login}");
        }
    }
}
