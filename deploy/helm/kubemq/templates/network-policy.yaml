{{- if .Values.networkPolicy.enabled }}
{{- $namespaces := .Values.networkPolicy.namespaces | default list }}
{{- $interfaces := include "kubemq.interfaces" . | fromYaml }}
{{- $ports := .Values.networkPolicy.ports }}
{{- range omit $interfaces "grpc" "rest" "api" }}
  {{- $ports = concat $ports . }}
{{- end }}
{{- $exposedPorts := list }}
{{- range include "kubemq.exposed" . | fromYaml }}
  {{- range . }}
    {{- if has (toString .) (toStrings $ports) }}{{ $exposedPorts = append $exposedPorts . }}{{ end }}
  {{- end }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kubemq.name" . }}
  labels: {app: {{ include "kubemq.name" . }}}
  annotations: {kubemq/namespaces: {{ join "," $namespaces | quote }}}
spec:
  podSelector:
    matchLabels: {app: {{ include "kubemq.name" . }}}
  ingress:
    # Only the nodes themselves, and the check before a change, may connect to the peer port.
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
    # Clients in this namespace. For another, add: namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: NAME}}
    - from:
        - podSelector: {}
        {{- range $namespaces }}
        {{- if eq . "*" }}
        - namespaceSelector: {}
        {{- else }}
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ quote . }}}}
        {{- end }}
        {{- end }}
      ports:
        {{- range $ports }}
        - {port: {{ . }}}
        {{- end }}
    {{- with $exposedPorts }}
    # What a NodePort or LoadBalancer forwards may come from any address.
    - ports:
        {{- range . }}
        - {port: {{ . }}}
        {{- end }}
    {{- end }}
{{- end }}
