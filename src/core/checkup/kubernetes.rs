//! The remedies for a cluster that runs on Kubernetes, where an operator has `kubectl` and the Helm
//! chart's values instead of a shell on each machine.

use super::Finding;
use crate::types::CatchUp;

/// Replaces the remedies that do not apply to pods in `namespace`.
pub fn adapt_to_kubernetes(findings: &mut [Finding], namespace: &str) {
    for finding in findings {
        if let Some(remedy) = remedy_for(finding) {
            finding.remedy = remedy.replace("NAMESPACE", namespace);
        }
    }
}

fn remedy_for(finding: &Finding) -> Option<&'static str> {
    Some(match finding.code.as_str() {
        // A slow network has the same remedy everywhere.
        "no_writes" if finding.message.contains(CatchUp::WRITES_WAIT) => return None,
        "no_writes" if !finding.remedy.contains("raft.election_ms") => {
            "look for pods that are not running, and read the logs of the chart's Jobs: `kubectl \
             -n NAMESPACE get pods`. If a majority of the volumes is permanently lost, see \
             docs/operations/KUBERNETES.md#recover-from-lost-volumes"
        }
        "node_down" | "node_failed" => {
            "check the pod with `kubectl -n NAMESPACE describe pod POD` and `kubectl -n NAMESPACE \
             logs POD`. If its volume is lost, see docs/operations/KUBERNETES.md#replace-a-node. A node that \
             you have scaled away is removed automatically"
        }
        "copy" => {
            "delete the pod that runs on the copy, together with its volume: \
             docs/operations/KUBERNETES.md#replace-a-node"
        }
        "voters" => "run three or five replicas: docs/operations/KUBERNETES.md#scale",
        "disk" | "disk_room" | "snapshot" => {
            "delete unused data, or expand the volumes: docs/operations/KUBERNETES.md#expand-the-volumes"
        }
        "memory" => {
            "raise `resources.limits.memory` in the chart's values, or delete unused znodes"
        }
        "descriptors" => {
            "raise the container runtime's open file limit, or spread the clients over more \
             replicas"
        }
        "subscriptions" => {
            "spread the clients over more replicas: docs/operations/KUBERNETES.md#scale"
        }
        "stalled" => {
            "raise `resources.requests.cpu` in the chart's values, and do not set a CPU limit"
        }
        "slow_disk" => "use a storage class with SSDs, and enough provisioned IOPS",
        "certificate" | "certificate_names" | "certificate_authorities" => {
            "update the certificate in its Secret, and the pods reload it: \
             docs/operations/KUBERNETES.md#certificates"
        }
        "backup" => {
            "set `backup.enabled` in the chart's values, or check the backup Jobs with `kubectl -n \
             NAMESPACE get jobs`: docs/operations/KUBERNETES.md#back-up"
        }
        _ => return None,
    })
}
