{{- if gt (int .Values.replicas) 1 }}
# Keeps a majority available: draining a machine waits until previously evicted pods are ready again.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kubemq.name" . }}
  labels: {app: {{ include "kubemq.name" . }}}
spec:
  minAvailable: {{ add (div .Values.replicas 2) 1 }}
  selector:
    matchLabels: {app: {{ include "kubemq.name" . }}}
{{- end }}
