"""Consumers read across aborted records, and wait quietly at a topic that ends in some."""

import contextlib
import os
import subprocess
import time

from confluent_kafka import Consumer, Producer, TopicPartition

from processes import HERE, WAIT_TIMEOUT, Failure, expect, note
from proxy import Proxy

# The clients of tests/sdk/kafka, and their folders.
CLIENTS = {
    "sarama": "go",
    "sarama-1.45": "go",
    "franz-go": "go",
    "kafkajs": "js",
    "kafka-python": "python",
    "confluent-kafka": "python",
}
# The size of each transaction, and whether it is committed. The consumer's group resumes inside the first.
TRANSACTIONS = [(5, False), (3, True), (1, False), (1, True), (3000, False), (2, True), (4, False), (2, False)]
FIRST_OFFSET = 2

FETCH = 1
IDLE_SECONDS = 2
# No client lets a fetch wait for less than 100 ms.
MAX_IDLE_FETCHES_PER_SECOND = 15


class CountingProxy(Proxy):
    """Counts the Fetch requests."""

    fetches = 0

    def passes(self, key, _request):
        self.fetches += key == FETCH
        return True


def transact(producer, topic, size, commits):
    """Returns the lines that a consumer must print for the transaction."""
    lines = []

    def delivered(error, message):
        expect("the error of a record", error, None)
        lines.append(f"{message.offset()} {message.value().decode()}")

    producer.begin_transaction()
    for number in range(size):
        producer.produce(topic, f"committed-{number}" if commits else "aborted" * 100, on_delivery=delivered)
    expect("the unacknowledged records", producer.flush(WAIT_TIMEOUT), 0)

    if not commits:
        producer.abort_transaction(WAIT_TIMEOUT)
        return []

    producer.commit_transaction(WAIT_TIMEOUT)
    return lines


def start_consumer(scope, broker, client, topic, isolation, count):
    with contextlib.closing(Consumer(broker.config({"group.id": topic}))) as consumer:
        consumer.commit(offsets=[TopicPartition(topic, 0, FIRST_OFFSET)], asynchronous=False)

    folder = CLIENTS[client]
    command = [HERE / "../sdk/kafka" / folder / "start", os.path.abspath(folder), client, broker.bootstrap, topic]
    environment = os.environ | {"KAFKA_PRINT": str(count), "KAFKA_ISOLATION": isolation}
    process = scope.enter_context(subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True))
    scope.callback(process.kill)

    return process


def measure_fetch_rate(scope, proxy, process):
    # The first fetches read the records.
    first_idle = proxy.fetches + 3
    scope.wait("the consumer to fetch", lambda: proxy.fetches >= first_idle or process.poll() is not None)

    started = time.monotonic()
    before = proxy.fetches
    time.sleep(IDLE_SECONDS)

    return (proxy.fetches - before) / (time.monotonic() - started)


def test_gaps(scope, start_broker, _rounds):
    proxy = CountingProxy(scope)
    broker = start_broker(scope, size=1, advertised_port=proxy.port)
    proxy.forward_to(broker.ports[0])
    # Some clients keep using the address that they were given.
    broker.bootstrap = f"127.0.0.1:{proxy.port}"

    levels = ["read_committed", "read_uncommitted"] if broker.hides_aborted_records else ["read_committed"]
    cases = {f"{client}-{level}": (client, level) for client in CLIENTS for level in levels}
    broker.create(cases, 1)
    producer = Producer(broker.config({"transactional.id": "gaps"}))
    producer.init_transactions(WAIT_TIMEOUT)

    for topic, (client, level) in cases.items():
        expected = [line for size, commits in TRANSACTIONS for line in transact(producer, topic, size, commits)]
        process = start_consumer(scope, broker, client, topic, level, len(expected) + 1)
        rate = measure_fetch_rate(scope, proxy, process)

        expected += transact(producer, topic, 1, commits=True)
        output, _ = process.communicate(timeout=WAIT_TIMEOUT)
        expect(f"what {client} read with {level}", output.splitlines(), expected)
        expect(f"the exit code of {client}", process.returncode, 0)

        if rate > MAX_IDLE_FETCHES_PER_SECOND:
            raise Failure(f"{client} spins behind aborted records with {level}: {rate:.0f} fetches a second")
        note(f"{client}, {level}: {rate:.1f} fetches a second at the end")
