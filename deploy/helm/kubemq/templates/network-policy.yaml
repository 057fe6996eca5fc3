{{- if .Values.networkPolicy.enabled }}
# Only the nodes themselves, and the check before a change, may connect to the peer port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kubemq.name" . }}
  labels: {app: {{ include "kubemq.name" . }}}
spec:
  podSelector:
    matchLabels: {app: {{ include "kubemq.name" . }}}
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: {{ include "kubemq.name" . }}}
        - podSelector:
            matchLabels: {app: {{ include "kubemq.name" . }}-check}
      ports: [{port: 5228}]
    {{- if (.Values.backup).schedule }}
    - from:
        - podSelector:
            matchLabels: {app: {{ include "kubemq.name" . }}-backup}
      ports: [{port: 8080}]
    {{- end }}
    - ports:
        {{- range .Values.networkPolicy.ports }}
        - {port: {{ . }}}
        {{- end }}
        {{- if (.Values.kafka).enabled }}
        - {port: 9092}
        {{- with .Values.kafka.externalPort }}
        - {port: {{ . }}}
        {{- end }}
        {{- end }}
        {{- range .Values.bindingPorts }}
        - {port: {{ . }}}
        {{- end }}
{{- end }}
