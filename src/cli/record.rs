//! Stores the record that a cluster has been created.
//!
//! Empty nodes cannot tell a new installation from the loss of every disk, so the record is kept
//! outside of them. It is written once, and never changed.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde_json::json;
use tempfile::NamedTempFile;

use roost_client::client::KubernetesObject;

use super::output::{CliError, local};

/// Where the record is kept.
#[derive(Clone, Debug)]
pub enum RecordPlace {
    File(PathBuf),
    /// A ConfigMap in the namespace of the pod that runs the command.
    ConfigMap(String),
}

impl FromStr for RecordPlace {
    type Err = String;

    fn from_str(text: &str) -> Result<RecordPlace, String> {
        if text.is_empty() {
            return Err("expected the name of a file, or configmap:NAME".to_owned());
        }
        if let Some(name) = text.strip_prefix("configmap:") {
            return Ok(RecordPlace::ConfigMap(name.to_owned()));
        }
        Ok(RecordPlace::File(text.into()))
    }
}

impl fmt::Display for RecordPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordPlace::File(path) => write!(f, "{}", path.display()),
            RecordPlace::ConfigMap(name) => write!(f, "configmap:{name}"),
        }
    }
}

impl RecordPlace {
    /// Returns the record, or `None` if it certainly does not exist.
    pub(super) async fn read(&self) -> Result<Option<String>, CliError> {
        match self {
            RecordPlace::File(path) => read_file(path)
                .map_err(|err| local(format!("cannot read the record {self}: {err}"))),
            RecordPlace::ConfigMap(name) => read_config_map(name).await,
        }
    }

    /// Creates the record atomically. Returns `false` if it exists already.
    pub(super) async fn create(&self, text: &str) -> Result<bool, CliError> {
        match self {
            RecordPlace::File(path) => create_file(path, text)
                .map_err(|err| local(format!("cannot write the record {self}: {err}"))),
            RecordPlace::ConfigMap(name) => {
                let object = json!({ "immutable": true, "data": { "record": text } });
                Ok(KubernetesObject::new("configmaps", name)?.save(object).await?)
            }
        }
    }
}

async fn read_config_map(name: &str) -> Result<Option<String>, CliError> {
    let object = KubernetesObject::new("configmaps", name)?.get().await?;

    // A ConfigMap without this key is an invalid record, not a missing one.
    Ok(object.map(|object| object["data"]["record"].as_str().unwrap_or_default().to_owned()))
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn read_file(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        // If the directory is missing too, the volume with the record may not be mounted.
        Err(err) if err.kind() == io::ErrorKind::NotFound => match directory_of(path).is_dir() {
            true => Ok(None),
            false => Err(io::Error::other("its directory does not exist")),
        },
        text => text.map(Some),
    }
}

fn create_file(path: &Path, text: &str) -> io::Result<bool> {
    let dir = directory_of(path);
    let mut file = NamedTempFile::new_in(dir)?;
    writeln!(file, "{text}")?;
    file.as_file().sync_all()?;

    match file.persist_noclobber(path) {
        Ok(_) => File::open(dir)?.sync_all().map(|()| true),
        Err(err) if err.error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        Err(err) => Err(err.error),
    }
}
