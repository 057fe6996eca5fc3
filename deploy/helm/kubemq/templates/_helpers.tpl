{{- define "kubemq.image" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- /* The fields that the pods of the nodes and of the jobs have in common. */}}
{{- define "kubemq.pod" -}}
# The broker does not use the Kubernetes API, and service link variables would collide with its settings.
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- with .Values.fsGroup }}
  fsGroup: {{ . }}
  fsGroupChangePolicy: OnRootMismatch
  {{- end }}
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.pod }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "kubemq.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- /* The labels of an object, given the root context and the user's own labels. */}}
{{- define "kubemq.labels" -}}
{{ merge (dict "app" (first .).Release.Name) (last . | default dict) | toYaml }}
{{- end }}

{{- /* The spec of a node's volume claim. */}}
{{- define "kubemq.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.volume.storageClass }}
storageClassName: {{ . }}
{{- end }}
resources:
  requests: {storage: {{ .Values.volume.size }}}
{{- end }}
