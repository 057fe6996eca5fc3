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
          INSERT INTO orders (id, version, customer, quantity)
          VALUES (:body.id, :body.version, :body.customer, :body.quantity)
          ON CONFLICT (id) DO UPDATE
          SET version = excluded.version, customer = excluded.customer, quantity = excluded.quantity
          WHERE orders.version < excluded.version
