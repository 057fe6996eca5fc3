{{- /* The name of the StatefulSet, with which the names of all other objects start. */}}
{{- define "kubemq.name" -}}
{{- $suffix := .Values.nameOverride | default "" }}
{{- $name := contains $suffix .Release.Name | ternary .Release.Name (print .Release.Name "-" $suffix) }}
{{- .Values.fullnameOverride | default $name }}
{{- end }}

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
{{ merge (dict "app" (include "kubemq.name" (first .))) (last . | default dict) | toYaml }}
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

{{- /* The default affinity and annotations of a node's pod. */}}
{{- define "kubemq.affinity" -}}
{{- if gt (int .Values.replicas) 1 -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
    - weight: 100
      podAffinityTerm:
        topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {app: {{ include "kubemq.name" . }}}
{{- end }}
{{- end }}

{{- define "kubemq.annotations" -}}
prometheus.io/scrape: "true"
prometheus.io/scheme: {{ empty .Values.tls.secretName | ternary "http" "https" }}
prometheus.io/port: "8080"
prometheus.io/path: /metrics
{{- with .Values.config }}
# The configuration is read only at start-up, so a change must restart the pods.
checksum/config: {{ toYaml . | sha256sum }}
{{- end }}
{{- end }}

{{- /* The keys of a template's YAML, each replaced by the user's value if there is one. */}}
{{- define "kubemq.override" -}}
{{- $all := fromYaml (first .) }}
{{- range $key, $value := last . }}
  {{- $_ := set $all $key $value }}
{{- end }}
{{- with $all }}{{ toYaml . }}{{ end }}
{{- end }}

{{- /* The annotations of a Service, given the root context and the interface. */}}
{{- define "kubemq.serviceAnnotations" -}}
{{- with get ((first .).Values.serviceAnnotations | default dict) (last .) }}
  annotations: {{- toYaml . | nindent 4 }}
{{- end }}
{{- end }}

{{- /* A Service's node port, given the root context, the port and the name of the value that sets it. */}}
{{- define "kubemq.nodePort" -}}
{{- $port := index . 1 }}
{{- $range := ((first .).Values.checks).nodePortRange | default "30000-32767" }}
{{- $bounds := splitList "-" $range }}
{{- /* Helm would restart the pods with the wrong port even though Kubernetes rejects the Service. */}}
{{- if or (lt $port (int (first $bounds))) (gt $port (int (last $bounds))) }}
  {{- fail (print $port " is not a node port: set " (last .) " within " $range " (checks.nodePortRange)") }}
{{- end -}}
nodePort: {{ $port }}
{{- end }}
