//! The ways in which loading a configuration file can fail.

use std::path::PathBuf;
use std::{fmt, io};

/// Why a configuration file cannot be used.
#[derive(Debug)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read, for example because it does not exist yet.
    Unreadable(PathBuf, io::Error),
    /// The file is neither UTF-8 nor UTF-16.
    Encoding(PathBuf, io::Error),
    /// The file has a syntax error or an invalid setting, which the message describes.
    Invalid(PathBuf, String),
    /// An environment variable that overrides a setting is invalid.
    Environment(String),
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The text of a configuration contains the cluster's secret.
            ConfigError::Unreadable(path, _) if path.to_string_lossy().contains('\n') => {
                f.write_str("expected the path of a configuration file, but got its contents")
            }
            ConfigError::Unreadable(path, err) | ConfigError::Encoding(path, err) => {
                write!(f, "cannot read the configuration file {}: {err}", path.display())
            }
            ConfigError::Invalid(path, reason) => write!(f, "{}: {reason}", path.display()),
            ConfigError::Environment(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for ConfigError {}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::ConfigError;
    use crate::config::Config;

    #[test]
    fn a_missing_file_is_told_apart_from_an_invalid_one() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"));
        let missing = Config::from_file(&dir.join("missing.toml"));
        assert!(matches!(missing, Err(ConfigError::Unreadable(..))), "{missing:?}");

        let invalid = Config::from_file(&dir.join("Cargo.toml"));
        assert!(matches!(invalid, Err(ConfigError::Invalid(..))), "{invalid:?}");
    }
}
