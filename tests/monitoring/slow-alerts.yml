# The alerts that take days to fire or to resolve. Evaluating them every 15 s, as alerts.yml does, would take minutes.
rule_files: [../../config/monitoring/prometheus-rules.yml]
evaluation_interval: 4m
tests:
  - name: one cluster has lost all volumes, two have lost all pods, and the others are covered by RoostNoQuorum or healthy
    interval: 4m
    input_series:
      - {series: 'up{job="roost/empty", instance="a"}', values: '1x400'}
      - {series: 'roost_node_id{job="roost/empty", instance="a"}', values: '1x4 0x395'}
      - {series: 'roost_cluster_info{job="roost/empty", instance="a", cluster_id="one", role="voter"}', values: '1x4 stale'}
      - {series: 'up{job="roost/installed", instance="b"}', values: '1x4 stale'}
      - {series: 'roost_node_id{job="roost/installed", instance="b"}', values: '1x4 stale'}
      - {series: 'roost_cluster_info{job="roost/installed", instance="b", cluster_id="two", role="voter"}', values: '1x4 stale'}
      - {series: 'roost_cluster_info:expected{job="roost/installed"}', values: '1x400'}
      - {series: 'up{job="roost/gone", instance="c"}', values: '1x4 stale'}
      - {series: 'roost_node_id{job="roost/gone", instance="c"}', values: '1x4 stale'}
      - {series: 'roost_cluster_info{job="roost/gone", instance="c", cluster_id="three", role="voter"}', values: '1x4 stale'}
      - {series: 'up{job="roost/down", instance="d"}', values: '0x400'}
      - {series: 'roost_cluster_info:expected{job="roost/down"}', values: '1x400'}
      - {series: 'up{job="roost/healthy", instance="e"}', values: '1x400'}
      - {series: 'roost_node_id{job="roost/healthy", instance="e"}', values: '0 1x399'}
      - {series: 'roost_cluster_info{job="roost/healthy", instance="e", cluster_id="five", role="voter"}', values: '_ 1x399'}
    alert_rule_test:
      - {eval_time: 24m, alertname: RoostClusterMissing}
      - eval_time: 28m
        alertname: RoostClusterMissing
        exp_alerts:
          - &empty
            exp_labels: {severity: critical, job: roost/empty}
            exp_annotations:
              summary: "roost/empty has no cluster: its nodes are gone, or have no data"
              description: &missing Start the nodes. If they are running, `roost status` shows what they are waiting for. If all disks are lost, restore a backup.
              console: ""
          - &installed
            exp_labels: {severity: critical, job: roost/installed}
            exp_annotations: {summary: "roost/installed has no cluster: its nodes are gone, or have no data", description: *missing, console: ""}
          - &gone
            exp_labels: {severity: critical, job: roost/gone}
            exp_annotations: {summary: "roost/gone has no cluster: its nodes are gone, or have no data", description: *missing, console: ""}
      - {eval_time: 23h, alertname: RoostClusterMissing, exp_alerts: [*empty, *installed, *gone]}
      - {eval_time: 25h, alertname: RoostClusterMissing, exp_alerts: [*empty, *installed]}
  - name: one cluster has never been backed up, one has an old backup, and one a recent one
    interval: 4m
    input_series:
      - {series: 'roost_cluster_info{job="roost", instance="a", cluster_id="never", role="voter"}', values: '1x760'}
      - {series: 'roost_backup_last_seconds{job="roost", instance="a"}', values: '0x760'}
      - {series: 'roost_cluster_info{job="roost", instance="b", cluster_id="old", role="voter"}', values: '1x760'}
      - {series: 'roost_backup_last_seconds{job="roost", instance="b"}', values: '0 240x759'}
      - {series: 'roost_cluster_info{job="roost", instance="c", cluster_id="recent", role="voter"}', values: '1x760'}
      - {series: 'roost_backup_last_seconds{job="roost", instance="c"}', values: '0x299 90000x460'}
    alert_rule_test:
      - {eval_time: 49h, alertname: RoostBackupOld}
      - eval_time: 50h16m
        alertname: RoostBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, job: roost, cluster_id: never}
            exp_annotations:
              summary: The cluster has never been backed up
              description: Check the job that runs `roost backup`.
              console: http://a/ui/
          - exp_labels: {severity: warning, job: roost, cluster_id: old}
            exp_annotations:
              summary: The last backup is 2d 2h 12m 0s old
              description: Check the job that runs `roost backup`.
              console: http://b/ui/
