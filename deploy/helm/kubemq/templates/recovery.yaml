{{- if (.Values.recovery).action }}
{{- $name := include "kubemq.name" . }}
{{- $recovery := .Values.recovery }}
{{- $isRestore := eq $recovery.action "restore" }}
{{- $isUpload := and $isRestore (eq $recovery.file "-") }}
{{- $url := (.Values.bucket).url | default "" }}
{{- $isFromBucket := and $isRestore (eq $recovery.file "bucket") (ne $url "") }}
{{- $isFromClaim := and $isRestore (not $isUpload) (not $isFromBucket) }}
{{- $node := $isRestore | ternary 0 $recovery.node | int }}
{{- $claim := printf "%s-vol-%s-%d" $name $name $node }}
{{- if $isRestore }}
{{- if and $isFromClaim (not (and $recovery.file .Values.backup.claimName)) }}
  {{- fail "a restore needs recovery.file: a file in the claim backup.claimName, `bucket` with bucket.url, or - for `kubectl attach`" }}
{{- end }}
{{- range untilStep 1 (int .Values.replicas) 1 }}
  {{- $other := printf "%s-vol-%s-%d" $name $name . }}
  {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $other }}
    {{- fail (print "a restore needs empty nodes, but the claim " $other " exists: restore into a new release, or "
      "upgrade with recovery.action=stop and delete the nodes' claims") }}
  {{- end }}
{{- end }}
{{- if not (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim) }}
# The StatefulSet takes this claim over when it starts pod 0.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  labels: {app: {{ $name }}}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  {{- include "kubemq.claim" . | nindent 2 }}
{{- end }}
{{- end }}
{{- if has $recovery.action (list "restore" "recover" "doctor") }}
{{- if ge $node (int .Values.replicas) }}
  {{- fail (printf "recovery.node is %d, but the nodes are numbered from 0 to %d" $node (sub .Values.replicas 1)) }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, so each upgrade replaces it.
  name: {{ $name }}-recovery-{{ .Release.Revision }}
  labels: {app: {{ $name }}-recovery}
spec:
  # The first attempts fail if the node has not stopped yet, because it holds the lock on its directory.
  backoffLimit: {{ $isUpload | ternary 0 4 }}
  template:
    metadata:
      # Not the nodes' label, which the Services select.
      labels: {{- merge (dict "app" (print $name "-recovery")) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      {{- with merge (dict) ($recovery.podAnnotations | default dict) (.Values.podAnnotations | default dict) }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: Never
      {{- include "kubemq.pod" . | nindent 6 }}
      containers:
        - name: {{ $recovery.action }}
          {{- include "kubemq.image" . | nindent 10 }}
          {{- if $isUpload }}
          args: [backup, restore, "-", --data=/kubemq/store]
          stdin: true
          stdinOnce: true
          {{- else if $isFromBucket }}
          args: [backup, restore, {{ quote $url }}, {{ with $recovery.backup }}--id, {{ quote . }}, {{ end }}--data=/kubemq/store]
          {{- else if $isRestore }}
          args: [backup, restore, {{ print "/kubemq-backups/" $recovery.file | quote }}, --data=/kubemq/store]
          {{- else if eq $recovery.action "recover" }}
          args: [cluster, recover, --data=/kubemq/store, --yes]
          {{- else }}
          args: [doctor, --data=/kubemq/store, --files-only]
          {{- end }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          {{- include "kubemq.containerSecurity" . | nindent 10 }}
          {{- if $isRestore }}
          {{- /* The nodes' access to the bucket may be in any of their variables and files. */}}
          {{- $environment := include "kubemq.environment" . | fromYaml }}
          {{- range $environment.env }}
            {{- if eq .name "TMPDIR" }}{{ $_ := set . "value" "/kubemq-scratch" }}{{ end }}
          {{- end }}
          {{- toYaml $environment | nindent 10 }}
          {{- else }}
          env:
            - {name: TMPDIR, value: /kubemq-scratch}
            {{- with include "kubemq.bucket" . | trim }}{{ nindent 12 . }}{{ end }}
          {{- end }}
          volumeMounts:
            - {name: {{ $name }}-vol, mountPath: /kubemq/store}
            - {name: recovery-scratch, mountPath: /kubemq-scratch}
            {{- if $isRestore }}
            {{- with include "kubemq.mounts" . | trim }}{{ nindent 12 . }}{{ end }}
            {{- end }}
            {{- if $isFromClaim }}
            - {name: recovery-backups, mountPath: /kubemq-backups, readOnly: true}
            {{- end }}
      volumes:
        - {name: {{ $name }}-vol, persistentVolumeClaim: {claimName: {{ $claim }}}}
        - {name: recovery-scratch, emptyDir: {}}
        {{- if $isRestore }}
        {{- with include "kubemq.volumes" (list . (print $name "-config")) | trim }}{{ nindent 8 . }}{{ end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- end }}
        {{- if $isFromClaim }}
        - {name: recovery-backups, persistentVolumeClaim: {claimName: {{ .Values.backup.claimName }}, readOnly: true}}
        {{- end }}
{{- end }}
{{- if has $recovery.action (list "restore" "recover") }}
---
# A rollback to this revision would run its Job again, on a working cluster. This hook always fails, and so rejects it.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-no-rollback
  labels: {app: {{ $name }}}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {app: {{ $name }}-no-rollback}
    spec:
      restartPolicy: Never
      {{- include "kubemq.pod" . | nindent 6 }}
      containers:
        - name: reject
          {{- include "kubemq.image" . | nindent 10 }}
          # The program prints this as an unknown command.
          args: ["this revision would {{ $recovery.action }} the cluster again: roll back to another one"]
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          {{- include "kubemq.containerSecurity" . | nindent 10 }}
{{- end }}
{{- end }}
