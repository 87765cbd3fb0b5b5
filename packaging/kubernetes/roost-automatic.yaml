# A secured cluster of three nodes, for any namespace. Replace the image roost:latest with yours before you apply it.
# If you run the manifest of version 0.6 or earlier, first follow the steps in docs/KUBERNETES.md.
# scripts/manifest.sh generates this file from the Helm chart.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: roost
  labels:
    app.kubernetes.io/name: roost
    app.kubernetes.io/instance: "roost"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: "roost"

---
# Only the setup Jobs use the Kubernetes API. The nodes have no access to it.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: roost-setup
  labels:
    app.kubernetes.io/name: roost
    app.kubernetes.io/instance: "roost"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: roost-setup
  labels:
    app.kubernetes.io/name: roost
    app.kubernetes.io/instance: "roost"
rules:
  # Kubernetes cannot restrict `create` to a name.
  - {apiGroups: [""], resources: [secrets, configmaps], verbs: [create]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [roost], verbs: [get, update]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [roost-record], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: roost-setup
  labels:
    app.kubernetes.io/name: roost
    app.kubernetes.io/instance: "roost"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: roost-setup}
subjects:
  - {kind: ServiceAccount, name: roost-setup}

---
# The address for clients: any node that is in contact with the leader.
apiVersion: v1
kind: Service
metadata:
  name: roost
  labels:
    app.kubernetes.io/name: roost
    app.kubernetes.io/instance: "roost"
spec:
  selector:
    app: "roost"
  ports:
    - {name: http, port: 8081, protocol: TCP}
    - {name: zookeeper, port: 2181, protocol: TCP}
---
# The address for stale reads, which also work without a quorum: any node at all.
apiVersion: v1
kind: Service
metadata:
  name: roost-stale
  labels:
    app.kubernetes.io/name: roost
    app.kubernetes.io/instance: "roost"
spec:
  publishNotReadyAddresses: true
  selector:
    app: "roost"
  ports:
    - {name: http, port: 8081, protocol: TCP}
    - {name: zookeeper, port: 2181, protocol: TCP}
---
# The names by which the nodes find each other. They must resolve before the nodes are ready.
apiVersion: v1
kind: Service
metadata:
  name: roost-nodes
  labels:
    app.kubernetes.io/name: roost
    app.kubernetes.io/instance: "roost"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: "roost"
  ports:
    - {name: http, port: 8081, protocol: TCP}
    - {name: zookeeper, port: 2181, protocol: TCP}
    - {name: peer, port: 7081, protocol: TCP}

---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: roost
  labels:
    app.kubernetes.io/name: roost
    app.kubernetes.io/instance: "roost"
spec:
  serviceName: roost-nodes
  replicas: 3
  # Start all pods together, because none is ready without a quorum.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: "roost"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: roost
        app.kubernetes.io/instance: "roost"
        app: "roost"
    spec:
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      automountServiceAccountToken: false
      # After the preStop hook, the node hands over leadership and finishes its requests.
      terminationGracePeriodSeconds: 125
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: "roost"
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: "roost"
      # The scheduler ignores the preferences above on machines that have no zone label.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app: "roost"
      containers:
        - name: roost
          image: "roost:latest"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          env:
            - name: ROOST_KUBERNETES_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: ROOST_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - {name: ROOST_ADVERTISE, value: "$(POD_NAME).roost-nodes.$(ROOST_KUBERNETES_NAMESPACE).svc"}
            - {name: ROOST_ENDPOINTS, value: "https://localhost:8081"}
            - {name: ROOST_CA, value: /etc/roost/ca.crt}
            - {name: DRAIN_SECONDS, value: "5"}
            - {name: WAIT_SECONDS, value: "60"}
            # The configuration is part of the pod, so that a change causes a rolling restart.
            - name: SETTINGS
              value: |
                consul.listen = ""
                consul.tls = "required"
                dns.listen = ""
                etcd.listen = ""
                etcd.tls = "required"
                eureka.listen = ""
                eureka.tls = "required"
                http.listen = "0.0.0.0:8081"
                http.tls = "required"
                membership.join = ["roost-nodes.$(ROOST_KUBERNETES_NAMESPACE).svc:7081"]
                nacos.listen = ""
                nacos.tls = "required"
                node.data_dir = "/var/lib/roost"
                peer.listen = "0.0.0.0:7081"
                peer.tls = "required"
                tls.ca = "/etc/roost/ca.crt"
                tls.certificate = "/etc/roost/node.crt"
                tls.follow_ca_changes = true
                tls.key = "/etc/roost/node.key"
                xds.listen = ""
                xds.tls = "required"
                zk.listen = "0.0.0.0:2181"
                zk.tls = "required"
          command:
            - /bin/sh
            - -c
            - |
              # Merges the secret settings with the chart's, and starts the node. The first line with a key wins.
              set -eu
              umask 077
              printf '%s\n' "$SETTINGS" | awk -F ' *=' '!seen[$1]++' /etc/roost/secrets.toml - >/run/roost/node.toml
              exec roost serve --config /run/roost/node.toml
            - sh
          lifecycle:
            preStop:
              exec:
                command:
                  - /bin/sh
                  - -c
                  - |
                    # Keep serving until the proxies have stopped routing to this pod. Each pod waits for a different
                    # time, so that pods which terminate together do not count on each other in the check below.
                    sleep $((DRAIN_SECONDS + 2 * ${POD_NAME##*-}))

                    # A node that is not a member has no such file.
                    node=$(sed 's/.*"node":\([0-9]*\).*/\1/' /var/lib/roost/member) || exit 0

                    # Wait until the others have a quorum without this node, unless the cluster is down anyway.
                    deadline=$(($(date +%s) + WAIT_SECONDS))
                    failures=0
                    until roost restart-check --node "$node" --timeout 4s; do
                        if roost status --timeout 4s; then failures=0; else failures=$((failures + 1)); fi
                        if [ "$failures" -ge 2 ] || [ "$(date +%s)" -ge "$deadline" ]; then exit 0; fi
                        sleep 1
                    done
                  - sh
          ports:
            - {name: http, containerPort: 8081, protocol: TCP}
            - {name: zookeeper, containerPort: 2181, protocol: TCP}
            - {name: peer, containerPort: 7081, protocol: TCP}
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
          # A node that is cut off from the leader leaves the Service. An election is too short for that.
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 512Mi
          volumeMounts:
            - {name: data, mountPath: /var/lib/roost}
            - {name: secrets, mountPath: /etc/roost, readOnly: true}
            - {name: configuration, mountPath: /run/roost}
      volumes:
        - name: configuration
          emptyDir: {medium: Memory}
        - name: secrets
          projected:
            defaultMode: 288 # 0440
            sources:
              - secret:
                  name: roost
                  items:
                    - {key: secrets.toml, path: secrets.toml}
                    - {key: login, path: login}
              - secret:
                  name: roost
                  items:
                    - {key: node.crt, path: node.crt}
                    - {key: node.key, path: node.key}
                    - {key: ca.crt, path: ca.crt}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi

---
# Generates the secrets and the certificate, unless they exist. The other pods wait for them.
apiVersion: batch/v1
kind: Job
metadata:
  name: roost-secret-796b8c3a
  labels:
    app.kubernetes.io/name: roost
    app.kubernetes.io/instance: "roost"
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/name: roost
        app.kubernetes.io/instance: "roost"
        app.kubernetes.io/component: secret
    spec:
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: roost-setup
      restartPolicy: Never
      containers:
        - name: secret
          image: "roost:latest"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          env:
            - name: ROOST_KUBERNETES_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {"memory":"2Gi"}
          args:
            - prepare-secret
            - roost
            - "--name=roost.$(ROOST_KUBERNETES_NAMESPACE).svc"
            - "--name=roost.$(ROOST_KUBERNETES_NAMESPACE).svc.cluster.local"
            - "--name=roost-stale.$(ROOST_KUBERNETES_NAMESPACE).svc"
            - "--name=roost-stale.$(ROOST_KUBERNETES_NAMESPACE).svc.cluster.local"
            - "--name=roost-nodes.$(ROOST_KUBERNETES_NAMESPACE).svc"
            - "--name=roost-nodes.$(ROOST_KUBERNETES_NAMESPACE).svc.cluster.local"
            - "--name=*.roost-nodes.$(ROOST_KUBERNETES_NAMESPACE).svc"
            - "--name=*.roost-nodes.$(ROOST_KUBERNETES_NAMESPACE).svc.cluster.local"
            - "--name=roost"
            - "--name=roost.$(ROOST_KUBERNETES_NAMESPACE)"
            - "--name=roost-stale"
            - "--name=roost-stale.$(ROOST_KUBERNETES_NAMESPACE)"
            - "--name=localhost"
---
# Creates the cluster, unless it exists or the record shows that it once existed.
apiVersion: batch/v1
kind: Job
metadata:
  name: roost-init-796b8c3a
  labels:
    app.kubernetes.io/name: roost
    app.kubernetes.io/instance: "roost"
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/name: roost
        app.kubernetes.io/instance: "roost"
        app.kubernetes.io/component: init
    spec:
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: roost-setup
      restartPolicy: Never
      containers:
        - name: init
          image: "roost:latest"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          env:
            - name: ROOST_KUBERNETES_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: ROOST_ENDPOINTS, value: "https://roost-nodes.$(ROOST_KUBERNETES_NAMESPACE).svc:8081"}
            - {name: ROOST_CA, value: /etc/roost/ca.crt}
            - {name: ROOST_AUTH_FILE, value: /etc/roost/login}
          args:
            - init
            - --wait
            - --nodes=3
            - --record=configmap:roost-record
            - --strict
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {"memory":"2Gi"}
          volumeMounts:
            - {name: secrets, mountPath: /etc/roost, readOnly: true}
      volumes:
        - name: secrets
          projected:
            defaultMode: 288 # 0440
            sources:
              - secret: {name: roost, items: [{key: login, path: login}]}
              - secret: {name: roost, items: [{key: ca.crt, path: ca.crt}]}
