bindings:
  - name: sqs
    source: &requests
      kind: kubemq.query
      properties: {address: "localhost:50000", channel: query.cloud}
    target:
      kind: aws.sqs
      properties:
        {aws_key: id, aws_secret_key: secret, region: us-east-1, token: "", retries: "1", default_delay: "10", max_receive: "0", dead_letter: ""}
  - name: opensearch
    source: *requests
    target:
      kind: aws.elasticsearch
      # KubeMQ has no `urls`. Here, signed requests go only to these domains.
      properties: {aws_key: id, aws_secret_key: secret, urls: "https://search-shop.us-east-1.es.amazonaws.com"}
  - name: rds
    source: *requests
    target:
      kind: aws.rds.postgres
      properties:
        {aws_key: id, aws_secret_key: secret, region: us-east-1, db_user: app, db_name: shop, end_point: localhost, max_idle_connections: "10"}
  - name: cloud-sql
    source: *requests
    target:
      kind: gcp.stores.postgres
      properties: {use_proxy: "false", connection: "postgres://app:secret@localhost:5432/shop"}
  - name: blobs
    source: *requests
    target:
      kind: azure.storage.blob
      properties: {storage_account: shop, storage_access_key: c2VjcmV0, policy: exponential, max_tries: "1", try_timeout: "1000"}
  - name: consul
    source: *requests
    target:
      kind: stores.consulkv
      properties: {address: "localhost:8500", wait_time: "36000", insecure_skip_verify: "false", tls: "false"}
  - name: amqp
    source: *requests
    target:
      kind: messaging.amqp
      properties: {url: "amqp://localhost:5672/", username: clerk, password: a-long-secret, skip_insecure: "false"}
  - name: service-bus
    source: *requests
    target:
      kind: azure.servicebus
      properties: {end_point: "sb://localhost/", shared_access_key_name: send, shared_access_key: c2VjcmV0, queue_name: orders}
  - name: event-hubs
    source: *requests
    target:
      kind: azure.eventhubs
      properties: {end_point: "sb://localhost/", shared_access_key_name: send, shared_access_key: c2VjcmV0, entity_path: clicks}
  - name: big-query
    source: *requests
    target:
      kind: gcp.bigquery
      properties: {project_id: shop, credentials: '{"type": "service_account"}'}
  - name: functions
    source: *requests
    target:
      kind: gcp.cloudfunctions
      properties: {project_id: shop, credentials: '{"type": "service_account"}', location_match: "true"}
  - name: firestore
    source: *requests
    target:
      kind: gcp.firestore
      properties: {project_id: shop, credentials: '{"type": "service_account"}'}
  - name: spanner
    source: *requests
    target:
      kind: gcp.spanner
      properties: {db: projects/shop/instances/main/databases/shop, credentials: '{"type": "service_account"}'}
  - name: firebase
    source: *requests
    target:
      kind: target.gcp.firebase
      properties:
        project_id: shop
        credentials: '{"type": "service_account"}'
        auth_client: "true"
        db_client: "true"
        db_url: "http://localhost:9000"
        messaging_client: "true"
        defaultmsg: '{"topic": "offers"}'
  - name: file-share
    source: *requests
    target:
      kind: azure.storage.files
      properties: {storage_account: shop, storage_access_key: c2VjcmV0, policy: exponential, max_tries: "1"}
  - name: couchbase
    source: *requests
    target:
      kind: target.stores.couchbase
      properties: {url: localhost, username: clerk, password: a-long-secret, bucket: shop, collection: orders, num_to_replicate: "1", num_to_persist: "1"}
  - name: rethinkdb
    source: *requests
    target:
      kind: stores.rethinkdb
      properties: {host: "localhost:28015", username: clerk, password: a-long-secret, timeout: "5", ssl: "false", max_open: "0"}
