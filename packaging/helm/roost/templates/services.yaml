{{- $name := include "roost.name" . -}}
# The address for clients: any node that is in contact with the leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "roost.labels" . | nindent 4 }}
spec:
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
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "roost.selector" . | nindent 4 }}
  ports: {{- include "roost.ports" . | nindent 4 }}
    - {name: peer, port: 7081, protocol: TCP}
