# docs/operations/KUBERNETES.md explains how to install and operate this chart.

# As a subchart, this can be the `condition` of the dependency. The chart itself ignores it.
enabled: true

# The name of the StatefulSet, and the prefix of all other names. Empty selects the release's name.
# It cannot be changed after the installation.
fullnameOverride: ""

# The image that you have built from packaging/container/Dockerfile.
image:
  repository: roost
  tag: latest
  pullPolicy: IfNotPresent
  # The names of the Secrets with the registry's credentials.
  pullSecrets: []

# The number of nodes, from 3 to 9. Three or five of them vote, and all of them serve clients.
replicas: 3

# The mode of a new cluster: strict or protective. Use `roost mode` to change it later.
mode: strict

# The listeners besides the HTTP API, which always uses port 8081. All except DNS require TLS.
protocols:
  zookeeper: {enabled: true, port: 2181}
  etcd: {enabled: false, port: 2379}
  consul: {enabled: false, port: 8500}
  eureka: {enabled: false, port: 8761}
  # Nacos also uses this port plus 1000.
  nacos: {enabled: false, port: 8848}
  dns: {enabled: false, port: 8600}
  xds: {enabled: false, port: 18000}

# The Service for clients. With the type NodePort or LoadBalancer, also set `tls.extraNames`.
service:
  # Empty selects ClusterIP.
  type: ""
  annotations: {}

# A Secret of your own with the administrator's NAME:PASSWORD under the key `login`. The chart never
# writes to it. Empty generates a password. Needs roost 0.8.0 or later.
existingSecret: ""

# Additional settings from docs/reference/CONFIGURATION.md, by section, such as `zk: {tls: optional}`.
config: {}

tls:
  # Additional host names for the certificate, such as that of a load balancer.
  extraNames: []
  # The DNS domain of the Kubernetes cluster.
  clusterDomain: cluster.local
  # Get the certificate from cert-manager instead of the chart's own CA.
  certManager:
    enabled: false
    # The issuer must provide `ca.crt`, as CA and Vault issuers do.
    issuerRef: {name: "", kind: Issuer, group: cert-manager.io}

# Each node's volume. Kubernetes does not let an upgrade change these values.
storage:
  size: 10Gi
  # Empty selects the default storage class.
  className: ""

# Every node keeps the whole state in memory. Avoid a CPU limit, because throttling causes elections.
resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 2Gi}

# Whether pods are spread evenly over zones and over machines: required, preferred or none.
spread:
  zones: preferred
  hosts: preferred

# Let evictions, such as those of `kubectl drain`, take down only one pod at a time.
disruptionBudget:
  enabled: true

shutdown:
  # The minimum time for which a terminating pod keeps serving, while proxies stop routing to it.
  drainSeconds: 5
  # The maximum time for which it then waits until the others have a quorum without it.
  waitSeconds: 3600

# Copies the pods of the Services with the label roost/mirror=true into roost, as described in
# docs/operations/KUBERNETES_MIRROR.md. Needs roost 0.8.0 or later.
mirror:
  enabled: false
  replicas: 2
  # Names this Kubernetes cluster in its copies, metrics and alerts. Give each cluster its own name.
  clusterName: default
  # ipv4 or ipv6. Empty selects the Kubernetes cluster's primary family.
  addressFamily: ""
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 512Mi}

# These objects need the Prometheus Operator.
monitoring:
  podMonitor: false
  # The rules cover every cluster that a Prometheus scrapes, so enable them in only one release.
  alerts: false
  # The labels by which your Prometheus selects both objects.
  labels: {}

backup:
  enabled: false
  schedule: "0 3 * * *"
  # An existing PersistentVolumeClaim, ideally on other storage than the nodes' volumes.
  claimName: ""
  # The number of backups to keep.
  keep: 14
  # The recipients to encrypt for, as printed by `roost backup key`.
  encryptTo: []

restore:
  # Create the cluster from this file in `backup.claimName`, or from the newest one with `latest`.
  file: ""
  # For an encrypted backup, the Secret that holds the private key under the name `identity`.
  identitySecret: ""

# These apply to the nodes. A `podAntiAffinity` replaces the chart's own.
affinity: {}
extraEnv: []

# These apply to the nodes, the Jobs and the mirror.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
