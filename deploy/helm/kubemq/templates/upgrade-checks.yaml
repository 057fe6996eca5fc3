{{- /* Rejects a change that would stop the cluster. Without access to Kubernetes, `lookup` finds nothing. */}}
{{- $name := include "kubemq.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $wanted := int .Values.replicas }}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- $current := dig "spec" "replicas" 0 $set | int }}

{{- /* A parent chart may have several brokers. */}}
{{- if and .Release.IsUpgrade .Chart.IsRoot (not $set) }}
{{- range (lookup "apps/v1" "StatefulSet" $namespace "").items }}
  {{- if eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name }}
    {{- fail (print "the name " $name " would replace the cluster " .metadata.name " with an empty one: "
      "set fullnameOverride=" .metadata.name) }}
  {{- end }}
{{- end }}
{{- end }}

{{- if not (.Values.recovery).action }}
{{- /* The Job of the check mounts no claims. A parent chart may create one in the same upgrade. */}}
{{- if and $set .Chart.IsRoot (.Values.checks).enabled }}
{{- range .Values.extraVolumes }}
  {{- $claim := (.persistentVolumeClaim).claimName }}
  {{- if and $claim (not (lookup "v1" "PersistentVolumeClaim" $namespace $claim)) }}
    {{- fail (print "the claim " $claim " in extraVolumes does not exist: create it first") }}
  {{- end }}
{{- end }}
{{- end }}

{{- /* Stopped nodes cannot say who the members are, but their volumes can. */}}
{{- if and (eq $current 0) (or $set .Release.IsInstall) }}
{{- range $number := untilStep $wanted 7 1 | reverse }}
  {{- $claim := printf "%s-vol-%s-%d" $name $name $number }}
  {{- if lookup "v1" "PersistentVolumeClaim" $namespace $claim }}
    {{- fail (print "the claim " $claim " is from a cluster with more nodes, which may find no majority with replicas="
      $wanted ": set replicas=" (add $number 1 (mod $number 2)) ", and scale down afterwards. "
      "If that node was already removed from the cluster, delete its claim") }}
  {{- end }}
{{- end }}
{{- end }}

{{- range $number := until $current }}
  {{- $podName := printf "%s-%d" $name $number }}
  {{- $pod := lookup "v1" "Pod" $namespace $podName }}
  {{- $containers := dig "spec" "containers" list $pod | toJson }}

  {{- if and $pod (eq $current 1) (gt $wanted 1) (not (contains "CLUSTER_ROUTES" $containers)) }}
    {{- fail (print $podName " runs standalone, so new nodes cannot join it: upgrade with replicas=1 first, "
      "and add nodes once that pod has restarted") }}
  {{- end }}

  {{- if include "kubemq.isReady" $pod }}
    {{- /* A removed node is not ready. */}}
    {{- if ge $number $wanted }}
      {{- fail (print $podName " is still a member, and would count as failed once it is deleted: "
        "run `kubemq cluster remove " $podName "` before you lower `replicas`") }}
    {{- end }}

    {{- if and (gt $wanted 1) (eq (contains "CLUSTER_TLS_CERT" $containers) (empty $.Values.cluster.tlsSecretName)) }}
      {{- fail (print "nodes with and without cluster.tlsSecretName cannot connect to each other: upgrade with "
        "recovery.action=stop first, and then change it together with recovery.action=\"\"") }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
