# Picks up scans from a folder, and invoices and payments from buckets.
bindings:
  - name: scans
    source:
      kind: storage.filesystem
      properties:
        folders: "/tmp,/var/tmp"
        bucket_type: "minio"
        bucket_name: "scans"
        backup_folder: "/srv/taken"
        concurrency: "5"
        scan_interval: "10"
    target:
      kind: kubemq.queue
      properties:
        address: localhost:50000
        channel: scans
  - name: invoices
    source:
      kind: storage.minio
      properties:
        endpoint: "localhost:9000"
        use_ssl: "false"
        access_key_id: "invoices"
        secret_access_key: "a-long-secret"
        bucket_name: "invoices"
        folders: "/"
        target_type: "filesystem"
    target:
      kind: kubemq.queue
      properties:
        channel: invoices
  - name: payments
    source:
      kind: aws.s3
      properties:
        aws_key: "AKIAEXAMPLE"
        aws_secret_key: "a-long-secret"
        region: "eu-central-1"
        bucket_name: "payments"
        folders: "new"
        target_type: "pass-through"
    target:
      kind: kubemq.events-store
      properties:
        channel: payments
