use hyper::Method;
use hyper::body::Incoming;

use super::call::Call;
use super::error::Error;
use super::model::RecordBackup;
use super::request::Client;
use super::transport::next_chunk;

/// A cluster backup that is being downloaded.
#[derive(Debug)]
pub struct Backup {
    endpoint: String,
    body: Incoming,
}

impl Client {
    /// Starts downloading a backup of the whole state. Requires the superuser's credentials. The
    /// first node that starts sending serves the entire backup, and the timeout only applies until
    /// then.
    pub async fn backup(&self) -> Result<Backup, Error> {
        self.begin_backup(None).await
    }

    /// Starts downloading a backup that omits session passwords, all users, and the hashes in ACLs.
    pub async fn backup_without_secrets(&self) -> Result<Backup, Error> {
        self.begin_backup(Some(true)).await
    }

    /// Records that a backup is complete and stored, so that the cluster can report the time of its
    /// last backup. Nodes running older versions reject this request.
    pub async fn record_backup(&self, backup: &RecordBackup) -> Result<(), Error> {
        let call = Call::write(Method::POST, "/v1/cluster/backup");
        self.send_for_bytes(&call.json(backup)).await.map(drop)
    }

    async fn begin_backup(&self, plain: Option<bool>) -> Result<Backup, Error> {
        let call = self.read("/v1/cluster/backup").param("plain", plain);
        let response = self.execute(&call, |response| std::future::ready(Ok(response))).await?;
        Ok(Backup { endpoint: self.address().to_owned(), body: response.into_body() })
    }
}

impl Backup {
    /// Returns the next chunk of the file, or `None` at the end of the response. Only the contents
    /// show whether the file is complete.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let chunk = next_chunk(&mut self.body).await.map_err(|reason| {
            Error::Unreachable(format!("{} aborted the backup: {reason}", self.endpoint))
        })?;
        Ok(chunk.map(Vec::from))
    }
}
