"""kafka-python, whose release 2.0.2 guesses the broker's version and uses old requests."""

import itertools
import os
import sys
import time

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer
from kafka.admin import NewTopic

BOOTSTRAP, TOPIC = sys.argv[1:]
GROUP = TOPIC + "-group"
HEADERS = [("z", b"1"), ("a", b"\xff")]

CONFIG = {"bootstrap_servers": BOOTSTRAP.split(",")}
if "KAFKA_USER" in os.environ:
    CONFIG["security_protocol"] = "SASL_PLAINTEXT"
    CONFIG["sasl_mechanism"] = "PLAIN"
    CONFIG["sasl_plain_username"] = os.environ["KAFKA_USER"]
    CONFIG["sasl_plain_password"] = os.environ["KAFKA_PASSWORD"]
if "KAFKA_CA" in os.environ:
    CONFIG["security_protocol"] = "SASL_SSL"
    CONFIG["ssl_cafile"] = os.environ["KAFKA_CA"]


def produce(codec, count):
    producer = KafkaProducer(**CONFIG, acks="all", retries=20, linger_ms=20, compression_type=codec)
    records = [(b"%d" % number, f"{codec} {number} ".encode() * 20) for number in range(count)]
    for future in [producer.send(TOPIC, value, key, HEADERS) for key, value in records]:
        future.get(90)
    producer.close()
    return records


def consume(expected):
    consumer = KafkaConsumer(TOPIC, **CONFIG, group_id=GROUP, auto_offset_reset="earliest", enable_auto_commit=False)
    received = []
    deadline = time.monotonic() + 90
    while len(received) < len(expected) and time.monotonic() < deadline:
        for records in consumer.poll(1000).values():
            assert all(record.headers == HEADERS for record in records)
            received += [(record.key, record.value) for record in records]
    assert sorted(received) == sorted(expected), (len(received), len(expected))
    consumer.commit()
    consumer.close()


def print_records(count):
    # Release 2.0.2 does not have this setting.
    isolation = {"isolation_level": os.environ["KAFKA_ISOLATION"]} if "KAFKA_ISOLATION" in os.environ else {}
    consumer = KafkaConsumer(TOPIC, **CONFIG, **isolation, group_id=TOPIC, consumer_timeout_ms=90_000)
    for record in itertools.islice(consumer, count):
        print(record.offset, record.value.decode())
    consumer.close()


if "KAFKA_PRINT" in os.environ:
    print_records(int(os.environ["KAFKA_PRINT"]))
    sys.exit()

admin = KafkaAdminClient(**CONFIG)
admin.create_topics([NewTopic(TOPIC, 3, 1)])
consume([record for codec in [None, "gzip", "snappy", "lz4", "zstd"] for record in produce(codec, 100)])
consume(produce(None, 1))
admin.delete_topics([TOPIC])
admin.close()
