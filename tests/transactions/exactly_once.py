"""Applications process every number exactly once, while they and the leader are killed."""

import sys
from dataclasses import dataclass

from confluent_kafka import ConsumerGroupTopicPartitions
from confluent_kafka.admin import AdminClient

import connect
from outputs import INPUT, PARTITIONS, Copies, Counts, Feeder, Reader
from processes import HERE, WAIT_TIMEOUT, Failure, Process, expect, java, note


@dataclass
class Application:
    """Its process gets BOOTSTRAP NAME. The name is also that of its output topic and its group."""

    name: str
    command: list
    check: type = Copies

    def start(self, scope, broker, _feeder):
        self.process = Process(scope, self.name, [*self.command, broker.bootstrap, self.name])

    def finish(self, scope, broker, count):
        admin = AdminClient(broker.config({}))

        def committed():
            request = [ConsumerGroupTopicPartitions(self.name)]
            response = admin.list_consumer_group_offsets(request, request_timeout=WAIT_TIMEOUT)[self.name].result()
            return sum(partition.offset for partition in response.topic_partitions if partition.topic == INPUT)

        scope.wait(f"the offsets of {self.name} to reach {count}", lambda: committed() == count)

        log = self.process.log.read_text()
        if "deliberate abort" not in log:
            raise Failure(f"{self.name} never aborted a transaction")


def test_loops(scope, start_broker, rounds):
    applications = [
        Application("streams", java("Count"), Counts),
        Application("java", java("Copy")),
        Application("librdkafka", [sys.executable, "-u", HERE / "clients/with_librdkafka.py"]),
        Application("franz-go", ["go/franz-go-copy"]),
    ]
    run(scope, start_broker(scope), applications, rounds or 20)


def test_frameworks(scope, start_broker, rounds):
    run(scope, start_broker(scope), [Application("spring", java("SpringCopy")), connect.Source()], rounds or 4)


def run(scope, broker, applications, rounds):
    broker.create([INPUT, *(application.name for application in applications)], PARTITIONS)
    feeder = Feeder(scope, broker)
    readers = [Reader(scope, broker, application.name, application.check()) for application in applications]
    for application in applications:
        application.start(scope, broker, feeder)

    # Streams aborts at its hundredth record.
    wait_for(scope, readers, feeder.count + 200)

    for number in range(rounds):
        victim = applications[number % len(applications)]
        note(f"round {number + 1} of {rounds}: killing {victim.name}")
        broker.kill_leader()
        victim.process.kill()
        victim.process.start()

        wait_for(scope, readers, feeder.count + 100)
        broker.recover()

    feeder.finish()
    wait_for(scope, readers, feeder.count)
    for application in applications:
        application.finish(scope, broker, feeder.count)

    check_totals(scope, broker, applications, feeder.count)


def wait_for(scope, readers, count):
    for reader in readers:
        scope.wait(f"{reader.topic} to have the first {count} numbers", lambda: reader.check.covers(count))


def check_totals(scope, broker, applications, count):
    """Reads each output again, to its very end."""
    levels = ["read_committed", "read_uncommitted"] if broker.hides_aborted_records else ["read_committed"]

    for application in applications:
        for level in levels:
            reader = Reader(scope, broker, application.name, application.check(), level)
            scope.wait(f"the end of {application.name} with {level}", reader.is_at_end)

            expect(f"the total of {application.name} with {level}", reader.check.total(), count)
            expect(f"whether {application.name} has every number with {level}", reader.check.covers(count), True)

        note(f"{application.name}: exactly {count} records, in {sum(reader.ends.values())} offsets")
