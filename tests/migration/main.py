"""One migration from start to end. `run` installs the clients and starts this."""

import argparse
import signal
import subprocess
import sys

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, ConfigResource, OffsetSpec

from brokers import Cluster
from processes import Failure, Scope, expect, note, output_of
from readers import FLINK_OUTPUT, READERS, Spark
from records import PARTITIONS, expect_same, offsets, partitions_of, read_all
from source import Source
from topics import LOADED, SETTINGS, TOPICS, Writer, create_history, load

MOVED = [*TOPICS, FLINK_OUTPUT]
PROGRESS_OFFSETS = 100
# For each partition, after the cutover.
NEW_RECORDS = 50


class Migration:
    def __init__(self, scope, options):
        self.scope = scope
        self.program = options.program
        self.source = Source(options.apache, scope, options.kafka_nodes)
        self.target = Cluster(options.program, scope)
        self.readers = {name: READERS[name](scope) for name in options.readers}

    def command(self, *arguments):
        """Runs `kubemq migrate kafka` against a follower."""
        leader = self.scope.wait("a leader", self.target.leader)
        port = next(port for node, port in self.target.http_ports.items() if node is not leader)

        note(f"kubemq migrate kafka {' '.join(arguments)}")
        command = [self.program, "migrate", "kafka", *arguments, "--management", f"127.0.0.1:{port}"]
        print(output_of(command, environment={}))

    def wait_for_progress(self):
        """Waits until each loaded partition has copied records that Kafka does not have yet."""
        ends = offsets(self.source, LOADED)

        def has_advanced():
            copied = offsets(self.target, LOADED)
            return all(copied[partition] >= end + PROGRESS_OFFSETS for partition, end in ends.items())

        self.scope.wait("the copy to advance", has_advanced)

    def kill_nodes(self):
        self.target.kill_leader()
        self.wait_for_progress()
        self.target.recover()

        self.source.kill_leader("transactional")
        self.wait_for_progress()

        for node in self.target.http_ports:
            node.kill()
        note("killed all nodes of the target")
        self.source.recover()
        self.target.recover()
        self.wait_for_progress()

    def begin_reading(self):
        count = len(read_all(self.source, TOPICS))

        for name, reader in self.readers.items():
            reader.run(self.source, count)
            note(f"{name} has stopped reading from Kafka")

    def compare(self):
        for what, spec in [("starts", OffsetSpec.earliest()), ("ends", OffsetSpec.latest())]:
            expected = offsets(self.source, MOVED, spec)
            expect_same(f"the partitions' {what}", offsets(self.target, MOVED, spec).items(), expected.items())

        admin = AdminClient(self.target.config({}))
        for topic, described in admin.describe_configs([ConfigResource("topic", name) for name in TOPICS]).items():
            for key, value in SETTINGS[topic.name].items():
                expect(f"{key} of {topic.name}", described.result()[key].value, value)

        originals = read_all(self.source, MOVED)
        expect_same("the copied records", read_all(self.target, MOVED), originals)
        note(f"both brokers have the same {len(originals)} records")

    def replay_with_spark(self):
        """Spark plans ranges of offsets, so it must get across each gap, also one at the end of a partition."""
        job = Spark(self.scope, "spark-replay")
        expected = [record.line() for record in read_all(self.source, TOPICS)]

        job.run(self.target, len(expected))
        expect_same("the records that a new Spark job has read", job.lines(self.target), expected)
        note("a new Spark job has read the mirrors from their start")

    def continue_writing(self):
        """Returns the old and the new records."""
        old = read_all(self.source, TOPICS)
        ends = offsets(self.source, TOPICS)
        self.source.stop()

        writer = Writer(self.target)
        for topic in TOPICS:
            writer.transact(topic, NEW_RECORDS * PARTITIONS, commit=True)

        stored = read_all(self.target, TOPICS)
        new = [record for record in stored if record.offset >= ends[record.topic, record.partition]]
        positions = [(record.topic, record.partition, record.offset) for record in new]
        expected = [(*key, ends[key] + index) for key in partitions_of(TOPICS) for index in range(NEW_RECORDS)]
        expect_same("the offsets of the new records", positions, expected)

        return old + new

    def continue_reading(self, records):
        expected = [record.line() for record in records]

        for name, reader in self.readers.items():
            before = len(reader.lines(self.target))
            if not 0 < before < len(expected):
                raise Failure(f"{name} should have read a part of {len(expected)} records from Kafka, but read {before}")

            reader.run(self.target, len(expected) - before)
            expect_same(f"the records that {name} has read", reader.lines(self.target), expected)
            note(f"{name} has read each record once: {before} from Kafka and {len(expected) - before} here")

    def run(self, rounds):
        writer = Writer(self.source)
        self.source.create([FLINK_OUTPUT], PARTITIONS)
        create_history(self.source, writer)

        with load(self.scope, writer):
            self.command("plan", "--from", self.source.bootstrap)
            for _ in range(rounds):
                self.command("start", "--from", self.source.bootstrap)
                self.kill_nodes()

            # After the kills, their positions carry leader epochs that the target never had.
            self.begin_reading()
            self.command("offsets")
            self.wait_for_progress()

        self.command("status", "--wait")
        if "spark" in self.readers:
            self.replay_with_spark()

        self.command("cutover", "--yes")
        self.target.kill_leader()
        self.target.recover()

        self.compare()
        self.continue_reading(self.continue_writing())


def main():
    parser = argparse.ArgumentParser(prog="tests/migration/run")
    parser.add_argument("--program", help=argparse.SUPPRESS)
    parser.add_argument("--apache", help=argparse.SUPPRESS)
    parser.add_argument("--rounds", type=int, choices=range(1, 21), metavar="N", default=2, help="rounds of kills")
    parser.add_argument("--kafka-nodes", type=int, choices=[1, 3], default=3)
    parser.add_argument("--readers", nargs="+", choices=READERS, default=list(READERS))
    options = parser.parse_args()

    with Scope("migration") as scope:
        try:
            Migration(scope, options).run(options.rounds)
        except (Failure, KafkaException, subprocess.TimeoutExpired) as failure:
            note(f"migration: FAILED: {failure}\nThe logs are in {scope.directory.resolve()}")
            return 1

    note("migration: passed")
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    sys.exit(main())
