{{- if (.Values.backup).schedule }}
{{- $name := include "kubemq.name" . }}
{{- $backup := .Values.backup }}
{{- $tls := .Values.tls }}
{{- if not $backup.claimName }}
  {{- fail "backup.schedule needs backup.claimName: an existing PersistentVolumeClaim for the backup files" }}
{{- end }}
{{- if not (or (.Values.users).enabled .Values.tokens.secretName ((.Values.config).authentication).enable) }}
  {{- fail (print "backup.schedule needs users.enabled or tokens.secretName: without authentication, only a caller inside a node's "
    "pod may save a backup") }}
{{- end }}
{{- if not (and $backup.tokenSecretName (or (.Values.users).enabled ((.Values.config).api).admins)) }}
  {{- fail (print "backup.schedule needs backup.tokenSecretName and config.api.admins: a Secret whose entry `token` "
    "is a token for one of those admins") }}
{{- end }}
{{- if and $tls.clientCertificates (not $backup.tlsSecretName) }}
  {{- fail "with tls.clientCertificates, backup.schedule needs backup.tlsSecretName: the job's client certificate" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels: {app: {{ $name }}}
spec:
  schedule: {{ quote $backup.schedule }}
  suspend: {{ not (empty (.Values.recovery).action) }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A job that cannot start would otherwise block all later backups.
      activeDeadlineSeconds: {{ int $backup.timeoutSeconds }}
      template:
        metadata:
          # Not the nodes' label, which the Services select.
          labels: {app: {{ $name }}-backup}
        spec:
          restartPolicy: Never
          {{- include "kubemq.pod" . | nindent 10 }}
          containers:
            - name: backup
              {{- include "kubemq.image" . | nindent 14 }}
              args:
                - backup
                - save
                - /backups
                - --keep={{ int $backup.keep }}
                - --management={{ $name }}-api.{{ .Release.Namespace }}.svc:8080
                - --token=@/etc/kubemq/token
                {{- if $tls.secretName }}
                - --ca=/etc/kubemq/ca.crt
                {{- end }}
                {{- if $tls.clientCertificates }}
                - --cert=/etc/kubemq/tls.crt
                - --key=/etc/kubemq/tls.key
                {{- end }}
              resources:
                {{- toYaml $backup.resources | nindent 16 }}
              {{- include "kubemq.containerSecurity" . | nindent 14 }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: credentials, mountPath: /etc/kubemq, readOnly: true}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: {{ $backup.claimName }}}}
            - name: credentials
              projected:
                sources:
                  - secret: {name: {{ $backup.tokenSecretName }}, items: [{key: token, path: token}]}
                  {{- with $tls.secretName }}
                  - secret: {name: {{ . }}, items: [{key: ca.crt, path: ca.crt}]}
                  {{- end }}
                  {{- if $tls.clientCertificates }}
                  - secret:
                      name: {{ $backup.tlsSecretName }}
                      items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
                  {{- end }}
{{- end }}
