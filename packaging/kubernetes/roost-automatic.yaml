# A secured cluster of three nodes, for any namespace. Replace the image roost:latest with yours before you apply it.
# If you run the manifest of version 0.6 or earlier, first follow the steps in docs/reference/OPERATIONS_REFERENCE.md.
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
# The setup Jobs use the Kubernetes API. The nodes have no access to it.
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
    - {name: http, port: 8081, protocol: TCP, appProtocol: https}
    - {name: zookeeper, port: 2181, protocol: TCP, appProtocol: tls}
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
    - {name: http, port: 8081, protocol: TCP, appProtocol: https}
    - {name: zookeeper, port: 2181, protocol: TCP, appProtocol: tls}
---
# The names by which the nodes find each other. They must resolve before the nodes are ready.
apiVersion: v1
kind: Service
metadata:
  name: roost-nodes
  labels:
    app.kubernetes.io/name: roost
    app.kubernetes.io/instance: "roost"
  annotations:
    # The defaults that `helm upgrade` keeps. They are here because the StatefulSet can be recreated.
    roost/defaults: '["discovery.serve_stale = true","zk.publish_addresses = false","zk.session_timeout_ms_min = 4000"]'
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: "roost"
  ports:
    - {name: http, port: 8081, protocol: TCP, appProtocol: https}
    - {name: zookeeper, port: 2181, protocol: TCP, appProtocol: tls}
    - {name: peer, port: 7081, protocol: TCP, appProtocol: tls}
---
# Resolves only while some pod is ready and not terminating. The preStop hook looks it up.
apiVersion: v1
kind: Service
metadata:
  name: roost-ready
  labels:
    app.kubernetes.io/name: roost
    app.kubernetes.io/instance: "roost"
spec:
  clusterIP: None
  selector:
    app: "roost"
  ports:
    - {name: http, port: 8081, protocol: TCP, appProtocol: https}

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
      terminationGracePeriodSeconds: 3665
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
      affinity:
        # The scheduler ignores the preferences above on machines that have no zone label.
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
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: ROOST_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - {name: ROOST_ADVERTISE, value: "$(POD_NAME).roost-nodes.$(ROOST_KUBERNETES_NAMESPACE).svc"}
            - {name: ROOST_ENDPOINTS, value: "https://localhost:8081"}
            - {name: ROOST_CA, value: /etc/roost/ca.crt}
            - {name: DRAIN_SECONDS, value: "5"}
            - {name: WAIT_SECONDS, value: "3600"}
            - {name: READY_HOST, value: "roost-ready.$(ROOST_KUBERNETES_NAMESPACE).svc"}
            # The configuration is part of the pod, so that a change causes a rolling restart.
            - name: SETTINGS
              value: |
                consul.listen = ""
                consul.tls = "required"
                discovery.serve_stale = true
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
                zk.publish_addresses = false
                zk.session_timeout_ms_min = 4000
                zk.tls = "required"
          command:
            - /bin/sh
            - -c
            - |
              # Merges the secret settings with the chart's, and starts the node. The first line with a key wins.
              set -eu
              umask 077

              # An IPv6 socket also accepts IPv4 connections, but cannot be opened if the machine lacks IPv6.
              case $POD_IP in
              *:*) SETTINGS=$(printf '%s\n' "$SETTINGS" | sed 's/\.listen = "0\.0\.0\.0:/.listen = "[::]:/') ;;
              esac

              # A tag such as `latest` does not tell the chart that the image would reject this key.
              case $(roost --version) in
              "roost 0."[0-9].*) SETTINGS=$(printf '%s\n' "$SETTINGS" | sed '/^zk\.session_timeout_ms_min = 4000$/d') ;;
              esac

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

                    # Wait until the others have a quorum without this node. A node that is not a member has no id.
                    began=$(date +%s)
                    last_needed=$began
                    next_report=$began
                    failures=0
                    while node=$(sed 's/.*"node":\([0-9]*\).*/\1/' /var/lib/roost/member); do
                        if roost restart-check --node "$node" --timeout 4s; then break; fi

                        # There is nothing to protect if the cluster is down anyway.
                        if roost status --timeout 4s; then failures=0; else failures=$((failures + 1)); fi
                        if [ "$failures" -ge 2 ]; then break; fi

                        # If all pods are terminating, as after `helm uninstall`, they would only wait for each other.
                        now=$(date +%s)
                        if getent hosts "$READY_HOST"; then last_needed=$now; fi
                        if [ $((now - last_needed)) -ge 60 ] || [ $((now - began)) -ge "$WAIT_SECONDS" ]; then break; fi

                        # Kubernetes discards a hook's output, so write to the container's log.
                        if [ "$now" -ge "$next_report" ]; then
                            next_report=$((now + 60))
                            echo "$POD_NAME keeps running, because the cluster would lose its quorum without it." \
                                "Repair or delete the pod that is down: see docs/operations/KUBERNETES.md#upgrade" >>/proc/1/fd/2
                        fi
                        sleep 1
                    done
                    exit 0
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
            terminationGracePeriodSeconds: 60
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # A node that hangs must not get the pod's long grace period.
            terminationGracePeriodSeconds: 60
          # A node that is cut off from the leader leaves the Service. An election is too short for that.
          # A starved node takes a probe that times out for a lost heartbeat, and delays the expiry of sessions.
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
  name: roost-secret-d898b2fc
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
            - name: RESET_MESSAGE
              value: |
                Refusing to generate a new cluster secret and CA: the cluster exists, but the Secret roost has lost its keys.
                If a secret operator manages that Secret, give it another one, and set existingSecret (docs/operations/KUBERNETES.md#choose-the-password).
                Restore your copy of the Secret, or copy the keys back from a running pod, and then upgrade again:
                kubectl -n $(ROOST_KUBERNETES_NAMESPACE) exec roost-0 -- sh -c 'cd /etc/roost; printf "apiVersion: v1\nkind: Secret\nmetadata: {name: roost}\ndata:\n"; for key in secrets.toml login ca.crt node.crt node.key; do echo "  $key: $(base64 -w0 $key)"; done' | kubectl -n $(ROOST_KUBERNETES_NAMESPACE) apply --server-side --force-conflicts -f -
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {"memory":"2Gi"}
          command:
            - /bin/sh
            - -c
            - |
              # Completes the Secret, unless the cluster exists and something has removed its secret from there.
              set -eu
              cd /etc/roost
              if [ -e record ] && [ -e login ] && ! grep -qs '^ *cluster\.secret *=' secrets.toml; then
                  printf '%s\n' "$RESET_MESSAGE" >&2
                  exit 1
              fi
              exec roost prepare-secret "$@"
            - sh
          args:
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
          volumeMounts:
            - {name: secrets, mountPath: /etc/roost, readOnly: true}
      volumes:
        - name: secrets
          projected:
            defaultMode: 288 # 0440
            sources:
              - configMap: {name: roost-record, optional: true, items: [{key: record, path: record}]}
              - secret:
                  name: roost
                  optional: true
                  items:
                    - {key: secrets.toml, path: secrets.toml}
                    - {key: login, path: login}
---
# Creates the cluster, unless it exists or the record shows that it once existed.
apiVersion: batch/v1
kind: Job
metadata:
  name: roost-init-d898b2fc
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
