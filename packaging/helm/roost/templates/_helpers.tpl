{{/* The name of the StatefulSet, and the prefix of all other names. */}}
{{- define "roost.name" -}}
{{- $name := .Values.fullnameOverride | default .Release.Name }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" $name) }}
{{- fail "the release name, or fullnameOverride, must start with a letter, and consist of at most 40 lowercase letters, digits and dashes" }}
{{- end }}
{{- $name }}
{{- end }}

{{/* The kubelet expands the namespace, so that the plain manifest works in any namespace. */}}
{{- define "roost.nodesHost" -}}
{{ include "roost.name" . }}-nodes.$(ROOST_KUBERNETES_NAMESPACE).svc
{{- end }}

{{- define "roost.labels" -}}
app.kubernetes.io/name: roost
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Only the nodes have this label with this value. A StatefulSet's selector can never change. */}}
{{- define "roost.selector" -}}
app: {{ include "roost.name" . | quote }}
{{- end }}

{{- define "roost.mirrorSelector" -}}
app: {{ include "roost.name" . }}-mirror
{{- end }}

{{/* A Job is immutable, so its name ends with a hash of everything that can affect it. */}}
{{- define "roost.jobSuffix" -}}
{{ list .Chart.Version .Release.Revision .Values | toJson | sha256sum | trunc 8 }}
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

{{/* Without an appProtocol, a service mesh guesses from a port's name, and takes `http` for plain text. */}}
{{- define "roost.appProtocol" -}}
{{- $mode := dig .section "tls" "required" (.root.Values.config | default dict) }}
{{- if has $mode (list "optional" "off" false) }}tcp{{ else if eq .section "http" }}https{{ else }}tls{{ end }}
{{- end }}

{{- define "roost.dnsPorts" -}}
- {name: dns, port: {{ .Values.protocols.dns.port }}, protocol: TCP}
- {name: dns-udp, port: {{ .Values.protocols.dns.port }}, protocol: UDP}
{{- end }}

{{/* The ports for clients, in the form that a Service lists them. */}}
{{- define "roost.ports" -}}
- {name: http, port: 8081, protocol: TCP, appProtocol: {{ include "roost.appProtocol" (dict "root" . "section" "http") }}}
{{- range $name, $protocol := .Values.protocols }}
{{- if and $protocol.enabled (eq $name "dns") }}
{{ include "roost.dnsPorts" $ }}
{{- else if $protocol.enabled }}
{{- $appProtocol := include "roost.appProtocol" (dict "root" $ "section" ($name | replace "zookeeper" "zk")) }}
- {name: {{ $name }}, port: {{ $protocol.port }}, protocol: TCP, appProtocol: {{ $appProtocol }}}
{{- if eq $name "nacos" }}
- {name: nacos-grpc, port: {{ add $protocol.port 1000 }}, protocol: TCP, appProtocol: {{ $appProtocol }}}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The same ports, in the form that a container lists them. */}}
{{- define "roost.containerPorts" -}}
{{- range include "roost.ports" . | fromYamlArray }}
- {name: {{ .name }}, containerPort: {{ .port }}, protocol: {{ .protocol }}}
{{- end }}
{{- end }}

{{/*
The settings that a new release gets, but that an upgrade must neither add nor remove. Versions
before `since` reject the key.
*/}}
{{- define "roost.newDefaults" -}}
discovery.serve_stale: {value: true, since: "0.9"}
zk.publish_addresses: {value: false, since: "0.9"}
zk.session_timeout_ms_min: {value: 4000, since: "0.10"}
{{- end }}

{{/* Takes the root context and a version. Returns "true" if the image's tag names an earlier one. */}}
{{- define "roost.imagePredates" -}}
{{- $version := regexFind "^v?0\\.(0|[1-9][0-9]?)" (toString (first .).Values.image.tag) }}
{{- if and $version (semverCompare (print "<" (last .) ".0") $version) }}true{{ end }}
{{- end }}

{{/*
Text that contains a `key = value` line for each new default that the release has had so far. It is
empty for a new release.

Earlier charts did not write the annotation. Their settings are in the StatefulSet, or only in the
pods if the StatefulSet has been deleted to expand the volumes.
*/}}
{{- define "roost.previousDefaults" -}}
{{- $name := include "roost.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $service := lookup "v1" "Service" $namespace (print $name "-nodes") }}
{{- $annotation := dig "metadata" "annotations" "roost/defaults" "" $service }}
{{- $workload := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- if $annotation }}
{{- $annotation }}
{{- else if or $workload .Release.IsUpgrade }}
{{- range $ordinal := until (int .Values.replicas) }}
{{- if not $workload }}
{{- $workload = lookup "v1" "Pod" $namespace (print $name "-" $ordinal) }}
{{- end }}
{{- end }}
{{- dig "spec" dict $workload | toJson }}
{{- end }}
{{- end }}

{{/*
The new defaults that this release has, as a JSON list of lines. Turning one on or off under `config`
changes the list, so the choice outlasts an upgrade that omits the value.
*/}}
{{- define "roost.adoptedDefaults" -}}
{{- $previous := include "roost.previousDefaults" . }}
{{- $lines := list }}
{{- range $key, $default := include "roost.newDefaults" . | fromYaml }}
{{- $line := print $key " = " (toJson $default.value) }}
{{- $path := splitList "." $key }}
{{- $configured := dig (last $path) nil (get ($.Values.config | default dict) (first $path) | default dict) }}

{{- $isAdopted := contains $line $previous }}
{{- if not (kindIs "invalid" $configured) }}
{{- $isAdopted = eq (empty $configured) (empty $default.value) }}
{{- else if not $previous }}
{{- $isAdopted = not (include "roost.imagePredates" (list $ $default.since)) }}
{{- end }}

{{- if $isAdopted }}
{{- $lines = append $lines $line }}
{{- end }}
{{- end }}
{{- toJson $lines }}
{{- end }}

{{/* "true" if the nodes serve stale lookups. */}}
{{- define "roost.servesStale" -}}
{{- if contains "discovery.serve_stale = true" (include "roost.settings" .) }}true{{ end }}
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
{{- $adopted := include "roost.adoptedDefaults" . }}
{{- range $key, $default := include "roost.newDefaults" . | fromYaml }}
{{- if and (contains $key $adopted) (not (include "roost.imagePredates" (list $ $default.since))) }}
{{- $path := splitList "." $key }}
{{- $defaults = mergeOverwrite $defaults (dict (first $path) (dict (last $path) $default.value)) }}
{{- end }}
{{- end }}

{{- range $section, $settings := mergeOverwrite $defaults .Values.config }}
{{- range $key, $value := $settings }}
{{- /* YAML reads an unquoted `off` as false. */}}
{{- if and (has $key (list "tls" "filter")) (eq (toJson $value) "false") }}
{{- $value = "off" }}
{{- end }}
{{- if and (eq $section "http") (eq $key "tls") (eq (toString $value) "off") }}
{{- fail "config.http.tls cannot be off, because the probes and the Jobs use TLS: use optional to allow plain text" }}
{{- end }}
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
{{- range $key, $value := .Values.podLabels }}
  {{ quote $key }}: {{ quote $value }}
{{- end }}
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

{{/* The error for a Secret from which the generated keys have disappeared. */}}
{{- define "roost.resetMessage" -}}
Refusing to generate a new cluster secret and CA: the cluster exists, but the Secret {{ .name }} has lost its keys.
If a secret operator manages that Secret, give it another one, and set existingSecret (docs/operations/KUBERNETES.md#choose-the-password).
Restore your copy of the Secret, or copy the keys back from a running pod, and then upgrade again:
kubectl -n {{ .namespace }} exec {{ .name }}-0 -- sh -c 'cd /etc/roost; printf "apiVersion: v1\nkind: Secret\nmetadata: {name: {{ .name }}}\ndata:\n"; for key in secrets.toml login ca.crt node.crt node.key; do echo "  $key: $(base64 -w0 $key)"; done' | kubectl -n {{ .namespace }} apply --server-side --force-conflicts -f -
{{- end }}
