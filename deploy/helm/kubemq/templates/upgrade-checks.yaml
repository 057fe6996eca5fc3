{{- /* Rejects an upgrade that would stop the cluster. Without access to Kubernetes, `lookup` finds nothing. */}}
{{- if and .Release.IsUpgrade (not (.Values.recovery).action) }}
{{- $name := .Release.Name }}
{{- $wanted := int .Values.replicas }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $current := dig "spec" "replicas" 0 $set | int }}
{{- $kept := min $wanted $current | int }}
{{- $isRolling := ne (dig "spec" "updateStrategy" "type" "" $set) "OnDelete" }}
{{- $down := list }}
{{- range $number := until $current }}
  {{- $podName := printf "%s-%d" $name $number }}
  {{- $pod := lookup "v1" "Pod" $.Release.Namespace $podName }}
  {{- $isReady := false }}
  {{- range dig "status" "conditions" list $pod }}
    {{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}
      {{- $isReady = true }}
    {{- end }}
  {{- end }}

  {{- if and $pod (eq $current 1) (gt $wanted 1) (not (contains "CLUSTER_ROUTES" (toJson $pod.spec.containers))) }}
    {{- fail (print $podName " runs standalone, so new nodes cannot join it: upgrade with replicas=1 first, "
      "and add nodes once that pod has restarted") }}
  {{- end }}

  {{- if not $isReady }}
    {{- $down = append $down $podName }}
  {{- else if ge $number $kept }}
    {{- /* A removed node is not ready. */}}
    {{- fail (print $podName " is still a member, and would count as failed once it is deleted: "
      "run `kubemq cluster remove " $podName "` before you lower `replicas`") }}
  {{- else if and $down $isRolling (ge (len $down) (div (sub $kept 1) 2)) }}
    {{- /* A rollout waits for the pods with higher numbers, but may not look at those with lower ones. */}}
    {{- fail (print "restarting " $podName " would lose the majority, because these pods are not ready: "
      (join ", " $down) ". Wait until they are. If this upgrade repairs them, set the StatefulSet's updateStrategy "
      "to OnDelete, upgrade, and delete them first") }}
  {{- end }}
{{- end }}
{{- end }}
