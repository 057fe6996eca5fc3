{{- $name := include "kubemq.name" . }}
{{- if not (or .Values.cluster.secretName .Values.cluster.tlsSecretName) }}
{{- $live := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $annotations := ($live.metadata).annotations | default dict }}
{{- if not $live }}
# A hook is no part of the release's revisions, so a rollback cannot bring back a secret that was rotated.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {app: {{ $name }}}
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
data:
  CLUSTER_SECRET: {{ randAlphaNum 48 | b64enc }}
{{- else if not ($live.data).CLUSTER_SECRET }}
  {{- fail (printf "the Secret %s exists but has no entry CLUSTER_SECRET: add one, or set cluster.secretName" $name) }}
{{- else if and .Release.IsUpgrade (hasKey $annotations "meta.helm.sh/release-name") (not (hasKey $annotations "helm.sh/resource-policy")) }}
# The chart of 0.3.0 made the Secret a part of the release. Helm would delete it if it were left out now.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {app: {{ $name }}}
data:
  CLUSTER_SECRET: {{ $live.data.CLUSTER_SECRET }}
{{- end }}
{{- end }}
{{- if and (.Values.users).enabled (not .Values.users.adminSecretName) }}
{{- $admin := include "kubemq.adminSecret" . }}
{{- $live := lookup "v1" "Secret" .Release.Namespace $admin }}
{{- if not $live }}
---
# A hook, so that a rollback cannot bring back a password that was changed.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $admin }}
  labels: {app: {{ $name }}}
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
data:
  password: {{ randAlphaNum 32 | b64enc }}
{{- else if not ($live.data).password }}
  {{- fail (printf "the Secret %s exists but has no entry password: add one, or set users.adminSecretName" $admin) }}
{{- end }}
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
  {{- include "kubemq.files" . | trim | nindent 2 }}
{{- end }}
