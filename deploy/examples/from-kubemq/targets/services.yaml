# Queries call an HTTP service, commands invoke a function, and every order is posted to a partner.
apiPort: 8080
bindings:
  - name: weather
    source:
      kind: source.kubemq.query
      name: weather
      properties:
        address: "localhost:50000"
        client_id: "weather"
        auth_token: ""
        channel: "weather"
        group: ""
        concurrency: "1"
        auto_reconnect: "true"
        reconnect_interval_seconds: "1"
        max_reconnects: "0"
    target:
      kind: target.http
      name: weather
      properties:
        auth_type: "no-auth"
        default_headers: '{"Accept":"application/json"}'
  - name: resize
    source:
      kind: kubemq.command
      properties:
        address: "localhost:50000"
        channel: "resize"
    target:
      kind: serverless.openfaas
      properties:
        gateway: "http://localhost:8081"
        username: "admin"
        password: "a-long-secret"
  - name: orders
    source:
      kind: kubemq.queue
      properties:
        channel: orders
        response_channel: orders.answers
    target:
      kind: http
      properties:
        auth_type: auth_token
        token: a-long-secret
        # KubeMQ has no such list. Here, the token goes only to these hosts.
        allowed_hosts: http://localhost:8000
    properties:
      log_level: "info"
      retry_attempts: 5
      retry_delay_milliseconds: 1000
      retry_max_jitter_milliseconds: 200
      retry_delay_type: "fixed"
      rate_per_seconds: 50
      metadata: '{"method":"post","url":"http://localhost:8000/orders"}'
