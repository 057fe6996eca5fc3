{{- $name := .Release.Name }}
{{- if not (or .Values.cluster.secretName .Values.cluster.tlsSecretName) }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {app: {{ $name }}}
data:
  CLUSTER_SECRET: {{ $kept.CLUSTER_SECRET | default (randAlphaNum 48 | b64enc) }}
{{- end }}
{{- if or .Values.config .Values.bindings }}
---
# A Secret rather than a ConfigMap, because the configuration may contain passwords.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-config
  labels: {app: {{ $name }}}
stringData:
  {{- with .Values.config }}
  config.yaml: |
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.bindings }}
  bindings.yaml: |
    bindings:
      {{- toYaml . | nindent 6 }}
  {{- end }}
{{- end }}
