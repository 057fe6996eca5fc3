"""The topics to move, and the producers that fill them."""

import contextlib
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import KafkaException, Producer, TopicPartition

from processes import WAIT_TIMEOUT, expect
from records import PARTITIONS, partitions_of, read_all

HOUR_MS = 3_600_000
SETTINGS = {
    "trimmed": {"retention.ms": str(72 * HOUR_MS)},
    "compacted": {"cleanup.policy": "compact", "segment.ms": str(HOUR_MS), "min.cleanable.dirty.ratio": "0.01"},
    "stamped": {"message.timestamp.type": "LogAppendTime"},
    "transactional": {},
    # These get no load, so the readers stop at offsets that no record has.
    "ends-aborted": {},
    "emptied": {},
    "unused": {},
}
TOPICS = list(SETTINGS)
LOADED = ["trimmed", "compacted", "stamped", "transactional"]

HEADERS = [
    [],
    [("trace", b"a"), ("other", b"b"), ("trace", b"c")],
    [("binary", b"\xff\x00\xfe"), ("empty", b""), ("null", None)],
    [("kubemq.id", b"not ours"), ("kubemq.metadata", b"nor this")],
]
HISTORY_RECORDS = 3000
TRIMMED_START = 777
LOAD_BATCH = 20
LOAD_INTERVAL = 0.1
MAX_LOAD_BATCHES = 20_000

numbers = itertools.count()


class Writer:
    def __init__(self, broker):
        self.errors = []
        settings = {"enable.idempotence": True, "compression.type": "lz4", "delivery.report.only.error": True}
        self.plain = Producer(broker.config({**settings, "on_delivery": lambda error, _: self.errors.append(error)}))

        settings = {"transactional.id": "writer", "transaction.timeout.ms": 600_000, "compression.type": "zstd"}
        self.transactional = Producer(broker.config(settings))
        self.transactional.init_transactions(WAIT_TIMEOUT)

    def send(self, topic, count, producer=None):
        """No key of the compacted topic repeats, so both brokers must keep all of these records."""
        if producer is None:
            producer = self.plain

        for number in itertools.islice(numbers, count):
            key = b"\xff%d" % number
            if topic != "compacted":
                key = {0: None, 1: b""}.get(number % 7, key)

            value = {0: None, 1: b""}.get(number % 11, b"%d " % number * 20)
            producer.produce(topic, value, key, number % PARTITIONS, headers=HEADERS[number % len(HEADERS)])

        # A delivered record stays in the producer's queue until a poll takes its report.
        producer.poll(0)

    def flush(self):
        expect("unsent records", self.plain.flush(WAIT_TIMEOUT), 0)
        expect("the producer's errors", self.errors, [])

    def transact(self, topic, count, commit):
        self.transactional.begin_transaction()
        try:
            self.send(topic, count, self.transactional)
            # An abort would discard the records that have not been sent.
            self.transactional.flush(WAIT_TIMEOUT)
            if commit:
                self.transactional.commit_transaction(WAIT_TIMEOUT)
                return
        except KafkaException as failure:
            if not failure.args[0].txn_requires_abort():
                raise

        self.transactional.abort_transaction(WAIT_TIMEOUT)


def fill_compacted(source, writer):
    """Leaves a gap at the start of each partition, many small gaps and some tombstones."""
    old = int(time.time() * 1000) - 2 * HOUR_MS
    for number in range(HISTORY_RECORDS):
        partition = number % PARTITIONS
        key = f"kept-{number}" if number % 3 == 0 and number > 100 else f"replaced-{partition}"
        writer.plain.produce("compacted", "value" if number % 5 else None, key, partition, timestamp=old + number)
    writer.flush()

    # Their newer timestamps close the segments.
    writer.send("compacted", PARTITIONS)
    writer.flush()

    def is_compacted():
        keys = [record.key for record in read_all(source, ["compacted"])]
        return len(keys) == len(set(keys))

    source.scope.wait("Kafka to compact the topic", is_compacted)


def fill_trimmed(source, writer, topic, start):
    writer.send(topic, HISTORY_RECORDS)
    writer.flush()

    starts = [TopicPartition(*partition, start) for partition in partitions_of([topic])]
    for deleted in source.admin.delete_records(starts).values():
        expect(f"the start of {topic}", deleted.result().low_watermark, start)

    for partition in range(PARTITIONS):
        source.wait_for_saved_start(topic, partition, start)


def create_history(source, writer):
    for topic, settings in SETTINGS.items():
        source.create([topic], PARTITIONS, settings)

    fill_trimmed(source, writer, "trimmed", TRIMMED_START)
    fill_trimmed(source, writer, "emptied", HISTORY_RECORDS // PARTITIONS)
    fill_compacted(source, writer)

    for topic in ["transactional", "ends-aborted"]:
        for commit in [False, True, False]:
            writer.transact(topic, HISTORY_RECORDS // 3, commit)


@contextlib.contextmanager
def load(scope, writer):
    """Writes to the loaded topics meanwhile, and aborts every third transaction."""
    stopped = threading.Event()

    def write():
        for batch in range(MAX_LOAD_BATCHES):
            for topic in LOADED:
                if topic == "transactional":
                    writer.transact(topic, LOAD_BATCH, commit=batch % 3 != 0)
                else:
                    writer.send(topic, LOAD_BATCH)

            if stopped.wait(LOAD_INTERVAL):
                break

        writer.flush()

    with ThreadPoolExecutor() as executor:
        writing = executor.submit(write)
        scope.monitors.append(lambda: writing.done() and writing.result())
        try:
            yield
        finally:
            stopped.set()

        writing.result()
