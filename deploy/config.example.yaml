# Every key that the server knows, with its default. Keys that are left out keep it.
# A flag beats an environment variable, which beats this file. Times and sizes may have a unit of their own:
# 90s, 15m, 12h, 7d, 1h30m; 512KiB, 64MiB, 2GiB.

# Name of this node in answers, metrics and logs. Dots become underscores. Without it the name of the machine is
# used. Takes text. Environment: HOST, KUBEMQ_HOST. Since 0.1.
# host:

# What an acknowledged message has survived. group: it is flushed to the disks of a majority before the
# acknowledgement; what arrives meanwhile shares the next flush. interval: it is with the operating system and
# is flushed soon after, so the process may die, but the loss of power may take what was acknowledged in the
# last moments. Takes group, interval. Environment: KUBEMQ_DURABILITY. Since 0.1.
durability: group

# strict, to compare with version 2.4 of the original: where this broker departs from it for the good of
# messages and of people, it does as the original does: dead letters expire with what was left of the life of
# the job, a broken connection of a consumer does not count as a delivery of what it held, a queue that was ever
# read has one subscriber, and a client that reads stored events of a channel alone is refused when it
# subscribes to them once more. Takes lenient, strict. Environment: KUBEMQ_COMPATIBILITY. Since 0.2.
compatibility: lenient

# What ties channels to databases, caches, other brokers and services: a list of bindings, each with a name, a
# source and a target. `kubemq bindings kinds` shows what they can be. They may be changed while the server
# runs. Takes a list of sections. Environment: KUBEMQ_BINDINGS. Since 0.3.
# bindings:

store:

  # Directory in which everything durable is kept. One process at a time uses it. Takes a directory. Environment:
  # STORE_STORE_PATH, KUBEMQ_DATA. Since 0.1.
  storePath: ./kubemq-data

  # Size of one file of the log, preallocated. Disk is given back in files of this size. Takes 1MiB to 1GiB.
  # Environment: STORE_SEGMENT_SIZE. Since 0.1.
  segmentSize: 64MiB

  # How long after the last write a snapshot of the index is written, which lets the next start read less of the
  # log and room on the disk be given back. Under load it is written whenever the log has grown enough. Takes 1 to
  # 3600 seconds. Environment: STORE_SNAPSHOT_IDLE. Since 0.1.
  snapshotIdle: 60

  # Time between two passes over the files of the log in which every byte is read and checked. The first begins
  # five minutes after the start, or earlier when this is less. Takes 1 to 31622400 seconds. Environment:
  # STORE_SCRUB_INTERVAL. Since 0.1.
  scrubInterval: 86400

  # With durability interval: after how long, at the latest, what was acknowledged is flushed. With group it says
  # nothing. Takes 10 to 60000 milliseconds. Environment: STORE_FLUSH_INTERVAL_MILLISECONDS. Since 0.1.
  flushIntervalMilliseconds: 1000

  # How long stored events are kept; 0: for ever. Queues keep their messages until they are consumed, whatever
  # stands here. Takes 0 to 52704000 minutes. Environment: STORE_MAX_RETENTION. Since 0.1.
  maxRetention: 10080

  # How many stored events a channel keeps; 0: all. Beyond it the oldest go, within ten seconds. Nothing is taken
  # from queues. Takes 0 to 9223372036854775807 events. Environment: STORE_MAX_MESSAGES. Since 0.1.
  maxMessages: 0

  # How many bytes of stored events a channel keeps; 0: all. Beyond it the oldest go, within ten seconds. Nothing
  # is taken from queues. Takes 0 to 9223372036854775807. Environment: STORE_MAX_QUEUE_SIZE. Since 0.1.
  maxQueueSize: 0

  # What is kept of channels by name, in rules like `orders.*: age=90m, events=1000; audit.>: bytes=10GiB`. *
  # stands for one part of a name, a final > for all that follow; the first rule that matches counts, and what it
  # leaves out is as for all channels. Ages are in s, m, h or d. Takes rules of the form channel: age=7d,
  # events=1000, bytes=1GiB; …. Environment: STORE_RETENTION. Since 0.1.
  # retention:

  # How long the place of a client or group in a channel of stored events is kept after its last use; 0: for ever.
  # A place from which it could still go on without a gap is kept however old it is. A channel keeps at most
  # 100000 places; beyond it new clients and groups are refused. Takes 0 to 52704000 minutes. Environment:
  # STORE_READER_RETENTION. Since 0.1.
  readerRetention: 43200

  # How long a queue or channel of stored events is kept that is empty and not used; 0: for ever. One that was
  # created by command is kept in any case, and so is one that holds messages or the place of a reader. The next
  # message makes a channel anew. Of 100000 names, the last tenth comes back after a minute. Takes 0 to 52704000
  # minutes. Environment: STORE_MAX_PURGE_INACTIVE. Since 0.1.
  maxPurgeInactive: 1440

  # How subscriptions to stored events are taken. lenient: a start time may be in seconds, milliseconds,
  # microseconds or nanoseconds, and a client may read several channels. strict, to compare with version 2.4 of
  # the original: start times are nanoseconds, whatever their size, and a client has one subscription at a time.
  # Takes lenient, strict. Environment: STORE_SUBSCRIPTIONS. Since 0.1.
  subscriptions: lenient

grpc:

  # Port of the gRPC interface, which the SDKs use. 0 takes any free port. Takes a port, 0 to 65535. Environment:
  # CONNECTORS_GRPC_PORT, GRPC_PORT, KUBEMQ_GRPC_PORT. Since 0.1.
  port: 50000

  # Address of the network interface on which gRPC and REST listen; :: means all, 0.0.0.0 all without IPv6,
  # 127.0.0.1 this machine only. Takes an IP address. Environment: CONNECTORS_GRPC_BIND_ADDRESS,
  # GRPC_BIND_ADDRESS. Since 0.1.
  bindAddress: "::"

  # The largest gRPC message in either direction. Takes 1KiB to 1GiB. Environment: CONNECTORS_GRPC_BODY_LIMIT,
  # GRPC_BODY_LIMIT. Since 0.1.
  bodyLimit: 104857600

  # The version that a ping reports, as three numbers. Some clients log a warning when they do not know it.
  # `kubemq --version` says which version the program is. Takes text. Environment: GRPC_REPORTED_VERSION. Since
  # 0.1.
  reportedVersion: 2.6.0

rest:

  # Whether there is a REST and WebSocket interface. Takes true, false. Environment: CONNECTORS_REST_ENABLE,
  # REST_ENABLE. Since 0.2.
  enable: true

  # Port of the REST and WebSocket interface. 0 takes any free port. Where another process has the default port
  # and nobody gives this key, the node starts without the interface and warns. Takes a port, 0 to 65535.
  # Environment: CONNECTORS_REST_PORT, REST_PORT, KUBEMQ_REST_PORT. Since 0.2.
  port: 9090

  # The largest body of a REST request, and the largest WebSocket frame. Takes 1KiB to 1GiB. Environment:
  # CONNECTORS_REST_BODY_LIMIT, REST_BODY_LIMIT. Since 0.2.
  bodyLimit: 104857600

  # The pages that may call REST and open WebSockets from a browser, such as https://shop.example. local: pages
  # that come from this machine, on any port. *: all pages that anybody in the network opens. Programs that are no
  # browsers are not concerned. Takes texts with commas between them. Environment:
  # CONNECTORS_REST_CORS_ALLOW_ORIGINS, REST_CORS_ALLOW_ORIGINS. Since 0.3.
  cors.allowOrigins: local

  # The methods by which such pages may call. Takes texts with commas between them. Environment:
  # CONNECTORS_REST_CORS_ALLOW_METHODS, REST_CORS_ALLOW_METHODS. Since 0.3.
  cors.allowMethods: GET,POST

  # The headers that such pages may send; without any, all. Takes texts with commas between them. Environment:
  # CONNECTORS_REST_CORS_ALLOW_HEADERS, REST_CORS_ALLOW_HEADERS. Since 0.3.
  # cors.allowHeaders:

  # Whether browsers add cookies and client certificates to what such pages send. Takes true or false.
  # Environment: CONNECTORS_REST_CORS_ALLOW_CREDENTIALS, REST_CORS_ALLOW_CREDENTIALS. Since 0.3.
  cors.allowCredentials: false

  # The headers of answers that such pages may read, beside the common ones. Takes texts with commas between them.
  # Environment: CONNECTORS_REST_CORS_EXPOSE_HEADERS, REST_CORS_EXPOSE_HEADERS. Since 0.3.
  # cors.exposeHeaders:

  # How long browsers remember what such pages may do; 0: as they like. Takes 0 to 86400 seconds. Environment:
  # CONNECTORS_REST_CORS_MAX_AGE, REST_CORS_MAX_AGE. Since 0.3.
  cors.maxAge: 0

api:

  # Port of the HTTP interface with /health, /ready and /metrics. 0 takes any free port. Takes a port, 0 to 65535.
  # Environment: API_PORT, KUBEMQ_API_PORT. Since 0.1.
  port: 8080

  # Address of the network interface on which HTTP listens; :: means all, 0.0.0.0 all without IPv6, 127.0.0.1 this
  # machine only. Takes an IP address. Environment: API_BIND_ADDRESS. Since 0.1.
  bindAddress: "::"

security:

  # The certificate that the server shows, in PEM, followed by those between it and its authority. With it and its
  # key every port speaks TLS and nothing else. The file is read again when it changes. Takes a file. Environment:
  # SECURITY_CERT_FILENAME. Since 0.3.
  # cert.filename:

  # The same as text, in PEM or in base64. It is taken before the file. Takes text, which is never shown.
  # Environment: SECURITY_CERT_DATA. Since 0.3.
  # cert.data:

  # The private key of the certificate, in PEM. Takes a file. Environment: SECURITY_KEY_FILENAME. Since 0.3.
  # key.filename:

  # The same as text, in PEM or in base64. It is taken before the file. Takes text, which is never shown.
  # Environment: SECURITY_KEY_DATA. Since 0.3.
  # key.data:

  # The authorities whose clients may connect, in PEM. With it each client needs a certificate that one of them
  # signed; only /health and /ready answer without. Takes a file. Environment: SECURITY_CA_FILENAME. Since 0.3.
  # ca.filename:

  # The same as text, in PEM or in base64. It is taken before the file. Takes text, which is never shown.
  # Environment: SECURITY_CA_DATA. Since 0.3.
  # ca.data:

  # Whether a client may state no other ClientID than the common name (CN) in its certificate. false: a
  # certificate lets it connect and says no more. Takes true or false. Environment:
  # SECURITY_CERTIFICATES_NAME_CLIENTS. Since 0.3.
  certificatesNameClients: true

authentication:

  # Whether every call needs a token (JWT). Without one only /health, /ready, the gRPC method Ping and gRPC's own
  # health service answer. Takes true or false. Environment: AUTHENTICATION_ENABLE. Since 0.3.
  enable: false

  # oidc: tokens are those of the OpenID Connect provider that `authentication.config` names, unless
  # `authentication.jwtConfig` has a key. Takes texts with commas between them. Environment: AUTHENTICATION_TYPE.
  # Since 0.3.
  # type:

  # That provider, as JSON or that in base64, with the fields issuer (its address) and clientID (the audience of
  # its tokens). Takes text, which is never shown. Environment: AUTHENTICATION_CONFIG. Since 0.3.
  # config:

  # The key by which tokens are verified: the secret for HS256, HS384 and HS512, for all others the public key in
  # PEM. It is taken before the file. Takes text, which is never shown. Environment:
  # AUTHENTICATION_JWT_CONFIG_KEY. Since 0.3.
  # jwtConfig.key:

  # The file with that key, or with a set of keys (JWKS). It is read again when it changes. Takes a file.
  # Environment: AUTHENTICATION_JWT_CONFIG_FILE_PATH. Since 0.3.
  # jwtConfig.filePath:

  # Where an identity provider tells its public keys (JWKS). They are asked for every five minutes, and at once
  # when a token names a new one. Takes an address with http:// or https://. Environment:
  # AUTHENTICATION_JWT_CONFIG_JWKS_URL. Since 0.3.
  # jwtConfig.jwksUrl:

  # How tokens are signed: HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 or EdDSA. A
  # set of keys says it by itself. Takes texts with commas between them. Environment:
  # AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE. Since 0.3.
  # jwtConfig.signatureType:

  # Audiences (aud) of which a token has to name one; without any, nobody asks. Takes texts with commas between
  # them. Environment: AUTHENTICATION_JWT_CONFIG_AUDIENCE. Since 0.3.
  # jwtConfig.audience:

  # Issuers (iss) of which a token has to name one; without any, nobody asks. Takes texts with commas between
  # them. Environment: AUTHENTICATION_JWT_CONFIG_ISSUER. Since 0.3.
  # jwtConfig.issuer:

  # Whether a token has to name its client with the claim ClientID, which is then the only one that the caller may
  # state. false: one that names nobody is good for any ClientID, and with that for what the policy allows any
  # client. Takes true or false. Environment: AUTHENTICATION_REQUIRE_CLIENT_ID. Since 0.3.
  requireClientId: false

authorization:

  # Whether a policy says which client may read and write which channels. What it does not allow is refused. Takes
  # true or false. Environment: AUTHORIZATION_ENABLE. Since 0.3.
  enable: false

  # The policy: a list of records in JSON, or that in base64. It is taken before the file, and the file before the
  # address. Takes text, which is never shown. Environment: AUTHORIZATION_POLICY_DATA. Since 0.3.
  # policyData:

  # The file with the policy. It is read again when it changes; one that cannot be used changes nothing. Takes a
  # file. Environment: AUTHORIZATION_FILE_PATH. Since 0.3.
  # filePath:

  # Where a web server tells the policy. Takes an address with http:// or https://. Environment:
  # AUTHORIZATION_URL. Since 0.3.
  # url:

  # How often the web server is asked for the policy; 0: only at the start. Takes 0 to 86400 seconds. Environment:
  # AUTHORIZATION_AUTO_RELOAD. Since 0.3.
  autoReload: 0

  # Whether the expressions of the policy match any part of a name, as in the original, where foo.bar also allows
  # xfoo.bar9. false: they match whole names. Takes true or false. Environment: AUTHORIZATION_LEGACY_REGEX. Since
  # 0.3.
  legacyRegex: false

cluster:

  # The nodes of the cluster, this one among them, as name=host:port with commas between them; the same on each. A
  # node finds itself by its name, which is `host`. Takes texts with commas between them. Environment:
  # KUBEMQ_PEERS, CLUSTER_PEERS, CLUSTER_REPLICATION_PEERS. Since 0.3.
  # peers:

  # Whether this node is one more copy without a vote: it serves clients as the others do, and nobody waits for
  # it. Takes true or false. Environment: CLUSTER_REPLICA. Since 0.3.
  replica: false

  # Instead of `cluster.peers`, on Kubernetes: the headless service of the StatefulSet, as name:port. The nodes
  # are then the pods with the numbers from 0 on, `cluster.size` of them. Takes texts with commas between them.
  # Environment: CLUSTER_ROUTES. Since 0.3.
  # routes:

  # How many nodes the cluster has where `cluster.routes` stands for them all; 0: three. With 1 the node works by
  # itself. Takes 0 to 9 nodes. Environment: CLUSTER_SIZE. Since 0.3.
  size: 0

  # Whether the node is part of a cluster where other keys name one. Takes true or false. Environment:
  # CLUSTER_ENABLE. Since 0.3.
  enable: true

  # The name of the cluster. Nodes of another one are refused, and so is a data directory of another one. Takes
  # text. Environment: CLUSTER_NAME. Since 0.3.
  name: kubemq

  # Port on which the other nodes of the cluster connect. Where `cluster.peers` names another one for this node,
  # that counts. Takes a port, 0 to 65535. Environment: CLUSTER_PORT. Since 0.3.
  port: 5228

  # Address of the network interface on which the other nodes connect. Where all of them are on this machine, it
  # is left to them. Takes an IP address. Environment: CLUSTER_BIND_ADDRESS. Since 0.3.
  bindAddress: "::"

  # What the nodes know each other by, the same on each: at least 16 characters, such as `openssl rand -hex 32`
  # makes. It also encrypts what they say. Takes text, which is never shown. Environment: CLUSTER_SECRET. Since
  # 0.3.
  # secret:

  # A file with the secret, instead of `cluster.secret`. Takes a file. Environment: CLUSTER_SECRET_FILE. Since
  # 0.3.
  # secretFile:

  # Instead of a secret: a file with the certificate of this node, in PEM, by which the others know it. It is one
  # for a server, under any name. The three files are read again when they change. Takes a file. Environment:
  # CLUSTER_TLS_CERT. Since 0.3.
  # tls.cert:

  # The file with the private key of `cluster.tls.cert`, in PEM. Takes a file. Environment: CLUSTER_TLS_KEY. Since
  # 0.3.
  # tls.key:

  # The file with the authority of the cluster, in PEM: every server whose certificate it signed is taken for a
  # node, so it should sign for nothing else. Takes a file. Environment: CLUSTER_TLS_CA. Since 0.3.
  # tls.ca:

  # Whether the nodes do without a secret and encryption although they are on several machines: whoever reaches
  # the port reads and changes every message. Takes true or false. Environment: CLUSTER_INSECURE. Since 0.3.
  insecure: false

  # The newest version of the protocol between nodes that this one speaks. What a version brings is used once all
  # members speak it, so a lower one here keeps the whole cluster from using it. Takes 1 to 2 (a version).
  # Environment: CLUSTER_PROTOCOL. Since 0.3.
  protocol: 2

metrics:

  # Clients that /metrics names as client_id, each counted once for each channel and direction. What other clients
  # send and receive is summed up under _other. 0: client_id is always empty. Takes 0 to 100000 clients.
  # Environment: METRICS_CLIENT_LABELS. Since 0.1.
  clientLabels: 1000

  # Whether /metrics answers without token and certificate where others need them. Takes true or false.
  # Environment: METRICS_OPEN. Since 0.3.
  open: false

log:

  # The least important lines that are logged: trace, debug, info, warn, error or fatal, or a number from 0 to 5
  # in that order. Bodies of messages and tokens are never logged. Takes trace, debug, info, warn, error, fatal.
  # Environment: LOG_LEVEL, KUBEMQ_LOG_LEVEL. Since 0.1.
  level: info

  # How log lines look. auto is text on a terminal and JSON elsewhere. Takes auto, text, json. Environment:
  # LOG_FORMAT, KUBEMQ_LOG_FORMAT. Since 0.1.
  format: auto

queue:

  # The most messages that one receive or peek may ask for. Takes 0 to 2147483647 messages. Environment:
  # QUEUE_MAX_NUMBER_OF_MESSAGES. Since 0.1.
  maxNumberOfMessages: 1024

  # The longest time that a receive, an ack-all or a stream may ask to wait. Takes 0 to 2147483647 seconds.
  # Environment: QUEUE_MAX_WAIT_TIMEOUT_SECONDS. Since 0.1.
  maxWaitTimeoutSeconds: 3600

  # How long a receive waits that gives no time. Takes 0 to 2147483647 seconds. Environment:
  # QUEUE_DEFAULT_WAIT_TIMEOUT_SECONDS. Since 0.1.
  defaultWaitTimeoutSeconds: 1

  # The longest expiration that a message may ask for. Takes 0 to 2147483647 seconds. Environment:
  # QUEUE_MAX_EXPIRATION_SECONDS. Since 0.1.
  maxExpirationSeconds: 43200

  # The longest delay that a message may ask for. Takes 0 to 2147483647 seconds. Environment:
  # QUEUE_MAX_DELAY_SECONDS. Since 0.1.
  maxDelaySeconds: 43200

  # The highest receive count that a message may ask for, and the one of a message that asks for none. Takes 0 to
  # 2147483647 deliveries. Environment: QUEUE_MAX_RECEIVE_COUNT. Since 0.1.
  maxReceiveCount: 1024

  # The longest visibility that a stream may ask for. Takes 0 to 2147483647 seconds. Environment:
  # QUEUE_MAX_VISIBILITY_SECONDS. Since 0.1.
  maxVisibilitySeconds: 43200

  # How long a stream's message stays hidden when the stream gives no time. Takes 0 to 2147483647 seconds.
  # Environment: QUEUE_DEFAULT_VISIBILITY_SECONDS. Since 0.1.
  defaultVisibilitySeconds: 60

  # Bytes of messages at which the answer to a receive, a peek or a Get is full, below `grpc.bodyLimit`; one
  # message is always delivered. To clients in Python and Rust, whose libraries refuse more than 4 MB unless told
  # otherwise, it is full there; for others that do, lower this. Takes 1KiB to 1GiB. Environment:
  # QUEUE_RESPONSE_BYTES. Since 0.1.
  responseBytes: 32MiB

limits:

  # Memory for the newest part of the log, from which messages are delivered without touching the disk. Takes 1MiB
  # to 64GiB. Environment: LIMITS_TAIL_CACHE. Since 0.1.
  tailCache: 64MiB

  # What was written to the log last and is to stay in the system's page cache, for consumers that lag: older
  # messages are read from the disk. More helps where the disk is slow and memory is not. Takes 1MiB to 1024GiB.
  # Environment: LIMITS_PAGE_CACHE. Since 0.1.
  pageCache: 256MiB

  # Memory for large requests that are on their way in. A message of more than 64 KiB that does not fit waits for
  # its turn, and its connection is not read meanwhile. A message that is larger than all of it takes all. Takes
  # 1MiB to 1024GiB. Environment: LIMITS_INGEST. Since 0.1.
  ingest: 256MiB

  # Memory for queue messages on their way to receivers, which those that do not read keep. Once half of it is
  # taken, an answer holds 64 KiB or one message; when all of it is, a message of more than 64 KiB waits for its
  # turn. Takes 1MiB to 1024GiB. Environment: LIMITS_ANSWERS. Since 0.1.
  answers: 256MiB

  # Memory for the index of stored messages, 24 bytes for each run of them and 34 for each delayed one; `auto` is
  # an eighth of the memory that the process may have, and at least 256 MiB. What is not read soon, or not due
  # soon, is kept on the disk instead. Sends are refused, and settlements are not, when what must be in memory
  # (channels, messages that were given back or released after a delay) does not fit. Delayed messages are
  # released later than they are due while those that were released before leave no room for them. Takes auto, or
  # 1MiB to 1024GiB. Environment: LIMITS_INDEX. Since 0.1.
  index: auto

  # With less of the disk free, or a twentieth of it when that is less, sends are refused and settlements are not,
  # until there is room again. Four segments stay free in any case. Takes 64MiB to 1024GiB. Environment:
  # LIMITS_FREE_DISK. Since 0.1.
  freeDisk: 1GiB

  # Bytes a second at which the files of the log are read and checked in the background, a tenth of it while the
  # disk has other work; 0: never. Damage is logged and shown in the metrics; what can be read is served. Takes 0
  # to 1GiB. Environment: LIMITS_SCRUB. Since 0.1.
  scrub: 4MiB

  # Memory for what waits for one subscriber to events, commands or queries, each message counted with 128 bytes
  # more. What does not fit is dropped for this subscriber alone. Takes 64KiB to 64GiB. Environment:
  # LIMITS_SUBSCRIBER. Since 0.1.
  subscriber: 64MiB

  # Memory for what waits for subscribers of this node, a message for many counted once. Beyond it each subscriber
  # may still hold its share of it. Takes 1MiB to 1024GiB. Environment: LIMITS_SUBSCRIBERS. Since 0.1.
  subscribers: 512MiB

  # Commands and queries that may wait for their answer at a time. Beyond it they are refused. Takes 1 to 16777216
  # requests. Environment: LIMITS_PENDING_REQUESTS. Since 0.1.
  pendingRequests: 65536

queries:

  # Memory for answers to queries that name a cache key; those that were used last stay. 0: every query is
  # answered by a responder. Takes 0 to 64GiB. Environment: QUERIES_CACHE_SIZE. Since 0.1.
  cacheSize: 64MiB

  # The longest time that an answer is kept, whatever its query asks for: some clients give milliseconds where
  # seconds are meant. Takes 1 to 2147483647 seconds. Environment: QUERIES_CACHE_MAX_SECONDS. Since 0.1.
  cacheMaxSeconds: 86400

connectors:

  # Files with more bindings, with commas between them: files of KubeMQ Targets, Sources and Bridges work as they
  # are. One that changes is read again, and what changed in it begins anew. Takes text. Environment:
  # CONNECTORS_FILES. Since 0.3.
  # files:

shutdown:

  # How long stopping may take altogether. What is under way then is cut off; what was acknowledged is safe. Takes
  # 1 to 600 seconds. Environment: SHUTDOWN_GRACE_SECONDS, KUBEMQ_TERMINATION_GRACE_PERIOD_SECONDS. Since 0.1.
  graceSeconds: 10
