channels:
  - kind: queues
    pattern: ">"
    # A send that the producer repeats is stored once.
    dedupBy: message_id
    dedupWindow: 10m
  - kind: queues
    pattern: orders
    processingTimeout: 30s
    backoff: {first: 1s, factor: 2}
    maxReceiveCount: 5
    deadLetterQueue: orders.dead
  - kind: events_store
    pattern: orders
    # The subscriber's checkpoint always wins over its saved offset.
    startPosition: requested
