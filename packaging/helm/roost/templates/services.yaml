{{- $name := include "roost.name" . -}}
# The address for clients: any node that is in contact with the leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "roost.labels" . | nindent 4 }}
  {{- with (.Values.service).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with (.Values.service).type }}
  type: {{ . }}
  {{- end }}
  selector: {{- include "roost.selector" . | nindent 4 }}
  ports: {{- include "roost.ports" . | nindent 4 }}
---
# The address for stale reads, which also work without a quorum: any node at all.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-stale
  labels: {{- include "roost.labels" . | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector: {{- include "roost.selector" . | nindent 4 }}
  ports: {{- include "roost.ports" . | nindent 4 }}
---
# The names by which the nodes find each other. They must resolve before the nodes are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{- include "roost.labels" . | nindent 4 }}
  annotations:
    # The defaults that `helm upgrade` keeps. They are here because the StatefulSet can be recreated.
    roost/defaults: {{ include "roost.adoptedDefaults" . | squote }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "roost.selector" . | nindent 4 }}
  ports: {{- include "roost.ports" . | nindent 4 }}
    - {name: peer, port: 7081, protocol: TCP, appProtocol: {{ include "roost.appProtocol" (dict "root" . "section" "peer") }}}
---
# Resolves only while some pod is ready and not terminating. The preStop hook looks it up.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-ready
  labels: {{- include "roost.labels" . | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "roost.selector" . | nindent 4 }}
  ports:
    - {name: http, port: 8081, protocol: TCP, appProtocol: {{ include "roost.appProtocol" (dict "root" . "section" "http") }}}
{{- if (.Values.protocols.dns).enabled }}
---
# The address for DNS clients. Client-side apply merges ports by their number, so it can create a
# Service with the same port for TCP and UDP, but cannot add such a pair to an existing one.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-dns
  labels: {{- include "roost.labels" . | nindent 4 }}
spec:
  {{- if include "roost.servesStale" . }}
  # No pod is ready without a quorum.
  publishNotReadyAddresses: true
  {{- end }}
  selector: {{- include "roost.selector" . | nindent 4 }}
  ports: {{- include "roost.dnsPorts" . | nindent 4 }}
{{- end }}
