# Forwards orders to five other brokers.
bindings:
  - name: to-kafka
    source:
      kind: source.events-store
      properties: { address: "localhost:50000", channel: orders, group: "", auto_reconnect: "true" }
    target:
      kind: messaging.kafka
      properties:
        brokers: "localhost:9092,localhost:9093"
        topic: "orders"
        sasl_username: "clerk"
        sasl_password: "a-long-secret"
        sasl_mechanism: "SCRAM-SHA-256"
        security_protocol: "SASL_PLAINTEXT"
  - name: to-rabbitmq
    source:
      kind: kubemq.queue
      properties: { address: "localhost:50000", channel: orders.rabbitmq }
    target:
      kind: messaging.rabbitmq
      properties: { url: "amqp://clerk:a-long-secret@localhost:5672/" }
  - name: to-mqtt
    source:
      kind: kubemq.events
      properties: { address: "localhost:50000", channel: orders.mqtt }
    target:
      kind: messaging.mqtt
      properties: { host: "localhost:1883", username: "clerk", password: "a-long-secret", client_id: "orders" }
  - name: to-nats
    source:
      kind: kubemq.queue
      properties: { address: "localhost:50000", channel: orders.nats }
    target:
      kind: messaging.nats
      properties: { url: "nats://localhost:4222", username: "", password: "", token: "", timeout: "30" }
  - name: to-activemq
    source:
      kind: kubemq.queue
      properties: { address: "localhost:50000", channel: orders.activemq }
    target:
      kind: messaging.activemq
      properties: { host: "localhost:61613", username: "clerk", password: "a-long-secret" }
