//! Reads the address of an API server, and the credentials for it, from a kubeconfig file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper_rustls::{
    DefaultServerNameResolver, FixedServerNameResolver, HttpsConnector, ResolveServerName,
};
use serde::Deserialize;
use serde_json::Value;

use roost_net::text;
use roost_net::tls::{CA_ADVICE, TlsFiles};

use crate::client::Error;
use crate::client::connector::Connector;
use crate::client::resolver::RotatingResolver;
use crate::client::transport::Transport;

/// What to do if the API server's CA is not trusted.
pub(super) const KUBECONFIG_CA_ADVICE: &str = "put the API server's CA into the kubeconfig file, as \
     certificate-authority or certificate-authority-data";

/// What to do about a user whose credentials roost cannot obtain.
const OTHER_CREDENTIALS: &str = "run the mirror in a pod, use a kubeconfig file with a service \
     account's token, or start `kubectl proxy` and use `--kubernetes http://127.0.0.1:8001`: see \
     docs/operations/KUBERNETES_MIRROR.md#use-a-kubeconfig-file";

/// A bearer token.
#[derive(Clone, PartialEq)]
pub(super) enum KubernetesToken {
    Text(String),
    File(PathBuf),
}

roost_core::opaque!(KubernetesToken);

/// The settings of one context.
#[derive(Clone, PartialEq)]
pub(super) struct Kubeconfig {
    file: PathBuf,
    context: String,
    pub(super) server: String,
    /// The name that the server's certificate must have, if it is not the host in `server`.
    server_name: Option<String>,
    pub(super) token: Option<KubernetesToken>,
    tls: TlsFiles,
    /// The PEM texts that the file itself contains, by the names that stand for them in `tls`.
    embedded: BTreeMap<PathBuf, Vec<u8>>,
}

roost_core::opaque!(Kubeconfig);

impl Kubeconfig {
    /// Reads `context` from `file`, or else the file's current context.
    pub(super) fn load(file: &Path, context: Option<&str>) -> Result<Kubeconfig, Error> {
        let text = text::read(file).map_err(|err| {
            let name = text::secret_file_name(file, "the kubeconfig file");
            Error::Invalid(format!("cannot read {name}: {err}"))
        })?;
        Kubeconfig::parse(&text, file, context)
            .map_err(|reason| Error::Invalid(format!("cannot use {}: {reason}", file.display())))
    }

    /// Reads the file again, and returns the settings if they have changed.
    ///
    /// The context and the server stay the same, so that a command such as `kubectl config
    /// use-context` cannot move a running mirror to another cluster.
    pub(super) fn reload(&self) -> Result<Option<Kubeconfig>, Error> {
        // A pipe can be read only once.
        if !self.file.is_file() {
            return Ok(None);
        }

        let latest = Kubeconfig::load(&self.file, Some(&self.context))?;
        if latest.server != self.server {
            let file = self.file.display();
            return Err(Error::Invalid(format!(
                "{file} now names another server: restart to use it"
            )));
        }
        Ok(Some(latest).filter(|latest| latest != self))
    }

    /// Creates a transport with these TLS settings. Fails if they are unusable.
    pub(super) fn transport(&self) -> Result<Transport, Error> {
        if !self.server.starts_with("http://") {
            self.tls.load_with_contents(&self.embedded).map_err(|err| {
                Error::Invalid(err.to_string().replace(CA_ADVICE, KUBECONFIG_CA_ADVICE))
            })?;
        }

        let server_name: Arc<dyn ResolveServerName + Send + Sync> = match &self.server_name {
            Some(name) => {
                let invalid =
                    |_| Error::Invalid(format!("tls-server-name {name:?} is not a host name"));
                Arc::new(FixedServerNameResolver::new(name.clone().try_into().map_err(invalid)?))
            }
            None => Arc::new(DefaultServerNameResolver::default()),
        };

        let embedded = self.embedded.clone();
        let setup = move |files: &TlsFiles, resolver: RotatingResolver| {
            let config = Arc::new(files.load_with_contents(&embedded)?);
            let server_name = server_name.clone();
            Ok(Connector::new(resolver, move |socket| {
                HttpsConnector::new(socket, config.clone(), true, server_name.clone())
            }))
        };
        Ok(Transport::with_tls_setup(self.tls.clone(), Box::new(setup)))
    }

    fn parse(text: &str, file: &Path, context: Option<&str>) -> Result<Kubeconfig, String> {
        let mut document = serde_json::from_str(text).or_else(|_| parse_yaml(text))?;
        normalize(&mut document);

        let name = context.or(string(&document, "current-context")?);
        let name = name.ok_or("it has no current context: use --kubernetes-context")?;
        let context = find_entry(&document, "context", name)?;

        let cluster = string(context, "cluster")?.ok_or("the context has no cluster")?;
        let cluster = find_entry(&document, "cluster", cluster)?;
        let user = match string(context, "user")? {
            Some(name) => find_entry(&document, "user", name)?,
            None => &Value::Null,
        };

        // Relative paths start at the directory of the file.
        let resolve = |path: &str| file.parent().unwrap_or(file).join(path);
        let mut embedded = BTreeMap::new();
        let mut pem_file = |entry: &Value, field: &str| -> Result<Option<PathBuf>, String> {
            let data_field = format!("{field}-data");
            let Some(data) = string(entry, &data_field)? else {
                return Ok(string(entry, field)?.map(resolve));
            };

            // A value that spans several lines contains line breaks or spaces.
            let pem = BASE64_STANDARD.decode(data.replace(char::is_whitespace, ""));
            let name = PathBuf::from(format!("{data_field} in {}", file.display()));
            embedded.insert(name.clone(), pem.map_err(|_| format!("{data_field} is not base64"))?);
            Ok(Some(name))
        };
        let tls = TlsFiles {
            ca: pem_file(cluster, "certificate-authority")?,
            certificate: pem_file(user, "client-certificate")?,
            key: pem_file(user, "client-key")?,
        };

        let token = match string(user, "tokenFile")? {
            Some(path) => Some(KubernetesToken::File(resolve(path))),
            None => string(user, "token")?.map(|token| KubernetesToken::Text(token.to_owned())),
        };
        check_supported(cluster, user, token.is_some() || tls.certificate.is_some())?;

        Ok(Kubeconfig {
            file: file.to_owned(),
            context: name.to_owned(),
            server: string(cluster, "server")?.ok_or("the cluster has no server")?.to_owned(),
            server_name: string(cluster, "tls-server-name")?.map(str::to_owned),
            token,
            tls,
            embedded,
        })
    }
}

/// Parses the first document in `text`. Like `kubectl`, it ignores any others.
fn parse_yaml(text: &str) -> Result<Value, String> {
    let document = yaml_serde::Deserializer::from_str(text).next();

    // The parser's own message can quote the file, which contains secrets.
    document.map_or(Ok(Value::Null), Value::deserialize).map_err(|err| match err.location() {
        Some(at) => format!("invalid YAML at line {}, column {}", at.line(), at.column()),
        None => "invalid YAML".to_owned(),
    })
}

/// Applies YAML's merge keys, turns empty collections into null, and turns the other scalars into
/// trimmed strings. A name can look like a number, and a block scalar ends with a line break.
fn normalize(value: &mut Value) {
    match value {
        Value::Bool(_) | Value::Number(_) => *value = value.to_string().into(),
        Value::String(text) => *text = text.trim().to_owned(),
        Value::Array(items) if !items.is_empty() => items.iter_mut().for_each(normalize),
        Value::Object(fields) if !fields.is_empty() => {
            fields.values_mut().for_each(normalize);

            let merged = match fields.remove("<<") {
                Some(Value::Array(mappings)) => mappings,
                mapping => Vec::from_iter(mapping),
            };
            for (key, inherited) in merged.iter().filter_map(Value::as_object).flatten() {
                fields.entry(key).or_insert_with(|| inherited.clone());
            }
        }
        _ => *value = Value::Null,
    }
}

/// Rejects the settings that would make roost connect differently from `kubectl` if it ignored
/// them.
fn check_supported(cluster: &Value, user: &Value, has_credentials: bool) -> Result<(), String> {
    let is_set = |entry: &Value, field: &str| {
        let value = &entry[field];
        !(value.is_null() || *value == "false" || *value == "")
    };

    if !has_credentials && (is_set(user, "exec") || is_set(user, "auth-provider")) {
        return Err(format!(
            "its user needs a credential plugin, which roost does not run. Instead, \
             {OTHER_CREDENTIALS}"
        ));
    }
    if is_set(cluster, "insecure-skip-tls-verify") {
        return Err("roost always verifies the API server's certificate: replace \
             insecure-skip-tls-verify with certificate-authority"
            .to_owned());
    }

    let others = [(cluster, "proxy-url"), (user, "as"), (user, "username")];
    match others.into_iter().find(|(entry, field)| is_set(entry, field)) {
        Some((_, field)) => {
            Err(format!("roost does not support the field `{field}`. Instead, {OTHER_CREDENTIALS}"))
        }
        None => Ok(()),
    }
}

/// Returns the settings of the `context`, `cluster` or `user` with `name`.
fn find_entry<'a>(document: &'a Value, kind: &str, name: &str) -> Result<&'a Value, String> {
    let list = &document[format!("{kind}s")];
    let entries = list.as_array().map_or(&[][..], Vec::as_slice);

    let entry = entries.iter().find(|entry| entry["name"] == name.trim());
    entry.map(|entry| &entry[kind]).ok_or_else(|| format!("it has no {kind} named {name:?}"))
}

/// Returns the string in `field`, or `None` if it is missing or empty.
fn string<'a>(entry: &'a Value, field: &str) -> Result<Option<&'a str>, String> {
    match &entry[field] {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text.as_str()).filter(|text| !text.is_empty())),
        _ => Err(format!("{field} is not a string")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "
current-context: token
clusters:
- cluster:
    certificate-authority: ca.crt
    server: https://api:6443
  name: east
contexts:
- context:
    cluster: east
    user: token
  name: token
- context:
    cluster: east
    user: certificate
  name: certificate
- context:
    cluster: east
    user: plugin
  name: plugin
users:
- name: token
  user:
    token: secret
- name: certificate
  user:
    client-certificate-data: Y2VydA==
    client-key: /keys/client.key
- name: plugin
  user:
    exec:
      command: aws
";

    fn parse(text: &str, context: Option<&str>) -> Result<Kubeconfig, String> {
        Kubeconfig::parse(text, Path::new("/home/config"), context)
    }

    #[test]
    fn a_context_has_a_token_or_a_client_certificate() {
        let config = parse(CONFIG, None).unwrap();
        assert_eq!(config.server, "https://api:6443");
        assert_eq!(config.tls.ca, Some("/home/ca.crt".into()));
        assert!(matches!(config.token, Some(KubernetesToken::Text(token)) if token == "secret"));

        let config = parse(CONFIG, Some("certificate")).unwrap();
        assert_eq!(config.embedded[&config.tls.certificate.unwrap()], b"cert");
        assert_eq!(config.tls.key, Some("/keys/client.key".into()));
    }

    #[test]
    fn embedded_data_can_span_lines_in_any_style() {
        for style in
            ["\"Y2Vy\\\ndA==\"", "'Y2Vy\ndA=='", "Y2Vy\ndA==", "|\nY2Vy\ndA==", ">-\nY2Vy\ndA=="]
        {
            let text = CONFIG.replace("Y2VydA==", &style.replace('\n', "\n      "));
            let config = parse(&text, Some("certificate")).unwrap();
            assert_eq!(config.embedded[&config.tls.certificate.unwrap()], b"cert", "{style}");
        }
    }

    #[test]
    fn equivalent_documents_give_the_same_settings() {
        let expected = parse(CONFIG, None).unwrap();
        for text in [
            CONFIG.replace("token: secret", "{token: secret, as: {}}"),
            CONFIG.replace("secret", "|\n      secret"),
            CONFIG.replace("east", "2024"),
            CONFIG.replace('\n', "\r\n"),
            format!(
                "base: &base {{token: secret}}{}",
                CONFIG.replace("token: secret", "<<: *base")
            ),
            format!("current-context: plugin{CONFIG}"),
            format!("---{CONFIG}---\n"),
            parse_yaml(CONFIG).unwrap().to_string(),
        ] {
            assert_eq!(parse(&text, None).as_ref(), Ok(&expected), "{text}");
        }
    }

    #[test]
    fn what_cannot_be_used_is_explained() {
        let insecure =
            CONFIG.replace("certificate-authority: ca.crt", "insecure-skip-tls-verify: true");
        for (text, context, expected) in [
            (CONFIG, Some("plugin"), "kubectl proxy"),
            (CONFIG, Some("west"), "no context named \"west\""),
            (&insecure, None, "always verifies"),
            (&CONFIG.replace("secret", "*secret"), None, "invalid YAML at line 24"),
            (&CONFIG.replace("secret", "!!int secret"), None, "invalid YAML at line 24"),
            (&CONFIG.replace("secret", "[secret]"), None, "token is not a string"),
            (&"- ".repeat(1_000), None, "invalid YAML"),
            ("", None, "no current context"),
        ] {
            let reason = parse(text, context).err().unwrap();
            assert!(reason.contains(expected) && !reason.contains("secret"), "{reason}");
        }
    }
}
