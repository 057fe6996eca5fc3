{{- /* What an upgrade finds. Without access to Kubernetes, `lookup` finds nothing. */}}

{{- define "kubemq.isReady" -}}
{{- range dig "status" "conditions" list . }}
  {{- if and (eq .type "Ready") (eq .status "True") (not $.metadata.deletionTimestamp) }}true{{ end }}
{{- end }}
{{- end }}

{{- /* The pods that are down, and whether the others must not restart because that would lose the majority. */}}
{{- define "kubemq.rollout" -}}
{{- if .Release.IsUpgrade }}
{{- $name := include "kubemq.name" . }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $kept := min .Values.replicas (dig "spec" "replicas" 0 $set) | int }}

{{- $down := list }}
{{- $losesMajority := false }}
{{- range until $kept }}
  {{- $podName := printf "%s-%d" $name . }}
  {{- if not (include "kubemq.isReady" (lookup "v1" "Pod" $.Release.Namespace $podName)) }}
    {{- $down = append $down $podName }}
  {{- else if and $down (ge (len $down) (div (sub $kept 1) 2)) }}
    {{- /* A rollout waits for the pods with higher numbers, but may not look at those with lower ones. */}}
    {{- $losesMajority = empty ($.Values.recovery).action }}
  {{- end }}
{{- end }}

{{- $annotations := dig "metadata" "annotations" dict $set }}
{{- $wasHeld := hasKey $annotations "kubemq/rollout" }}
{{- $strategy := dig "spec" "updateStrategy" dict $set }}
{{- $isRolling := and (ne (get $strategy "type") "OnDelete") (empty ($strategy.rollingUpdate).partition) }}
{{- $changesPods := ne (get $annotations "checksum/pod") (include "kubemq.node" . | sha256sum) }}
down: {{ toJson $down }}
isHeld: {{ and $losesMajority (or $wasHeld (and $isRolling $changesPods)) }}
isManual: {{ not (or $isRolling $wasHeld) }}
isFromOlderChart: {{ not (hasKey $annotations "checksum/pod") }}
{{- end }}
{{- end }}
