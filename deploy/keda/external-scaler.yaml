# Scales consumers with KubeMQ's external scaler, which is installed separately from github.com/kubemq-io/kubemq-keda.
# It reads the channel list over gRPC, and supports only queues. Replace `default` with the namespaces of the scaler
# and the broker. If they differ, add the scaler's to the chart's value networkPolicy.namespaces.

# One pod of the Deployment order-worker for every 20 waiting messages in the queue `orders`.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: order-worker
spec:
  scaleTargetRef:
    name: order-worker
  minReplicaCount: 0
  maxReplicaCount: 30
  pollingInterval: 10
  triggers:
    - type: external
      metadata:
        scalerAddress: kubemq-keda-scaler.default.svc:9090
        kubemqAddress: kubemq-grpc.default.svc:50000
        queueName: orders
        targetWaiting: "20"
