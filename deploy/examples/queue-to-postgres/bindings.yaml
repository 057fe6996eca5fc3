bindings:
  - name: orders-to-postgres
    source:
      kind: kubemq.queue
      properties:
        channel: orders
    target:
      kind: stores.postgres
      properties:
        connection: env:DATABASE_URL
        statement: >-
          INSERT INTO orders (message_id, customer, quantity, body)
          VALUES (:message_id, :body.customer, :body.quantity, :body)
          ON CONFLICT (message_id) DO NOTHING
