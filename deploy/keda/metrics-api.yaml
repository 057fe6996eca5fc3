# Scales consumers with KEDA's built-in metrics-api scaler, which reads the backlog from the management port.
# KEDA runs in its own namespace, so the address names the broker's: replace `default` with it.
# Add KEDA's namespace to the chart's value networkPolicy.namespaces.

# One pod of the Deployment order-worker for every 20 unsettled messages in the queue `orders`, and none while it is
# empty. Messages in flight count, so the last pod is not stopped while it works. Messages that a limit, a wait or a
# paused key holds back do not count.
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
    - type: metrics-api
      metadata:
        url: http://kubemq-api.default.svc:8080/api/v1/channels/queues/orders/backlog
        valueLocation: backlog
        targetValue: "20"
---
# One pod of the Deployment indexer for every 1,000 stored events of `changes` that the consumer group `indexers` has
# not received. This one also shows a broker with TLS and tokens.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: indexer
spec:
  scaleTargetRef:
    name: indexer
  # A group has no offset until its first member has subscribed.
  minReplicaCount: 1
  maxReplicaCount: 10
  triggers:
    - type: metrics-api
      metadata:
        url: https://kubemq-api.default.svc:8080/api/v1/channels/events_store/changes/backlog?group=indexers
        valueLocation: backlog
        targetValue: "1000"
        authMode: bearer
      authenticationRef:
        name: kubemq
---
# The token's client needs permission to read the channel. KEDA must trust the CA of the broker's certificate.
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: kubemq
spec:
  secretTargetRef:
    - {parameter: token, name: keda-kubemq-token, key: token}
