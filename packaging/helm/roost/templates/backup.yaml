{{- if .Values.backup.enabled -}}
{{- $name := include "roost.name" . -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels: {{- include "roost.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A Job that is stuck would block all later ones.
      activeDeadlineSeconds: 3600
      template:
        metadata:
          {{- include "roost.podMetadata" . | nindent 10 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "roost.pod" . | nindent 10 }}
          automountServiceAccountToken: false
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "roost.container" . | nindent 14 }}
                - {name: ROOST_ENDPOINTS, value: "https://{{ $name }}.$(ROOST_KUBERNETES_NAMESPACE).svc:8081"}
                - {name: ROOST_CA, value: /etc/roost/ca.crt}
                - {name: ROOST_AUTH_FILE, value: /etc/roost/credential}
                - {name: DIRECTORY, value: /backups/{{ $name }}}
                - {name: KEEP, value: {{ quote .Values.backup.keep }}}
              {{- include "roost.script" (.Files.Get "backup.sh") | nindent 14 }}
                {{- range .Values.backup.encryptTo }}
                - {{ print "--encrypt-to=" . | quote }}
                {{- end }}
              {{- include "roost.jobResources" . | nindent 14 }}
              volumeMounts:
                - {name: secrets, mountPath: /etc/roost, readOnly: true}
                - {name: backups, mountPath: /backups}
          volumes:
            - name: secrets
              projected:
                defaultMode: 288 # 0440
                sources:
                  - secret: {name: {{ $name }}, items: [{key: backup-credential, path: credential}]}
                  - secret: {name: {{ include "roost.tlsSecret" . }}, items: [{key: ca.crt, path: ca.crt}]}
            - name: backups
              persistentVolumeClaim:
                claimName: {{ required "backup.enabled needs backup.claimName, the volume for the backups" .Values.backup.claimName | quote }}
{{- end }}
