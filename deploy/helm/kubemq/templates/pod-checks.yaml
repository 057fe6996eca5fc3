{{- /* Rejects a pod that Kubernetes would reject only after Helm has applied the other objects. */}}
{{- $pod := (include "kubemq.node" . | fromYaml).spec }}

{{- $ports := dict }}
{{- range (first $pod.containers).ports }}
  {{- range list .name (toString .containerPort) }}
    {{- if hasKey $ports . }}
      {{- fail (print "the port " . " is used twice: change it in bindingPorts") }}
    {{- end }}
    {{- $_ := set $ports . true }}
  {{- end }}
{{- end }}

{{- $volumes := dict (print (include "kubemq.name" .) "-vol") true }}
{{- range $pod.volumes }}
  {{- if hasKey $volumes .name }}
    {{- fail (print "the pods already have a volume named " .name ": rename it in extraVolumes") }}
  {{- end }}
  {{- $_ := set $volumes .name true }}
{{- end }}
