{{- $name := include "kubemq.name" . }}
# Gives each node a DNS name. The names must resolve before the pods are ready, because readiness needs a majority.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {app: {{ $name }}}
  {{- include "kubemq.serviceAnnotations" (list $ "headless") }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: {{ $name }}}
  ports:
    - {name: grpc-port, port: 50000}
    - {name: rest-port, port: 9090}
    - {name: api-port, port: 8080}
    - {name: cluster-port, port: 5228}
{{- range $interface, $port := dict "grpc" 50000 "rest" 9090 "api" 8080 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $interface }}
  labels: {app: {{ $name }}, interface: {{ $interface }}}
  {{- include "kubemq.serviceAnnotations" (list $ $interface) }}
spec:
  type: {{ get $.Values.expose $interface }}
  selector: {app: {{ $name }}}
  ports:
    - {name: {{ $interface }}-port, port: {{ $port }}}
{{- end }}
{{- if (.Values.kafka).enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-kafka
  labels: {app: {{ $name }}, interface: kafka}
  {{- include "kubemq.serviceAnnotations" (list $ "kafka") }}
spec:
  type: {{ .Values.expose.kafka | default "ClusterIP" }}
  selector: {app: {{ $name }}}
  ports:
    {{- $port := .Values.kafka.advertisedPort | default 9092 | int }}
    {{- if eq (toString .Values.expose.kafka) "NodePort" }}
    - {name: kafka-port, port: {{ $port }}, targetPort: 9092, {{ include "kubemq.nodePort" (list $ $port "kafka.advertisedPort") }}}
    {{- else }}
    - {name: kafka-port, port: {{ $port }}, targetPort: 9092}
    {{- end }}
{{- if and (ne (.Values.expose.kafka | default "ClusterIP") "ClusterIP") (not .Values.kafka.advertisedHost) }}
{{- fail "expose.kafka needs kafka.advertisedHost: clients outside Kubernetes cannot reach the name of the Service" }}
{{- end }}
{{- $externalType := .Values.expose.kafkaExternal | default "ClusterIP" }}
{{- with .Values.kafka.externalPort }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-kafka-external
  labels: {app: {{ $name }}, interface: kafka-external}
  {{- include "kubemq.serviceAnnotations" (list $ "kafkaExternal") }}
spec:
  type: {{ $externalType }}
  selector: {app: {{ $name }}}
  ports:
    {{- $port := $.Values.kafka.externalAdvertisedPort | default . | int }}
    - {name: kafka-external, port: {{ $port }}, targetPort: {{ . }}
      {{- if eq $externalType "NodePort" }}, {{ include "kubemq.nodePort" (list $ $port "kafka.externalAdvertisedPort") }}{{ end }}}
{{- else }}
{{- if or .Values.kafka.externalAdvertisedHost .Values.kafka.externalAdvertisedPort (ne $externalType "ClusterIP") }}
{{- fail "an external Kafka address needs kafka.externalPort, such as 9094" }}
{{- end }}
{{- end }}
{{- end }}
{{- if (.Values.amqp).enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-amqp
  labels: {app: {{ $name }}, interface: amqp}
  {{- include "kubemq.serviceAnnotations" (list $ "amqp") }}
spec:
  type: {{ .Values.expose.amqp | default "ClusterIP" }}
  selector: {app: {{ $name }}}
  ports:
    - {name: amqp-port, port: 5672}
    {{- if .Values.tls.secretName }}
    # The default port of amqps:// URLs.
    - {name: amqps-port, port: 5671, targetPort: 5672}
    {{- end }}
{{- end }}
{{- with .Values.bindingPorts }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-bindings
  labels: {app: {{ $name }}, interface: bindings}
  {{- include "kubemq.serviceAnnotations" (list $ "bindings") }}
spec:
  type: {{ $.Values.expose.bindings | default "ClusterIP" }}
  selector: {app: {{ $name }}}
  ports:
    {{- range $portName, $port := . }}
    - {name: {{ quote $portName }}, port: {{ $port }}}
    {{- end }}
{{- end }}
