# When the alerts of config/monitoring fire: `promtool test rules tests/monitoring/alerts.yml`.
rule_files: [../../config/monitoring/prometheus-rules.yml]
evaluation_interval: 15s
tests:
  - name: one of three nodes is down
    interval: 15s
    input_series:
      - {series: 'up{job="roost", instance="a"}', values: '1x20'}
      - {series: 'up{job="roost", instance="b"}', values: '1x20'}
      - {series: 'up{job="roost", instance="c"}', values: '1 0x20'}
    alert_rule_test:
      - eval_time: 3m
        alertname: RoostNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, instance: c}
            exp_annotations:
              summary: c is down
              description: Run `roost status`. If the machine is lost, remove the node with `roost leave` and add a new one with `roost join`.
              console: ""
      - {eval_time: 3m, alertname: RoostNoQuorum}
  - name: two of three nodes are down, and the third cannot write
    interval: 15s
    input_series:
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_members{job="roost", instance="a"}', values: '3x40'}
      - {series: 'roost_voters{job="roost", instance="a"}', values: '3x40'}
      - {series: 'up{job="roost", instance="a"}', values: '1x20'}
      - {series: 'up{job="roost", instance="b"}', values: '0x20'}
      - {series: 'up{job="roost", instance="c"}', values: '0x20'}
      - {series: 'roost_writes_waiting{job="roost", instance="a"}', values: '3x20'}
      - {series: 'roost_zxid{job="roost", instance="a"}', values: '70x20'}
    alert_rule_test:
      - eval_time: 3m
        alertname: RoostNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, cluster_id: one}
            exp_annotations:
              summary: The cluster has lost its quorum and cannot accept writes
              description: "At least half of the voters are down. Start them. If `roost status` shows that all nodes are up, they are rejecting Prometheus: copy `metrics-credential` again."
              console: http://a/ui/
      - eval_time: 3m
        alertname: RoostWritesStuck
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, instance: a}
            exp_annotations:
              summary: a has not applied a write for a minute (3 pending)
              description: There is no leader, or this node is partitioned from the others. `roost status` shows whether the cluster accepts writes.
              console: http://a/ui/nodes
  - name: service discovery has lost two of three nodes
    interval: 15s
    input_series:
      - {series: 'up{job="roost", instance="a"}', values: '1x20'}
      - {series: 'up{job="roost", instance="b"}', values: '1 1 stale'}
      - {series: 'up{job="roost", instance="c"}', values: '1 1 stale'}
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="b", cluster_id="one", role="voter"}', values: '1 1 stale'}
      - {series: 'roost_cluster_info{job="roost", instance="c", cluster_id="one", role="voter"}', values: '1 1 stale'}
      - {series: 'roost_members{job="roost", instance="a"}', values: '3x20'}
      - {series: 'roost_voters{job="roost", instance="a"}', values: '3x20'}
    alert_rule_test:
      - {eval_time: 15s, alertname: RoostNoQuorum}
      - eval_time: 3m
        alertname: RoostNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, cluster_id: one}
            exp_annotations:
              summary: Prometheus cannot see 2 of the cluster's members
              description: Run `roost status`. If the machine is lost, remove the node with `roost leave` and add a new one with `roost join`.
              console: http://a/ui/
      - eval_time: 3m
        alertname: RoostNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, cluster_id: one}
            exp_annotations:
              summary: The cluster has lost its quorum and cannot accept writes
              description: "At least half of the voters are down. Start them. If `roost status` shows that all nodes are up, they are rejecting Prometheus: copy `metrics-credential` again."
              console: http://a/ui/
  - name: two clusters do not disturb each other, and only one has lost its majority
    interval: 15s
    input_series:
      - {series: 'up{job="roost", instance="a"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_members{job="roost", instance="a"}', values: '3x40'}
      - {series: 'roost_voters{job="roost", instance="a"}', values: '3x40'}
      - {series: 'roost_raft_committed_index{job="roost", instance="a"}', values: '900000x40'}
      - {series: 'roost_raft_applied_index{job="roost", instance="a"}', values: '900000x40'}
      - {series: 'up{job="roost", instance="b"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="b", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_members{job="roost", instance="b"}', values: '3x40'}
      - {series: 'roost_voters{job="roost", instance="b"}', values: '3x40'}
      - {series: 'roost_raft_committed_index{job="roost", instance="b"}', values: '900000x40'}
      - {series: 'roost_raft_applied_index{job="roost", instance="b"}', values: '900000x40'}
      - {series: 'up{job="roost", instance="c"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="c", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_members{job="roost", instance="c"}', values: '3x40'}
      - {series: 'roost_voters{job="roost", instance="c"}', values: '3x40'}
      - {series: 'roost_raft_committed_index{job="roost", instance="c"}', values: '900000x40'}
      - {series: 'roost_raft_applied_index{job="roost", instance="c"}', values: '900000x40'}
      - {series: 'up{job="roost", instance="x"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="x", cluster_id="two", role="voter"}', values: '1x40'}
      - {series: 'roost_members{job="roost", instance="x"}', values: '3x40'}
      - {series: 'roost_voters{job="roost", instance="x"}', values: '3x40'}
      - {series: 'roost_raft_committed_index{job="roost", instance="x"}', values: '70x40'}
      - {series: 'roost_raft_applied_index{job="roost", instance="x"}', values: '70x40'}
      - {series: 'up{job="roost", instance="y"}', values: '0x40'}
      - {series: 'up{job="roost", instance="z"}', values: '0x40'}
      - {series: 'roost_service_providers_lost{job="roost", instance="a", service="web"}', values: '1x40'}
      - {series: 'roost_service_providers_left{job="roost", instance="a", service="web"}', values: '3x40'}
      - {series: 'roost_service_providers_lost{job="roost", instance="x", service="web"}', values: '2x40'}
      - {series: 'roost_service_providers_left{job="roost", instance="x", service="web"}', values: '0x40'}
    alert_rule_test:
      - {eval_time: 8m, alertname: RoostNodeLags}
      - eval_time: 8m
        alertname: RoostNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, cluster_id: two}
            exp_annotations:
              summary: The cluster has lost its quorum and cannot accept writes
              description: "At least half of the voters are down. Start them. If `roost status` shows that all nodes are up, they are rejecting Prometheus: copy `metrics-credential` again."
              console: http://x/ui/
      - eval_time: 8m
        alertname: RoostServiceWithoutProviders
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, cluster_id: two, service: web}
            exp_annotations:
              summary: "web has no instances: the last 2 expired"
              description: Check the service's hosts for the cause. `roost doctor` shows when the instances expired.
              console: http://x/ui/overview?incident=web
  - name: one cluster has lost a target, another a node, a third all nodes, and a fourth all targets
    interval: 15s
    input_series:
      - {series: 'up{job="roost", instance="a"}', values: '1x40'}
      - {series: 'up{job="roost", instance="b"}', values: '1 1 stale'}
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="b", cluster_id="one", role="voter"}', values: '1 1 stale'}
      - {series: 'roost_members{job="roost", instance="a"}', values: '2x40'}
      - {series: 'up{job="roost", instance="k"}', values: '1x40'}
      - {series: 'up{job="roost", instance="l"}', values: '1 1 0x40'}
      - {series: 'roost_cluster_info{job="roost", instance="k", cluster_id="two", role="voter"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="l", cluster_id="two", role="voter"}', values: '1 1 stale'}
      - {series: 'roost_members{job="roost", instance="k"}', values: '2x40'}
      - {series: 'up{job="roost", instance="x"}', values: '1 1 0x40'}
      - {series: 'roost_cluster_info{job="roost", instance="x", cluster_id="three", role="voter"}', values: '1 1 stale'}
      - {series: 'up{job="roost-test", instance="z"}', values: '1 1 stale'}
      - {series: 'roost_cluster_info{job="roost-test", instance="z", cluster_id="four", role="voter"}', values: '1 1 stale'}
    alert_rule_test:
      - {eval_time: 30s, alertname: RoostNodeDown}
      - eval_time: 8m
        alertname: RoostNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, cluster_id: one}
            exp_annotations:
              summary: Prometheus cannot see 1 of the cluster's members
              description: &down Run `roost status`. If the machine is lost, remove the node with `roost leave` and add a new one with `roost join`.
              console: http://a/ui/
          - exp_labels: {severity: warning, job: roost, instance: l}
            exp_annotations: {summary: l is down, description: *down, console: http://k/ui/nodes}
          - exp_labels: {severity: warning, job: roost, instance: x}
            exp_annotations: {summary: x is down, description: *down, console: ""}
          - exp_labels: {severity: warning, job: roost-test, cluster_id: four}
            exp_annotations: {summary: Prometheus cannot see 1 of the cluster's members, description: *down, console: ""}
      - eval_time: 8m
        alertname: RoostNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, cluster_id: three}
            exp_annotations:
              summary: The cluster has lost its quorum and cannot accept writes
              description: "At least half of the voters are down. Start them. If `roost status` shows that all nodes are up, they are rejecting Prometheus: copy `metrics-credential` again."
              console: ""
  - name: a cluster that changes its leader often is one alert
    interval: 15s
    input_series:
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="b", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_raft_term{job="roost", instance="a"}', values: '1 2 3 4 5 6x40'}
      - {series: 'roost_raft_term{job="roost", instance="b"}', values: '1 2 3 4 5 6x40'}
      - {series: 'roost_log_commits{job="roost", instance="a"}', values: '0+10x40'}
      - {series: 'roost_log_commits{job="roost", instance="b"}', values: '0+10x40'}
    alert_rule_test:
      - eval_time: 5m
        alertname: RoostLeaderChangesOften
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, cluster_id: one}
            exp_annotations:
              summary: The cluster has elected 5 leaders in the last 15 minutes
              description: Check for a slow disk, an overloaded machine or an unreliable network.
              console: http://a/ui/
  - name: a broken link is an alert only while the node at its other end is running
    interval: 1m
    input_series:
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x10'}
      - {series: 'roost_cluster_info{job="roost", instance="b", cluster_id="one", role="voter"}', values: '1x10'}
      - {series: 'roost_node_id{job="roost", instance="a"}', values: '1x10'}
      - {series: 'roost_node_id{job="roost", instance="b"}', values: '2x10'}
      - {series: 'roost_broken_link{job="roost", instance="a", from="1", to="2", detour="4"}', values: '1x10'}
      - {series: 'roost_broken_link{job="roost", instance="a", from="1", to="3", detour="none"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: RoostLinkBroken
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, instance: a, cluster_id: one, from: "1", to: "2", detour: "4"}
            exp_annotations:
              summary: "Node 1 cannot reach node 2 (detour: 4)"
              description: "Both nodes are running. Check the firewall rules and routes between their peer ports. `roost doctor` shows the cause."
              console: http://a/ui/nodes
  - name: a stage that makes no progress is an alert, and a short wait is not
    interval: 1m
    input_series:
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x3'}
      - {series: 'roost_stage_waiting_seconds{job="roost", instance="a", stage="syncing"}', values: '0 0 30 90'}
      - {series: 'roost_stage_waiting_seconds{job="roost", instance="b", stage="applying"}', values: '0 2 0 3'}
    alert_rule_test:
      - eval_time: 3m
        alertname: RoostNodeStuck
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, instance: a, stage: syncing}
            exp_annotations:
              summary: "a is stuck syncing"
              description: "The node is running but makes no progress. Restart no other node, and see docs/operations/TROUBLESHOOTING.md#a-node-is-stuck."
              console: http://a/ui/nodes
  - name: two leaders with one cluster id are a critical alert without delay
    interval: 1m
    input_series:
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x3'}
      - {series: 'roost_problems{job="roost", instance="a", problem="two_leaders"}', values: '_ _ 1 1'}
    alert_rule_test:
      - eval_time: 2m
        alertname: RoostTwoLeaders
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, cluster_id: one}
            exp_annotations:
              summary: "Two clusters with the same id accept writes"
              description: "One of them was started from old copies of the disks. `roost doctor` names both leaders."
              console: http://a/ui/
  - name: a copy of a node that two others refuse is one alert, which ends after an hour
    interval: 1m
    input_series:
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x100'}
      - {series: 'roost_cluster_info{job="roost", instance="b", cluster_id="one", role="voter"}', values: '1x100'}
      - {series: 'roost_copies_refused{job="roost", instance="a"}', values: '0 0 1x98'}
      - {series: 'roost_copies_refused{job="roost", instance="b"}', values: '0 0 1x98'}
    alert_rule_test:
      - {eval_time: 1m, alertname: RoostNodeCopied}
      - eval_time: 5m
        alertname: RoostNodeCopied
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, cluster_id: one}
            exp_annotations:
              summary: The cluster rejected a process that was started from a copy of a node's data directory
              description: "`roost doctor` shows the node and the address of the copy. Delete the copy."
              console: http://a/ui/
      - {eval_time: 70m, alertname: RoostNodeCopied}
  - name: all nodes are down
    interval: 15s
    input_series:
      - {series: 'up{job="roost", instance="a"}', values: '0x20'}
      - {series: 'up{job="roost", instance="b"}', values: '0x20'}
      - {series: 'up{job="roost", instance="c"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 3m
        alertname: RoostNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical, job: roost}
            exp_annotations:
              summary: The cluster has lost its quorum and cannot accept writes
              description: "At least half of the voters are down. Start them. If `roost status` shows that all nodes are up, they are rejecting Prometheus: copy `metrics-credential` again."
              console: ""
  - name: a busy cluster is no problem
    interval: 15s
    input_series:
      - {series: 'up{job="roost", instance="a"}', values: '1x20'}
      - {series: 'roost_writes_waiting{job="roost", instance="a"}', values: '40x20'}
      - {series: 'roost_zxid{job="roost", instance="a"}', values: '0+5000x20'}
      - {series: 'roost_log_commits{job="roost", instance="a"}', values: '0+1000x20'}
      - {series: 'roost_log_commit_seconds{job="roost", instance="a"}', values: '0+3x20'}
      - {series: 'roost_raft_committed_index{job="roost", instance="a"}', values: '0+900x20'}
      - {series: 'roost_raft_applied_index{job="roost", instance="a"}', values: '0+900x20'}
    alert_rule_test:
      - {eval_time: 4m, alertname: RoostNodeDown}
      - {eval_time: 4m, alertname: RoostWritesStuck}
      - {eval_time: 4m, alertname: RoostSlowDisk}
      - {eval_time: 4m, alertname: RoostNodeLags}
  - name: a follower with a slow disk falls behind
    interval: 15s
    input_series:
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="b", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_raft_committed_index{job="roost", instance="a"}', values: '0+5000x40'}
      - {series: 'roost_raft_applied_index{job="roost", instance="a"}', values: '0+5000x40'}
      - {series: 'roost_raft_applied_index{job="roost", instance="b"}', values: '0+1000x40'}
      - {series: 'roost_log_commits{job="roost", instance="b"}', values: '0+10x40'}
      - {series: 'roost_log_commit_seconds{job="roost", instance="b"}', values: '0+5x40'}
    alert_rule_test:
      - eval_time: 5m
        alertname: RoostNodeLags
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, instance: b, cluster_id: one}
            exp_annotations:
              summary: b is 80000 log entries behind
              description: Clients of this node are reading stale data. Check the node's disk, CPU and network.
              console: http://a/ui/nodes
      - eval_time: 8m
        alertname: RoostSlowDisk
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, instance: b}
            exp_annotations:
              summary: A durable commit takes 500ms on b
              description: Every write must reach the disks of a quorum. Move the data directory to a dedicated disk.
              console: http://a/ui/nodes
  - name: a node has no room for a snapshot, and another one no data
    interval: 15s
    input_series:
      - {series: 'roost_snapshot_failed{job="roost", instance="a"}', values: '1x20'}
      - {series: 'roost_snapshot_failed{job="roost", instance="b"}', values: '0x20'}
      - {series: 'roost_data_missing{job="roost", instance="a"}', values: '0x20'}
      - {series: 'roost_data_missing{job="roost", instance="b"}', values: '0 1x20'}
    alert_rule_test:
      - eval_time: 3m
        alertname: RoostSnapshotFails
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, instance: a}
            exp_annotations:
              summary: a cannot write a snapshot, so its log keeps growing
              description: Free up space on the data directory's disk. `roost doctor` shows how much the node needs.
              console: ""
      - eval_time: 15s
        alertname: RoostDataMissing
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, instance: b}
            exp_annotations:
              summary: The data directory of b has disappeared, so the node has stopped participating
              description: If the volume was unmounted, remount it. If the data is lost, replace the node with `roost leave` and `roost join`.
              console: ""
  - name: a limit is near
    interval: 15s
    input_series:
      - {series: 'roost_sessions{job="roost", instance="a"}', values: '900x20'}
      - {series: 'roost_sessions_max{job="roost", instance="a"}', values: '1000x20'}
    alert_rule_test:
      - eval_time: 3m
        alertname: RoostNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, instance: a, limit: sessions}
            exp_annotations:
              summary: a has reached 90% of the limit for sessions
              description: Requests beyond the limit are rejected. docs/reference/LIMITS.md lists the limits.
              console: ""
  - name: a service lost some providers, and another one all
    interval: 15s
    input_series:
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_service_providers_lost{job="roost", instance="a", service="web"}', values: '2x40'}
      - {series: 'roost_service_providers_left{job="roost", instance="a", service="web"}', values: '3x40'}
      - {series: 'roost_service_providers_lost{job="roost", instance="a", service="shop"}', values: '1x40'}
      - {series: 'roost_service_providers_left{job="roost", instance="a", service="shop"}', values: '0x40'}
    alert_rule_test:
      - eval_time: 8m
        alertname: RoostServiceWithoutProviders
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, cluster_id: one, service: shop}
            exp_annotations:
              summary: "shop has no instances: the last 1 expired"
              description: Check the service's hosts for the cause. `roost doctor` shows when the instances expired.
              console: http://a/ui/overview?incident=shop
      - eval_time: 8m
        alertname: RoostServiceLostProviders
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, cluster_id: one, service: web}
            exp_annotations:
              summary: 2 instances of web expired and have not returned
              description: Check the hosts of these instances for the cause. The alert resolves when the service is back at its size, or an hour after the last instance expired.
              console: http://a/ui/overview?incident=web
  - name: somebody has taken a service out of traffic, and the probes of another one fail
    interval: 15s
    input_series:
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_tls_certificate_expires_seconds{job="roost", instance="a"}', values: '99999999x40'}
      - {series: 'roost_service_unserved{job="roost", instance="a", service="web", set_by="ann"}', values: '2x40'}
      - {series: 'roost_service_unserved{job="roost", instance="a", service="shop"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 3m
        alertname: RoostServiceWithoutTraffic
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, cluster_id: one, service: web, set_by: ann}
            exp_annotations:
              summary: No instance of web is receiving traffic, because of a change by ann
              description: "`roost doctor` shows what happened to the instances and how to restore their traffic."
              console: https://a/ui/overview?incident=web
          - exp_labels: {severity: critical, job: roost, cluster_id: one, service: shop}
            exp_annotations:
              summary: No instance of shop is receiving traffic
              description: "`roost doctor` shows what happened to the instances and how to restore their traffic."
              console: https://a/ui/overview?incident=shop
  - name: a certificate that expires in 10 days, and no backup yet
    interval: 15s
    input_series:
      - {series: 'roost_tls_certificate_expires_seconds{job="roost", instance="a"}', values: '864600x40'}
      - {series: 'roost_backup_last_seconds{job="roost", instance="a"}', values: '0x40'}
    alert_rule_test:
      - eval_time: 10m
        alertname: RoostCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, instance: a}
            exp_annotations:
              summary: The TLS certificate of a expires in 10d 0h 0m 0s
              description: Replace the certificate files; the node reloads them without a restart (docs/operations/SECURITY.md).
              console: ""
      # A new cluster has 50 hours for its first backup.
      - {eval_time: 10m, alertname: RoostBackupOld}
  - name: a planned upgrade restarts each node once
    interval: 15s
    input_series:
      - {series: 'up{job="roost", instance="a"}', values: '1x40'}
      - {series: 'up{job="roost", instance="b"}', values: '1x40'}
      - {series: 'up{job="roost", instance="c"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="b", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="c", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_raft_term{job="roost", instance="a"}', values: '1 1 2 2 3 4 4 5 6 7x40'}
      - {series: 'roost_log_commits{job="roost", instance="a"}', values: '900 900 2+10x40'}
      - {series: 'roost_log_commits{job="roost", instance="b"}', values: '900 900 900 900 2+10x40'}
      - {series: 'roost_log_commits{job="roost", instance="c"}', values: '900 900 900 900 900 900 2+10x40'}
    alert_rule_test:
      - {eval_time: 8m, alertname: RoostLeaderChangesOften}
      - {eval_time: 8m, alertname: RoostNodeRestartsOften}
  - name: a node restarts again and again
    interval: 15s
    input_series:
      - {series: 'roost_log_commits{job="roost", instance="a"}', values: '9 2 9 2 9 2 9 2 9x40'}
    alert_rule_test:
      - eval_time: 8m
        alertname: RoostNodeRestartsOften
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, instance: a}
            exp_annotations:
              summary: a has restarted 4 times in the last 30 minutes
              description: "Check the node's log for the reason why it stopped."
              console: ""
  - name: a restored cluster replaces the old one on the same targets
    interval: 15s
    input_series:
      - {series: 'up{job="roost", instance="a"}', values: '1x4 0x4 1x40'}
      - {series: 'up{job="roost", instance="b"}', values: '1x4 0x4 1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="old", role="voter"}', values: '1x4 stale'}
      - {series: 'roost_cluster_info{job="roost", instance="b", cluster_id="old", role="voter"}', values: '1x4 stale'}
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="new", role="voter"}', values: '_x9 1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="b", cluster_id="new", role="voter"}', values: '_x9 1x40'}
      - {series: 'roost_members{job="roost", instance="a"}', values: '2x4 stale _x4 2x40'}
    alert_rule_test:
      - {eval_time: 8m, alertname: RoostNodeDown}
      - {eval_time: 8m, alertname: RoostNoQuorum}
  - name: a restored cluster runs at new addresses, beside another cluster
    interval: 1m
    input_series:
      - {series: 'up{job="roost", instance="a"}', values: '1x9 0x5 stale'}
      - {series: 'up{job="roost", instance="b"}', values: '1x9 0x5 stale'}
      - {series: 'up{job="roost", instance="c"}', values: '_x16 1x80'}
      - {series: 'up{job="roost", instance="d"}', values: '_x16 1x80'}
      - {series: 'up{job="roost", instance="x"}', values: '1x100'}
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="old", role="voter"}', values: '1x9 stale'}
      - {series: 'roost_cluster_info{job="roost", instance="b", cluster_id="old", role="voter"}', values: '1x9 stale'}
      - {series: 'roost_cluster_info{job="roost", instance="c", cluster_id="new", role="voter"}', values: '_x16 1x80'}
      - {series: 'roost_cluster_info{job="roost", instance="d", cluster_id="new", role="voter"}', values: '_x16 1x80'}
      - {series: 'roost_cluster_info{job="roost", instance="x", cluster_id="other", role="voter"}', values: '1x100'}
    alert_rule_test:
      - {eval_time: 20m, alertname: RoostNodeDown}
      - {eval_time: 60m, alertname: RoostNodeDown}
      - {eval_time: 85m, alertname: RoostNodeDown}
      - {eval_time: 20m, alertname: RoostNoQuorum}
  - name: a node runs with a wrong secret
    interval: 15s
    input_series:
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="b", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="c", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_state_age_seconds{job="roost", instance="a"}', values: '0x40'}
      - {series: 'roost_state_age_seconds{job="roost", instance="b"}', values: '0.1x40'}
      - {series: 'roost_state_age_seconds{job="roost", instance="c"}', values: 'NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN'}
    alert_rule_test:
      - eval_time: 3m
        alertname: RoostNodeCutOff
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, instance: c, cluster_id: one, role: voter}
            exp_annotations:
              summary: c is running but has lost contact with the leader
              description: Run `roost doctor` to find the cause, such as a mismatched `cluster.secret` or an invalid certificate.
              console: http://a/ui/nodes
      - {eval_time: 3m, alertname: RoostNoLeader}
  - name: all nodes run, but none hears from a leader
    interval: 15s
    input_series:
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="b", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_state_age_seconds{job="roost", instance="a"}', values: '0+15x40'}
      - {series: 'roost_state_age_seconds{job="roost", instance="b"}', values: 'NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN'}
    alert_rule_test:
      - eval_time: 3m
        alertname: RoostNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, cluster_id: one}
            exp_annotations:
              summary: The cluster has no leader and cannot accept writes
              description: Check the network between the nodes, and check their logs. `roost status` shows what is blocking writes.
              console: http://a/ui/
      - {eval_time: 3m, alertname: RoostNodeCutOff}
  - name: TLS files that a node cannot use, and a wrong clock
    interval: 15s
    input_series:
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x80'}
      - {series: 'roost_tls_files_unusable{job="roost", instance="a"}', values: '1x80'}
      - {series: 'roost_problems{job="roost", instance="a", problem="clocks"}', values: '1x80'}
    alert_rule_test:
      - eval_time: 15m
        alertname: RoostCertificateFilesUnusable
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, instance: a}
            exp_annotations:
              summary: a cannot use its current TLS files
              description: "The node keeps using the previous files until it restarts. Fix the files before then: `roost doctor` shows what is wrong."
              console: http://a/ui/nodes
      - eval_time: 15m
        alertname: RoostProblem
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, cluster_id: one, problem: clocks}
            exp_annotations:
              summary: "`roost doctor` found a problem: clocks"
              description: Run `roost doctor` to see the affected nodes, services or clients, and how to fix the problem.
              console: http://a/ui/
  - name: an unreachable site, a new failover and a forgotten evacuation
    interval: 1m
    input_series:
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x800'}
      - {series: 'roost_site_reachable{job="roost", instance="a", site_name="east"}', values: '1x10 0x790'}
      - {series: 'roost_site_failover_services{job="roost", instance="a", site_name="east"}', values: '3x10 5x790'}
      - {series: 'roost_site_evacuated{job="roost", instance="a", site_name="east"}', values: '1x800'}
    alert_rule_test:
      - {eval_time: 10m, alertname: RoostSiteFailover}
      - eval_time: 20m
        alertname: RoostSiteUnreachable
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, cluster_id: one, site_name: east}
            exp_annotations:
              summary: The site east is unreachable
              description: "Its instances are still listed here, and may be out of date. `roost sites` shows the last error (docs/operations/SITES.md)."
              console: http://a/ui/
      - eval_time: 20m
        alertname: RoostSiteFailover
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, cluster_id: one, site_name: east}
            exp_annotations:
              summary: 2 more services have failed over to the site east
              description: "They have too few healthy local instances. `roost sites` lists them. The alert resolves after six hours."
              console: http://a/ui/
      - eval_time: 13h
        alertname: RoostSiteEvacuated
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, cluster_id: one, site_name: east}
            exp_annotations:
              summary: The site east has been evacuated for 12 hours
              description: If it can take traffic again, run `roost site resume`.
              console: http://a/ui/
  - name: the state grows until the cluster is full
    interval: 15s
    input_series:
      - {series: 'up{job="roost", instance="a"}', values: '1x40'}
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="one", role="voter"}', values: '1x40'}
      - {series: 'roost_state_bytes{job="roost", instance="a"}', values: '79x11 80x11 100x11'}
      - {series: 'roost_state_max_bytes{job="roost", instance="a"}', values: '100x40'}
      - {series: 'roost_state_full{job="roost", instance="a"}', values: '0x23 1x11'}
    alert_rule_test:
      - {eval_time: 2m, alertname: RoostStateAlmostFull}
      - eval_time: 5m
        alertname: RoostStateAlmostFull
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, cluster_id: one}
            exp_annotations:
              summary: The cluster's state has reached 80% of its size limit
              description: At the limit, the cluster rejects new data. Delete unused data, or raise the limit.
              console: http://a/ui/
      - {eval_time: 5m, alertname: RoostStateFull}
      - eval_time: 8m
        alertname: RoostStateFull
        exp_alerts:
          - exp_labels: {severity: critical, job: roost, cluster_id: one}
            exp_annotations:
              summary: The cluster is full and rejects new data
              description: Delete unused data, or raise the limit. `roost doctor` shows which clients are rejected, and why.
              console: http://a/ui/
