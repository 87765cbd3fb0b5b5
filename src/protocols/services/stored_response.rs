//! The form in which the tree stores an HTTP response for the copies of its request.

use serde_json::json;

use roost_core::limits::STORED_RESPONSE_BYTES_MAX;
use roost_core::tree::{Tree, response_suffix, stored_response};
use roost_core::types::Zxid;

const CONFLICT: u16 = 409;
const TOO_LARGE: &str = "an earlier request with this Idempotency-Key was applied, but its \
                         response was too large to keep";

pub(crate) struct StoredResponse {
    pub(crate) status: u16,
    /// `None` stands for the zxid of the transaction that stores the response, and so does a
    /// `zxid` of 0 in the body.
    pub(crate) zxid: Option<Zxid>,
    /// The JSON text.
    pub(crate) body: String,
}

impl StoredResponse {
    /// Returns the response to the request `id`, with its zxid filled in.
    pub(crate) fn find(tree: &Tree, id: u64) -> Option<StoredResponse> {
        let (stored_at, text) = stored_response(tree, id)?;
        let mut fields = text.splitn(3, ' ');
        let status = fields.next()?.parse().ok()?;
        let zxid = fields.next()?.parse().map_or(stored_at, Zxid);

        // Quotes in a JSON string are escaped, so this matches only the field itself.
        let body = fields.next()?.replace(r#""zxid":0"#, &format!(r#""zxid":{}"#, zxid.0));
        Some(StoredResponse { status, zxid: Some(zxid), body })
    }

    pub(crate) fn is_too_large(&self) -> bool {
        self.body.len() > STORED_RESPONSE_BYTES_MAX
    }

    /// Returns the suffix of an idempotency key that stores this as the response to the request
    /// `id`. An error takes the place of a response that is too large.
    pub(crate) fn to_suffix(&self, id: u64) -> String {
        let zxid = self.zxid.map_or("-".to_owned(), |zxid| zxid.0.to_string());
        let text = if self.is_too_large() {
            format!("{CONFLICT} {zxid} {}", json!({ "code": "refused", "message": TOO_LARGE }))
        } else {
            format!("{} {zxid} {}", self.status, self.body)
        };
        response_suffix(id, &text)
    }
}
