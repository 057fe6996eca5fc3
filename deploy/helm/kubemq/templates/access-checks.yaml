{{- /* Rejects a release that would admit clients, or lock them out, by accident. */}}
{{- if not (include "kubemq.authenticates" .) }}
{{- $exposed := include "kubemq.exposed" . | fromYaml | keys | sortAlpha }}
{{- range $exposed }}
  {{- if not (has . ($.Values.exposeUnauthenticated | default list)) }}
    {{- fail (print "expose." . " would publish a broker without authentication: set users.enabled=true or, if you trust "
      "everyone who can reach it, exposeUnauthenticated={" (join "," $exposed) "}") }}
  {{- end }}
{{- end }}
{{- end }}

{{- /* Up to the chart of 0.7.0, the policy had no annotation and admitted every namespace. */}}
{{- if and .Release.IsUpgrade .Values.networkPolicy.enabled (kindIs "invalid" .Values.networkPolicy.namespaces) }}
{{- $policy := lookup "networking.k8s.io/v1" "NetworkPolicy" .Release.Namespace (include "kubemq.name" .) }}
{{- if and $policy (not (hasKey (dig "metadata" "annotations" dict $policy) "kubemq/namespaces")) }}
  {{- fail (print "this upgrade would lock out the pods of other namespaces: list those of your clients, Prometheus, KEDA "
    "and ingress controller in networkPolicy.namespaces, or only " .Release.Namespace " if there are none") }}
{{- end }}
{{- end }}
