{{- /*
A rolling update waits for each new pod to become ready, and no pod is ready without a quorum. If all
pods are broken, a corrected template therefore never reaches more than one of them.

In that case, this hook takes the StatefulSet's name, so Helm deletes the StatefulSet with its pods
and then creates it again. The volumes remain. A pod that is ready, or that may be serving stale reads
of an existing cluster, prevents this.
*/ -}}
{{- $name := include "roost.name" . -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $keepsClaims := eq (dig "spec" "persistentVolumeClaimRetentionPolicy" "whenDeleted" "Retain" $set) "Retain" -}}
{{- if and .Release.IsUpgrade $set $keepsClaims (not (dig "status" "readyReplicas" 0 $set)) -}}
{{- $clusterExists := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-record") -}}
{{- $isServing := false -}}
{{- $isRunning := false -}}
{{- range $ordinal := until (int $set.spec.replicas) -}}
{{- range dig "status" "containerStatuses" list (lookup "v1" "Pod" $.Release.Namespace (print $name "-" $ordinal)) -}}
{{- if and (eq .name "roost") (or .ready (and $clusterExists .started)) -}}
{{- $isServing = true -}}
{{- end -}}
{{- $isRunning = or $isRunning (hasKey (.state | default dict) "running") -}}
{{- end -}}
{{- end -}}
{{- if not $isServing -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  serviceName: {{ $name }}-nodes
  replicas: 0
  selector:
    matchLabels: {app: {{ $name }}-placeholder}
  template:
    metadata:
      labels: {app: {{ $name }}-placeholder}
    spec:
      {{- include "roost.pod" . | nindent 6 }}
      containers:
        - name: roost
          {{- include "roost.container" . | nindent 10 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
{{- if $isRunning }}
---
# Running pods take a while to stop. If the new StatefulSet found their names taken, its controller
# would back off for many minutes, so wait until they are gone.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-wait
  labels: {{- include "roost.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  template:
    metadata:
      {{- include "roost.podMetadata" . | nindent 6 }}
        app.kubernetes.io/component: wait
    spec:
      {{- include "roost.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        - name: wait
          {{- include "roost.container" . | nindent 10 }}
          {{- include "roost.jobResources" . | nindent 10 }}
          {{- include "roost.script" (.Files.Get "wait-for-pods.sh") | nindent 10 }}
          args: [{{ include "roost.nodesHost" . | quote }}]
{{- end }}
{{- end -}}
{{- end -}}
