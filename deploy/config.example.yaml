# Every key that the server supports, with its default. Keys that are omitted keep their default.
# Flags override environment variables, which override this file. Durations and sizes may have a unit:
# 90s, 15m, 12h, 7d, 1h30m; 512KiB, 64MiB, 2GiB.

# The name of this node in responses, metrics and logs. Dots become underscores. The default is the machine's
# host name. Values: text. Environment: HOST, KUBEMQ_HOST. Since 0.1.
# host:

# What an acknowledgment guarantees. group: the message has been fsynced on a majority of nodes; messages that
# arrive during an fsync share the next one. interval: the message has been written to the operating system and
# is fsynced soon afterwards, so it survives a process crash, but a power loss can lose the most recently
# acknowledged messages. Values: group, interval. Environment: KUBEMQ_DURABILITY. Since 0.1.
durability: group

# By default (lenient), this broker departs from KubeMQ 2.4 where that protects messages or helps users. strict,
# meant for comparison, restores the behavior of KubeMQ 2.4: delays and TTLs are at most 12 hours by default, a
# dead-lettered message keeps its remaining TTL, a message that names no dead-letter queue is dropped at its
# receive limit, a consumer's broken connection does not count as a delivery of its unacknowledged messages, a
# queue that has ever been read reports one subscriber, and a client that reads an events store channel without
# a group is rejected if it subscribes to that channel again. Values: lenient, strict. Environment:
# KUBEMQ_COMPATIBILITY. Since 0.2.
compatibility: lenient

# Channel rules, such as `[{kind: queues, pattern: orders.*, maxReceiveCount: 5, orderBy: tags.customer}]`. Each
# has a `kind` (queues, events_store or events), a `pattern` and its settings: maxReceiveCount, deadLetterQueue,
# onReceiveLimit, maxAge, onExpiry, maxMessages, maxBytes, overflow, maxDelay, backoff, batchWait,
# processingTimeout, dedupBy, dedupWindow, uniqueBy, orderBy, priorityBy, deliverAt, delayKey, fairBy,
# maxInFlight, maxInFlightPerKey, maxMessagesPerKey, maxDeliveryRate, maxDeliveryRatePerKey, lease, compactBy,
# offloadAfter, startPosition, filters or without. They are reloaded when the file changes. Give all nodes the
# same rules, or set them once with `kubemq rules set`. Values: a list of sections. Environment:
# KUBEMQ_CHANNELS. Since 0.3.
# channels:

# Messages to send at fixed times, such as `[{name: nightly, cron: '30 2 * * *', zone: Europe/Berlin, channel:
# reports, message: {body: run}}]`. Each may also have a `kind` (queues or events_store) and `paused`. They are
# reloaded when the file changes. Give all nodes the same schedules, or set them once with `kubemq schedules
# set`. Values: a list of sections. Environment: KUBEMQ_SCHEDULES. Since 0.3.
# schedules:

# The bindings that connect channels to databases, caches, other brokers and services. Each has a name, a source
# and a target. `kubemq bindings kinds` lists the available sources and targets. Bindings can be changed while
# the server runs. Values: a list of sections. Environment: KUBEMQ_BINDINGS. Since 0.3.
# bindings:

# A fixed number of threads that serve clients, peers and bindings. Disk I/O has threads of its own. With 0, the
# number follows the load: a quiet node uses one, which is fastest for single messages, and a busy node uses
# `workers.maxThreads`. Values: 0 to 1024 threads. Environment: KUBEMQ_WORKER_THREADS. Since 0.4.
workerThreads: 0

store:

  # The data directory, which holds all durable state. Only one process can use it at a time. Values: a directory.
  # Environment: STORE_STORE_PATH, KUBEMQ_DATA. Since 0.1.
  storePath: ./kubemq-data

  # The size of one log segment file, which is preallocated. Disk space is reclaimed in whole segments. Values:
  # 1MiB to 1GiB. Environment: STORE_SEGMENT_SIZE. Since 0.1.
  segmentSize: 64MiB

  # The age from which the leader compresses stored events. It does so earlier if disk space or index memory runs
  # short. With `off`, only compacted or offloaded channels and topics near their `retention.bytes` are
  # compressed. Values: a duration from 1s to 365d, or off. Environment: STORE_PACK_AFTER. Since 0.5.
  packAfter: 5m

  # The age from which stored events move to the bucket of `bucket.url`. They move earlier if disk space runs
  # short. Retention still deletes them, so raise `store.maxRetention` too. The rule `offloadAfter` overrides this
  # for some channels. Values: a duration from 1s to 365d, or off. Environment: STORE_OFFLOAD_AFTER. Since 0.7.
  offloadAfter: off

  # The idle time after the last write before a snapshot of the index is written. A snapshot shortens the log
  # replay at the next start and allows disk space to be reclaimed. Under load, a snapshot is written whenever the
  # log has grown enough. Values: 1 to 3600 seconds. Environment: STORE_SNAPSHOT_IDLE. Since 0.1.
  snapshotIdle: 60s

  # The time between two scrubs, each of which reads and verifies the whole log. The first scrub starts five
  # minutes after startup, or after this interval if it is shorter. A scrub that a restart has interrupted
  # continues then. Values: 1 to 31622400 seconds. Environment: STORE_SCRUB_INTERVAL. Since 0.1.
  scrubInterval: 86400s

  # With durability interval, the maximum time before an acknowledged message is fsynced. It has no effect with
  # durability group. Values: 10 to 60000 milliseconds. Environment: STORE_FLUSH_INTERVAL_MILLISECONDS. Since 0.1.
  flushIntervalMilliseconds: 1000

  # How long stored events are kept; 0 means forever. Unless you set it, older events stay for as long as a
  # binding or a saved offset has not read them. A value that you set is a hard limit. It does not apply to
  # queues, which keep their messages until they are consumed. Values: 0 to 52704000 minutes. Environment:
  # STORE_MAX_RETENTION. Since 0.1.
  # maxRetention: 7d

  # The maximum number of stored events per channel; 0 means no limit. Above it, the oldest events are deleted
  # within ten seconds. It does not apply to queues. Values: 0 to 9223372036854775807 events. Environment:
  # STORE_MAX_MESSAGES. Since 0.1.
  maxMessages: 0

  # The maximum bytes of stored events per channel; 0 means no limit. Above it, the oldest events are deleted
  # within ten seconds. It does not apply to queues. Values: 0 to 9223372036854775807. Environment:
  # STORE_MAX_QUEUE_SIZE. Since 0.1.
  maxQueueSize: 0

  # Retention rules by channel name, such as `orders.*: age=90m, events=1000; audit.>: bytes=10GiB`. * matches one
  # part of a name, and a final > matches all remaining parts. The first matching rule applies, and limits that it
  # omits keep their global values. Ages are in s, m, h or d. Values: rules of the form channel: age=7d,
  # events=1000, bytes=1GiB; …. Environment: STORE_RETENTION. Since 0.1.
  # retention:

  # How long the offset of a client or consumer group in an events store channel is kept after its last use; 0
  # means forever. After that, the default retention deletes the events that it has not read. An offset from which
  # the subscriber can still resume without a gap is kept regardless of its age. A channel keeps at most 100000
  # offsets; above that, new clients and groups are rejected. Values: 0 to 52704000 minutes. Environment:
  # STORE_READER_RETENTION. Since 0.1.
  readerRetention: 30d

  # The maximum number of queues and events store channels. 0 means one for every 2 KiB of `limits.index`, which
  # follows the memory limit, and at least 100000. In a cluster the leader's value applies. Lowering it removes no
  # channel. Values: 0 to 9223372036854775807 channels. Environment: STORE_MAX_QUEUES. Since 0.3.
  maxQueues: 0

  # How long an empty, unused queue or events store channel is kept; 0 means forever. A channel is never removed
  # if it was created explicitly, holds messages or has a subscriber's offset. The next message recreates a
  # removed channel, and stored events continue its sequences. Once 90% of `store.maxQueues` is in use, idle
  # channels are removed after one minute. Values: 0 to 52704000 minutes. Environment: STORE_MAX_PURGE_INACTIVE.
  # Since 0.1.
  maxPurgeInactive: 1d

  # The compatibility mode for events store subscriptions. lenient: a start time may be in seconds, milliseconds,
  # microseconds or nanoseconds, and a client may subscribe to several channels. strict, for comparison with
  # KubeMQ 2.4: start times are always nanoseconds, and a client may have only one subscription at a time. Values:
  # lenient, strict. Environment: STORE_SUBSCRIPTIONS. Since 0.1.
  subscriptions: lenient

bucket:

  # The bucket for scheduled backups and offloaded events: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX,
  # az://CONTAINER/PREFIX or file:///DIRECTORY. Each cluster needs its own prefix. In a cluster, a directory must
  # be a mount that all nodes share. Values: an s3://, gs://, az:// or file:// URL. Environment:
  # KUBEMQ_BUCKET_URL. Since 0.7.
  # url:

  # The address of a compatible store, such as https://minio.example.com:9000. If empty, the provider's own
  # service is used. Values: an http:// or https:// URL. Environment: KUBEMQ_BUCKET_ENDPOINT. Since 0.7.
  # endpoint:

  # The region of an S3 bucket. If empty, it is us-east-1, or with `bucket.useRole` the value of AWS_REGION.
  # Values: text. Environment: KUBEMQ_BUCKET_REGION. Since 0.7.
  # region:

  # Whether requests to S3 put the bucket's name before the host name of the endpoint, instead of into the path.
  # Alibaba's and Tencent's stores require that. Values: true or false. Environment: KUBEMQ_BUCKET_VIRTUAL_HOSTED.
  # Since 0.8.
  virtualHosted: false

  # A PEM file with CAs that verify the bucket's service, in addition to the system's. Nothing else uses them.
  # Values: a file. Environment: KUBEMQ_BUCKET_CA_FILE. Since 0.8.
  # caFile:

  # The ARN, id or alias of the KMS key that each upload to S3 names, for a bucket whose policy requires that. If
  # empty, the bucket's default encryption applies. Values: text. Environment: KUBEMQ_BUCKET_KMS_KEY. Since 0.8.
  # kmsKey:

  # The access key id for S3, or the name of the storage account for Azure. Google needs none. Values: secret
  # text, never displayed. Environment: KUBEMQ_BUCKET_KEY. Since 0.7.
  # key:

  # The secret access key for S3, the JSON key of a service account for Google, or the account key for Azure.
  # Values: secret text, never displayed. Environment: KUBEMQ_BUCKET_SECRET. Since 0.7.
  # secret:

  # Whether the credentials come from the provider's environment variables, a workload identity or the machine's
  # metadata service, instead of `bucket.secret`. Values: true or false. Environment: KUBEMQ_BUCKET_USE_ROLE.
  # Since 0.7.
  useRole: false

  # How long offloaded events stay in the bucket after they have expired or were deleted. A backup file that is
  # older than this may name objects that are gone. Scheduled backups keep their objects regardless. Values: 0 to
  # 315360000 seconds. Environment: KUBEMQ_BUCKET_DELETE_DELAY. Since 0.7.
  deleteDelay: 7d

backup:

  # How often the leader saves a backup into the bucket, such as `1h`. It needs `bucket.url`. After a backup, the
  # next one waits at least as long as that one took. Values: a duration from 1s to 365d, or off. Environment:
  # KUBEMQ_BACKUP_INTERVAL. Since 0.7.
  interval: off

  # How many whole backups stay in the bucket. The largest value of all nodes applies. Backups from before a start
  # of the whole cluster also stay for `bucket.deleteDelay`. Values: 1 to 1000 backups. Environment:
  # KUBEMQ_BACKUP_KEEP. Since 0.7.
  keep: 24

grpc:

  # The port of the gRPC interface, which the SDKs use. 0 picks any free port. Values: a port, 0 to 65535.
  # Environment: CONNECTORS_GRPC_PORT, GRPC_PORT, KUBEMQ_GRPC_PORT. Since 0.1.
  port: 50000

  # The address that gRPC, REST, Kafka and AMQP listen on: :: for all interfaces, 0.0.0.0 for all IPv4 interfaces,
  # 127.0.0.1 for localhost only. Until it is set, a broker without authentication rejects callers on other
  # machines. The variable KUBEMQ_DEFAULT_BIND_ADDRESS, which the image sets to ::, counts as its value if it has
  # no other. Values: an IP address. Environment: CONNECTORS_GRPC_BIND_ADDRESS, GRPC_BIND_ADDRESS. Since 0.1.
  # bindAddress: "::"

  # The maximum size of a gRPC message in either direction. Values: 1KiB to 1GiB. Environment:
  # CONNECTORS_GRPC_BODY_LIMIT, GRPC_BODY_LIMIT. Since 0.1.
  bodyLimit: 104857600

  # How long a gRPC client may be silent before it gets a keepalive ping. Values: 1 to 3600 seconds. Environment:
  # GRPC_KEEPALIVE_INTERVAL_SECONDS. Since 0.5.
  keepaliveIntervalSeconds: 30

  # How long a gRPC client may take to respond to a keepalive ping before its connection is closed. The time is
  # extended while the client holds a message under the rule `processingTimeout`. Values: 1 to 86400 seconds.
  # Environment: GRPC_KEEPALIVE_TIMEOUT_SECONDS. Since 0.5.
  keepaliveTimeoutSeconds: 20

  # Whether Go clients get an extra response for each poll that they have settled, if the poll's request id is a
  # UUID. kubemq-go 1.9 then frees the poll's messages and calls its `OnComplete`; otherwise its memory grows
  # without bound. Go 2 logs a warning for each. With `compatibility: strict` the default is false. Values: true
  # or false. Environment: GRPC_COMPLETE_GO_POLLS. Since 0.7.
  completeGoPolls: true

  # The version that a ping reports, as three numbers. Some clients log a warning for a version that they do not
  # know. `kubemq --version` shows the program's real version. Values: text. Environment: GRPC_REPORTED_VERSION.
  # Since 0.1.
  reportedVersion: 2.6.0

rest:

  # Whether the REST and WebSocket interface is enabled. Values: true or false. Environment:
  # CONNECTORS_REST_ENABLE, REST_ENABLE. Since 0.2.
  enable: true

  # The port of the REST and WebSocket interface. 0 picks any free port. If this key is not set and the default
  # port is in use, the node logs a warning and starts without the interface. Values: a port, 0 to 65535.
  # Environment: CONNECTORS_REST_PORT, REST_PORT, KUBEMQ_REST_PORT. Since 0.2.
  port: 9090

  # The maximum size of a REST request body or a WebSocket frame. Values: 1KiB to 1GiB. Environment:
  # CONNECTORS_REST_BODY_LIMIT, REST_BODY_LIMIT. Since 0.2.
  bodyLimit: 104857600

  # How long a client may take to send the body of a REST request; 0 means one day. Values: 0 to 86400 seconds.
  # Environment: CONNECTORS_REST_READ_TIMEOUT, REST_READ_TIMEOUT. Since 0.3.
  readTimeout: 60s

  # The origins that may call REST and open WebSockets from a browser, such as https://shop.example. local allows
  # pages served from localhost, on any port. * allows any page that anyone on the network opens. Clients other
  # than browsers are not affected. Values: a comma-separated list. Environment:
  # CONNECTORS_REST_CORS_ALLOW_ORIGINS, REST_CORS_ALLOW_ORIGINS. Since 0.3.
  cors.allowOrigins: local

  # The HTTP methods that allowed origins may use. Values: a comma-separated list. Environment:
  # CONNECTORS_REST_CORS_ALLOW_METHODS, REST_CORS_ALLOW_METHODS. Since 0.3.
  cors.allowMethods: GET,POST

  # The request headers that allowed origins may send. If empty, all are allowed. Values: a comma-separated list.
  # Environment: CONNECTORS_REST_CORS_ALLOW_HEADERS, REST_CORS_ALLOW_HEADERS. Since 0.3.
  # cors.allowHeaders:

  # Whether browsers may include cookies and client certificates in requests from allowed origins. Values: true or
  # false. Environment: CONNECTORS_REST_CORS_ALLOW_CREDENTIALS, REST_CORS_ALLOW_CREDENTIALS. Since 0.3.
  cors.allowCredentials: false

  # The response headers that allowed origins may read in addition to the standard ones. Values: a comma-separated
  # list. Environment: CONNECTORS_REST_CORS_EXPOSE_HEADERS, REST_CORS_EXPOSE_HEADERS. Since 0.3.
  # cors.exposeHeaders:

  # How long browsers may cache a preflight response; 0 leaves it to the browser. Values: 0 to 86400 seconds.
  # Environment: CONNECTORS_REST_CORS_MAX_AGE, REST_CORS_MAX_AGE. Since 0.3.
  cors.maxAge: 0

api:

  # The management port, which serves the dashboard, /api/v1, /health, /ready and /metrics. 0 picks any free port.
  # Values: a port, 0 to 65535. Environment: API_PORT, KUBEMQ_API_PORT. Since 0.1.
  port: 8080

  # The admins, who may do everything on the management port: client names, or group:NAME for a group in a token.
  # Without authentication, a caller on localhost is an admin. Values: a comma-separated list. Environment:
  # API_ADMINS. Since 0.3.
  # admins:

  # The path of a Unix socket that also serves the management API. Only the server's own user can use it, and is
  # an admin there without a token or TLS. Commands use it if they have this variable and no address. Values:
  # text. Environment: KUBEMQ_API_SOCKET. Since 0.5.
  # socket:

  # The host names under which a broker without authentication is reached, for example through a proxy; * allows
  # all. On localhost, REST and the management port reject any other Host header, except an IP address or
  # localhost. Values: a comma-separated list. Environment: API_HOSTS. Since 0.3.
  # hosts:

  # Whether every caller of the management port may read, send and delete messages. By default, a caller without
  # credentials may only view figures, unless it is on localhost. Values: true or false. Environment: API_OPEN.
  # Since 0.3.
  open: false

  # The URL of the OpenID Connect provider with which users sign in to the dashboard. Its ID tokens count only on
  # the management port. Values: text. Environment: API_OIDC_ISSUER. Since 0.3.
  # oidc.issuer:

  # The id of the dashboard's public client at that provider. Values: text. Environment: API_OIDC_CLIENT_ID. Since
  # 0.3.
  # oidc.clientId:

  # The claim that names the user in `api.admins`, the policy and the audit trail. Choose one that users cannot
  # change themselves. Values: text. Environment: API_OIDC_NAME_CLAIM. Since 0.3.
  oidc.nameClaim: sub

  # The claim that lists the user's groups for the policy and `api.admins`. Values: text. Environment:
  # API_OIDC_GROUPS_CLAIM. Since 0.3.
  oidc.groupsClaim: groups

  # A PEM file with the CAs that verify the dashboard's provider. They replace the system's CAs. Values: a file.
  # Environment: API_OIDC_CA_FILE. Since 0.6.
  # oidc.caFile:

  # The scopes that the dashboard requests. Some providers need `groups` too. Values: a comma-separated list.
  # Environment: API_OIDC_SCOPES. Since 0.3.
  oidc.scopes: openid,profile,email

  # The origin of the provider's token endpoint, if it is not that of the issuer, as with Amazon Cognito. Values:
  # text. Environment: API_OIDC_TOKEN_ORIGIN. Since 0.3.
  # oidc.tokenOrigin:

  # The address that the management interface listens on: :: for all interfaces, 0.0.0.0 for all IPv4 interfaces,
  # 127.0.0.1 for localhost only. Until it is set, a broker without authentication rejects callers on other
  # machines, also health probes. KUBEMQ_DEFAULT_BIND_ADDRESS applies here too. Values: an IP address.
  # Environment: API_BIND_ADDRESS. Since 0.1.
  # bindAddress: "::"

kafka:

  # Whether Kafka clients can connect. A topic is the events store channel of the same name. Values: true or
  # false. Environment: CONNECTORS_KAFKA_ENABLE, KUBEMQ_KAFKA_ENABLE. Since 0.4.
  enable: false

  # The port for Kafka clients, on grpc.bindAddress. 0 picks any free port. Values: a port, 0 to 65535.
  # Environment: CONNECTORS_KAFKA_PORT, KUBEMQ_KAFKA_PORT. Since 0.4.
  port: 9092

  # The host name or address that Kafka clients are told to connect to. Several nodes may share one, such as that
  # of a load balancer. If empty, a node of a cluster uses its host in cluster.peers, and a standalone node uses
  # the address at which the client reached it. Values: text. Environment: CONNECTORS_KAFKA_ADVERTISED_HOST,
  # KUBEMQ_KAFKA_ADVERTISED_HOST. Since 0.4.
  # advertisedHost:

  # The port that Kafka clients are told to connect to; 0 means the one that the node listens on. Values: a port,
  # 0 to 65535. Environment: CONNECTORS_KAFKA_ADVERTISED_PORT, KUBEMQ_KAFKA_ADVERTISED_PORT. Since 0.4.
  advertisedPort: 0

  # A second port for Kafka clients, on grpc.bindAddress, which advertises its own address. Use it for clients
  # outside the network of the nodes. 0 means none. Values: a port, 0 to 65535. Environment:
  # CONNECTORS_KAFKA_EXTERNAL_PORT, KUBEMQ_KAFKA_EXTERNAL_PORT. Since 0.5.
  externalPort: 0

  # The host name or address that clients of kafka.externalPort are told to connect to. That port needs it.
  # Values: text. Environment: CONNECTORS_KAFKA_EXTERNAL_ADVERTISED_HOST, KUBEMQ_KAFKA_EXTERNAL_ADVERTISED_HOST.
  # Since 0.5.
  # externalAdvertisedHost:

  # The port that clients of kafka.externalPort are told to connect to; 0 means kafka.externalPort. Values: a
  # port, 0 to 65535. Environment: CONNECTORS_KAFKA_EXTERNAL_ADVERTISED_PORT,
  # KUBEMQ_KAFKA_EXTERNAL_ADVERTISED_PORT. Since 0.5.
  externalAdvertisedPort: 0

  # Whether a topic is created when a Kafka client that may write to it first uses it. Values: true or false.
  # Environment: CONNECTORS_KAFKA_AUTO_CREATE_TOPICS, KUBEMQ_KAFKA_AUTO_CREATE_TOPICS. Since 0.4.
  autoCreateTopics: true

  # The partitions of a topic that a Kafka client creates by using it, or without giving a number. It is Kafka's
  # num.partitions. Values: 1 to 1024 partitions. Environment: CONNECTORS_KAFKA_DEFAULT_PARTITIONS,
  # KUBEMQ_KAFKA_DEFAULT_PARTITIONS. Since 0.5.
  defaultPartitions: 1

  # The max size of a record batch as it is sent, for topics without max.message.bytes. It is Kafka's
  # message.max.bytes. Values: 1 to 2147483647. Environment: CONNECTORS_KAFKA_MAX_MESSAGE_BYTES,
  # KUBEMQ_KAFKA_MAX_MESSAGE_BYTES. Since 0.5.
  maxMessageBytes: 1048588

  # The longest transaction.timeout.ms that a producer may ask for. Readers wait behind an open transaction for up
  # to that long. It is Kafka's transaction.max.timeout.ms. Values: 1 to 2147483 seconds. Environment:
  # KUBEMQ_KAFKA_MAX_TRANSACTION_TIMEOUT. Since 0.5.
  maxTransactionTimeout: 900s

amqp:

  # Whether RabbitMQ's clients can connect, with AMQP 0-9-1. An AMQP queue is the queue of the same name. Values:
  # true or false. Environment: KUBEMQ_AMQP_ENABLE. Since 0.8.
  enable: false

  # The port for AMQP clients, on grpc.bindAddress. 0 picks any free port. Values: a port, 0 to 65535.
  # Environment: KUBEMQ_AMQP_PORT. Since 0.8.
  port: 5672

  # The virtual hosts that AMQP clients may use besides /. In the virtual host shop, the queue orders is the
  # channel shop.orders. Values: a comma-separated list. Environment: KUBEMQ_AMQP_VIRTUAL_HOSTS. Since 0.8.
  # virtualHosts:

  # The max size of the body of a message that an AMQP client publishes. grpc.bodyLimit applies too. Values: 1 to
  # 512MiB. Environment: KUBEMQ_AMQP_MAX_MESSAGE_BYTES. Since 0.8.
  maxMessageBytes: 16MiB

security:

  # A PEM file with the server certificate, followed by any intermediate certificates. When it and its key are
  # set, the client and management ports accept only TLS. The peer port and `http` sources have their own
  # settings. The file is reloaded when it changes. Values: a file. Environment: SECURITY_CERT_FILENAME. Since
  # 0.3.
  # cert.filename:

  # The server certificate as inline text, in PEM or base64. It takes precedence over the file. Values: secret
  # text, never displayed. Environment: SECURITY_CERT_DATA. Since 0.3.
  # cert.data:

  # A PEM file with the certificate's private key. Values: a file. Environment: SECURITY_KEY_FILENAME. Since 0.3.
  # key.filename:

  # The private key as inline text, in PEM or base64. It takes precedence over the file. Values: secret text,
  # never displayed. Environment: SECURITY_KEY_DATA. Since 0.3.
  # key.data:

  # A PEM file with the certificate authorities (CAs) for client certificates. When it is set, every client needs
  # a certificate signed by one of them; only /health and /ready work without one. Values: a file. Environment:
  # SECURITY_CA_FILENAME. Since 0.3.
  # ca.filename:

  # The client CAs as inline text, in PEM or base64. It takes precedence over the file. Values: secret text, never
  # displayed. Environment: SECURITY_CA_DATA. Since 0.3.
  # ca.data:

  # Whether the name in a client's certificate is its identity. If false, the certificate only allows the client
  # to connect. Values: true or false. Environment: SECURITY_CERTIFICATES_NAME_CLIENTS. Since 0.3.
  certificatesNameClients: true

  # The field of a client certificate that names the client: the common name, or the first subject alternative
  # name (SAN) of the given type. With cn, a certificate without a common name is named by its first SAN. Values:
  # cn, uri, dns, email. Environment: SECURITY_CERTIFICATE_NAME. Since 0.3.
  certificateName: cn

authentication:

  # Whether every call requires a token (JWT) or a user's password. Only /health, /ready, the gRPC method Ping and
  # the gRPC health service work without one, as does the dashboard's sign-in page. Values: true or false.
  # Environment: AUTHENTICATION_ENABLE. Since 0.3.
  # enable: false

  # Whether the users of `kubemq users` can log in with their passwords. A token key is then optional. It requires
  # `authentication.enable`. Values: true or false. Environment: AUTHENTICATION_USERS. Since 0.7.
  users: false

  # The password of the user admin, who may do everything: 12 to 256 printable ASCII characters without spaces.
  # The user exists while this is set, and also works without a leader and after a restore. Values: secret text,
  # never displayed. Environment: AUTHENTICATION_ADMIN_PASSWORD. Since 0.7.
  # adminPassword:

  # With oidc, tokens are verified against the OpenID Connect provider in `authentication.config`. A key or URL in
  # `authentication.jwtConfig` replaces only the provider's keys, not its issuer and audience. Values: text.
  # Environment: AUTHENTICATION_TYPE. Since 0.3.
  # type:

  # The OpenID Connect provider as JSON, optionally base64-encoded, with the fields issuer (its URL) and clientID
  # (the audience of its tokens). Values: secret text, never displayed. Environment: AUTHENTICATION_CONFIG. Since
  # 0.3.
  # config:

  # A PEM file with the CAs that verify the identity provider when its keys are fetched. They replace the system's
  # CAs. Values: a file. Environment: AUTHENTICATION_PROVIDER_CA_FILE. Since 0.6.
  # provider.caFile:

  # A file with a bearer token for fetching the provider's keys over HTTPS, as Kubernetes requires. It is read for
  # each fetch, so it may be rotated. Values: a file. Environment: AUTHENTICATION_PROVIDER_TOKEN_FILE. Since 0.6.
  # provider.tokenFile:

  # The key that verifies tokens: the shared secret for HS256, HS384 and HS512, or the public key in PEM for other
  # algorithms. It takes precedence over the file. Values: secret text, never displayed. Environment:
  # AUTHENTICATION_JWT_CONFIG_KEY. Since 0.3.
  # jwtConfig.key:

  # A file with the token key or with a key set (JWKS). It is reloaded when it changes. Values: a file.
  # Environment: AUTHENTICATION_JWT_CONFIG_FILE_PATH. Since 0.3.
  # jwtConfig.filePath:

  # The URL of an identity provider's public keys (JWKS). They are refetched every five minutes, and when a token
  # names an unknown key, but at most once in ten seconds. Values: an http:// or https:// URL. Environment:
  # AUTHENTICATION_JWT_CONFIG_JWKS_URL. Since 0.3.
  # jwtConfig.jwksUrl:

  # The signature algorithm of tokens: HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384
  # or EdDSA. It is optional with a key set. Values: text. Environment: AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE.
  # Since 0.3.
  # jwtConfig.signatureType:

  # The accepted audiences (aud); a token must name one of them. It is required with `jwksUrl`. If empty, the
  # audience is not checked. Values: a comma-separated list. Environment: AUTHENTICATION_JWT_CONFIG_AUDIENCE.
  # Since 0.3.
  # jwtConfig.audience:

  # The accepted issuers (iss); a token must name one of them. If empty, the issuer is not checked. Values: a
  # comma-separated list. Environment: AUTHENTICATION_JWT_CONFIG_ISSUER. Since 0.3.
  # jwtConfig.issuer:

  # A file with a secret (HS256) for `kubemq token create`, whose tokens are then accepted beside an identity
  # provider's. They need the claims ClientID and exp, and may have groups. It is reloaded when it changes.
  # Values: a file. Environment: AUTHENTICATION_LOCAL_TOKENS_FILE_PATH. Since 0.6.
  # localTokens.filePath:

  # The secret of local tokens as inline text. It takes precedence over the file. Values: secret text, never
  # displayed. Environment: AUTHENTICATION_LOCAL_TOKENS_KEY. Since 0.6.
  # localTokens.key:

  # Whether a token must have the claim ClientID, which is then the caller's identity. With a policy the default
  # is true, unless certificates or `authentication.identityClaim` name the clients. If false, a token without the
  # claim is valid for any ClientID, and so for anything that the policy allows any client to do. Values: true or
  # false. Environment: AUTHENTICATION_REQUIRE_CLIENT_ID. Since 0.3.
  # requireClientId: false

  # The claim that names the client, such as sub, azp or preferred_username; dots select a nested claim. Every
  # token must then have it, and its value is the caller's identity. If empty, the claim is ClientID. Values:
  # text. Environment: AUTHENTICATION_IDENTITY_CLAIM. Since 0.3.
  # identityClaim:

  # The claim that lists the caller's groups for the policy and `api.admins`, such as roles or realm_access.roles.
  # Values: text. Environment: AUTHENTICATION_GROUPS_CLAIM. Since 0.3.
  groupsClaim: groups

authorization:

  # Whether a policy controls which clients may read and write which channels. Anything that it does not allow is
  # denied. Values: true or false. Environment: AUTHORIZATION_ENABLE. Since 0.3.
  # enable: false

  # The policy: a JSON list of rules, optionally base64-encoded. It takes precedence over the file, which takes
  # precedence over the URL. Values: secret text, never displayed. Environment: AUTHORIZATION_POLICY_DATA. Since
  # 0.3.
  # policyData:

  # A file with the policy. It is reloaded when it changes; if the new version is invalid, the previous one stays
  # in effect. Values: a file. Environment: AUTHORIZATION_FILE_PATH. Since 0.3.
  # filePath:

  # The URL to fetch the policy from. Values: an http:// or https:// URL. Environment: AUTHORIZATION_URL. Since
  # 0.3.
  # url:

  # How often the policy is refetched from its URL; 0 means only at startup. With `compatibility: strict` the
  # default is 0. Values: 0 to 86400 seconds. Environment: AUTHORIZATION_AUTO_RELOAD. Since 0.3.
  autoReload: 60s

  # Whether the policy's regular expressions may match any part of a name, as in KubeMQ 2.4, where foo.bar also
  # allows xfoo.bar9. If false, they must match the whole name. Values: true or false. Environment:
  # AUTHORIZATION_LEGACY_REGEX. Since 0.3.
  legacyRegex: false

routing:

  # Whether a message that a client sends to a name with `;` or `:`, such as `a;events:b;route:c`, goes to several
  # channels. If false, those characters are part of the channel's name. Values: true or false. Environment:
  # ROUTING_ENABLE. Since 0.3.
  enable: false

  # The routing table for `route:NAME`: a JSON list of entries with `Key` and `Routes`, optionally base64-encoded.
  # It takes precedence over the file, which takes precedence over the URL. Values: text. Environment:
  # ROUTING_DATA. Since 0.3.
  # data:

  # A file with the routing table. It is reloaded when it changes; if the new version is invalid, the previous one
  # stays in effect. Values: a file. Environment: ROUTING_FILE_PATH. Since 0.3.
  # filePath:

  # The URL to fetch the routing table from. Values: an http:// or https:// URL. Environment: ROUTING_URL. Since
  # 0.3.
  # url:

  # How often the routing table is refetched from its URL; 0 means only at startup. Values: 0 to 86400 seconds.
  # Environment: ROUTING_AUTO_RELOAD. Since 0.3.
  autoReload: 0

cluster:

  # All nodes of the cluster, including this one, as a comma-separated list of name=host:port. It must be the same
  # on every node. A node finds its own entry by its name, which is set by `host`. Values: a comma-separated list.
  # Environment: KUBEMQ_PEERS, CLUSTER_PEERS, CLUSTER_REPLICATION_PEERS. Since 0.3.
  # peers:

  # Whether this node is a non-voting replica. It serves clients like any other node, but writes never wait for
  # it. Values: true or false. Environment: CLUSTER_REPLICA. Since 0.3.
  replica: false

  # Whether each start of this node puts the broker on hold, as a restore does: bindings, schedules, jobs,
  # retention and expiry are suspended until `kubemq cluster resume`. Set it on every node that starts on a copy
  # of a data directory. It also works on a standalone broker. Values: true or false. Environment: CLUSTER_HOLD.
  # Since 0.4.
  hold: false

  # An alternative to `cluster.peers` on Kubernetes: the StatefulSet's headless service, as name:port. The nodes
  # are the first `cluster.size` pods, numbered from 0. Values: a comma-separated list. Environment:
  # CLUSTER_ROUTES. Since 0.3.
  # routes:

  # The number of nodes when `cluster.routes` is used; 0 means three. With 1, a node that has routes is a cluster
  # of one that other nodes can join, and any other node runs standalone. Values: 0 to 9 nodes. Environment:
  # CLUSTER_SIZE. Since 0.3.
  size: 0

  # Whether the node joins the cluster that the other keys describe, if they describe one. Values: true or false.
  # Environment: CLUSTER_ENABLE. Since 0.3.
  enable: true

  # The name of the cluster. Nodes and data directories that belong to another cluster are rejected. Values: text.
  # Environment: CLUSTER_NAME. Since 0.3.
  name: kubemq

  # The port that the other nodes connect to. If this key is not set, the port of this node's entry in
  # `cluster.peers` is used. Values: a port, 0 to 65535. Environment: CLUSTER_PORT. Since 0.3.
  port: 5228

  # The address on which this node listens for other nodes. If this key is not set and all nodes are on this
  # machine, it listens on localhost only. Values: an IP address. Environment: CLUSTER_BIND_ADDRESS. Since 0.3.
  # bindAddress: "::"

  # The shared secret with which nodes authenticate each other and encrypt their traffic. It must be the same on
  # every node and at least 16 characters long; `openssl rand -hex 32` generates one. A cluster needs it or
  # certificates, unless its nodes listen only on localhost. Values: secret text, never displayed. Environment:
  # CLUSTER_SECRET. Since 0.3.
  # secret:

  # A file that contains the secret, as an alternative to `cluster.secret`. Values: a file. Environment:
  # CLUSTER_SECRET_FILE. Since 0.3.
  # secretFile:

  # A second secret that other nodes may use instead of `cluster.secret`. Set it to the old secret while you
  # rotate to a new one, and remove it once every node has the new one. Values: secret text, never displayed.
  # Environment: CLUSTER_SECONDARY_SECRET. Since 0.3.
  # secondarySecret:

  # A file that contains the second secret, as an alternative to `cluster.secondarySecret`. Values: a file.
  # Environment: CLUSTER_SECONDARY_SECRET_FILE. Since 0.3.
  # secondarySecretFile:

  # An alternative to the secret: a PEM file with the certificate that identifies this node to the others. It must
  # be a server certificate, and may have any name. The certificate, key and CA files are reloaded when they
  # change. Values: a file. Environment: CLUSTER_TLS_CERT. Since 0.3.
  # tls.cert:

  # A PEM file with the private key for `cluster.tls.cert`. Values: a file. Environment: CLUSTER_TLS_KEY. Since
  # 0.3.
  # tls.key:

  # A PEM file with the cluster's certificate authority (CA). Any server with a certificate from this CA is
  # accepted as a node, so do not use the CA for anything else. Values: a file. Environment: CLUSTER_TLS_CA. Since
  # 0.3.
  # tls.ca:

  # Allows nodes on different machines to run without authentication and encryption. Anyone who can reach the port
  # can then read and change every message. Values: true or false. Environment: CLUSTER_INSECURE. Since 0.3.
  insecure: false

  # How long the nodes keep to a leader that is silent. The heartbeat interval and the other timeouts between
  # nodes grow in proportion. The default suits round trips of up to 300 ms; beyond that, set four times the round
  # trip. A silent leader is replaced after about twice this time. Values: 500 to 10000 milliseconds. Environment:
  # CLUSTER_ELECTION_TIMEOUT_MILLISECONDS. Since 0.4.
  electionTimeoutMilliseconds: 500

  # The highest version of the peer protocol that this node uses. A version's features are enabled only once all
  # members support it, so a lower value on one node holds back the whole cluster. Values: 8 to 9 (a version; a
  # cluster at a lower one must be finalized on 0.7.0 first, or upgraded by a stop). Environment:
  # CLUSTER_PROTOCOL. Since 0.3.
  # protocol: 9

metrics:

  # The maximum number of clients that get their own client_id label in /metrics, counted once per channel and
  # direction. The traffic of further clients is summed under _other. With 0, client_id is always empty. Values: 0
  # to 100000 clients. Environment: METRICS_CLIENT_LABELS. Since 0.1.
  clientLabels: 1000

  # Whether /metrics is served in full to everyone: without a token or certificate even when other endpoints
  # require them, and not filtered by the policy. Values: true or false. Environment: METRICS_OPEN. Since 0.3.
  open: false

telemetry:

  # The OpenTelemetry collector that receives traces over OTLP, such as http://localhost:4318. If empty, tracing
  # is off. Values: an http:// or https:// URL, or HOST:PORT. Environment: TELEMETRY_EXPORTER_ENDPOINT,
  # OTEL_EXPORTER_OTLP_ENDPOINT. Since 0.3.
  # exporter.endpoint:

  # The transport to the collector. auto means grpc for port 4317 and http otherwise. http/protobuf is the same as
  # http. Values: auto, grpc, http, http/protobuf. Environment: TELEMETRY_EXPORTER_PROTOCOL,
  # OTEL_EXPORTER_OTLP_PROTOCOL. Since 0.3.
  exporter.protocol: auto

  # Whether a collector that is given as HOST:PORT is reached without TLS. A URL's scheme takes precedence.
  # Values: true or false. Environment: TELEMETRY_EXPORTER_INSECURE, OTEL_EXPORTER_OTLP_INSECURE. Since 0.3.
  exporter.insecure: false

  # The service name of the broker's spans. Values: text. Environment: TELEMETRY_SERVICE_NAME, OTEL_SERVICE_NAME.
  # Since 0.3.
  serviceName: kubemq

  # With false, tracing stays off even if a collector is set, for example by a variable that every pod gets.
  # Values: true or false. Environment: TELEMETRY_ENABLE. Since 0.3.
  enable: true

log:

  # The minimum level that is logged: trace, debug, info, warn, error or fatal, or a number from 0 to 5 in that
  # order. Tokens are never logged. Message bodies are logged only by a binding whose own log_level is debug.
  # Values: trace, debug, info, warn, error, fatal. Environment: LOG_LEVEL, KUBEMQ_LOG_LEVEL. Since 0.1.
  level: info

  # The log format. auto means text on a terminal and JSON otherwise. Values: auto, text, json. Environment:
  # LOG_FORMAT, KUBEMQ_LOG_FORMAT. Since 0.1.
  format: auto

queue:

  # The maximum number of messages that one receive or peek may request. Values: 0 to 2147483647 messages.
  # Environment: QUEUE_MAX_NUMBER_OF_MESSAGES. Since 0.1.
  maxNumberOfMessages: 1024

  # The maximum wait time that a receive, an ack-all or a stream may request. Values: 0 to 2147483647 seconds.
  # Environment: QUEUE_MAX_WAIT_TIMEOUT_SECONDS. Since 0.1.
  maxWaitTimeoutSeconds: 3600

  # The wait time of a receive that does not specify one. Values: 0 to 2147483647 seconds. Environment:
  # QUEUE_DEFAULT_WAIT_TIMEOUT_SECONDS. Since 0.1.
  defaultWaitTimeoutSeconds: 1

  # The maximum expiration (TTL) of a message. With `compatibility: strict`, the default is 12h. Values: 0 to
  # 2147483647 seconds. Environment: QUEUE_MAX_EXPIRATION_SECONDS. Since 0.1.
  maxExpirationSeconds: 366d

  # The maximum delay of a message. With `compatibility: strict`, the default is 12h. Values: 0 to 2147483647
  # seconds. Environment: QUEUE_MAX_DELAY_SECONDS. Since 0.1.
  maxDelaySeconds: 366d

  # The maximum receive count that a message may specify, and the default for messages that specify none. At its
  # limit, a message that names no dead-letter queue is moved to `QUEUE.dead`. Values: 0 to 2147483647 deliveries.
  # Environment: QUEUE_MAX_RECEIVE_COUNT. Since 0.1.
  maxReceiveCount: 1024

  # The maximum visibility timeout that a stream may request. Values: 0 to 2147483647 seconds. Environment:
  # QUEUE_MAX_VISIBILITY_SECONDS. Since 0.1.
  maxVisibilitySeconds: 43200

  # The visibility timeout of a stream that does not specify one. Values: 0 to 2147483647 seconds. Environment:
  # QUEUE_DEFAULT_VISIBILITY_SECONDS. Since 0.1.
  defaultVisibilitySeconds: 60

  # The maximum bytes of messages in the response to a receive, a peek or a Get, capped by `grpc.bodyLimit`. At
  # least one message is always delivered. Responses to Python and Rust clients are capped at 4 MB, because their
  # libraries reject larger ones by default. Lower this value if other clients have such a limit. Values: 1KiB to
  # 1GiB. Environment: QUEUE_RESPONSE_BYTES. Since 0.1.
  responseBytes: 32MiB

limits:

  # Memory for caching the newest part of the log, so that messages are delivered without reading the disk. The
  # default is smaller with less than 2 GiB of memory. Values: 1MiB to 64GiB. Environment: LIMITS_TAIL_CACHE.
  # Since 0.1.
  tailCache: 64MiB

  # How much recently written log data is kept in the OS page cache for lagging consumers. Older messages are read
  # from disk. A larger value helps if the disk is slow and memory is plentiful. The default is smaller with less
  # than 2 GiB of memory. Values: 1MiB to 1024GiB. Environment: LIMITS_PAGE_CACHE. Since 0.1.
  pageCache: 256MiB

  # Memory for incoming requests larger than 64 KiB, on all ports. It is reserved as bytes arrive; when it is used
  # up, those requests are not read. One request at a time may exceed it, in order to finish. The default is
  # smaller with less than 2 GiB of memory. Values: 1MiB to 1024GiB. Environment: LIMITS_INGEST. Since 0.1.
  ingest: 256MiB

  # Memory for queue messages, Kafka records and replayed events that have been read and not sent yet; consumers
  # that stop reading keep holding it. When half of it is in use, a response is limited to 64 KiB or one message.
  # When all of it is in use, a queue message or record larger than 64 KiB waits for its turn. The default is
  # smaller with less than 2 GiB of memory. Values: 1MiB to 1024GiB. Environment: LIMITS_ANSWERS. Since 0.1.
  answers: 256MiB

  # Memory for the index of stored messages: 24 bytes per run of consecutive messages and 34 bytes per delayed
  # message. `auto` means an eighth of the memory available to the process, and at least 32 MiB. Index entries
  # that will not be read or due soon are kept on disk instead. If the parts that must stay in memory do not fit
  # (channels, about one byte for each run on disk, released messages, and delayed messages that have become due),
  # sends are rejected; settlements never are. If many delayed messages become due at once and fill half of this
  # memory, the next ones of unread queues wait until consumers have caught up. Values: auto, or 1MiB to 1024GiB.
  # Environment: LIMITS_INDEX. Since 0.1.
  index: auto

  # Memory for what channel rules add: de-duplication keys, named delayed messages, and messages with an ordering
  # key, a priority or a backoff. `auto` means as much as `limits.index`, in addition to it. It is used only by
  # channels with such rules. At the limit, only sends that would add to it are rejected. Values: auto, or 1MiB to
  # 1024GiB. Environment: LIMITS_KEYS. Since 0.3.
  keys: auto

  # Sends are rejected while free disk space is below this value, or below 5% of the disk if that is smaller.
  # Settlements are never rejected. At least four segments' worth of space is always kept free. Values: 64MiB to
  # 1024GiB. Environment: LIMITS_FREE_DISK. Since 0.1.
  freeDisk: 1GiB

  # The rate, in bytes per second, at which the log is reread in the background to detect corruption. It drops to
  # a tenth while the disk is busy; 0 disables scrubbing. Corruption is logged and reported in the metrics, and
  # readable data is still served. Values: 0 to 1GiB. Environment: LIMITS_SCRUB. Since 0.1.
  scrub: 4MiB

  # The buffer size for one subscriber to events, commands or queries. Each message counts as its size plus 128
  # bytes. Messages that do not fit are dropped for that subscriber only. Values: 64KiB to 64GiB. Environment:
  # LIMITS_SUBSCRIBER. Since 0.1.
  subscriber: 64MiB

  # The total buffer size for all subscribers on this node. A message buffered for several subscribers counts
  # once. Above this limit, each subscriber may still use its equal share of it. The default is smaller with less
  # than 2 GiB of memory. Values: 1MiB to 1024GiB. Environment: LIMITS_SUBSCRIBERS. Since 0.1.
  subscribers: 512MiB

  # The maximum number of commands and queries waiting for a response at one time. Further ones are rejected.
  # Values: 1 to 16777216 requests. Environment: LIMITS_PENDING_REQUESTS. Since 0.1.
  pendingRequests: 65536

queries:

  # Memory for cached responses to queries that have a cache key. The least recently used are evicted first. 0
  # disables the cache, so every query goes to a responder. The default is smaller with less than 2 GiB of memory.
  # Values: 0 to 64GiB. Environment: QUERIES_CACHE_SIZE. Since 0.1.
  cacheSize: 64MiB

  # The maximum time that a response is cached, regardless of the TTL in the query. Values: 1 to 2147483647
  # seconds. Environment: QUERIES_CACHE_MAX_SECONDS. Since 0.1.
  cacheMaxSeconds: 86400

connectors:

  # A comma-separated list of files with more bindings. Files from KubeMQ Targets, Sources and Bridges work
  # unchanged. A file is reloaded when it changes, and the bindings that changed are restarted. Values: text.
  # Environment: CONNECTORS_FILES. Since 0.3.
  # files:

  # The directory with the secrets of bindings that are created through the API: `secret:NAME` stands for the
  # contents of the file NAME. Every admin can use all of them, so keep no other secrets there. A binding restarts
  # when one of its secrets changes. Values: text. Environment: CONNECTORS_SECRETS_DIR. Since 0.3.
  # secretsDir:

  # Whether the server starts without its invalid bindings, instead of exiting. It reports them in the log and the
  # overview until they are corrected. `kubemq config check` still rejects them. Values: true or false.
  # Environment: CONNECTORS_SKIP_INVALID. Since 0.5.
  skipInvalid: false

health:

  # How long a read or write of the log may hang, a follower may lag behind, or a node may fail to connect to
  # another, before the node is reported as unhealthy. It then hands over leadership and sends its clients away.
  # Keep it well above the slowest flush of a working disk. Values: 1 to 3600 seconds. Environment:
  # HEALTH_STALL_TIMEOUT_SECONDS. Since 0.4.
  stallTimeoutSeconds: 15

workers:

  # The number of worker threads of a busy node, unless `workerThreads` is set. With 0, it is the number of cores
  # that the process may use, but 1 on two cores. A container's CPU limit counts, and its request does not.
  # Values: 0 to 1024 threads. Environment: KUBEMQ_WORKERS_MAX_THREADS. Since 0.7.
  maxThreads: 0

  # The load, as a share of one thread's time, from which a node spreads its connections and bindings over
  # `workers.maxThreads`. With fewer than eight of them active, it takes 1.5 times this load. With 0, it always
  # spreads them. Values: 0 to 100 percent. Environment: KUBEMQ_WORKERS_BUSY_PERCENT. Since 0.7.
  busyPercent: 60

shutdown:

  # How long the node keeps serving after SIGTERM, so that a Kubernetes Service can stop sending it new
  # connections. `shutdown.graceSeconds` starts after that. Values: 0 to 600 seconds. Environment:
  # SHUTDOWN_DELAY_SECONDS. Since 0.5.
  delaySeconds: 0

  # The total time allowed for shutdown. Consumers get half of it to settle the messages that they hold. Calls
  # still in progress at the end are aborted; acknowledged messages are safe. Values: 1 to 600 seconds.
  # Environment: SHUTDOWN_GRACE_SECONDS, KUBEMQ_TERMINATION_GRACE_PERIOD_SECONDS. Since 0.1.
  graceSeconds: 10
