{{- $name := include "roost.name" . -}}
{{- $labels := mergeOverwrite (include "roost.labels" . | fromYaml) .Values.monitoring.labels -}}
{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "roost.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      scheme: https
      interval: 15s
      # Some metrics have labels such as `service`, which refer to the registry's contents.
      honorLabels: true
      authorization:
        credentials: {name: {{ $name }}, key: metrics-credential}
      tlsConfig:
        serverName: {{ $name }}.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ include "roost.tlsSecret" . }}, key: ca.crt}
      relabelings:
        # The alerts need a job that begins with "roost", and an instance that survives a restart.
        - {action: replace, targetLabel: job, replacement: roost/{{ .Release.Namespace }}/{{ $name }}}
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
          replacement: ${1}.{{ $name }}-nodes.{{ .Release.Namespace }}.svc:8081
{{- if (.Values.mirror).enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}-mirror
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "roost.mirrorSelector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: 15s
      relabelings:
        # The alerts would take the targets of a job that begins with "roost" for nodes.
        - {action: replace, targetLabel: job, replacement: mirror/{{ .Release.Namespace }}/{{ $name }}}
{{- end }}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  groups:
    {{- if .Values.monitoring.podMonitor }}
    # Keeps RoostClusterMissing firing for as long as the release is installed.
    - name: roost-release
      rules:
        - record: roost_cluster_info:expected
          expr: vector(1)
          labels: {job: roost/{{ .Release.Namespace }}/{{ $name }}}
    {{- end }}
    {{- $rules := .Files.Get "prometheus-rules.yml" | fromYaml }}
    {{- required "the chart's file prometheus-rules.yml is missing or invalid" $rules.groups | toYaml | nindent 4 }}
{{- end }}
