# Three nodes on one machine, for trying out failover. This setup does not survive the loss of that machine.
#
#   echo "CLUSTER_SECRET=$(openssl rand -hex 32)" > deploy/.env
#   docker compose --file deploy/compose.yaml up --detach
#   kubemq queues send orders 'one espresso' --address localhost:50002
#
# Kafka clients use localhost:19092 to 19094 on the host, and a:9092, b:9092 and c:9092 in containers.
name: kubemq

x-node: &node
  image: kubemq:0.8.0
  environment: &environment
    CLUSTER_PEERS: a=a:5228,b=b:5228,c=c:5228
    CLUSTER_SECRET: ${CLUSTER_SECRET:?set the secret that authenticates the nodes, as shown at the top of this file}
    KUBEMQ_KAFKA_ENABLE: "true"
    KUBEMQ_KAFKA_EXTERNAL_PORT: "9094"
    KUBEMQ_KAFKA_EXTERNAL_ADVERTISED_HOST: 127.0.0.1
    KUBEMQ_KAFKA_DEFAULT_PARTITIONS: "1"
    KUBEMQ_KAFKA_MAX_MESSAGE_BYTES: "1048588"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 30s
  restart: unless-stopped

services:
  a:
    <<: *node
    command: [server, --name, a]
    environment:
      <<: *environment
      KUBEMQ_KAFKA_EXTERNAL_ADVERTISED_PORT: "19092"
    volumes: ["a-data:/kubemq/store"]
    ports: ["127.0.0.1:50000:50000", "127.0.0.1:9090:9090", "127.0.0.1:8080:8080", "127.0.0.1:19092:9094"]
  b:
    <<: *node
    command: [server, --name, b]
    environment:
      <<: *environment
      KUBEMQ_KAFKA_EXTERNAL_ADVERTISED_PORT: "19093"
    volumes: ["b-data:/kubemq/store"]
    ports: ["127.0.0.1:50001:50000", "127.0.0.1:9091:9090", "127.0.0.1:8081:8080", "127.0.0.1:19093:9094"]
  c:
    <<: *node
    command: [server, --name, c]
    environment:
      <<: *environment
      KUBEMQ_KAFKA_EXTERNAL_ADVERTISED_PORT: "19094"
    volumes: ["c-data:/kubemq/store"]
    ports: ["127.0.0.1:50002:50000", "127.0.0.1:9092:9090", "127.0.0.1:8082:8080", "127.0.0.1:19094:9094"]

volumes:
  a-data:
  b-data:
  c-data:
