{{- /* The variables and files from which a node reads its settings. The check before a change and the restore Job get
     the same ones. */}}

{{- define "kubemq.environment" -}}
{{- $name := include "kubemq.name" . }}
{{- $peers := .Values.cluster.tlsSecretName }}
{{- $delay := hasKey .Values "shutdownDelaySeconds" | ternary .Values.shutdownDelaySeconds 5 | int }}
{{- $grace := sub .Values.terminationGracePeriodSeconds (add $delay 10) }}
{{- if lt $grace 1 }}
  {{- fail "terminationGracePeriodSeconds must exceed shutdownDelaySeconds by more than 10" }}
{{- end }}
{{- if and (gt (int .Values.replicas) 1) (has (((.Values.config).cluster).enable | toString | trim | lower) (list "false" "f" "0" "no" "off")) }}
  {{- fail "with config.cluster.enable=false, each pod would be a separate broker: remove it, or set replicas=1" }}
{{- end }}
envFrom:
  {{- if not $peers }}
  - secretRef: {name: {{ .Values.cluster.secretName | default $name }}}
  {{- end }}
  {{- range .Values.envFromSecrets }}
  - secretRef: {name: {{ . }}}
  {{- end }}
env:
  # A node derives its peers from its pod name: {{ $name }}-0 finds {{ $name }}-1.{{ $name }}:5228, etc.
  - {name: CLUSTER_NAME, value: {{ $name }}}
  - {name: CLUSTER_ROUTES, value: "{{ $name }}:5228"}
  - {name: CLUSTER_SIZE, value: "{{ int .Values.replicas }}"}
  {{- if $peers }}
  - {name: CLUSTER_TLS_CERT, value: /etc/kubemq-cluster/tls.crt}
  - {name: CLUSTER_TLS_KEY, value: /etc/kubemq-cluster/tls.key}
  - {name: CLUSTER_TLS_CA, value: /etc/kubemq-cluster/ca.crt}
  {{- end }}
  # Other pods and the kubelet's probes connect from outside the pod. The NetworkPolicy says which may.
  - {name: KUBEMQ_DEFAULT_BIND_ADDRESS, value: "::"}
  # A stopping pod keeps serving until the Services have dropped it.
  - {name: SHUTDOWN_DELAY_SECONDS, value: "{{ $delay }}"}
  # Shorter than the pod's grace period, which also has to cover the leader transfer and that delay.
  - {name: KUBEMQ_TERMINATION_GRACE_PERIOD_SECONDS, value: "{{ min $grace 600 }}"}
  # Commands in this container are admins through this socket. An emptyDir for it would block `kubectl drain`.
  - {name: KUBEMQ_API_SOCKET, value: /dev/shm/kubemq.sock}
  # The root file system is read-only, and the MongoDB driver needs its `ca_cert` in a file.
  - {name: TMPDIR, value: /dev/shm}
  - {name: CONNECTORS_SKIP_INVALID, value: "true"}
  {{- if .Values.config }}
  - {name: CONFIG, value: /etc/kubemq/config.yaml}
  {{- end }}
  {{- if .Values.bindings }}
  - {name: CONNECTORS_FILES, value: /etc/kubemq/bindings.yaml}
  {{- end }}
  {{- if .Values.bindingSecrets }}
  - {name: CONNECTORS_SECRETS_DIR, value: /etc/kubemq-secrets}
  {{- end }}
  {{- if (.Values.kafka).enabled }}
  # Every node serves every request, so all advertise one address.
  - {name: CONNECTORS_KAFKA_ENABLE, value: "true"}
  - name: CONNECTORS_KAFKA_ADVERTISED_HOST
    value: {{ .Values.kafka.advertisedHost | default (printf "%s-kafka.%s.svc" $name .Release.Namespace) | quote }}
  - {name: CONNECTORS_KAFKA_ADVERTISED_PORT, value: "{{ .Values.kafka.advertisedPort | default 9092 }}"}
  {{- if .Values.kafka.externalPort }}
  - {name: CONNECTORS_KAFKA_EXTERNAL_PORT, value: "{{ .Values.kafka.externalPort }}"}
  - name: CONNECTORS_KAFKA_EXTERNAL_ADVERTISED_HOST
    value: {{ required "kafka.externalPort needs kafka.externalAdvertisedHost" .Values.kafka.externalAdvertisedHost | quote }}
  - {name: CONNECTORS_KAFKA_EXTERNAL_ADVERTISED_PORT, value: "{{ int .Values.kafka.externalAdvertisedPort }}"}
  {{- end }}
  {{- with .Values.kafka.defaultPartitions }}
  - {name: CONNECTORS_KAFKA_DEFAULT_PARTITIONS, value: "{{ int . }}"}
  {{- end }}
  {{- with .Values.kafka.maxMessageBytes }}
  - {name: CONNECTORS_KAFKA_MAX_MESSAGE_BYTES, value: "{{ int . }}"}
  {{- end }}
  {{- end }}
  {{- if (.Values.amqp).enabled }}
  - {name: KUBEMQ_AMQP_ENABLE, value: "true"}
  {{- with .Values.amqp.virtualHosts }}
  - {name: KUBEMQ_AMQP_VIRTUAL_HOSTS, value: {{ join "," . | quote }}}
  {{- end }}
  {{- with .Values.amqp.maxMessageBytes }}
  - {name: KUBEMQ_AMQP_MAX_MESSAGE_BYTES, value: "{{ int . }}"}
  {{- end }}
  {{- end }}
  {{- with include "kubemq.bucket" . | trim }}{{ nindent 2 . }}{{ end }}
  {{- with .Values.tls }}
  {{- if .secretName }}
  - {name: SECURITY_CERT_FILENAME, value: /etc/kubemq/tls.crt}
  - {name: SECURITY_KEY_FILENAME, value: /etc/kubemq/tls.key}
  {{- end }}
  {{- if .clientCertificates }}
  - {name: SECURITY_CA_FILENAME, value: /etc/kubemq/ca.crt}
  {{- end }}
  {{- end }}
  {{- if or (.Values.users).enabled .Values.tokens.secretName }}
  - {name: AUTHENTICATION_ENABLE, value: "true"}
  {{- end }}
  {{- if (.Values.users).enabled }}
  - {name: AUTHENTICATION_USERS, value: "true"}
  - name: AUTHENTICATION_ADMIN_PASSWORD
    valueFrom: {secretKeyRef: {name: {{ include "kubemq.adminSecret" . | quote }}, key: password}}
  {{- end }}
  {{- with .Values.tokens }}
  {{- if .secretName }}
  - {name: AUTHENTICATION_JWT_CONFIG_FILE_PATH, value: /etc/kubemq/key}
  {{- end }}
  {{- if .mountServiceAccountToken }}
  - {name: AUTHENTICATION_PROVIDER_CA_FILE, value: /etc/kubemq-provider/ca.crt}
  - {name: AUTHENTICATION_PROVIDER_TOKEN_FILE, value: /etc/kubemq-provider/token}
  {{- end }}
  {{- with .signatureType }}
  - {name: AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE, value: {{ . }}}
  {{- end }}
  {{- end }}
{{- end }}

{{- define "kubemq.adminSecret" -}}
{{ .Values.users.adminSecretName | default (print (include "kubemq.name" .) "-admin") }}
{{- end }}

{{- /* The variables of the bucket, which every recovery Job gets. */}}
{{- define "kubemq.bucket" -}}
{{- with .Values.bucket }}
{{- if and (not .url) (or .backupInterval .offloadAfter) }}
  {{- fail "bucket.backupInterval and bucket.offloadAfter need bucket.url" }}
{{- end }}
{{- $variables := dict "KUBEMQ_BUCKET_URL" .url "KUBEMQ_BUCKET_ENDPOINT" .endpoint "KUBEMQ_BUCKET_REGION" .region
  "KUBEMQ_BUCKET_USE_ROLE" .useRole "KUBEMQ_BACKUP_INTERVAL" .backupInterval "KUBEMQ_BACKUP_KEEP" (int .backupKeep)
  "KUBEMQ_BUCKET_VIRTUAL_HOSTED" .virtualHosted "KUBEMQ_BUCKET_CA_FILE" .caFile "KUBEMQ_BUCKET_KMS_KEY" .kmsKey
  "STORE_OFFLOAD_AFTER" .offloadAfter }}
{{- range $name, $value := $variables }}
{{- if $value }}
- {name: {{ $name }}, value: {{ quote $value }}}
{{- end }}
{{- end }}
{{- if .secretName }}
- name: KUBEMQ_BUCKET_KEY
  valueFrom: {secretKeyRef: {name: {{ quote .secretName }}, key: key, optional: true}}
{{- if not .useRole }}
- name: KUBEMQ_BUCKET_SECRET
  valueFrom: {secretKeyRef: {name: {{ quote .secretName }}, key: secret}}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "kubemq.files" -}}
{{- with .Values.config }}
config.yaml: |
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.bindings }}
bindings.yaml: |
  bindings:
    {{- toYaml . | nindent 4 }}
{{- end }}
{{- end }}

{{- define "kubemq.mounts" -}}
{{- if or .Values.config .Values.bindings .Values.tls.secretName .Values.tokens.secretName }}
- {name: files, mountPath: /etc/kubemq, readOnly: true}
{{- end }}
{{- if .Values.cluster.tlsSecretName }}
- {name: cluster, mountPath: /etc/kubemq-cluster, readOnly: true}
{{- end }}
{{- if .Values.bindingSecrets }}
- {name: binding-secrets, mountPath: /etc/kubemq-secrets, readOnly: true}
{{- end }}
{{- if .Values.tokens.mountServiceAccountToken }}
- {name: provider, mountPath: /etc/kubemq-provider, readOnly: true}
{{- end }}
{{- with .Values.extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- /* The chart's own volumes for those mounts, given the root context and the Secret with "kubemq.files". */}}
{{- define "kubemq.volumes" -}}
{{- $values := (first .).Values }}
{{- $config := or $values.config $values.bindings | empty | ternary "" (last .) }}
{{- with $values.bindingSecrets }}
- name: binding-secrets
  projected:
    sources:
      {{- range . }}
      - secret: {name: {{ . }}}
      {{- end }}
{{- end }}
{{- if $values.tokens.mountServiceAccountToken }}
- name: provider
  projected:
    sources:
      - serviceAccountToken: {path: token}
      - configMap: {name: kube-root-ca.crt}
{{- end }}
{{- with $values.cluster.tlsSecretName }}
- {name: cluster, secret: {secretName: {{ . }}}}
{{- end }}
{{- with compact (list $config $values.tls.secretName $values.tokens.secretName) }}
- name: files
  projected:
    sources:
      {{- range . }}
      - secret: {name: {{ . }}}
      {{- end }}
{{- end }}
{{- end }}
