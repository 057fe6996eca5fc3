# Replicates the head office's price events to two channels in one shop and one channel in another.
bindings:
  - name: prices
    properties: { log_level: "debug" }
    sources:
      kind: kubemq.events-store
      connections:
        - { address: "office.example:50000", client_id: prices-source, channel: prices, group: "", auto_reconnect: "true", reconnect_interval_seconds: "1", max_reconnects: "0" }
    targets:
      kind: kubemq.events-store
      connections:
        - { address: "shop.example:50000", channels: "prices.shown,prices.kept" }
        - { address: "harbour.example:50000", channel: prices }
