bindings:
  - name: archive
    source:
      kind: kubemq.events-store
      properties: {channel: sales, start_from: first}
    target:
      kind: storage.filesystem
      properties:
        base_path: archive
        filename: "{body.shop}/sales.jsonl"
        format: jsonl
        batch_max_age_seconds: 1
