# Generated from deploy/helm by `tests/deploy manifests`.
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kubemq
  labels: {app: kubemq}
  annotations:
    checksum/pod: "66440277d2917c04913eeec66dc62c804b7fc8fda79dc51327c4eb1666cca6c2"
spec:
  serviceName: kubemq
  replicas: 3
  # Start all pods at once: none becomes ready until a majority is running.
  podManagementPolicy: Parallel
  # In a rolling upgrade, let each node catch up before the next one restarts.
  minReadySeconds: 10
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  selector:
    matchLabels: {app: kubemq}
  template:
    metadata:
      labels:
        app: kubemq
      annotations:
        prometheus.io/path: /metrics
        prometheus.io/port: "8080"
        prometheus.io/scheme: http
        prometheus.io/scrape: "true"
    spec:
      terminationGracePeriodSeconds: 45
      # The broker does not use the Kubernetes API, and service link variables would collide with its settings.
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 1001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app: kubemq
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
        - name: kubemq
          image: kubemq:0.8.0
          imagePullPolicy: IfNotPresent
          envFrom:
            - secretRef: {name: kubemq}
          env:
            # A node derives its peers from its pod name: kubemq-0 finds kubemq-1.kubemq:5228, etc.
            - {name: CLUSTER_NAME, value: kubemq}
            - {name: CLUSTER_ROUTES, value: "kubemq:5228"}
            - {name: CLUSTER_SIZE, value: "3"}
            # Other pods and the kubelet's probes connect from outside the pod. The NetworkPolicy says which may.
            - {name: KUBEMQ_DEFAULT_BIND_ADDRESS, value: "::"}
            # A stopping pod keeps serving until the Services have dropped it.
            - {name: SHUTDOWN_DELAY_SECONDS, value: "5"}
            # Shorter than the pod's grace period, which also has to cover the leader transfer and that delay.
            - {name: KUBEMQ_TERMINATION_GRACE_PERIOD_SECONDS, value: "30"}
            # Commands in this container are admins through this socket. An emptyDir for it would block `kubectl drain`.
            - {name: KUBEMQ_API_SOCKET, value: /dev/shm/kubemq.sock}
            # The root file system is read-only, and the MongoDB driver needs its `ca_cert` in a file.
            - {name: TMPDIR, value: /dev/shm}
            - {name: CONNECTORS_SKIP_INVALID, value: "true"}
          ports:
            - {name: grpc-port, containerPort: 50000}
            - {name: rest-port, containerPort: 9090}
            - {name: api-port, containerPort: 8080}
            - {name: cluster-port, containerPort: 5228}
          # After a crash a node replays its log first. Allow up to an hour for that.
          startupProbe:
            httpGet: {path: /health, port: api-port, scheme: HTTP}
            periodSeconds: 2
            failureThreshold: 1800
          # Be lenient: restarting a slow node does not make it faster.
          livenessProbe:
            httpGet: {path: /health, port: api-port, scheme: HTTP}
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            httpGet: {path: /ready, port: api-port, scheme: HTTP}
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle:
            # A leader transfers leadership while it is still serving.
            preStop:
              exec: {command: [kubemq, cluster, transfer]}
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: kubemq-vol, mountPath: /kubemq/store}
  volumeClaimTemplates:
    - metadata:
        name: kubemq-vol
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
---
# Gives each node a DNS name. The names must resolve before the pods are ready, because readiness needs a majority.
apiVersion: v1
kind: Service
metadata:
  name: kubemq
  labels: {app: kubemq}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: kubemq}
  ports:
    - {name: grpc-port, port: 50000}
    - {name: rest-port, port: 9090}
    - {name: api-port, port: 8080}
    - {name: cluster-port, port: 5228}
---
apiVersion: v1
kind: Service
metadata:
  name: kubemq-api
  labels: {app: kubemq, interface: api}
spec:
  type: ClusterIP
  selector: {app: kubemq}
  ports:
    - {name: api-port, port: 8080}
---
apiVersion: v1
kind: Service
metadata:
  name: kubemq-grpc
  labels: {app: kubemq, interface: grpc}
spec:
  type: ClusterIP
  selector: {app: kubemq}
  ports:
    - {name: grpc-port, port: 50000}
---
apiVersion: v1
kind: Service
metadata:
  name: kubemq-rest
  labels: {app: kubemq, interface: rest}
spec:
  type: ClusterIP
  selector: {app: kubemq}
  ports:
    - {name: rest-port, port: 9090}
---
# Keeps a majority available: draining a machine waits until previously evicted pods are ready again.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kubemq
  labels: {app: kubemq}
spec:
  minAvailable: 2
  selector:
    matchLabels: {app: kubemq}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kubemq
  labels: {app: kubemq}
  annotations: {kubemq/namespaces: ""}
spec:
  podSelector:
    matchLabels: {app: kubemq}
  ingress:
    # Only the nodes themselves, and the check before a change, may connect to the peer port.
    - from:
        - podSelector:
            matchLabels: {app: kubemq}
        - podSelector:
            matchLabels: {app: kubemq-check}
      ports: [{port: 5228}]
    # Clients in this namespace. For another, add: namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: NAME}}
    - from:
        - podSelector: {}
      ports:
        - {port: 50000}
        - {port: 9090}
        - {port: 8080}
