"""Applications that begin on Kafka and continue here.

`run` reads at least `count` more records and stops cleanly. `lines` returns a line for each record of all runs.
"""

import contextlib

from confluent_kafka import Consumer

from processes import java, output_of
from records import MAX_POLL_RECORDS, Record, read_all
from topics import TOPICS

FLINK_OUTPUT = "flink-output"


class Group:
    """Its position is the offsets that it has committed to the broker."""

    def __init__(self, scope):
        self.scope = scope
        self.records = []

    def run(self, broker, count):
        goal = len(self.records) + count
        settings = {"group.id": "group", "auto.offset.reset": "earliest", "enable.auto.commit": False}

        def has_read_enough():
            self.records += map(Record.of, consumer.consume(MAX_POLL_RECORDS, 0))
            return len(self.records) >= goal

        with contextlib.closing(Consumer(broker.config(settings))) as consumer:
            consumer.subscribe(TOPICS)
            self.scope.wait(f"the group to read {count} records", has_read_enough)
            consumer.commit(asynchronous=False)

    def lines(self, _broker):
        return [record.line() for record in self.records]


class Spark:
    """Its position is in its checkpoint. Each run reads all that there is."""

    # Spark's launcher opens these too.
    OPENED_PACKAGES = ["java.lang", "java.lang.invoke", "java.net", "java.nio", "java.util", "sun.nio.ch"]

    def __init__(self, scope, name="spark"):
        self.directory = scope.directory.resolve() / name

    def run(self, broker, _count):
        options = ["-Xmx1g", *(f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in self.OPENED_PACKAGES)]
        job = java(*options, "SparkJob", broker.bootstrap, ",".join(TOPICS), self.directory, jars="spark")
        output_of(["env", "SPARK_LOCAL_IP=127.0.0.1", *job])

    def lines(self, _broker):
        return [line for file in self.directory.glob("output/part-*") for line in file.read_text().splitlines()]


class Flink:
    """Its position is in its savepoint. Its output is a topic, which moves with the others."""

    def __init__(self, scope):
        self.directory = scope.directory.resolve() / "flink"
        self.savepoint = None

    def run(self, broker, count):
        arguments = [broker.bootstrap, ",".join(TOPICS), FLINK_OUTPUT, str(count), self.directory.as_uri()]
        if self.savepoint:
            arguments.append(self.savepoint)

        self.savepoint = output_of(java("-Xmx1g", "FlinkJob", *arguments, jars="flink")).strip()

    def lines(self, broker):
        return [record.value.decode() for record in read_all(broker, [FLINK_OUTPUT])]


READERS = {"group": Group, "spark": Spark, "flink": Flink}
