# Stores files in a local folder, in MinIO, in S3 and in HDFS.
bindings:
  - name: reports
    source:
      kind: kubemq.query
      properties: { address: "localhost:50000", channel: reports }
    target:
      kind: storage.filesystem
      properties: { base_path: "/tmp" }
  - name: pictures
    source:
      kind: kubemq.query
      properties: { address: "localhost:50000", channel: pictures, sources: 4 }
    target:
      kind: storage.minio
      properties:
        endpoint: "localhost:9000"
        use_ssl: "false"
        access_key_id: "pictures"
        secret_access_key: "a-long-secret"
    properties: { log_level: "error" }
  - name: backups
    source:
      kind: kubemq.queue
      properties: { address: "localhost:50000", channel: backups, batch_size: 1, wait_timeout: 60 }
    target:
      kind: aws.s3
      properties:
        aws_key: "AKIAEXAMPLE"
        aws_secret_key: "a-long-secret"
        region: "eu-central-1"
        token: ""
  - name: archive
    source:
      kind: kubemq.query
      properties: { address: "localhost:50000", channel: archive }
    target:
      kind: storage.hdfs
      properties: { address: "localhost:9000", user: "archivist" }
