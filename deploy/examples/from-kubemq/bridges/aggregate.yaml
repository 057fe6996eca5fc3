# Aggregates the cash register events of two shops at the head office.
bindings:
  - name: tills
    sources:
      kind: source.events
      name: shops
      connections:
        - address: "shop.example:50000"
          channel: "tills.*"
          group: ""
          sources: "1"
          auto_reconnect: "true"
        - address: "harbour.example:50000"
          channel: "tills.*"
          group: ""
          sources: "1"
          auto_reconnect: "true"
    targets:
      kind: target.events
      name: office
      connections:
        - address: "office.example:50000"
          channels: "tills"
