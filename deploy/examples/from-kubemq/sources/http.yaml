# Stores letters that partners POST, with one channel per path, and publishes alarms as events.
apiPort: 8083
bindings:
  - name: letters
    source:
      kind: source.http
      name: partners
      properties:
        "methods": "post,put"
        "path": "/letters/*"
        "dynamic_mapping": "true"
    target:
      kind: target.queue
      name: letters
      properties:
        address: "localhost:50000"
        client_id: "letters-from-partners"
        auth_token: ""
        channel: "incoming"
  - name: alarms
    source:
      kind: http
      properties:
        methods: post
        path: /alarms/:house
    target:
      kind: kubemq.events
      properties:
        channel: alarms
    properties: {}
