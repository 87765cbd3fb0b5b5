# A secured cluster of three nodes in the namespace `default`. docs/reference/OPERATIONS_REFERENCE.md says how to create it, and first the secret
# `roost` with the files of a node. Before you apply this file, replace the name of the image.
# The names of the nodes, such as roost-0.roost-nodes. They must exist before the nodes are ready.
apiVersion: v1
kind: Service
metadata:
  name: roost-nodes
  labels: {app: roost}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: roost}
  ports:
    - {name: http, port: 8081}
    - {name: zookeeper, port: 2181}
    - {name: peer, port: 7081}
---
# One address for clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: roost
  labels: {app: roost}
spec:
  selector: {app: roost}
  ports:
    - {name: http, port: 8081}
    - {name: zookeeper, port: 2181}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: roost
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: roost}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: roost
  labels: {app: roost}
spec:
  serviceName: roost-nodes
  replicas: 3
  # Start all pods at once: `roost init` needs all nodes, and no node is ready before it.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: roost}
  template:
    metadata:
      labels: {app: roost}
    spec:
      automountServiceAccountToken: false
      # A stopping node hands over leadership and finishes its requests.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: roost}
      initContainers:
        - name: configuration
          image: &image roost
          command:
            - /bin/sh
            - -euc
            # All nodes share the files. Only the id differs: the number of the pod plus 1.
            - umask 077; sed "s/^id = .*/id = $((${HOSTNAME##*-} + 1))/" /etc/roost/node.toml >/run/roost/node.toml
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: files, mountPath: /etc/roost, readOnly: true}
            - {name: configuration, mountPath: /run/roost}
      containers:
        - name: roost
          image: *image
          securityContext: *restricted
          args: [serve, --config, /run/roost/node.toml]
          # For `roost` in the container.
          env:
            - {name: ROOST_ENDPOINTS, value: "https://localhost:8081"}
            - {name: ROOST_CA, value: /etc/roost/ca.crt}
            - name: ROOST_MEMBERS
              value: >-
                1=roost-0.roost-nodes.default.svc:7081,roost-0.roost-nodes.default.svc:8081,roost-0.roost-nodes.default.svc:2181
                2=roost-1.roost-nodes.default.svc:7081,roost-1.roost-nodes.default.svc:8081,roost-1.roost-nodes.default.svc:2181
                3=roost-2.roost-nodes.default.svc:7081,roost-2.roost-nodes.default.svc:8081,roost-2.roost-nodes.default.svc:2181
          ports:
            - {name: http, containerPort: 8081}
            - {name: zookeeper, containerPort: 2181}
            - {name: peer, containerPort: 7081}
          # Loading a large state takes time.
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Without a majority the nodes stay ready, because they still answer stale reads.
          # A starved node takes a probe that times out for a lost heartbeat, and delays the expiry of sessions.
          readinessProbe:
            httpGet: {path: "/readyz?stale=true", port: http, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 512Mi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/roost}
            - {name: files, mountPath: /etc/roost, readOnly: true}
            - {name: configuration, mountPath: /run/roost, readOnly: true}
      volumes:
        - name: files
          secret: {secretName: roost, defaultMode: 0440}
        - name: configuration
          emptyDir: {medium: Memory}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
