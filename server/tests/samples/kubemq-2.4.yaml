# Every key of KubeMQ 2.4 with its default, as in the file that it writes at each start.
client: {grpcHost: localhost, grpcPort: 50000, apiAddress: "http://localhost:8080", authToken: "", clientId: ""}
host: ""
api: {port: 8080}
log: {level: info}
broker:
  maxPayload: 104857600
  writeDeadline: 2000
  maxConn: 0
  writeBufferSize: 2
  readBufferSize: 2
  diskSyncSeconds: 60
  sliceMaxMessages: 0
  sliceMaxBytes: 64
  sliceMaxAgeSeconds: 0
  parallelRecovery: 2
store:
  cleanStore: false
  storePath: ./store
  maxQueues: 0
  maxSubscribers: 0
  maxMessages: 0
  maxQueueSize: 0
  maxRetention: 1440
  maxPurgeInactive: 1440
queue:
  maxNumberOfMessages: 1024
  maxWaitTimeoutSeconds: 3600
  maxExpirationSeconds: 43200
  maxDelaySeconds: 43200
  maxReceiveCount: 1024
  maxVisibilitySeconds: 43200
  defaultVisibilitySeconds: 60
  defaultWaitTimeoutSeconds: 1
  maxInflight: 2048
  pubAckWaitSeconds: 60
grpc: {port: 50000, subBuffSize: 100, bodyLimit: 104857600}
rest:
  port: 9090
  readTimeout: 60
  writeTimeout: 60
  subBuffSize: 100
  bodyLimit: ""
  cors:
    allowOrigins: ['*']
    allowMethods: [GET, POST]
    allowHeaders: []
    allowCredentials: false
    exposeHeaders: []
    maxAge: 0
authentication:
  enable: false
  jwtConfig: {key: "", filePath: "", signatureType: ""}
  type: ""
  config: ""
authorization: {enable: false, policyData: "", filePath: "", url: "", autoReload: 0}
routing: {enable: false, data: "", filePath: "", url: "", autoReload: 0}
security:
  cert: {filename: "", data: ""}
  key: {filename: "", data: ""}
  ca: {filename: "", data: ""}
