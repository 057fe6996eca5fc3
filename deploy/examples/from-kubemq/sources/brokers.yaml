# Receives delivery notices from partners that each run a different broker.
apiPort: 8083
bindings:
  - name: from-kafka
    source:
      kind: messaging.kafka
      properties:
        brokers: "localhost:9092"
        topics: "deliveries,returns"
        consumer_group: "shop"
        dynamic_mapping: "true"
    target:
      kind: kubemq.events-store
      properties: { address: "localhost:50000", channel: "kafka." }
  - name: from-rabbitmq
    source:
      kind: messaging.rabbitmq
      properties:
        url: "amqp://clerk:a-long-secret@localhost:5672/"
        queue: "deliveries"
        consumer: "shop"
        requeue_on_error: "false"
        auto_ack: "false"
        exclusive: "false"
    target:
      kind: kubemq.queue
      properties: { address: "localhost:50000", channel: deliveries, client_id: rabbitmq, auth_token: "" }
  - name: from-mqtt
    source:
      kind: messaging.mqtt
      properties: { host: "localhost:1883", topic: "deliveries/#", username: "", password: "", client_id: "shop", qos: "1", dynamic_mapping: "false" }
    target:
      kind: kubemq.queue
      properties: { address: "localhost:50000", channel: deliveries }
  - name: from-nats
    source:
      kind: messaging.nats
      properties: { url: "nats://localhost:4222", subject: "deliveries", dynamic_mapping: "false", username: "", password: "", token: "" }
    target:
      kind: kubemq.events
      properties: { address: "localhost:50000", channel: deliveries.nats }
  - name: from-activemq
    source:
      kind: messaging.activemq
      properties: { host: "localhost:61613", destination: "/queue/deliveries", username: "clerk", password: "a-long-secret", dynamic_mapping: "false" }
    target:
      kind: kubemq.queue
      properties: { address: "localhost:50000", channel: deliveries }
  - name: from-service-bus
    source:
      kind: azure.servicebus
      properties: { end_point: "sb://localhost/", shared_access_key_name: listen, shared_access_key: c2VjcmV0, queue_name: deliveries }
    target:
      kind: kubemq.queue
      properties: { address: "localhost:50000", channel: deliveries }
  - name: from-event-hubs
    source:
      kind: azure.eventhubs
      properties:
        end_point: "sb://localhost/"
        shared_access_key_name: listen
        shared_access_key: c2VjcmV0
        entity_path: deliveries
        partition_id: "0"
        receive_type: with_prefetch_count
        prefetch_count: "100"
    target:
      kind: kubemq.queue
      properties: { address: "localhost:50000", channel: deliveries }
