"""Reads what a broker has stored, and compares it."""

import contextlib
from collections import Counter, namedtuple

from confluent_kafka import OFFSET_BEGINNING, Consumer, IsolationLevel, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec

from processes import Failure

PARTITIONS = 2
MAX_POLL_RECORDS = 100_000


class Record(namedtuple("Record", "topic partition offset timestamp_type timestamp key value headers")):
    @classmethod
    def of(cls, message):
        if message.error():
            raise KafkaException(message.error())

        position = (message.topic(), message.partition(), message.offset())
        return cls(*position, *message.timestamp(), message.key(), message.value(), tuple(message.headers() or ()))

    def line(self):
        """Returns what each reader writes for this record."""
        return f"{self.topic} {self.partition} {self.offset} {self.timestamp}"


def partitions_of(topics):
    return [(topic, partition) for topic in topics for partition in range(PARTITIONS)]


def offsets(broker, topics, spec=OffsetSpec.latest()):
    """Returns an offset for each topic and partition, by default its end. It waits out a failover."""
    admin = AdminClient(broker.config({}))
    wanted = {TopicPartition(*partition): spec for partition in partitions_of(topics)}

    def probe():
        with contextlib.suppress(KafkaException):
            listed = admin.list_offsets(wanted, isolation_level=IsolationLevel.READ_UNCOMMITTED, request_timeout=5)
            return {(key.topic, key.partition): found.result().offset for key, found in listed.items()}

    return broker.scope.wait("the partitions' offsets", probe)


def read_all(broker, topics):
    """Returns the committed records."""
    settings = {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
    unfinished = set(partitions_of(topics))
    records = []

    def has_read_all():
        for message in consumer.consume(MAX_POLL_RECORDS, 0):
            if message.error() and message.error().code() == KafkaError._PARTITION_EOF:
                unfinished.discard((message.topic(), message.partition()))
            else:
                records.append(Record.of(message))

        return not unfinished

    with contextlib.closing(Consumer(broker.config(settings))) as consumer:
        consumer.assign([TopicPartition(*partition, OFFSET_BEGINNING) for partition in unfinished])
        broker.scope.wait(f"the end of {', '.join(topics)}", has_read_all)

    return records


def expect_same(what, actual, expected):
    missing = Counter(expected) - Counter(actual)
    extra = Counter(actual) - Counter(expected)

    if missing or extra:
        raise Failure(
            f"{what}: {missing.total()} of {len(expected)} are missing, such as {list(missing)[:3]!r:.900}; "
            f"{extra.total()} are repeated or unexpected, such as {list(extra)[:3]!r:.900}"
        )
