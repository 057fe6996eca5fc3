# Objects are named after the release: `helm install kubemq` creates kubemq-grpc, kubemq-rest and kubemq-api.
# With nameOverride, their names start with RELEASE-NAME instead, and with fullnameOverride with just that name. Choose
# before you install, because the volumes are named in the same way.
nameOverride: ""
fullnameOverride: ""

# For `condition: kubemq.enabled` in a parent chart. This chart does not read it.
enabled: true

# 1 is enough for a laptop, and can grow later. 3 nodes tolerate one failure, and 5 tolerate two.
replicas: 3

image:
  # The repository to which you pushed the image from deploy/container/build.
  repository: kubemq
  # Defaults to the chart's version. VERSION-slim selects the image with only the default drivers.
  tag: ""
  pullPolicy: IfNotPresent

# Each node's volume. An empty storageClass selects the cluster's default.
volume:
  size: 20Gi
  storageClass: ""

# There is no CPU limit, because a throttled node looks like a failed one to its peers.
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 2Gi}

# Any settings, as in a configuration file: {store: {maxRetention: 7d}}. A change causes a rolling restart.
config: {}

# Connectors to databases, caches and services. A change takes effect within a minute or two, without a restart.
bindings: []

# Secrets whose entries become environment variables, for example passwords that bindings refer to as `env:NAME`.
envFromSecrets: []

# Secrets whose entries the bindings that are created through the API can use as `secret:NAME`. They are mounted as
# `connectors.secretsDir`, and a changed entry takes effect without a restart.
bindingSecrets: []

# The ports that `http` sources listen on, by name: {webhooks: 8088}. They get the Service kubemq-bindings.
bindingPorts: {}

# The port for Kafka clients, with the Service kubemq-kafka.
kafka:
  enabled: false
  # Where clients are told to connect. The default is the Service, which only clients inside Kubernetes can reach. If
  # all clients are outside, set expose.kafka and give the address of the load balancer.
  advertisedHost: ""
  advertisedPort: 9092
  # A second port, such as 9094, with the Service kubemq-kafka-external, for clients both inside and outside Kubernetes.
  # Set expose.kafkaExternal, and give the address at which clients reach that Service. Its port defaults to externalPort.
  externalPort: 0
  externalAdvertisedHost: ""
  externalAdvertisedPort: 0
  # Kafka's num.partitions and message.max.bytes. 0 keeps the broker's defaults, 1 and 1048588.
  defaultPartitions: 0
  maxMessageBytes: 0

# The port for RabbitMQ's clients, with the Service kubemq-amqp: 5672, and with `tls` also 5671.
amqp:
  enabled: false
  # The virtual hosts besides /.
  virtualHosts: []
  # The max size of a message's body. 0 keeps the broker's default, 16 MiB.
  maxMessageBytes: 0

tls:
  # A Secret with tls.crt and tls.key, such as cert-manager creates. When it is set, every port requires TLS.
  secretName: ""
  # Whether clients need a certificate signed by the CA in ca.crt of the same Secret.
  clientCertificates: false

users:
  # Whether clients log in as users, which `kubemq users` creates. Every call then needs a password or a token.
  enabled: false
  # A Secret whose entry `password` is that of the user `admin`. By default the chart generates the Secret NAME-admin and
  # keeps it. Set this with tools that render the chart without querying the cluster, such as Argo CD.
  adminSecretName: ""

tokens:
  # A Secret whose entry `key` verifies tokens (JWT). When it is set, every call needs a token. It replaces the keys
  # of an identity provider; for a secret beside those, put AUTHENTICATION_LOCAL_TOKENS_KEY into `envFromSecrets`.
  secretName: ""
  # The signature algorithm, such as RS256. A key set (JWKS) does not need it.
  signatureType: ""
  # Whether the nodes fetch token keys with their service account's token and the cluster's CA. Set it if the identity
  # provider in `config.authentication` is the Kubernetes API server. It gives that token to the provider.
  mountServiceAccountToken: false

cluster:
  # A Secret whose entry CLUSTER_SECRET authenticates the nodes to each other. By default the chart generates one at
  # installation and keeps it. Set this with tools that render the chart without querying the cluster, such as Argo CD:
  # they would generate a new secret each time. A pod does not start if the entry is missing.
  secretName: ""
  # Alternatively, a Secret with tls.crt, tls.key and ca.crt, such as cert-manager creates. Any server certificate
  # signed by that CA is accepted as a node.
  tlsSecretName: ""

# A bucket for scheduled backups and offloaded events.
bucket:
  # s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. file:///DIRECTORY needs a ReadWriteMany volume in
  # `extraVolumes`. Each release needs its own prefix.
  url: ""
  # The address of a compatible store, and the region in S3.
  endpoint: ""
  region: ""
  # Whether the store needs the bucket's name in the host name, and the KMS key that a bucket's policy requires.
  virtualHosted: false
  kmsKey: ""
  # The path of a private CA's certificate, in `extraVolumeMounts`.
  caFile: ""
  # A Secret whose entries `key` and `secret` are the settings bucket.key and bucket.secret.
  secretName: ""
  # Whether to use the identity of the machine, or of `pod.serviceAccountName`, instead of `secret`.
  useRole: false
  # How often the leader saves a backup to the bucket, such as 1h, and how many it keeps. Empty means never, and 0 the
  # broker's default.
  backupInterval: ""
  backupKeep: 0
  # The age from which stored events move to the bucket, such as 1d. Empty means never.
  offloadAfter: ""

# Backups to files, for a cluster without a bucket.
backup:
  # When a CronJob saves a backup, such as "0 3 * * *". Empty means never. It needs `users`, or `tokens` and
  # `config.api.admins`.
  schedule: ""
  # An existing PersistentVolumeClaim for the backup files. It needs space for one more than `keep`.
  claimName: ""
  # How many files are kept.
  keep: 7
  # A Secret whose entry `token` is an admin's token, or NAME:PASSWORD.
  tokenSecretName: ""
  # With tls.clientCertificates, a Secret with the job's tls.crt and tls.key.
  tlsSecretName: ""
  # A backup that takes longer fails.
  timeoutSeconds: 21600
  resources:
    requests: {cpu: 100m, memory: 64Mi}
    limits: {memory: 512Mi}

# While `action` is set, ALL NODES ARE STOPPED. See the manual before you use it.
recovery:
  # stop     only stops the nodes.
  # restore  runs a Job that restores `file`, from backup.claimName, into a new volume for node 0. With the
  #          file "-", it reads the backup from `kubectl attach`. With the file "bucket", it restores the newest
  #          backup in bucket.url, or the one whose id is `backup`.
  # doctor   runs a Job that checks the volume of `node` and prints its last log entry.
  # recover  runs a Job that makes `node` the only member, after the majority was lost for good.
  action: ""
  file: ""
  backup: ""
  node: 0
  # The Job has the nodes' labels and annotations, and for a restore their variables and volumes. These annotations
  # replace theirs, for example to keep out the sidecar of a service mesh, with which the Job would never end.
  podAnnotations: {}

# The Service type of each interface: ClusterIP, NodePort or LoadBalancer. The last two need authentication: `users`,
# `tokens`, `tls.clientCertificates` or `config.authentication`.
expose:
  grpc: ClusterIP
  rest: ClusterIP
  api: ClusterIP
  kafka: ClusterIP
  kafkaExternal: ClusterIP
  amqp: ClusterIP
  bindings: ClusterIP

# The interfaces that may be exposed without it, such as [grpc] on a private network, or [bindings] for `http` sources
# that have their own `auth`. List them too if authentication is set up in `envFromSecrets`, which the chart cannot read.
exposeUnauthenticated: []

# The annotations of each of those Services, and of the `headless` one: {grpc: {example.com/internal: "true"}}.
serviceAnnotations: {}

# A Job checks the configuration, the bindings and the members before each installation, upgrade and rollback.
checks:
  enabled: true
  # For example, to keep out the sidecar of a service mesh, with which the Job would never end.
  podAnnotations: {}
  # The node ports that your Kubernetes allows. A Kafka Service of type NodePort must advertise one of them.
  nodePortRange: 30000-32767

# `helm test` sends a message to this queue through the gRPC Service, and receives it.
test:
  queue: helm-test
  # With `tokens`, a Secret whose entry `token` may write and read the queue. With `users`, the default is `admin`.
  tokenSecretName: ""
  # With tls.clientCertificates, a Secret with tls.crt and tls.key for the client kubemq-cli, or for the token's client.
  tlsSecretName: ""

# Further volumes of the nodes' pods, and their mounts, for example for bindings that read or write files.
extraVolumes: []
extraVolumeMounts: []

# How long a stopping pod keeps serving, so that the Services and load balancers can drop it first.
shutdownDelaySeconds: 5

# How long a node may take to shut down. That delay and 10 more seconds, for the leader transfer and the disk, are
# reserved; the rest is for calls in progress.
terminationGracePeriodSeconds: 45

# The group that can write to the volumes. Use null on OpenShift, which assigns one itself.
fsGroup: 1001

# Further labels and annotations of the nodes' pods.
podLabels: {}
podAnnotations: {}

# The affinity of the nodes' pods. Without a podAntiAffinity here, they prefer different machines.
affinity: {}

# Other pod fields: nodeSelector, tolerations, priorityClassName, imagePullSecrets, topologySpreadConstraints.
pod: {}

# If the network plugin enforces policies, only the nodes can reach the peer port. Pods in the release's namespace can
# reach these ports, the Kafka and AMQP ports and the bindingPorts. An exposed interface is open to every address.
networkPolicy:
  enabled: true
  ports: [50000, 9090, 8080]
  # Further namespaces whose pods may connect, such as those of clients, Prometheus, KEDA and an ingress controller:
  # [shop, monitoring]. "*" admits all.
  namespaces: null

# For the Prometheus operator; other scrapers can use the pod annotations. If clients need a token or a certificate,
# set `metrics: {open: true}` in `config` so that scrapers do not.
serviceMonitor:
  enabled: false
  # The labels by which your Prometheus selects it, such as {release: kube-prometheus-stack}.
  labels: {}

# The alert rules of deploy/monitoring, for this release. They need the ServiceMonitor.
prometheusRule:
  enabled: false
  labels: {}
  # Alerts to leave out, for example to replace them with your own thresholds: [KubeMQOldBacklog].
  disabled: []

# The Grafana dashboards of deploy/monitoring, in a ConfigMap for Grafana's sidecar. They show every cluster, so enable
# them in one release only.
dashboards:
  enabled: false
  labels: {grafana_dashboard: "1"}
