//! Checks that the copies of Kubernetes pods have a mirror that keeps them current.

use super::{Cluster, Finding, Urgency, about, format_time_ago};
use crate::api::MirroredCluster;

/// How long copies may go unconfirmed, in ms. A mirror confirms them every 20 s.
const UNCONFIRMED_MS_MAX: u64 = 60_000;

pub(super) fn examine(cluster: &Cluster<'_>) -> Vec<Finding> {
    let mut stale = Vec::new();
    let mut unknown = Vec::new();

    for mirrored in cluster.tree.mirrored_clusters(|path| cluster.is_visible(path)) {
        let MirroredCluster { cluster: source, copies, changed_at_ms, confirmed_at_ms } = mirrored;

        // A mirror that is still writing its first copies has not confirmed them yet.
        let active_ms = confirmed_at_ms.unwrap_or(changed_at_ms);
        if cluster.now_ms.saturating_sub(active_ms) <= UNCONFIRMED_MS_MAX {
            continue;
        }

        let noun = if copies == 1 { "copy" } else { "copies" };
        let subject = format!("{copies} {noun} from {source}");
        match confirmed_at_ms {
            Some(at_ms) => {
                let when = format_time_ago(cluster.now_ms, at_ms);
                stale.push(format!("{subject}, last confirmed {when}"));
            }
            None if source.id.is_some() => stale.push(format!("{subject}, never confirmed")),
            None => unknown.push(subject),
        }
    }

    let summary = "copies of Kubernetes pods that no mirror keeps current, so consumers may call \
         pods that are gone";
    let remedy = "start `roost mirror --kubernetes`, or read its log if it is running. If the \
         Kubernetes cluster no longer exists, remove its copies: \
         docs/operations/KUBERNETES_MIRROR.md#remove-the-copies";
    let stale = about(Urgency::Warning, "mirror_stale", summary, &stale, remedy);

    let summary = "copies of Kubernetes pods whose mirror has never reported to roost";
    let remedy = "upgrade the mirror if it runs version 0.8.0. If no mirror uses this cluster name \
         anymore, remove the copies: docs/operations/KUBERNETES_MIRROR.md#remove-the-copies";
    let unknown = about(Urgency::Notice, "mirror_unknown", summary, &unknown, remedy);

    stale.into_iter().chain(unknown).collect()
}
