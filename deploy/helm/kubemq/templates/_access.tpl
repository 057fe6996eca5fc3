{{- /* Who can reach the broker, and whether it authenticates them. */}}

{{- /* Is not empty if clients need a password, a token or a certificate. It cannot see into envFromSecrets. */}}
{{- define "kubemq.authenticates" -}}
{{- $config := .Values.config | default dict }}
{{- $isEnabled := has (($config.authentication).enable | toString | trim | lower) (list "true" "t" "1" "yes" "on") }}
{{- $hasClientCa := or .Values.tls.clientCertificates (($config.security).ca).filename (($config.security).ca).data }}
{{- if or (.Values.users).enabled .Values.tokens.secretName $isEnabled $hasClientCa }}true{{ end }}
{{- end }}

{{- /* The ports of each interface that is turned on, as YAML. */}}
{{- define "kubemq.interfaces" -}}
grpc: [50000]
rest: [9090]
api: [8080]
{{- if (.Values.kafka).enabled }}
kafka: [9092]
{{- with .Values.kafka.externalPort }}
kafkaExternal: [{{ . }}]
{{- end }}
{{- end }}
{{- if (.Values.amqp).enabled }}
amqp: [5672]
{{- end }}
{{- with .Values.bindingPorts }}
bindings: {{ values . | sortAlpha | join ", " | printf "[%s]" }}
{{- end }}
{{- end }}

{{- /* Those of the interfaces that a Service publishes outside Kubernetes. */}}
{{- define "kubemq.exposed" -}}
{{- range $interface, $ports := include "kubemq.interfaces" . | fromYaml }}
{{- if ne (get $.Values.expose $interface | default "ClusterIP") "ClusterIP" }}
{{ $interface }}: {{ toJson $ports }}
{{- end }}
{{- end }}
{{- end }}
