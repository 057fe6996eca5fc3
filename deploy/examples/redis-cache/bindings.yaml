bindings:
  # The binding chooses the operation: each message is written under its item's key.
  - name: price-updates
    source:
      kind: kubemq.queue
      properties: {channel: price-updates}
    target:
      kind: cache.redis
      properties: {url: "env:REDIS_URL", key: "prices/{body.item}", value: "{body.price}", ttl: 1h}

  # The sender chooses the operation in its request.
  - name: cache
    source:
      kind: kubemq.query
      properties: {channel: cache}
    target:
      kind: cache.redis
      properties: {url: "env:REDIS_URL"}
