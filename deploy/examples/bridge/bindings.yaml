bindings:
  - name: to-office
    source:
      kind: kubemq.queue
      properties: {channel: orders}
    target:
      kind: kubemq.queue
      properties: {address: "localhost:50001", channel: shop.orders}
