{{/* The name of the StatefulSet, and the prefix of all other names. */}}
{{- define "roost.name" -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" .Release.Name) }}
{{- fail "the release name must start with a letter, and consist of at most 40 lowercase letters, digits and dashes" }}
{{- end }}
{{- .Release.Name }}
{{- end }}

{{/* The kubelet expands the namespace, so that the plain manifest works in any namespace. */}}
{{- define "roost.nodesHost" -}}
{{ include "roost.name" . }}-nodes.$(ROOST_KUBERNETES_NAMESPACE).svc
{{- end }}

{{- define "roost.labels" -}}
app.kubernetes.io/name: roost
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Only the nodes have this label. A StatefulSet's selector can never change. */}}
{{- define "roost.selector" -}}
app: {{ include "roost.name" . | quote }}
{{- end }}

{{- define "roost.tlsSecret" -}}
{{ include "roost.name" . }}{{ if .Values.tls.certManager.enabled }}-tls{{ end }}
{{- end }}

{{/* The names in the certificate, as JSON. They do not depend on the number of replicas. */}}
{{- define "roost.certificateNames" -}}
{{- $name := include "roost.name" .root }}
{{- $names := list }}
{{- range list $name (print $name "-stale") (print $name "-nodes") (print "*." $name "-nodes") }}
{{- $host := print . "." $.namespace ".svc" }}
{{- $names = concat $names (list $host (print $host "." $.root.Values.tls.clusterDomain)) }}
{{- end }}
{{- range list $name (print $name "-stale") }}
{{- $names = concat $names (list . (print . "." $.namespace)) }}
{{- end }}
{{- concat $names (list "localhost") .root.Values.tls.extraNames | uniq | toJson }}
{{- end }}

{{/* The ports for clients, in the form that a Service lists them. */}}
{{- define "roost.ports" -}}
- {name: http, port: 8081, protocol: TCP}
{{- range $name, $protocol := .Values.protocols }}
{{- if $protocol.enabled }}
- {name: {{ $name }}, port: {{ $protocol.port }}, protocol: TCP}
{{- if eq $name "nacos" }}
- {name: nacos-grpc, port: {{ add $protocol.port 1000 }}, protocol: TCP}
{{- else if eq $name "dns" }}
- {name: dns-udp, port: {{ $protocol.port }}, protocol: UDP}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "roost.defaultSettings" -}}
node: {data_dir: /var/lib/roost}
http: {listen: "0.0.0.0:8081", tls: required}
peer: {listen: "0.0.0.0:7081", tls: required}
membership: {join: ["{{ include "roost.nodesHost" . }}:7081"]}
tls:
  certificate: /etc/roost/node.crt
  key: /etc/roost/node.key
  ca: /etc/roost/ca.crt
  follow_ca_changes: true
{{- range $name, $protocol := .Values.protocols }}
{{ $name | replace "zookeeper" "zk" }}:
  listen: "{{ if $protocol.enabled }}0.0.0.0:{{ $protocol.port }}{{ end }}"
  {{- if ne $name "dns" }}
  tls: required
  {{- end }}
{{- end }}
{{- end }}

{{/* The nodes' configuration without its secrets, with one line for each key. */}}
{{- define "roost.settings" -}}
{{- $defaults := include "roost.defaultSettings" . | fromYaml }}
{{- range $section, $settings := mergeOverwrite $defaults .Values.config }}
{{- range $key, $value := $settings }}
{{- if not (kindIs "invalid" $value) }}
{{ $section }}.{{ $key }} = {{ toRawJson $value }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The metadata of every pod. It ends with the labels, so that more can follow. */}}
{{- define "roost.podMetadata" -}}
{{ with .Values.podAnnotations -}}
annotations: {{- toYaml . | nindent 2 }}
{{ end -}}
labels: {{- include "roost.labels" . | nindent 2 }}
{{- end }}

{{/* The fields that every pod has. */}}
{{- define "roost.pod" -}}
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that every container has. They end with the environment, so that more can follow. */}}
{{- define "roost.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | toJson | trimAll "\"" }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
env:
  - name: ROOST_KUBERNETES_NAMESPACE
    valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
{{- end }}

{{/* Backups and restores check the whole state in memory, so Jobs get the nodes' limits. */}}
{{- define "roost.jobResources" -}}
resources:
  requests: {cpu: 50m, memory: 64Mi}
  limits: {{ (.Values.resources | default dict).limits | default dict | toJson }}
{{- end }}

{{/* A command that runs the given shell script. */}}
{{- define "roost.script" -}}
command:
  - /bin/sh
  - -c
  - | {{- trimPrefix "#!/bin/sh" . | trim | nindent 4 }}
  - sh
{{- end }}
