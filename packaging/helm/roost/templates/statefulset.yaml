{{- $name := include "roost.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "roost.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # Start all pods together, because none is ready without a quorum.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "roost.selector" . | nindent 6 }}
  template:
    metadata:
      {{- include "roost.podMetadata" . | nindent 6 }}
        {{- include "roost.selector" . | nindent 8 }}
    spec:
      {{- include "roost.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      # After the preStop hook, the node hands over leadership and finishes its requests.
      terminationGracePeriodSeconds: {{ add .Values.shutdown.drainSeconds .Values.shutdown.waitSeconds 60 }}
      topologySpreadConstraints:
        {{- range $key, $rule := dict "topology.kubernetes.io/zone" .Values.spread.zones "kubernetes.io/hostname" .Values.spread.hosts }}
        {{- if ne $rule "none" }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          {{- if eq $rule "required" }}
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels: {{- include "roost.selector" $ | nindent 14 }}
        {{- end }}
        {{- end }}
      {{- $affinity := .Values.affinity | default dict }}
      {{- $avoidsHosts := and (ne .Values.spread.hosts "none") (not (hasKey $affinity "podAntiAffinity")) }}
      {{- if or $affinity $avoidsHosts }}
      affinity:
        {{- with $affinity }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if $avoidsHosts }}
        # The scheduler ignores the preferences above on machines that have no zone label.
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "roost.selector" . | nindent 20 }}
        {{- end }}
      {{- end }}
      containers:
        - name: roost
          {{- include "roost.container" . | nindent 10 }}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            {{- $extraNames := list }}
            {{- range .Values.extraEnv }}
            {{- $extraNames = append $extraNames .name }}
            {{- end }}
            {{- if not (has "ROOST_ZONE" $extraNames) }}
            - name: ROOST_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            - {name: ROOST_ADVERTISE, value: "$(POD_NAME).{{ include "roost.nodesHost" . }}"}
            - {name: ROOST_ENDPOINTS, value: "https://localhost:8081"}
            - {name: ROOST_CA, value: /etc/roost/ca.crt}
            - {name: DRAIN_SECONDS, value: {{ quote .Values.shutdown.drainSeconds }}}
            - {name: WAIT_SECONDS, value: {{ quote .Values.shutdown.waitSeconds }}}
            - {name: READY_HOST, value: "{{ $name }}-ready.$(ROOST_KUBERNETES_NAMESPACE).svc"}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
            # The configuration is part of the pod, so that a change causes a rolling restart.
            - name: SETTINGS
              value: | {{- include "roost.settings" . | trim | nindent 16 }}
          {{- include "roost.script" (.Files.Get "start.sh") | nindent 10 }}
          lifecycle:
            preStop:
              exec: {{- include "roost.script" (.Files.Get "pre-stop.sh") | nindent 16 }}
          ports: {{- include "roost.containerPorts" . | trim | nindent 12 }}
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
          resources: {{- toYaml .Values.resources | nindent 12 }}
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
                  name: {{ $name }}
                  items:
                    - {key: secrets.toml, path: secrets.toml}
                    - {key: login, path: login}
              {{- $prefix := ternary "tls" "node" .Values.tls.certManager.enabled }}
              - secret:
                  name: {{ include "roost.tlsSecret" . }}
                  items:
                    - {key: {{ $prefix }}.crt, path: node.crt}
                    - {key: {{ $prefix }}.key, path: node.key}
                    - {key: ca.crt, path: ca.crt}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
