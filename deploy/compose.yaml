# Three nodes on one machine, for trying out failover. This setup does not survive the loss of that machine.
#
#   echo "CLUSTER_SECRET=$(openssl rand -hex 32)" > deploy/.env
#   docker compose --file deploy/compose.yaml up --detach
#   kubemq queues send orders 'one espresso' --address localhost:50002
name: kubemq

x-node: &node
  image: kubemq:0.4.0
  environment:
    CLUSTER_PEERS: a=a:5228,b=b:5228,c=c:5228
    CLUSTER_SECRET: ${CLUSTER_SECRET:?set the secret that authenticates the nodes, as shown at the top of this file}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 30s
  restart: unless-stopped

services:
  a:
    <<: *node
    command: [server, --name, a]
    volumes: ["a-data:/kubemq/store"]
    ports: ["127.0.0.1:50000:50000", "127.0.0.1:9090:9090", "127.0.0.1:8080:8080"]
  b:
    <<: *node
    command: [server, --name, b]
    volumes: ["b-data:/kubemq/store"]
    ports: ["127.0.0.1:50001:50000", "127.0.0.1:9091:9090", "127.0.0.1:8081:8080"]
  c:
    <<: *node
    command: [server, --name, c]
    volumes: ["c-data:/kubemq/store"]
    ports: ["127.0.0.1:50002:50000", "127.0.0.1:9092:9090", "127.0.0.1:8082:8080"]

volumes:
  a-data:
  b-data:
  c-data:
