//! Key files for encrypted backups.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;

use roost_cluster::backup::age::{Identity, MAGIC, Recipient};
use roost_core::types::ensure;
use roost_net::clock::Clock;
use roost_net::text::secret_file_name;

use super::is_stdio;
use crate::cli::cert;
use crate::cli::output::{CliError, Output, format_time, local};

/// The most bytes that are read from a key file.
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;
const RECIPIENT_CHARS: usize = 62;
/// The prefix of secret keys.
const SECRET_KEY_PREFIX: &str = "AGE-SECRET-KEY-";

/// Options for decrypting a backup.
#[derive(Clone, Debug, Default, Args)]
pub struct IdentityArgs {
    /// File with the secret key for an encrypted backup, as created by `roost backup key` or
    /// age-keygen.
    #[arg(long, env = "ROOST_BACKUP_IDENTITY", hide_env_values = true, value_name = "KEY_FILE")]
    pub identity: Option<PathBuf>,
}

impl IdentityArgs {
    /// Reads the keys from the identity file, or returns none if no file was given. Error messages
    /// never contain a secret.
    pub(super) fn read(&self) -> Result<Vec<Identity>, String> {
        let Some(path) = &self.identity else { return Ok(Vec::new()) };
        if is_secret(&path.to_string_lossy()) {
            return Err(
                "--identity takes the path of a key file, not the key itself, because other \
                 users may be able to see the command line and the environment"
                    .to_owned(),
            );
        }

        parse_lines(path, "key", |line| {
            Identity::parse(line).ok_or_else(|| {
                if line.starts_with("age1") {
                    "this is a recipient (public key), which can only encrypt: specify the \
                         file that contains the secret key"
                } else if line.starts_with("AGE-PLUGIN-") || line.starts_with("AGE-SECRET-KEY-PQ-")
                {
                    "unsupported key type: decrypt the backup with `age -d` instead"
                } else {
                    "invalid or damaged key: expected AGE-SECRET-KEY-1…"
                }
                .to_owned()
            })
        })
    }
}

/// Resolves the `--encrypt-to` arguments. Each one is a recipient, or a file with one recipient per
/// line.
pub(super) fn resolve_recipients(given: &[String]) -> Result<Vec<Recipient>, CliError> {
    let mut all = Vec::new();
    for text in given {
        let result = if text.starts_with("age1") || is_secret(text) {
            parse_recipient(text).map(|parsed| vec![parsed])
        } else if Path::new(text).exists() {
            parse_lines(Path::new(text), "recipient", parse_recipient)
        } else {
            Err(format!("{text} is neither a recipient (age1…) nor a recipients file"))
        };
        all.extend(result.map_err(|reason| CliError::Usage(format!("--encrypt-to: {reason}")))?);
    }
    Ok(all)
}

/// Parses every line of a file, skipping blank lines and comments. Fails if that leaves nothing.
fn parse_lines<T>(
    path: &Path,
    what: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let name = path.display();
    let text = read_text(path)?;
    let lines = text.lines().map(str::trim).enumerate();
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));

    let parsed = lines.map(|(index, line)| {
        parse(line).map_err(|reason| format!("line {} of {name}: {reason}", index + 1))
    });
    let parsed = parsed.collect::<Result<Vec<_>, _>>()?;
    if parsed.is_empty() { Err(format!("{name} contains no {what}")) } else { Ok(parsed) }
}

/// Parses a recipient. The error does not echo `text`, which may be a secret.
fn parse_recipient(text: &str) -> Result<Recipient, String> {
    Recipient::parse(text).ok_or_else(|| {
        if is_secret(text) {
            "this is a secret key: specify its recipient (age1…), which is in a comment in \
                 the key file"
        } else if text.starts_with("age1") && text.len() == RECIPIENT_CHARS {
            "the recipient has a typo (checksum mismatch): copy it again"
        } else {
            "unsupported recipient: expected age1 followed by 58 characters, as created by \
                 `roost backup key` or age-keygen"
        }
        .to_owned()
    })
}

/// Returns whether `text` looks like a secret key, even a mistyped one, or a whole key file.
fn is_secret(text: &str) -> bool {
    text.split_whitespace().any(|word| word.to_ascii_uppercase().starts_with(SECRET_KEY_PREFIX))
}

fn read_text(path: &Path) -> Result<String, String> {
    let name = secret_file_name(path, "the key file");
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(KEY_FILE_BYTES_MAX).read_to_end(&mut bytes))
        .map_err(|err| format!("cannot read {name}: {err}"))?;

    let is_plain = !bytes.starts_with(MAGIC);
    ensure!(is_plain, "{name} is itself encrypted: decrypt it with `age -d` first");
    String::from_utf8(bytes).map_err(|_| format!("{name} is not a text file"))
}

/// Generates a key, writes it to a file that only its owner can read, and prints its recipient.
pub(super) fn create(path: &Path, output: Output) -> Result<(), CliError> {
    if is_stdio(path) {
        let message = "refusing to print a secret key: specify a file to write it to";
        return Err(CliError::Usage(message.to_owned()));
    }

    let identity = Identity::random();
    let name = path.display().to_string();
    let recipient = identity.recipient().to_string();
    let created = format_time(Clock::system().wall_ms());
    let text =
        format!("# created: {created}\n# public key: {recipient}\n{}\n", identity.to_secret_text());
    cert::create(path, &text, 0o600)
        .map_err(|err| local(format!("cannot create {name}: {err}")))?;

    eprintln!(
        "created {name}: keep copies in a safe place. The backups cannot be decrypted without it."
    );
    let value = json!({ "file": name, "recipient": recipient });
    output.result(&value, || format!("{recipient}\n"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn recipients_come_from_arguments_and_files_and_errors_hide_secrets() {
        let dir = tempfile::tempdir().unwrap();
        let first = Identity::random();
        let second = Identity::random();
        let secret = first.to_secret_text();
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, text).unwrap();
            path.display().to_string()
        };

        let list = file("list", &format!("# ann\n\n  {}  \n", first.recipient()));
        let given = [list, second.recipient().to_string()];
        assert_eq!(resolve_recipients(&given).unwrap(), [first.recipient(), second.recipient()]);

        let key = file("key", &format!("# public key: {}\n{secret}\n", first.recipient()));
        let read = |path: &str| IdentityArgs { identity: Some(path.into()) }.read();
        assert_eq!(read(&key).unwrap(), [first]);

        let damaged = file("damaged", &secret[..70]);
        for (message, expected) in [
            (
                resolve_recipients(std::slice::from_ref(&secret)).unwrap_err().to_string(),
                "secret key",
            ),
            (resolve_recipients(&[secret.to_lowercase()]).unwrap_err().to_string(), "secret key"),
            (resolve_recipients(&[key]).unwrap_err().to_string(), "line 2"),
            (
                resolve_recipients(&["age1x".to_owned()]).unwrap_err().to_string(),
                "followed by 58 characters",
            ),
            (
                resolve_recipients(&["none".to_owned()]).unwrap_err().to_string(),
                "neither a recipient",
            ),
            (resolve_recipients(&[file("empty", "#\n")]).unwrap_err().to_string(), "no recipient"),
            (read(&secret).unwrap_err(), "path of a key file"),
            (read(&damaged).unwrap_err(), "line 1"),
            (read(&file("empty", "#\n")).unwrap_err(), "no key"),
            (read(&file("locked", "age-encryption.org/v1\n")).unwrap_err(), "itself encrypted"),
        ] {
            assert!(message.contains(expected), "{message}");
            assert!(!message.to_uppercase().contains(&secret[..40]), "{message}");
        }
    }
}
