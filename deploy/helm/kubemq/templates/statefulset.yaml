{{- $name := include "kubemq.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $rollout := include "kubemq.rollout" . | fromYaml }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {app: {{ $name }}}
  annotations:
    checksum/pod: {{ include "kubemq.node" . | sha256sum | quote }}
    {{- if $rollout.isHeld }}
    kubemq/rollout: held
    {{- end }}
spec:
  serviceName: {{ $name }}
  replicas: {{ empty (.Values.recovery).action | ternary $replicas 0 }}
  # Start all pods at once: none becomes ready until a majority is running.
  podManagementPolicy: Parallel
  # In a rolling upgrade, let each node catch up before the next one restarts.
  minReadySeconds: 10
  {{- if and $rollout.isHeld $rollout.isFromOlderChart }}
  {{- /* Server-side apply can remove the partition, as OnDelete requires, only after Helm has set it once. */}}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: {{ $replicas }}}}
  {{- else if $rollout.isHeld }}
  updateStrategy: {type: OnDelete}
  {{- else if not $rollout.isManual }}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  {{- end }}
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    {{- include "kubemq.node" . | trim | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: {{ $name }}-vol
      spec:
        {{- include "kubemq.claim" . | nindent 8 }}
