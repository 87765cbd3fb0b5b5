# The alerts for `roost mirror --kubernetes`.
rule_files: [../../config/monitoring/prometheus-rules.yml]
evaluation_interval: 1m
tests:
  - name: a cluster needs one mirror that is running and current
    interval: 1m
    input_series:
      - {series: 'roost_mirror_sync_age_seconds{job="mirror", instance="a", kubernetes_cluster="redundant"}', values: '5x10'}
      - {series: 'roost_mirror_sync_age_seconds{job="mirror", instance="b", kubernetes_cluster="redundant"}', values: '5+60x10'}
      - {series: 'roost_mirror_sync_age_seconds{job="mirror", instance="c", kubernetes_cluster="cut-off"}', values: '5 5+60x4 5x4'}
      - {series: 'roost_mirror_sync_age_seconds{job="mirror", instance="d", kubernetes_cluster="dead"}', values: '5 5 stale'}
      - {series: 'up{job="mirror", instance="d"}', values: '1 1 0x8'}
      - {series: 'roost_mirror_problems{job="mirror", instance="a", kubernetes_cluster="redundant"}', values: '0 2x9'}
    alert_rule_test:
      - {eval_time: 2m, alertname: RoostMirrorStale}
      - eval_time: 3m
        alertname: RoostMirrorStale
        exp_alerts:
          - exp_labels: {severity: critical, job: mirror, kubernetes_cluster: cut-off}
            exp_annotations:
              summary: "roost no longer follows the pods of the Kubernetes cluster cut-off"
              description: &stale "No mirror is running and up to date, so consumers may call pods that are gone. The mirror's log shows the cause."
          - &dead
            exp_labels: {severity: critical, job: mirror, kubernetes_cluster: dead}
            exp_annotations:
              summary: "roost no longer follows the pods of the Kubernetes cluster dead"
              description: *stale
      - {eval_time: 9m, alertname: RoostMirrorStale, exp_alerts: [*dead]}
      - {eval_time: 9m, alertname: RoostNodeDown}
      - {eval_time: 9m, alertname: RoostNoQuorum}
      - {eval_time: 5m, alertname: RoostMirrorIncomplete}
      - eval_time: 6m
        alertname: RoostMirrorIncomplete
        exp_alerts:
          - exp_labels: {severity: warning, job: mirror, kubernetes_cluster: redundant}
            exp_annotations:
              summary: "Some pods of the Kubernetes cluster redundant are missing from roost"
              description: "Look for `not copied` in the mirror's log, which names each Service and the reason."
