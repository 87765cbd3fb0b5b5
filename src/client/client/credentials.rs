use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use parking_lot::Mutex;
use tokio::time::Instant;

use roost_net::text;

use super::error::Error;

const TOKEN_PREFIX: &str = "roost_";

/// The credentials with which a client authenticates.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// A user name and password. They give the same identity that ZooKeeper clients get from
    /// `addauth digest name:password`.
    Password {
        /// The user name.
        name: String,
        /// The password.
        password: String,
    },
    /// An API token.
    Token(String),
}

/// Credentials, optionally backed by a file that can be replaced at runtime.
#[derive(Debug)]
pub(super) struct CredentialSource {
    file: Option<PathBuf>,
    /// The current credentials, and when the file was last read.
    current: Mutex<(Credentials, Instant)>,
}

/// How often the credentials file is reloaded.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

impl CredentialSource {
    pub(super) fn new(credentials: Credentials, file: Option<PathBuf>) -> CredentialSource {
        CredentialSource { file, current: Mutex::new((credentials, Instant::now())) }
    }

    pub(super) fn from_file(path: &Path) -> Result<CredentialSource, Error> {
        Ok(CredentialSource::new(Credentials::from_file(path)?, Some(path.to_owned())))
    }

    /// See [`Credentials::from_env`].
    pub(super) fn from_env() -> Result<Option<CredentialSource>, Error> {
        let var = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        match (var(Credentials::AUTH), var(Credentials::AUTH_FILE)) {
            (Some(text), _) => {
                Ok(Some(CredentialSource::new(parse(&text, Credentials::AUTH)?, None)))
            }
            (None, Some(path)) => CredentialSource::from_file(path.as_ref()).map(Some),
            (None, None) => Ok(None),
        }
    }

    /// Returns the value of the `Authorization` header, first reloading the file if a reload is
    /// due.
    pub(super) fn authorization(&self) -> String {
        let is_stale = self.current.lock().1.elapsed() >= RELOAD_INTERVAL;
        if is_stale {
            self.reload();
        }
        self.current.lock().0.authorization()
    }

    /// Reloads the file, if there is one, and returns whether the credentials changed. Errors are
    /// ignored, because the file may be in the middle of being replaced.
    pub(super) fn reload(&self) -> bool {
        let Some(file) = &self.file else { return false };
        let loaded = Credentials::from_file(file);

        let mut current = self.current.lock();
        current.1 = Instant::now();
        match loaded {
            Ok(loaded) if loaded != current.0 => {
                current.0 = loaded;
                true
            }
            _ => false,
        }
    }
}

impl Credentials {
    /// The environment variable that holds `NAME:PASSWORD` or a token.
    pub const AUTH: &str = "ROOST_AUTH";
    /// The environment variable that holds the path of a credentials file.
    pub const AUTH_FILE: &str = "ROOST_AUTH_FILE";

    /// Returns the credentials configured in the environment, if any. Fails if they are malformed
    /// or their file cannot be read.
    pub fn from_env() -> Result<Option<Credentials>, Error> {
        Ok(CredentialSource::from_env()?.map(|source| source.current.into_inner().0))
    }

    /// Returns the value of the `Authorization` header.
    pub fn authorization(&self) -> String {
        match self {
            Credentials::Password { name, password } => {
                format!("Basic {}", BASE64_STANDARD.encode(format!("{name}:{password}")))
            }
            Credentials::Token(token) => format!("Bearer {token}"),
        }
    }

    /// Reads credentials from a file. Fails if the file cannot be read or is malformed.
    pub fn from_file(path: &std::path::Path) -> Result<Credentials, Error> {
        let name = text::secret_file_name(path, "the credentials file");
        let text = text::read(path);
        let text = text.map_err(|err| Error::Invalid(format!("cannot read {name}: {err}")))?;

        // A password may end with a space, but a token never does.
        let is_password = text.contains(':');
        let text = if is_password { text.trim_end_matches(['\r', '\n']) } else { text.trim() };
        parse(text, &name)
    }
}

/// Parses credentials. `source` names the file or variable in the error message.
fn parse(text: &str, source: &str) -> Result<Credentials, Error> {
    text.parse().map_err(|reason| Error::Invalid(format!("{source}: {reason}")))
}

impl FromStr for Credentials {
    type Err = String;

    /// Parses `NAME:PASSWORD` or a token. The password may contain colons.
    fn from_str(text: &str) -> Result<Credentials, String> {
        match text.split_once(':') {
            Some((name, password)) => {
                Ok(Credentials::Password { name: name.to_owned(), password: password.to_owned() })
            }
            None if text.starts_with(TOKEN_PREFIX) => Ok(Credentials::Token(text.to_owned())),
            // Do not echo the input, which may be a secret.
            None => Err("expected NAME:PASSWORD, or a token that begins with roost_".to_owned()),
        }
    }
}

impl fmt::Debug for Credentials {
    /// Omits the password or token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Credentials::Password { name, .. } => write!(f, "Password for {name:?}"),
            Credentials::Token(_) => f.write_str("Token"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{CredentialSource, Credentials};

    #[test]
    fn file_is_reloaded_and_missing_file_keeps_credentials() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("auth");
        assert!(
            CredentialSource::from_file(&path).unwrap_err().to_string().contains("cannot read")
        );

        std::fs::write(&path, "ann:old\n").unwrap();
        let source = CredentialSource::from_file(&path).unwrap();
        let before = source.authorization();
        assert!(!source.reload());

        std::fs::write(&path, "ann:new\n").unwrap();
        assert!(source.reload());
        let after = source.authorization();
        assert_ne!(after, before);

        std::fs::remove_file(&path).unwrap();
        assert!(!source.reload());
        assert_eq!(source.authorization(), after);
    }

    #[test]
    fn parses_password_or_token_and_never_prints_secrets() {
        let password: Credentials = "ann:se:cret".parse().unwrap();
        let expected =
            Credentials::Password { name: "ann".to_owned(), password: "se:cret".to_owned() };
        assert_eq!(password, expected);

        let token: Credentials = "roost_0123_abc".parse().unwrap();
        assert_eq!(token, Credentials::Token("roost_0123_abc".to_owned()));

        assert!(!format!("{password:?}{token:?}").contains("se:cret"));
        assert!(!format!("{token:?}").contains("abc"));

        let err = "hunter2".parse::<Credentials>().unwrap_err();
        assert!(err.contains("NAME:PASSWORD") && !err.contains("hunter2"), "{err}");
    }

    #[test]
    fn whitespace_in_a_file_is_trimmed_from_tokens_but_not_from_passwords() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (saved, expected) in [
            ("roost_0123_abc \r\n  \r\n", "roost_0123_abc"),
            ("\n roost_0123_abc\u{a0}", "roost_0123_abc"),
            ("ann:secret \r\n", "ann:secret "),
            ("ann:secret\n \n", "ann:secret\n "),
        ] {
            std::fs::write(file.path(), saved).unwrap();
            let expected: Credentials = expected.parse().unwrap();
            assert_eq!(Credentials::from_file(file.path()).unwrap(), expected, "{saved:?}");
        }
    }
}
