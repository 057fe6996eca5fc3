# A shop keeps its data in several kinds of database.
bindings:
  - name: books
    source:
      kind: kubemq.query
      name: books
      properties:
        address: "localhost:50000"
        client_id: "books"
        auth_token: ""
        channel: "books"
        group: ""
        auto_reconnect: "true"
        reconnect_interval_seconds: "1"
        max_reconnects: "0"
    target:
      kind: stores.postgres
      name: books
      properties:
        connection: "postgres://clerk:a-long-secret@localhost:5432/books?sslmode=disable"
        max_idle_connections: "5"
        max_open_connections: "20"
        connection_max_lifetime_seconds: "600"
    properties:
      log_level: "error"
  - name: stock
    source:
      kind: kubemq.queue
      properties: { address: "localhost:50000", channel: stock }
    target:
      kind: stores.mysql
      properties:
        connection: "clerk:a-long-secret@(localhost:3306)/stock?charset=utf8&parseTime=True&loc=Local"
        max_idle_connections: "5"
        max_open_connections: "20"
        connection_max_lifetime_seconds: "600"
  - name: catalogue
    source:
      kind: kubemq.query
      properties: { address: "localhost:50000", channel: catalogue }
    target:
      kind: stores.mongodb
      properties:
        host: "localhost:27017"
        username: "clerk"
        password: "a-long-secret"
        database: "shop"
        collection: "catalogue"
        write_concurrency: "majority"
        read_concurrency: ""
        params: ""
        operation_timeout_seconds: "20"
  - name: search
    source:
      kind: kubemq.query
      properties: { address: "localhost:50000", channel: search }
    target:
      kind: stores.elastic-search
      properties:
        urls: "http://localhost:9200"
        username: "clerk"
        password: "a-long-secret"
        sniff: "false"
  - name: visits
    source: &requests
      kind: kubemq.query
      properties: { address: "localhost:50000", channel: requests }
    target:
      kind: stores.cassandra
      properties:
        hosts: "localhost"
        port: "9042"
        username: "clerk"
        password: "a-long-secret"
        proto_version: "4"
        replication_factor: "1"
        consistency: "All"
        default_table: "visits"
        default_keyspace: "shop"
  - name: clicks
    source: *requests
    target:
      kind: aws.keyspaces
      properties:
        hosts: "cassandra.us-east-2.amazonaws.com"
        port: "9142"
        username: "clerk-at-123456789012"
        password: "a-long-secret"
        proto_version: "4"
        replication_factor: "1"
        consistency: "LocalQuorum"
        default_table: "clicks"
        default_keyspace: "shop"
        tls: "https://certificates.example/root.pem"
  - name: invoices
    source: *requests
    target:
      kind: stores.mssql
      properties:
        connection: "sqlserver://clerk:a-long-secret@localhost:1433?database=invoices"
        max_idle_connections: "5"
  - name: payments
    source: *requests
    target:
      kind: azure.stores.azuresql
      properties:
        connection: "server=shop.database.windows.net;user id=clerk;password=a-long-secret;port=1433;database=payments;"
