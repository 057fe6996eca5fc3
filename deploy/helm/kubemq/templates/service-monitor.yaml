{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "kubemq.name" . }}
  labels: {{- include "kubemq.labels" (list . .Values.serviceMonitor.labels) | nindent 4 }}
spec:
  selector:
    matchLabels: {app: {{ include "kubemq.name" . }}, interface: api}
  endpoints:
    - port: api-port
      path: /metrics
      {{- if .Values.tls.secretName }}
      scheme: https
      tlsConfig:
        serverName: {{ include "kubemq.name" . }}-api.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ .Values.tls.secretName }}, key: ca.crt}
      {{- end }}
{{- end }}
