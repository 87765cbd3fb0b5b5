//! Tells a busy node from a hung one. If asked to, a busy node sends `102 Processing` every second
//! until it responds.

use std::sync::Arc;

use hyper::header::HeaderValue;
use hyper::{Request, StatusCode};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A request extension that records when the latest notice arrived.
#[derive(Clone, Default)]
pub(super) struct BusyNotice(Arc<Mutex<Option<Instant>>>);

impl BusyNotice {
    pub(super) fn ask_for<B>(self, request: &mut Request<B>) {
        request.headers_mut().insert("keep-alive", HeaderValue::from_static("roost-processing"));

        hyper::ext::on_informational(request, move |response| {
            if response.status() == StatusCode::PROCESSING {
                *self.0.lock() = Some(Instant::now());
            }
        });
    }

    /// Returns the time of the latest notice, if there has been one since the last call.
    pub(super) fn take(&self) -> Option<Instant> {
        self.0.lock().take()
    }
}
