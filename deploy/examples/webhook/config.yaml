channels:
  - {kind: queues, pattern: payments, dedupBy: message_id, dedupWindow: 1h}

bindings:
  - name: webhook
    source:
      kind: http
      properties:
        listen: 127.0.0.1:8083
        methods: post
        path: /payments
        auth: api-key
        auth_keys: env:WEBHOOK_KEY
        response_mode: receipt
    target:
      kind: kubemq.queue
      properties: {channel: payments}
