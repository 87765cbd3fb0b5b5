use std::io;

use http_body_util::{BodyExt, StreamBody};
use hyper::Method;
use hyper::body::Frame;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::attempt::{ResponseHead, classify_error_response};
use super::call::{Call, RetryPolicy};
use super::error::Error;
use super::model::Member;
use super::request::Client;
use super::transport::read;

impl Client {
    /// Streams a backup to the current endpoint, which bootstraps a new cluster from it, and
    /// returns the JSON response.
    ///
    /// The voters are `members`, or by default those in the backup. The timeout does not apply. If
    /// `chunks` yields an error, the node changes nothing.
    pub async fn restore(
        &self,
        members: Option<&[Member]>,
        chunks: mpsc::Receiver<io::Result<Vec<u8>>>,
    ) -> Result<Value, Error> {
        self.restore_with_bump(members, None, chunks).await
    }

    /// Like [`Client::restore`], but adds `bump_zxid` to the backup's zxid if it is given. It must
    /// exceed the number of transactions since the backup.
    pub async fn restore_with_bump(
        &self,
        members: Option<&[Member]>,
        bump_zxid: Option<u64>,
        chunks: mpsc::Receiver<io::Result<Vec<u8>>>,
    ) -> Result<Value, Error> {
        let endpoint = self.address();
        let members = members.map(|members| json!(members));
        let call = Call::new(Method::POST, "/v1/cluster/restore", RetryPolicy::Never);
        let call = call.param("members", members).param("bump_zxid", bump_zxid);
        let deadline = Instant::now() + self.timeout();
        let request = self.build_request(self.endpoint_index(), &call, deadline);

        let chunks = futures::stream::unfold(chunks, |mut chunks| async {
            let chunk = chunks.recv().await?;
            Some((chunk.map(|chunk| Frame::data(chunk.into())), chunks))
        });
        let upload_error = |error: Error| {
            let reason = error.message();
            Error::Unreachable(format!("{endpoint} did not accept the whole backup: {reason}"))
        };

        let sent = self.http.send(request, StreamBody::new(chunks).boxed_unsync()).await;
        let response = sent.map_err(upload_error)?;
        let head = ResponseHead::new(&response);
        let body = read(response).await.map_err(upload_error)?;

        if !head.status.is_success() {
            return Err(classify_error_response(endpoint, call.retry_policy, head, &body).error);
        }
        serde_json::from_slice(&body).map_err(|err| Error::BadAnswer(format!("{endpoint}: {err}")))
    }
}
