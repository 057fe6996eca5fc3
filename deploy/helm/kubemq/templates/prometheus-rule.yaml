{{- if (.Values.prometheusRule).enabled }}
{{- $disabled := .Values.prometheusRule.disabled | default list }}
{{- $scope := printf "namespace=%q, job=\"%s-api\"" .Release.Namespace (include "kubemq.name" .) }}
{{- $file := .Files.Get "generated/alerts.yaml" | replace "job=~\".+\"" $scope }}
{{- range $disabled }}
{{- if not (contains (printf "alert: %s\n" .) $file) }}
{{- fail (printf "prometheusRule.disabled: there is no alert %s" .) }}
{{- end }}
{{- end }}
{{- if not .Values.serviceMonitor.enabled }}
{{- fail "prometheusRule selects the targets of the ServiceMonitor: set serviceMonitor.enabled too" }}
{{- end }}
{{- $groups := list }}
{{- range (fromYaml $file).groups }}
{{- $rules := list }}
{{- range .rules }}
{{- if not (has .alert $disabled) }}{{ $rules = append $rules . }}{{ end }}
{{- end }}
{{- if $rules }}{{ $groups = append $groups (set . "rules" $rules) }}{{ end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "kubemq.name" . }}
  labels: {{- include "kubemq.labels" (list . .Values.prometheusRule.labels) | nindent 4 }}
spec:
  groups: {{- toYaml $groups | nindent 4 }}
{{- end }}
