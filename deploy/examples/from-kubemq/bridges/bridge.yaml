# Forwards a shop's queue to the head office.
apiPort: 8082
bindings:
  - name: shop-orders
    properties:
      log_level: error
      retry_attempts: 3
      retry_delay_milliseconds: 500
      retry_delay_type: "back-off"
      rate_per_second: 1000
    sources:
      kind: source.queue
      name: shop
      connections:
        - address: "shop.example:50000"
          client_id: "shop-orders-source"
          auth_token: ""
          channel: "orders"
          batch_size: "10"
          wait_timeout: "5"
    targets:
      kind: target.queue
      name: head-office
      connections:
        - address: "office.example:50000"
          client_id: "shop-orders-target"
          auth_token: ""
          channels: "shop.orders"
          expiration_seconds: "0"
          delay_seconds: "0"
          max_receive_count: "3"
          dead_letter_queue: "shop.orders.failed"
