{{- $name := include "kubemq.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $isHeld := (include "kubemq.rollout" . | fromYaml).isHeld }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {app: {{ $name }}}
  annotations:
    checksum/pod: {{ include "kubemq.node" . | sha256sum | quote }}
    {{- if $isHeld }}
    kubemq/rollout: held
    {{- end }}
spec:
  serviceName: {{ $name }}
  replicas: {{ empty (.Values.recovery).action | ternary $replicas 0 }}
  # Start all pods at once: none becomes ready until a majority is running.
  podManagementPolicy: Parallel
  # In a rolling upgrade, let each node catch up before the next one restarts.
  minReadySeconds: 10
  {{- if $isHeld }}
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  {{- else }}
  # No updateStrategy: the default already has maxUnavailable 1 where Kubernetes supports it, and an operator can switch
  # to OnDelete without a conflict over the field.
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
