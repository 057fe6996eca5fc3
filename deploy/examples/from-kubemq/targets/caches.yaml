# A web shop keeps its sessions in Redis, its short-lived baskets in Memcached and its prices in Hazelcast.
apiPort: 8080
bindings:
  - name: sessions
    source:
      kind: source.query
      name: sessions
      properties:
        address: "localhost:50000"
        client_id: "sessions"
        auth_token: ""
        channel: "sessions"
        group: ""
        auto_reconnect: "true"
        reconnect_interval_seconds: "1"
        max_reconnects: "0"
    target:
      kind: target.cache.redis
      name: sessions
      properties:
        url: "redis://localhost:6379"
    properties:
      log_level: "error"
  - name: baskets
    source:
      kind: kubemq.command
      properties: { address: "localhost:50000", channel: baskets }
    target:
      kind: cache.memcached
      properties:
        hosts: "localhost:11211"
        max_idle_connections: "2"
        default_timeout_seconds: "10"
  - name: prices
    source:
      kind: kubemq.query
      properties: { address: "localhost:50000", channel: prices }
    target:
      kind: cache.hazelcast
      properties:
        address: "localhost:5701"
        connection_attempt_limit: "1"
        connection_timeout: "36000"
        ssl: "false"
