{{- if .Values.tls.certManager.enabled -}}
{{- $_ := required "tls.certManager.enabled needs tls.certManager.issuerRef.name" .Values.tls.certManager.issuerRef.name -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "roost.name" . }}
  labels: {{- include "roost.labels" . | nindent 4 }}
spec:
  secretName: {{ include "roost.tlsSecret" . }}
  issuerRef: {{- toYaml .Values.tls.certManager.issuerRef | nindent 4 }}
  commonName: {{ include "roost.name" . }}
  dnsNames: {{- include "roost.certificateNames" (dict "root" . "namespace" .Release.Namespace) | fromJsonArray | toYaml | nindent 4 }}
  usages: [digital signature, server auth]
  # These keys have the cheapest handshakes.
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8}
  # Renew after 45 days, because `roost doctor` warns 30 days before the expiry.
  duration: 2160h
  renewBefore: 1080h
{{- end }}
