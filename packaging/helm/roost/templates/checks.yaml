{{- /* Rejects an upgrade that would damage the running cluster, before it changes anything. */ -}}
{{- $name := include "roost.name" . -}}
{{- $namespace := .Release.Namespace -}}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace $name -}}

{{- if gt (sub (dig "spec" "replicas" 0 $set) .Values.replicas) 2 }}
{{- fail (printf "going from %v to %v replicas could remove a majority of the voters: remove at most two at a time" $set.spec.replicas .Values.replicas) }}
{{- end }}

{{- /* A parent chart can add further clusters to its release under an alias. */}}
{{- if and .Release.IsUpgrade (not $set) (eq .Chart.Name "roost") }}
{{- range (lookup "apps/v1" "StatefulSet" $namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- if and (eq (get $labels "app.kubernetes.io/name") "roost") (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}
{{- fail (printf "another name would replace the cluster with an empty one: set fullnameOverride=%s" .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* A deleted Secret is only generated again if no ready pod has its keys. */}}
{{- $data := dig "data" dict (lookup "v1" "Secret" $namespace $name) }}
{{- $hasClusterSecret := get $data "secrets.toml" | b64dec | regexMatch "(?m)^ *cluster\\.secret *=" }}
{{- $isRecoverable := or (hasKey $data "login") (dig "status" "readyReplicas" 0 $set) }}
{{- if and $isRecoverable (not $hasClusterSecret) (lookup "v1" "ConfigMap" $namespace (print $name "-record")) }}
{{- fail (include "roost.resetMessage" (dict "name" $name "namespace" $namespace)) }}
{{- end }}
