{{- if and (.Values.checks).enabled (not (.Values.recovery).action) }}
{{- $name := include "kubemq.name" . }}
{{- /* A parent chart's Secrets do not exist before its installation. */}}
{{- $events := print (.Chart.IsRoot | ternary "pre" "post") "-install,pre-upgrade,pre-rollback" }}
{{- if or .Values.config .Values.bindings }}
# The new files, which the nodes must not see before they are checked.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-check
  labels: {app: {{ $name }}}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
stringData:
  {{- include "kubemq.files" . | trim | nindent 2 }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check
  labels: {app: {{ $name }}}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      # Not the nodes' label, which the Services select.
      labels: {{- merge (dict "app" (print $name "-check")) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      {{- with .Values.checks.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: Never
      {{- include "kubemq.pod" . | nindent 6 }}
      containers:
        - name: check
          {{- include "kubemq.image" . | nindent 10 }}
          {{- /* Without the flag, a file that has only unknown keys is ignored. */}}
          args: [config, check, --members, --name={{ $name }}-0{{ if .Values.config }}, --config=/etc/kubemq/config.yaml{{ end }}]
          {{- include "kubemq.environment" . | trim | nindent 10 }}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            {{- /* The default limits of a node depend on its memory. */}}
            limits: {{ (.Values.resources).limits | default dict | toJson }}
          {{- include "kubemq.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: {{ $name }}-vol, mountPath: /kubemq/store}
            {{- include "kubemq.mounts" . | trim | nindent 12 }}
      volumes:
        - {name: {{ $name }}-vol, emptyDir: {}}
        {{- include "kubemq.volumes" (list . (print $name "-check")) | trim | nindent 8 }}
        {{- range .Values.extraVolumes }}
        {{- /* A claim may be attached to a node's machine. */}}
        - {{ or .persistentVolumeClaim .ephemeral | empty | ternary . (dict "name" .name "emptyDir" dict) | toJson }}
        {{- end }}
{{- end }}
