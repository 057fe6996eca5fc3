"""The other brokers, each set to flush before it acknowledges. tests/bench/README.md gives the reasons for the rest."""

import os
import re

from . import machine
from .broker import INSTALLED, RUST_CLIENTS, Broker

LIBRARIES = f"usr/lib/{os.uname().machine}-linux-gnu"


class Redis(Broker):
    system = "redis"
    title = "Redis Streams"
    # It reads about 16 KiB from each connection between flushes, so it needs many senders.
    batches = (16,)

    def start(self):
        root = INSTALLED / "redis"
        self.version = re.search(r"\d+\.\d+\.\d+", (root / "version").read_text())[0]
        for node, port in enumerate(self.ports):
            self.data(node).mkdir()
            arguments = ["--bind", "127.0.0.1", "--port", port, "--dir", self.data(node), "--save", ""]
            arguments += ["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", 0]
            arguments += ["--repl-diskless-sync-delay", 0]
            if node > 0:
                arguments += ["--replicaof", "127.0.0.1", self.ports[0]]
            self.spawn(root / "usr/bin/redis-server", *arguments, LD_LIBRARY_PATH=root / LIBRARIES)
            self.wait_for_ports(port)


class Asynq(Redis):
    """The same server, for the job queue library asynq."""

    system = "asynq"
    title = "asynq on Redis"


class Nats(Broker):
    system = "nats"
    title = "NATS JetStream"
    batches = (512,)

    def start(self):
        program = INSTALLED / "nats/nats-server"
        self.version = machine.run(program, "--version").rpartition(" v")[2]
        routes = [f"nats://127.0.0.1:{port}" for port in self.reserve_ports()]
        for node, port in enumerate(self.ports):
            settings = f'jetstream {{ store_dir: "{self.data(node)}", sync_interval: always }}\n'
            arguments = ["-c", self.write(f"{node}.conf", settings), "-a", "127.0.0.1", "-p", port, "-n", f"n{port}"]
            if self.nodes > 1:
                arguments += ["--cluster_name", "bench", "--cluster", routes[node], "--routes", ",".join(routes)]
            self.spawn(program, *arguments)
        self.wait_for_ports(*self.ports)


class RabbitMQ(Broker):
    system = "rabbitmq"
    title = "RabbitMQ"
    batches = (64,)

    def start(self):
        root = INSTALLED / "rabbitmq/conda"
        self.version = next(root.glob("lib/rabbitmq/plugins/rabbit-*")).name.rpartition("-")[2]
        # A node would otherwise start a name server that outlives it.
        epmd_port = self.reserve_ports()[0]
        self.spawn(root / "bin/epmd", "-port", epmd_port, "-address", "127.0.0.1")
        self.wait_for_ports(epmd_port)

        for node, distribution_port in enumerate(self.reserve_ports()):
            settings = "raft.segment_max_entries = 32768\n"
            if node > 0:
                settings += "cluster_formation.classic_config.nodes.1 = n0@localhost\n"
                settings += f"cluster_formation.classic_config.nodes.2 = n{node}@localhost\n"
            self.spawn(
                root / "lib/rabbitmq/sbin/rabbitmq-server",
                PATH=f"{root}/bin:{os.environ['PATH']}",
                HOME=self.directory,
                ERL_EPMD_PORT=epmd_port,
                RABBITMQ_ALLOW_INPUT=1,
                RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS="-noinput -kernel inet_dist_use_interface {127,0,0,1}",
                RABBITMQ_CONF_ENV_FILE=self.directory / "none",
                RABBITMQ_CONFIG_FILE=self.write(f"{node}.conf", settings),
                RABBITMQ_NODENAME=f"n{node}@localhost",
                RABBITMQ_NODE_IP_ADDRESS="127.0.0.1",
                RABBITMQ_NODE_PORT=self.ports[node],
                RABBITMQ_DIST_PORT=distribution_port,
                RABBITMQ_MNESIA_BASE=self.data(node),
                RABBITMQ_LOG_BASE=self.directory / "log",
                RABBITMQ_ENABLED_PLUGINS_FILE=self.directory / "plugins",
            )
            self.wait_for_ports(self.ports[node])


class Kafka(Broker):
    system = "kafka"
    title = "Kafka"
    batches = (256, 512)

    CLUSTER_ID = "a3ViZW1xLXBlZXJzLTAwMQ"
    # The settings of Kafka's own start script.
    JAVA = (
        "-Xms1G -Xmx1G -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 "
        "-XX:+ExplicitGCInvokesConcurrent -Djava.awt.headless=true"
    ).split()

    def start(self):
        libraries = INSTALLED / "kafka/lib"
        self.version = next(libraries.glob("kafka_*.jar")).stem.rpartition("-")[2]
        java = ["java", "-cp", libraries / "*"]
        controller_ports = self.reserve_ports()
        for node in range(self.nodes):
            settings = self.settings(node, controller_ports)
            file = self.write(f"{node}.properties", "".join(f"{key}={value}\n" for key, value in settings.items()))
            machine.run(*java, "kafka.tools.StorageTool", "format", "-t", self.CLUSTER_ID, "-c", file)
            self.spawn(*java, *self.JAVA, "kafka.Kafka", file)
        self.wait_for_ports(*self.ports)

    def settings(self, node, controller_ports):
        listener = f"PLAINTEXT://127.0.0.1:{self.ports[node]}"
        voters = [f"{voter}@127.0.0.1:{port}" for voter, port in enumerate(controller_ports)]
        return {
            "process.roles": "broker,controller",
            "node.id": node,
            "controller.quorum.voters": ",".join(voters),
            "controller.listener.names": "CONTROLLER",
            "listeners": f"{listener},CONTROLLER://127.0.0.1:{controller_ports[node]}",
            "advertised.listeners": listener,
            "log.dirs": self.data(node),
            "log.flush.interval.messages": 1,
            "min.insync.replicas": self.nodes // 2 + 1,
            "offsets.topic.replication.factor": self.nodes,
            "offsets.topic.num.partitions": 1,
            "auto.create.topics.enable": "false",
            "group.initial.rebalance.delay.ms": 0,
            # The operating system sizes the buffers. The default is smaller than a batch.
            "socket.send.buffer.bytes": -1,
            "socket.receive.buffer.bytes": -1,
            "replica.socket.receive.buffer.bytes": -1,
            # A suspended node must not count as dead.
            "broker.session.timeout.ms": 86_400_000,
            "log.initial.task.delay.ms": 0,
            "log.segment.delete.delay.ms": 200,
        }

    def compiler_seconds(self):
        return sum(seconds for (_, name), seconds in self.thread_seconds().items() if "Compiler" in name)

    def has_topics(self):
        return any(self.directory.glob("data-*/bench-*"))

    def delete_messages(self):
        if self.has_topics():
            with self.resumed():
                machine.run(RUST_CLIENTS, "delete-kafka-topics", self.address())
                machine.wait_for("Kafka to delete its topics", lambda: not self.has_topics())


BY_SYSTEM = {peer.system: peer for peer in (Redis, Asynq, Nats, RabbitMQ, Kafka)}
