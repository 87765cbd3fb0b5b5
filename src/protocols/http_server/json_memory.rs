//! Reserves the memory that JSON takes once it is parsed, which can be a hundred times its length.

use tokio::sync::OwnedSemaphorePermit;

use roost_cluster::node::Node;
use roost_net::text::strip_bom;

use crate::services::ServiceError;

/// The estimated memory of a parsed JSON object.
const OBJECT_BYTES: usize = 640;
/// The estimated memory of a value in an object or array, apart from its text.
pub(crate) const VALUE_BYTES: usize = 160;

/// A body that grows by no more than this many bytes needs no reservation, so that registrations
/// and heartbeats never wait behind a large request.
const FREE_BYTES_MAX: usize = 64 << 10;

/// Waits for the memory to parse the request body `json`. Keep the permit until the response has
/// been built: the ops, events and results of a multi take the place of its parsed objects.
pub(crate) async fn reserve_json_memory(
    node: &Node,
    json: &[u8],
) -> Result<Option<OwnedSemaphorePermit>, ServiceError> {
    let bytes = estimate_memory(strip_bom(json).as_deref().unwrap_or(json));
    if bytes <= json.len() + FREE_BYTES_MAX {
        return Ok(None);
    }

    // Box the future, so that requests that do not wait stay small.
    Ok(Some(Box::pin(node.sessions().reserve_request_memory(bytes)).await?))
}

/// Returns an upper bound on the memory that `json` takes once it is parsed, in bytes.
pub(crate) fn estimate_memory(json: &[u8]) -> usize {
    let mut bytes = json.len();
    let mut in_string = false;
    let mut rest = json.iter();
    while let Some(byte) = rest.next() {
        match byte {
            b'"' => in_string = !in_string,
            // Skip the escaped character.
            b'\\' => drop(rest.next()),
            b'{' if !in_string => bytes += OBJECT_BYTES,
            b'[' | b',' if !in_string => bytes += VALUE_BYTES,
            _ => {}
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_take_more_memory_than_strings() {
        assert_eq!(estimate_memory(br#""{{,,[[\"{{""#), 12);
        let objects = serde_json::to_vec(&vec![serde_json::json!({"": 0}); 1_000]).unwrap();
        assert!(estimate_memory(&objects) > 700_000);
    }
}
