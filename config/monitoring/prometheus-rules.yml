# Alerts for roost. Scrape /metrics of every node in a job whose name begins with "roost", and load this file with `rule_files`.
# docs/operations/MONITORING.md explains how to use them. One job may scrape several clusters: `roost_cluster_info` identifies each node's cluster.
groups:
  - name: roost
    rules:
      # Remembers each target's cluster, even while the target is down.
      - record: roost_cluster_info:last
        expr: roost_cluster_info or (roost_cluster_info:last and on (job, instance) up == 0)
      - alert: RoostNodeDown
        # The second clause covers members that are not scraped at all, for example because service discovery dropped them. It is suppressed
        # while a target whose cluster is unknown is down. The third clause covers clusters that have no targets left, unless a new cluster
        # has appeared in the meantime: a restore gives the same targets, or their replacements, a new cluster id.
        expr: |
          up{job=~"roost.*"} == 0
            or (
              max by (job, cluster_id) (roost_members * on (job, instance) group_left (cluster_id) roost_cluster_info)
                - count by (job, cluster_id) (roost_cluster_info:last) > 0
              unless on (job) (up == 0 unless on (job, instance) roost_cluster_info:last)
            )
            or (
              count by (job, cluster_id) (
                count by (job, cluster_id, instance) (last_over_time(roost_cluster_info[1h])) unless on (job, instance) roost_cluster_info:last
              )
              unless on (job, cluster_id) roost_cluster_info:last
              unless on (job)
                count by (job) (count by (job, cluster_id) (last_over_time(roost_cluster_info[1h])))
                  > max_over_time(count by (job) (count by (job, cluster_id) (roost_cluster_info))[1h:1m])
            )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ with $labels.instance }}{{ . }} is down{{ else }}Prometheus cannot see {{ $value }} of the cluster's members{{ end }}"
          description: "Run `roost status`. If the machine is lost, remove the node with `roost leave` and add a new one with `roost join`."
          # Links to the console on a node that Prometheus can reach: to the service's incident, the Nodes page or the overview.
          console: &console >-
            {{ $nodes := printf "roost_cluster_info{job=%q}" $labels.job -}}
            {{ with $labels.instance }}{{ $nodes = printf "roost_cluster_info and on (job, cluster_id) roost_cluster_info:last{instance=%q}" . }}{{ end -}}
            {{ with $labels.cluster_id }}{{ $nodes = printf "roost_cluster_info{cluster_id=%q}" . }}{{ end -}}
            {{ with query $nodes -}}
            {{ $node := . | sortByLabel "instance" | first | label "instance" -}}
            http{{ if printf "roost_tls_certificate_expires_seconds{instance=%q}" $node | query }}s{{ end }}://{{ $node }}/ui/
            {{- if $labels.service }}overview?incident={{ $labels.service | urlquery }}{{ else if $labels.instance }}nodes{{ end }}
            {{- end }}
      - alert: RoostNoQuorum
        # The second clause covers a cluster whose nodes are all down. The third covers a job whose targets have never been up.
        expr: |
          count by (job, cluster_id) (roost_cluster_info{role="voter"})
            <= max by (job, cluster_id) (roost_voters * on (job, instance) group_left (cluster_id) roost_cluster_info) / 2
          or
          count by (job, cluster_id) (roost_cluster_info:last) unless on (job, cluster_id) roost_cluster_info
          or
          count by (job) (up{job=~"roost.*"} == 0) >= count by (job) (up) / 2 unless on (job) roost_cluster_info:last
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "The cluster has lost its quorum and cannot accept writes"
          description: "At least half of the voters are down. Start them. If `roost status` shows that all nodes are up, they are rejecting Prometheus: copy `metrics-credential` again."
          console: *console
      - alert: RoostClusterMissing
        # No target of the job belongs to a cluster: all nodes are empty, or service discovery has dropped them. A job without targets is
        # forgotten after a day, unless a rule records `roost_cluster_info:expected` for it, as the Helm chart does. The last clause leaves
        # out what RoostNoQuorum covers.
        expr: |
          count by (job) (last_over_time(roost_node_id[1d]) or roost_cluster_info:expected)
            unless on (job) roost_cluster_info:last
            unless on (job) count by (job) (up == 0) >= count by (job) (up) / 2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no cluster: its nodes are gone, or have no data"
          description: "Start the nodes. If they are running, `roost status` shows what they are waiting for. If all disks are lost, restore a backup."
          console: *console
      - alert: RoostWritesStuck
        expr: min_over_time(roost_writes_waiting[1m]) > 0 and changes(roost_zxid[1m]) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has not applied a write for a minute ({{ $value }} pending)"
          description: "There is no leader, or this node is partitioned from the others. `roost status` shows whether the cluster accepts writes."
          console: *console
      - alert: RoostNoLeader
        # The nodes are running, but none of them is in contact with a leader.
        expr: |
          count by (job, cluster_id) (roost_cluster_info)
            unless on (job, cluster_id)
              min by (job, cluster_id) (roost_state_age_seconds * on (job, instance) group_left (cluster_id) roost_cluster_info) <= 30
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no leader and cannot accept writes"
          description: "Check the network between the nodes, and check their logs. `roost status` shows what is blocking writes."
          console: *console
      - alert: RoostNodeCutOff
        # `roost_state_age_seconds` is NaN until the node first hears from a leader.
        expr: |
          (roost_cluster_info unless on (job, instance) roost_state_age_seconds <= 60)
            and on (job, cluster_id)
              min by (job, cluster_id) (roost_state_age_seconds * on (job, instance) group_left (cluster_id) roost_cluster_info) <= 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running but has lost contact with the leader"
          description: "Run `roost doctor` to find the cause, such as a mismatched `cluster.secret` or an invalid certificate."
          console: *console
      - alert: RoostLinkBroken
        # The second clause leaves out the links to a node that is down, which has its own alert.
        expr: |
          (roost_broken_link * on (job, instance) group_left (cluster_id) roost_cluster_info)
            and on (job, cluster_id, to)
              count_values by (job, cluster_id) ("to", roost_node_id * on (job, instance) group_left (cluster_id) roost_cluster_info)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.from }} cannot reach node {{ $labels.to }} (detour: {{ $labels.detour }})"
          description: "Both nodes are running. Check the firewall rules and routes between their peer ports. `roost doctor` shows the cause."
          console: *console
      - alert: RoostNodeStuck
        expr: roost_stage_waiting_seconds > 10
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is stuck {{ $labels.stage }}"
          description: "The node is running but makes no progress. Restart no other node, and see docs/operations/TROUBLESHOOTING.md#a-node-is-stuck."
          console: *console
      - alert: RoostTwoLeaders
        expr: max by (job, cluster_id) (roost_problems{problem="two_leaders"} * on (job, instance) group_left (cluster_id) roost_cluster_info) > 0
        labels: {severity: critical}
        annotations:
          summary: "Two clusters with the same id accept writes"
          description: "One of them was started from old copies of the disks. `roost doctor` names both leaders."
          console: *console
      - alert: RoostNodeRestartsOften
        expr: resets(roost_log_commits[30m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in the last 30 minutes"
          description: "Check the node's log for the reason why it stopped."
          console: *console
      - alert: RoostNodeCopied
        expr: max by (job, cluster_id) (increase(roost_copies_refused[1h]) * on (job, instance) group_left (cluster_id) roost_cluster_info) > 0
        labels: {severity: warning}
        annotations:
          summary: "The cluster rejected a process that was started from a copy of a node's data directory"
          description: "`roost doctor` shows the node and the address of the copy. Delete the copy."
          console: *console
      - alert: RoostLeaderChangesOften
        # A planned restart of a node changes the leader up to twice.
        expr: |
          max by (job, cluster_id) (changes(roost_raft_term[15m]) * on (job, instance) group_left (cluster_id) roost_cluster_info)
            > 3 + 2 * sum by (job, cluster_id) (resets(roost_log_commits[15m]) * on (job, instance) group_left (cluster_id) roost_cluster_info)
        labels: {severity: warning}
        annotations:
          summary: "The cluster has elected {{ $value }} leaders in the last 15 minutes"
          description: "Check for a slow disk, an overloaded machine or an unreliable network."
          console: *console
      - alert: RoostNodeLags
        expr: |
          max by (job, cluster_id) (roost_raft_committed_index * on (job, instance) group_left (cluster_id) roost_cluster_info)
            - on (job, cluster_id) group_right ()
              (roost_raft_applied_index * on (job, instance) group_left (cluster_id) roost_cluster_info) > 10000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} log entries behind"
          description: "Clients of this node are reading stale data. Check the node's disk, CPU and network."
          console: *console
      - alert: RoostNodeStalls
        expr: rate(roost_stalled_seconds[5m]) > 0.1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is stalled {{ $value | humanizePercentage }} of the time"
          description: "The process is being suspended, swapped out or starved of CPU time. Check the load on its machine."
          console: *console
      - alert: RoostSlowDisk
        expr: rate(roost_log_commit_seconds[5m]) / (rate(roost_log_commits[5m]) > 0) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A durable commit takes {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          description: "Every write must reach the disks of a quorum. Move the data directory to a dedicated disk."
          console: *console
      - alert: RoostDiskAlmostFull
        expr: roost_disk_free_bytes / roost_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The data disk of {{ $labels.instance }} has only {{ $value | humanizePercentage }} free"
          description: "Free up disk space. A node stops when it cannot write its log."
          console: *console
      - alert: RoostStateAlmostFull
        expr: max by (job, cluster_id) (roost_state_bytes / roost_state_max_bytes * on (job, instance) group_left (cluster_id) roost_cluster_info) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The cluster's state has reached {{ $value | humanizePercentage }} of its size limit"
          description: "At the limit, the cluster rejects new data. Delete unused data, or raise the limit."
          console: *console
      - alert: RoostStateFull
        expr: max by (job, cluster_id) (roost_state_full * on (job, instance) group_left (cluster_id) roost_cluster_info) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster is full and rejects new data"
          description: "Delete unused data, or raise the limit. `roost doctor` shows which clients are rejected, and why."
          console: *console
      - alert: RoostSnapshotFails
        expr: roost_snapshot_failed == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write a snapshot, so its log keeps growing"
          description: "Free up space on the data directory's disk. `roost doctor` shows how much the node needs."
          console: *console
      - alert: RoostDataMissing
        expr: roost_data_missing == 1
        labels: {severity: critical}
        annotations:
          summary: "The data directory of {{ $labels.instance }} has disappeared, so the node has stopped participating"
          description: "If the volume was unmounted, remount it. If the data is lost, replace the node with `roost leave` and `roost join`."
          console: *console
      - alert: RoostFewFileDescriptors
        expr: process_open_fds / roost_client_fds_max > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of the file descriptors available for clients"
          description: "At the limit, the node rejects new clients. Raise the hard limit on open files, or add nodes."
          console: *console
      - alert: RoostNearLimit
        expr: |
          label_replace(roost_sessions / roost_sessions_max, "limit", "sessions", "", "") > 0.8
            or label_replace(roost_subscriptions / roost_subscriptions_max, "limit", "subscriptions", "", "") > 0.8
            or label_replace(roost_writes_waiting / roost_writes_waiting_max, "limit", "waiting writes", "", "") > 0.8
            or label_replace(roost_watched_paths / roost_watched_paths_max, "limit", "watched paths", "", "") > 0.8
            or label_replace(roost_renewals_waiting / roost_renewals_waiting_max, "limit", "waiting session renewals", "", "") > 0.8
            or label_replace(roost_http_connections / roost_http_connections_max, "limit", "HTTP connections", "", "") > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has reached {{ $value | humanizePercentage }} of the limit for {{ $labels.limit }}"
          description: "Requests beyond the limit are rejected. docs/reference/LIMITS.md lists the limits."
          console: *console
      - alert: RoostProvidersSilent
        expr: max by (job, cluster_id) (roost_suspect_sessions * on (job, instance) group_left (cluster_id) roost_cluster_info) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Removal protection is holding {{ $value }} unresponsive sessions because their services would lose too many instances"
          description: "Run `roost protection ls` to see the affected services and how to confirm that the instances are gone."
          console: *console
      - alert: RoostInstancesUnhealthy
        expr: max by (job, cluster_id) (roost_unhealthy_instances * on (job, instance) group_left (cluster_id) roost_cluster_info) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} instances are failing their health probes"
          description: "Run `roost services` to find them."
          console: *console
      - alert: RoostQuotaExceeded
        expr: max by (job, cluster_id) (roost_quotas_exceeded * on (job, instance) group_left (cluster_id) roost_cluster_info) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} paths exceed their quota"
          description: "Raise the quota or delete znodes under the path."
          console: *console
      - alert: RoostServiceWithoutProviders
        expr: |
          max by (job, cluster_id, service) (roost_service_providers_lost * on (job, instance) group_left (cluster_id) roost_cluster_info) > 0
            and max by (job, cluster_id, service) (roost_service_providers_left * on (job, instance) group_left (cluster_id) roost_cluster_info) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.service }} has no instances: the last {{ $value }} expired"
          description: "Check the service's hosts for the cause. `roost doctor` shows when the instances expired."
          console: *console
      - alert: RoostServiceWithoutTraffic
        expr: |
          max by (job, cluster_id, service, set_by) (roost_service_unserved * on (job, instance) group_left (cluster_id) roost_cluster_info) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No instance of {{ $labels.service }} is receiving traffic{{ with $labels.set_by }}, because of a change by {{ . }}{{ end }}"
          description: "`roost doctor` shows what happened to the instances and how to restore their traffic."
          console: *console
      - alert: RoostServiceLostProviders
        expr: |
          max by (job, cluster_id, service) (roost_service_providers_lost * on (job, instance) group_left (cluster_id) roost_cluster_info) > 0
            and max by (job, cluster_id, service) (roost_service_providers_left * on (job, instance) group_left (cluster_id) roost_cluster_info) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} instances of {{ $labels.service }} expired and have not returned"
          description: "Check the hosts of these instances for the cause. The alert resolves when the service is back at its size, or an hour after the last instance expired."
          console: *console
      - alert: RoostSiteUnreachable
        expr: max by (job, cluster_id, site_name) (roost_site_reachable * on (job, instance) group_left (cluster_id) roost_cluster_info) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The site {{ $labels.site_name }} is unreachable"
          description: "Its instances are still listed here, and may be out of date. `roost sites` shows the last error (docs/operations/SITES.md)."
          console: *console
      - alert: RoostSiteFailover
        # Some services only ever run in another site, so this fires when the number grows.
        expr: |
          max by (job, cluster_id, site_name) (
            (roost_site_failover_services - min_over_time(roost_site_failover_services[6h]))
              * on (job, instance) group_left (cluster_id) roost_cluster_info
          ) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} more services have failed over to the site {{ $labels.site_name }}"
          description: "They have too few healthy local instances. `roost sites` lists them. The alert resolves after six hours."
          console: *console
      - alert: RoostSiteEvacuated
        expr: max by (job, cluster_id, site_name) (roost_site_evacuated * on (job, instance) group_left (cluster_id) roost_cluster_info) > 0
        for: 12h
        labels: {severity: warning}
        annotations:
          summary: "The site {{ $labels.site_name }} has been evacuated for 12 hours"
          description: "If it can take traffic again, run `roost site resume`."
          console: *console
      - alert: RoostCertificateExpires
        expr: roost_tls_certificate_expires_seconds - time() < 30 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Replace the certificate files; the node reloads them without a restart (docs/operations/SECURITY.md)."
          console: *console
      - alert: RoostCertificateFilesUnusable
        expr: roost_tls_files_unusable == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use its current TLS files"
          description: "The node keeps using the previous files until it restarts. Fix the files before then: `roost doctor` shows what is wrong."
          console: *console
      - alert: RoostProblem
        # Covers every other `roost doctor` finding that requires action.
        expr: max by (job, cluster_id, problem) (roost_problems * on (job, instance) group_left (cluster_id) roost_cluster_info) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "`roost doctor` found a problem: {{ $labels.problem }}"
          description: "Run `roost doctor` to see the affected nodes, services or clients, and how to fix the problem."
          console: *console
      - alert: RoostBackupOld
        # The second clause covers a cluster that existed 50 hours ago, and has never been backed up. Its value is 0.
        expr: |
          time() - max by (job, cluster_id) ((roost_backup_last_seconds > 0) * on (job, instance) group_left (cluster_id) roost_cluster_info) > 50 * 3600
          or (
            max by (job, cluster_id) (roost_backup_last_seconds * on (job, instance) group_left (cluster_id) roost_cluster_info) == 0
              and on (job, cluster_id) last_over_time(roost_cluster_info[1d] offset 50h)
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ if $value }}The last backup is {{ $value | humanizeDuration }} old{{ else }}The cluster has never been backed up{{ end }}"
          description: "Check the job that runs `roost backup`."
          console: *console
      - alert: RoostMemoryAlmostFull
        expr: process_resident_memory_bytes / roost_memory_max_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its machine's or container's memory"
          description: "The node is at risk of being OOM-killed. Give it more memory, or delete unused znodes."
          console: *console
      # These two are for `roost mirror --kubernetes`. Scrape it in a job whose name does not begin with "roost", because it is not a node.
      - alert: RoostMirrorStale
        # One current mirror of a cluster is enough. A cluster whose mirrors are all down is forgotten after a day.
        expr: |
          group by (job, kubernetes_cluster) (last_over_time(roost_mirror_sync_age_seconds[1d]))
            unless on (job, kubernetes_cluster) roost_mirror_sync_age_seconds <= 60
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "roost no longer follows the pods of the Kubernetes cluster {{ $labels.kubernetes_cluster }}"
          description: "No mirror is running and up to date, so consumers may call pods that are gone. The mirror's log shows the cause."
      - alert: RoostMirrorIncomplete
        expr: max by (job, kubernetes_cluster) (roost_mirror_problems) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Some pods of the Kubernetes cluster {{ $labels.kubernetes_cluster }} are missing from roost"
          description: "Look for `not copied` in the mirror's log, which names each Service and the reason."
