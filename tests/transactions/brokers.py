"""The brokers under test. Both kinds have the same methods."""

import contextlib
import re
import socket
import urllib.request

from confluent_kafka.admin import AdminClient, NewTopic

from processes import WAIT_TIMEOUT, Process, java, note, output_of, write_properties

DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Broker:
    def __init__(self, scope, size):
        self.scope = scope
        self.ports = [scope.reserve_port() for _ in range(size)]
        self.bootstrap = ",".join(f"127.0.0.1:{port}" for port in self.ports)

    def config(self, settings):
        """Returns the configuration for one of the test's own clients, which do not log each lost connection."""
        common = {"broker.address.family": "v4", "reconnect.backoff.max.ms": 1000, "log_level": 2}
        return {"bootstrap.servers": self.bootstrap, **common, **settings}

    def create(self, topics, partitions, settings=None):
        admin = AdminClient(self.config({}))
        wanted = [NewTopic(topic, partitions, config=settings or {}) for topic in topics]

        for created in admin.create_topics(wanted, request_timeout=WAIT_TIMEOUT).values():
            created.result()


class Cluster(Broker):
    """Nodes of kubemq. A single one is standalone."""

    hides_aborted_records = True

    def __init__(self, program, scope, size=3, advertised_port=0):
        super().__init__(scope, size)
        names = "abc"[:size]
        peers = ",".join(f"{name}=127.0.0.1:{scope.reserve_port()}" for name in names)
        self.http_ports = {}

        for name, port in zip(names, self.ports):
            http_port = scope.reserve_port()
            settings = [f"{listener}.bindAddress=127.0.0.1" for listener in ("api", "grpc", "cluster")]
            settings += ["rest.enable=false", "kafka.enable=true", f"kafka.port={port}"]
            settings += [f"kafka.advertisedPort={advertised_port}", "store.packAfter=10s"]

            command = [program, "server", "--name", name, "--data", scope.directory / name]
            command += ["--grpc-port", scope.reserve_port(), "--http-port", http_port]
            command += [f"--set={setting}" for setting in settings]
            command += ["--peers", peers] if size > 1 else []
            self.http_ports[Process(scope, name, command, environment={})] = http_port

        self.recover()

    def get(self, node, path):
        """Returns None unless the node responds with success."""
        url = f"http://127.0.0.1:{self.http_ports[node]}{path}"
        with contextlib.suppress(OSError), DIRECT.open(url, timeout=5) as response:
            return response.read().decode()

    def leader(self):
        for node in self.http_ports:
            if re.search(r"^kubemq_raft_leader(\{.*\})? 1$", self.get(node, "/metrics") or "", re.M):
                return node

    def kill_leader(self):
        """The node stays down until `recover`."""
        leader = self.scope.wait("a leader", self.leader)
        leader.kill()
        note(f"killed the leader {leader.name}")

    def recover(self):
        for node in self.http_ports:
            if not node.running:
                node.start()

        for node in self.http_ports:
            self.scope.wait(f"node {node.name} to be ready", lambda: self.get(node, "/ready") is not None)


class Apache(Broker):
    """Apache Kafka. It has one node whatever the size, because three take too much of a small machine."""

    hides_aborted_records = False

    def __init__(self, installation, scope, size=1, advertised_port=0):
        super().__init__(scope, 1)
        controller = f"127.0.0.1:{scope.reserve_port()}"
        internal = f"127.0.0.1:{scope.reserve_port()}"
        properties = {
            "process.roles": "broker,controller",
            "node.id": 1,
            "controller.quorum.voters": f"1@{controller}",
            "controller.listener.names": "CONTROLLER",
            "inter.broker.listener.name": "INTERNAL",
            "listener.security.protocol.map": "CLIENTS:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "listeners": f"CLIENTS://{self.bootstrap},INTERNAL://{internal},CONTROLLER://{controller}",
            "advertised.listeners": f"CLIENTS://127.0.0.1:{advertised_port or self.ports[0]},INTERNAL://{internal}",
            "log.dirs": scope.directory / "kafka",
            "offsets.topic.num.partitions": 1,
            "offsets.topic.replication.factor": 1,
            "transaction.state.log.num.partitions": 1,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.min.isr": 1,
            "group.initial.rebalance.delay.ms": 0,
        }
        file = write_properties(scope.directory / "kafka.properties", properties)

        output_of(java("kafka.tools.StorageTool", "format", "-t", "A" * 21 + "Q", "-c", file, jars=installation))
        Process(scope, "kafka", java("kafka.Kafka", file, jars=installation))
        self.recover()

    def is_listening(self):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.ports[0])):
            return True

    def kill_leader(self):
        """Does nothing. Killed in the middle of a commit, a single node of Kafka 4.4 can leave the transaction hanging."""

    def recover(self):
        self.scope.wait("Apache Kafka to listen", self.is_listening)
