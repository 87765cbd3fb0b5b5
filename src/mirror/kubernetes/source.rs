//! Lists and watches EndpointSlices.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use roost_client::client::{Error, KubernetesApi, KubernetesEvents, Refusal, encode_element};

use super::slice::{EndpointSlice, SELECTOR};

/// The slices of all namespaces.
const COLLECTION: &str = "/apis/discovery.k8s.io/v1/endpointslices";
/// The number of slices to request per page. A slice usually has at most 100 endpoints.
const PAGE_SLICES: u32 = 100;
/// The time after which the API server should end a watch, in seconds. An idle watch is silent, so
/// this is what tells it from a dead connection, which the client gives up after 30 s.
const WATCH_TIMEOUT_S: u32 = 20;
/// The status with which the API server reports that a resource version is too old.
pub(super) const GONE: u16 = 410;

/// One page of a list. `kind` and `resourceVersion` are required, so that the response of some
/// other server cannot pass for an empty list.
#[derive(Deserialize)]
struct SlicePage {
    kind: String,
    metadata: ListMeta,
    items: Option<Vec<EndpointSlice>>,
}

#[derive(Deserialize)]
struct ListMeta {
    #[serde(rename = "resourceVersion")]
    resource_version: String,
    #[serde(default, rename = "continue")]
    next_page: String,
}

/// An event of a watch.
#[derive(Debug, Deserialize)]
#[serde(tag = "type", content = "object", rename_all = "UPPERCASE")]
pub(super) enum SliceEvent {
    Added(EndpointSlice),
    Modified(EndpointSlice),
    /// The slice was deleted, or no longer has the label.
    Deleted(EndpointSlice),
    /// Only the resource version is set.
    Bookmark(EndpointSlice),
    Error(Value),
}

/// Calls `visit` for every selected slice, and returns the resource version of the list. The list
/// is only complete if this succeeds.
pub(super) async fn list(
    api: &KubernetesApi,
    mut visit: impl FnMut(EndpointSlice),
) -> Result<String, Error> {
    // Without a resource version, the list is at least as new as the request.
    let first = format!("{}&limit={PAGE_SLICES}", selection());
    let mut path = first.clone();

    loop {
        let page: SlicePage = parse(&api.get(&path).await?)?;
        if page.kind != "EndpointSliceList" {
            return Err(Error::BadAnswer(format!("expected EndpointSlices, not {}", page.kind)));
        }
        for slice in page.items.unwrap_or_default() {
            visit(slice);
        }

        if page.metadata.next_page.is_empty() {
            return Ok(page.metadata.resource_version);
        }
        path = format!("{first}&continue={}", encode_element(&page.metadata.next_page));
    }
}

/// Starts a watch of the changes after the resource version `after`.
pub(super) async fn watch(api: &KubernetesApi, after: &str) -> Result<KubernetesEvents, Error> {
    let options = format!("watch=true&allowWatchBookmarks=true&timeoutSeconds={WATCH_TIMEOUT_S}");
    api.watch(&format!("{}&{options}&resourceVersion={}", selection(), encode_element(after))).await
}

/// Converts the object of an `ERROR` event.
pub(super) fn watch_error(status: &Value) -> Error {
    let code = status["code"].as_u64().and_then(|code| u16::try_from(code).ok());
    let cause = status["message"].as_str().unwrap_or_default();
    Error::Refused(Refusal {
        status: code.unwrap_or_default(),
        code: "refused".to_owned(),
        message: format!("the Kubernetes API ended the watch: {cause}"),
        ..Refusal::default()
    })
}

pub(super) fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(json).map_err(|err| {
        Error::BadAnswer(format!("the response is not that of a Kubernetes API server: {err}"))
    })
}

fn selection() -> String {
    format!("{COLLECTION}?labelSelector={}", encode_element(SELECTOR))
}
