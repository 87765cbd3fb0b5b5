//! The messages that the node pushes to gRPC clients. The subscribers of a list share its encoding.

use axum::body::Bytes;
use parking_lot::RwLock;
use serde_json::Value;

use super::frame::encode_message;
use super::list::{CACHE_MS, ListFilter, ServiceList};
use super::name::ServiceName;
use crate::http_server::grpc::Parts;

/// For how many selections of clusters a list keeps its push. Others are encoded for each client.
const SHARED_PUSHES_MAX: usize = 4;

/// The latest pushes of one list.
#[derive(Debug, Default)]
pub(super) struct SharedPushes(RwLock<Vec<SharedPush>>);

#[derive(Debug)]
struct SharedPush {
    clusters: String,
    time_ms: u64,
    message: Parts,
}

/// Returns the push with the instances of `list` in `clusters`. `name` is the list's own service.
pub(super) fn list_push(name: &ServiceName, clusters: &str, list: &ServiceList) -> Parts {
    let SharedPushes(shared) = &list.list.pushes;
    let time_ms = list.time_ms;
    let is_same = |push: &&SharedPush| push.time_ms == time_ms && push.clusters == clusters;
    if let Some(push) = shared.read().iter().find(is_same) {
        return push.message.clone();
    }

    let message = encode_list(name, clusters, list);
    let mut shared = shared.write();
    shared.retain(|push| push.clusters != clusters);
    if shared.len() < SHARED_PUSHES_MAX {
        shared.push(SharedPush {
            clusters: clusters.to_owned(),
            time_ms,
            message: message.clone(),
        });
    }
    message
}

fn encode_list(name: &ServiceName, clusters: &str, list: &ServiceList) -> Parts {
    let filter = ListFilter { clusters: clusters.to_owned(), only_healthy: false };
    let [prefix, rest] =
        list.list.service_info(&name.service, name, &filter, (list.time_ms, CACHE_MS));

    let [service, group] = [&name.service, &name.group].map(|field| Value::from(field.as_str()));
    let head =
        format!(r#""module":"naming","serviceName":{service},"groupName":{group},"serviceInfo":"#);
    let fields = vec![head.into(), prefix, rest, Bytes::from_static(b"}")];
    push_message("NotifySubscriberRequest", fields)
}

/// Builds a push from `fields`, which must end with the closing brace. Some clients reject a
/// message without `headers` and `requestId`.
pub(super) fn push_message(kind: &str, mut fields: Vec<Bytes>) -> Parts {
    fields.insert(0, Bytes::from_static(br#"{"headers":{},"requestId":"0","#));
    encode_message(kind, Parts(fields))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use roost_core::types::Zxid;

    use super::*;

    #[test]
    fn subscribers_share_a_push_with_the_same_clusters_and_time() {
        let name = ServiceName::new("", "", "shop").unwrap();
        let mut list =
            ServiceList { zxid: Zxid(1), time_ms: 0, list: Arc::default(), _service: None };

        for time_ms in [7, 8] {
            list.time_ms = time_ms;
            for number in 0..=SHARED_PUSHES_MAX {
                let clusters = number.to_string();
                let Parts(first) = list_push(&name, &clusters, &list);
                let Parts(second) = list_push(&name, &clusters, &list);

                assert_eq!(second, encode_list(&name, &clusters, &list).0);
                assert_eq!(first[0].as_ptr() == second[0].as_ptr(), number < SHARED_PUSHES_MAX);
            }
        }
    }
}
