# One binding for each metric family and for each state that the dashboards and alerts tell apart.
bindings:
  - name: healthy
    source: {kind: kubemq.queue, properties: {channel: healthy}}
    target: {kind: echo}
  - name: bridge
    source: {kind: kubemq.queue, properties: {channel: bridge}}
    target: {kind: kubemq.queue, properties: {channel: bridged}}
  - name: hook
    source: {kind: http, properties: {listen: "${HOOK}", methods: get, path: /}}
    target: {kind: kubemq.queue, properties: {channel: hooks}}
    placement: one_node
  - name: paused
    source: {kind: kubemq.queue, properties: {channel: paused}}
    target: {kind: echo}
  - name: target-down
    source: {kind: kubemq.queue, properties: {channel: target-down}}
    target: {kind: cache.memcached, properties: {hosts: "${CLOSED}"}}
    properties: {retry_attempts: 2, metadata: '{"method": "get", "key": "k"}'}
  # No message has the tag that the target's channel needs.
  - name: rejected
    source: {kind: kubemq.queue, properties: {channel: rejected}}
    target: {kind: kubemq.queue, properties: {channel: "out.{tags.missing}"}}
    max_receive_count: 1
