{{- /*
These are ordinary Jobs, because `helm install --wait` would run a post-install hook only after the
pods are ready.
*/ -}}
{{- $name := include "roost.name" . -}}
{{- $suffix := include "roost.jobSuffix" . -}}
# Generates the secrets and the certificate, unless they exist. The other pods wait for them.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-secret-{{ $suffix }}
  labels: {{- include "roost.labels" . | nindent 4 }}
spec:
  template:
    metadata:
      {{- include "roost.podMetadata" . | nindent 6 }}
        app.kubernetes.io/component: secret
    spec:
      {{- include "roost.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-setup
      restartPolicy: Never
      containers:
        - name: secret
          {{- include "roost.container" . | nindent 10 }}
            - name: RESET_MESSAGE
              value: | {{- include "roost.resetMessage" (dict "name" $name "namespace" "$(ROOST_KUBERNETES_NAMESPACE)") | nindent 16 }}
          {{- include "roost.jobResources" . | nindent 10 }}
          {{- include "roost.script" (.Files.Get "prepare-secret.sh") | nindent 10 }}
          args:
            - {{ $name }}
            {{- if .Values.existingSecret }}
            - --login-file=/etc/roost/existing-login
            {{- end }}
            {{- if (.Values.mirror).enabled }}
            - --mirror-user=kubernetes-mirror
            {{- end }}
            {{- if not .Values.tls.certManager.enabled }}
            {{- range include "roost.certificateNames" (dict "root" . "namespace" "$(ROOST_KUBERNETES_NAMESPACE)") | fromJsonArray }}
            - {{ print "--name=" . | quote }}
            {{- end }}
            {{- end }}
          volumeMounts:
            - {name: secrets, mountPath: /etc/roost, readOnly: true}
      volumes:
        - name: secrets
          projected:
            defaultMode: 288 # 0440
            sources:
              - configMap: {name: {{ $name }}-record, optional: true, items: [{key: record, path: record}]}
              - secret:
                  name: {{ $name }}
                  optional: true
                  items:
                    - {key: secrets.toml, path: secrets.toml}
                    - {key: login, path: login}
              {{- with .Values.existingSecret }}
              {{- if eq . $name }}
              {{- fail (printf "existingSecret cannot be %s, because the chart writes to that Secret: use another name" .) }}
              {{- end }}
              - secret: {name: {{ quote . }}, items: [{key: login, path: existing-login}]}
              {{- end }}
---
# Creates the cluster, unless it exists or the record shows that it once existed.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-init-{{ $suffix }}
  labels: {{- include "roost.labels" . | nindent 4 }}
spec:
  template:
    metadata:
      {{- include "roost.podMetadata" . | nindent 6 }}
        app.kubernetes.io/component: init
    spec:
      {{- include "roost.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-setup
      restartPolicy: Never
      containers:
        - name: init
          {{- include "roost.container" . | nindent 10 }}
            - {name: ROOST_ENDPOINTS, value: "https://{{ include "roost.nodesHost" . }}:8081"}
            - {name: ROOST_CA, value: /etc/roost/ca.crt}
            - {name: ROOST_AUTH_FILE, value: /etc/roost/login}
          {{- if .Values.restore.file }}
            - {name: DIRECTORY, value: /backups/{{ $name }}}
            - {name: FILE, value: {{ quote .Values.restore.file }}}
            {{- if .Values.restore.identitySecret }}
            - {name: ROOST_BACKUP_IDENTITY, value: /etc/roost/identity}
            {{- end }}
          {{- include "roost.script" (.Files.Get "restore.sh") | nindent 10 }}
          args: [--wait, --nodes={{ .Values.replicas }}, "--record=configmap:{{ $name }}-record"]
          {{- else }}
          args:
            - init
            - --wait
            - --nodes={{ .Values.replicas }}
            - --record=configmap:{{ $name }}-record
            {{- if eq .Values.mode "strict" }}
            - --strict
            {{- end }}
          {{- end }}
          {{- include "roost.jobResources" . | nindent 10 }}
          volumeMounts:
            - {name: secrets, mountPath: /etc/roost, readOnly: true}
            {{- if .Values.restore.file }}
            - {name: backups, mountPath: /backups, readOnly: true}
            {{- end }}
      volumes:
        - name: secrets
          projected:
            defaultMode: 288 # 0440
            sources:
              - secret: {name: {{ $name }}, items: [{key: login, path: login}]}
              - secret: {name: {{ include "roost.tlsSecret" . }}, items: [{key: ca.crt, path: ca.crt}]}
        {{- if .Values.restore.file }}
              {{- with .Values.restore.identitySecret }}
              - secret: {name: {{ quote . }}, items: [{key: identity, path: identity}]}
              {{- end }}
        - name: backups
          persistentVolumeClaim:
            claimName: {{ required "restore.file needs backup.claimName, the volume that holds the file" .Values.backup.claimName | quote }}
        {{- end }}
