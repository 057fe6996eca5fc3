{{- /* The pod of a node. */}}
{{- define "kubemq.node" -}}
{{- $name := include "kubemq.name" . }}
{{- $scheme := empty .Values.tls.secretName | ternary "HTTP" "HTTPS" }}
metadata:
  labels:
    {{- include "kubemq.labels" (list . .Values.podLabels) | nindent 4 }}
  annotations:
    {{- include "kubemq.override" (list (include "kubemq.annotations" .) .Values.podAnnotations) | nindent 4 }}
spec:
  terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
  {{- include "kubemq.pod" . | nindent 2 }}
  {{- with include "kubemq.override" (list (include "kubemq.affinity" .) .Values.affinity) }}
  affinity:
    {{- nindent 4 . }}
  {{- end }}
  containers:
    - name: kubemq
      {{- include "kubemq.image" . | nindent 6 }}
      {{- include "kubemq.environment" . | trim | nindent 6 }}
      ports:
        - {name: grpc-port, containerPort: 50000}
        - {name: rest-port, containerPort: 9090}
        - {name: api-port, containerPort: 8080}
        - {name: cluster-port, containerPort: 5228}
        {{- if (.Values.kafka).enabled }}
        - {name: kafka-port, containerPort: 9092}
        {{- with .Values.kafka.externalPort }}
        - {name: kafka-external, containerPort: {{ . }}}
        {{- end }}
        {{- end }}
        {{- if (.Values.amqp).enabled }}
        - {name: amqp-port, containerPort: 5672}
        {{- end }}
        {{- range $portName, $port := .Values.bindingPorts }}
        - {name: {{ quote $portName }}, containerPort: {{ $port }}}
        {{- end }}
      # After a crash a node replays its log first. Allow up to an hour for that.
      startupProbe:
        httpGet: {path: /health, port: api-port, scheme: {{ $scheme }}}
        periodSeconds: 2
        failureThreshold: 1800
      # Be lenient: restarting a slow node does not make it faster.
      livenessProbe:
        httpGet: {path: /health, port: api-port, scheme: {{ $scheme }}}
        timeoutSeconds: 5
        failureThreshold: 12
      readinessProbe:
        httpGet: {path: /ready, port: api-port, scheme: {{ $scheme }}}
        periodSeconds: 2
        timeoutSeconds: 5
      {{- if gt (int .Values.replicas) 1 }}
      lifecycle:
        # A leader transfers leadership while it is still serving.
        preStop:
          exec: {command: [kubemq, cluster, transfer]}
      {{- end }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      {{- include "kubemq.containerSecurity" . | nindent 6 }}
      volumeMounts:
        - {name: {{ $name }}-vol, mountPath: /kubemq/store}
        {{- with include "kubemq.mounts" . | trim }}{{ nindent 8 . }}{{ end }}
  {{- $volumes := include "kubemq.volumes" (list . (print $name "-config")) | trim }}
  {{- if or $volumes .Values.extraVolumes }}
  volumes:
    {{- nindent 4 $volumes }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- end }}
{{- end }}
