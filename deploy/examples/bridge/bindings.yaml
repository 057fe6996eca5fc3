bindings:
  - name: to-office
    on_unclear_error: wait
    source:
      kind: kubemq.queue
      properties: {channel: orders}
    target:
      kind: kubemq.queue
      properties: {address: "localhost:50001", channel: shop.orders}
