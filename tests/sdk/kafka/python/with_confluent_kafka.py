"""confluent-kafka, which wraps librdkafka."""

import os
import sys
import time

from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic

BOOTSTRAP, TOPIC = sys.argv[1:]
GROUP = TOPIC + "-group"
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
HEADERS = [("z", b"1"), ("a", b"\xff"), ("z", None)]

CONFIG = {"bootstrap.servers": BOOTSTRAP, "broker.address.family": "v4"}
if "KAFKA_USER" in os.environ:
    CONFIG["security.protocol"] = "SASL_PLAINTEXT"
    CONFIG["sasl.mechanism"] = "PLAIN"
    CONFIG["sasl.username"] = os.environ["KAFKA_USER"]
    CONFIG["sasl.password"] = os.environ["KAFKA_PASSWORD"]
if "KAFKA_CA" in os.environ:
    CONFIG["security.protocol"] = "SASL_SSL"
    CONFIG["ssl.ca.location"] = os.environ["KAFKA_CA"]


def until(what, probe):
    deadline = time.monotonic() + 90
    while not probe():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.01)


def result(futures):
    (future,) = futures.values()
    return future.result()


def produce(records, settings):
    errors = []
    producer = Producer({**CONFIG, "enable.idempotence": True, **settings})
    for key, value in records:
        producer.produce(TOPIC, value, key, headers=HEADERS, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(90) == 0 and not any(errors), errors
    return records


def subscribe():
    settings = {
        "group.id": GROUP,
        "auto.offset.reset": "earliest",
        "partition.assignment.strategy": "cooperative-sticky",
        "heartbeat.interval.ms": 200,
    }
    consumer = Consumer({**CONFIG, **settings})
    consumer.subscribe([TOPIC])
    return consumer


def poll(consumers, received):
    for consumer in consumers:
        for message in consumer.consume(500, 0.05):
            assert not message.error(), message.error()
            assert message.headers() == HEADERS, message.headers()
            received.append((message.key(), message.value()))
    return len(received)


def by_key(records):
    """Sorts by key, and keeps the order of each key's records."""
    return sorted(records, key=lambda record: record[0])


def print_records(count):
    isolation = os.environ.get("KAFKA_ISOLATION", "read_committed")
    consumer = Consumer({**CONFIG, "group.id": TOPIC, "isolation.level": isolation})
    consumer.subscribe([TOPIC])
    for message in consumer.consume(count, 90):
        assert not message.error(), message.error()
        print(message.offset(), message.value().decode())
    consumer.close()


if "KAFKA_PRINT" in os.environ:
    print_records(int(os.environ["KAFKA_PRINT"]))
    sys.exit()

admin = AdminClient(CONFIG)
result(admin.create_topics([NewTopic(TOPIC, 4, config={"retention.ms": "86400000"})]))

# Two members share the partitions, and get every codec's records once.
consumers = [subscribe(), subscribe()]
received = []
until("both members", lambda: poll(consumers, received) == 0 and all(len(it.assignment()) == 2 for it in consumers))
sent = []
for codec in CODECS:
    records = [(b"%d" % (number % 20), b"%s %d " % (codec.encode(), number) * 20) for number in range(300)]
    sent += produce(records + [(b"tombstone", None)], {"compression.type": codec})
until("the records", lambda: poll(consumers, received) >= len(sent))
assert by_key(received) == by_key(sent)
described = result(admin.describe_consumer_groups([GROUP]))
assert [len(member.assignment.topic_partitions) for member in described.members] == [2, 2]

# The first member's leaving starts a rebalance, in which the other's commit at its close may be rejected, as in Kafka.
for consumer in consumers:
    consumer.commit(offsets=consumer.position(consumer.assignment()), asynchronous=False)
for consumer in consumers:
    consumer.close()

# The next member resumes at the committed offsets. With a token, its producer logs in with OAUTHBEARER.
bearer = {"sasl.mechanism": "OAUTHBEARER", "oauth_cb": lambda _: (os.environ["KAFKA_PASSWORD"], time.time() + 600)}
last = produce([(b"last", b"record")], bearer if "KAFKA_CA" in os.environ else {})
consumer = subscribe()
received = []
until("the last record", lambda: poll([consumer], received))
assert received == last, received
assert [found.offset for found in consumer.offsets_for_times([TopicPartition(TOPIC, 0, 1)], 30)] == [0]
consumer.close()
committed = result(admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(GROUP)])).topic_partitions
assert sum(partition.offset for partition in committed) == len(sent) + 1, committed

change = ConfigEntry("retention.bytes", "1000000000", incremental_operation=AlterConfigOpType.SET)
result(admin.incremental_alter_configs([ConfigResource("topic", TOPIC, incremental_configs=[change])]))
described = lambda: result(admin.describe_configs([ConfigResource("topic", TOPIC)]))
until("the setting", lambda: described()["retention.bytes"].value == "1000000000")
result(admin.create_partitions([NewPartitions(TOPIC, 6)]))
until("the partitions", lambda: len(admin.list_topics(TOPIC, 30).topics[TOPIC].partitions) == 6)
result(admin.delete_consumer_groups([GROUP]))
result(admin.delete_topics([TOPIC]))
