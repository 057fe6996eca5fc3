# Load-balances stock queries across two offices, and collects the shops' waste events in a queue.
bindings:
  - name: stock
    sources:
      Kind: source.query
      Name: shop
      connections:
        - address: "shop.example:50000"
          channel: "stock"
          group: "offices"
    targets:
      Kind: target.query
      Name: offices
      connections:
        - address: "office.example:50000"
          default_channel: "stock"
          timeout_seconds: 30
        - address: "harbour.example:50000"
          default_channel: "stock"
          timeout_seconds: 30
    properties:
      load-balancing: "true"
  - name: waste
    sources:
      kind: source.events
      connections:
        - address: "shop.example:50000"
          channel: "waste"
        - address: "harbour.example:50000"
          channel: "waste"
    targets:
      kind: target.queue
      connections:
        - address: "office.example:50000"
          channels: "waste"
