bindings:
  - name: outbox
    source:
      kind: stores.postgres
      properties: {connection: "env:DATABASE_URL", table: outbox, body_column: body, notify_channel: outbox}
    target:
      kind: kubemq.queue
      properties: {channel: stock-changes}
