{{- if (.Values.dashboards).enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kubemq.name" . }}-dashboards
  labels: {{- include "kubemq.labels" (list . .Values.dashboards.labels) | nindent 4 }}
data:
  {{- /* The sidecar puts the files of all ConfigMaps into one folder, hence the prefix. */}}
  {{- range $path, $_ := .Files.Glob "generated/dashboards/*.json" }}
  kubemq-{{ base $path }}: | {{- $.Files.Get $path | trim | nindent 4 }}
  {{- end }}
{{- end }}
