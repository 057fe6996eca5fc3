# Generated from deploy/helm by `tests/deploy manifests`.
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: kubemq
  labels:
    app: kubemq
spec:
  selector:
    matchLabels: {app: kubemq, interface: api}
  endpoints:
    - port: api-port
      path: /metrics
