{{- /* A container of `helm test`, given the root context and the arguments of `kubemq queues`. */}}
{{- define "kubemq.testContainer" -}}
{{- $arguments := rest . }}
{{- with first . -}}
name: {{ first $arguments }}
{{ include "kubemq.image" . }}
args: {{ prepend $arguments "queues" | toJson }}
env:
  - name: KUBEMQ_ADDRESS
    value: {{ if .Values.tls.secretName }}https://{{ end }}{{ include "kubemq.name" . }}-grpc.{{ .Release.Namespace }}.svc:50000
  {{- with .Values.tls.secretName }}
  - {name: KUBEMQ_CA, valueFrom: {secretKeyRef: {name: {{ . }}, key: ca.crt, optional: true}}}
  {{- end }}
  {{- with .Values.test.tlsSecretName }}
  - {name: KUBEMQ_CERT, valueFrom: {secretKeyRef: {name: {{ . }}, key: tls.crt}}}
  - {name: KUBEMQ_KEY, valueFrom: {secretKeyRef: {name: {{ . }}, key: tls.key}}}
  {{- end }}
  {{- with .Values.test.tokenSecretName }}
  - {name: KUBEMQ_TOKEN, valueFrom: {secretKeyRef: {name: {{ . }}, key: token}}}
  {{- else }}
  {{- if (.Values.users).enabled }}
  - {name: ADMIN_PASSWORD, valueFrom: {secretKeyRef: {name: {{ include "kubemq.adminSecret" . | quote }}, key: password}}}
  - {name: KUBEMQ_TOKEN, value: "admin:$(ADMIN_PASSWORD)"}
  {{- end }}
  {{- end }}
resources:
  requests: {cpu: 10m, memory: 32Mi}
  limits: {memory: 256Mi}
{{ include "kubemq.containerSecurity" . }}
{{- end }}
{{- end }}

{{- if .Values.test }}
{{- $name := include "kubemq.name" . }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  labels: {app: {{ $name }}-test}
  annotations: {helm.sh/hook: test}
spec:
  restartPolicy: Never
  {{- include "kubemq.pod" . | nindent 2 }}
  initContainers:
    - {{ include "kubemq.testContainer" (list . "send" .Values.test.queue "sent by helm test") | indent 6 | trim }}
  containers:
    - {{ include "kubemq.testContainer" (list . "receive" .Values.test.queue "--wait-timeout=30") | indent 6 | trim }}
{{- end }}
