"""The Apache Kafka that the test moves away from."""

import contextlib

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient

from brokers import Broker
from processes import Process, java, note, output_of, write_properties

CLUSTER_ID = "a3ViZW1xLW1pZ3JhdGlvbg"


class Source(Broker):
    def __init__(self, installation, scope, size):
        super().__init__(scope, size)
        self.controllers = [f"127.0.0.1:{scope.reserve_port()}" for _ in range(size)]
        self.nodes = []

        for node in range(size):
            file = write_properties(scope.directory / f"kafka-{node}.properties", self.properties(node))
            output_of(java("kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", file, jars=installation))
            self.nodes.append(Process(scope, f"kafka-{node}", java("kafka.Kafka", file, jars=installation)))

        self.admin = AdminClient(self.config({}))
        self.recover()

    def properties(self, node):
        size = len(self.ports)
        majority = size // 2 + 1
        voters = [f"{voter}@{address}" for voter, address in enumerate(self.controllers)]

        return {
            "process.roles": "broker,controller",
            "node.id": node,
            "controller.quorum.voters": ",".join(voters),
            "controller.listener.names": "CONTROLLER",
            "listeners": f"PLAINTEXT://127.0.0.1:{self.ports[node]},CONTROLLER://{self.controllers[node]}",
            "log.dirs": self.scope.directory / f"kafka-{node}",
            "default.replication.factor": size,
            "min.insync.replicas": majority,
            "offsets.topic.num.partitions": 1,
            "offsets.topic.replication.factor": size,
            "transaction.state.log.num.partitions": 1,
            "transaction.state.log.replication.factor": size,
            "transaction.state.log.min.isr": majority,
            "group.initial.rebalance.delay.ms": 0,
            "log.initial.task.delay.ms": 0,
            "log.flush.start.offset.checkpoint.interval.ms": 1000,
            "log.cleaner.backoff.ms": 500,
            "log.cleaner.dedupe.buffer.size": 4 * 2**20,
        }

    def metadata_in_sync(self):
        """Returns None unless every node has every partition."""
        with contextlib.suppress(KafkaException):
            metadata = self.admin.list_topics(timeout=5)
            replicas = {len(part.isrs) for topic in metadata.topics.values() for part in topic.partitions.values()}
            if replicas | {len(metadata.brokers)} == {len(self.nodes)}:
                return metadata

    def wait_for_saved_start(self, topic, partition, start):
        """A node that is killed earlier forgets a DeleteRecords, and the records return."""
        line = f"{topic} {partition} {start}"

        for node in self.nodes:
            file = self.scope.directory / node.name / "log-start-offset-checkpoint"
            self.scope.wait(f"{node.name} to save the start of {topic}", lambda: line in file.read_text().splitlines())

    def kill_leader(self, topic):
        """Kills the leader of its first partition, which stays down until `recover` unless it is the only node."""
        metadata = self.scope.wait("Kafka's replicas to be in sync", self.metadata_in_sync)
        leader = self.nodes[metadata.topics[topic].partitions[0].leader]
        leader.kill()
        note(f"killed {leader.name}")

        if len(self.nodes) == 1:
            self.recover()

    def recover(self):
        for node in self.nodes:
            if not node.running:
                node.start()

        self.scope.wait("Kafka's replicas to be in sync", self.metadata_in_sync)

    def stop(self):
        for node in self.nodes:
            node.kill()
