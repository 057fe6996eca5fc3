"""keeps_running.py BOOTSTRAP TOPIC: one producer and one consumer of confluent-kafka, which run while the test fails brokers.

Each line of input is sent as a record. The consumer then reads up to that record, and what it read is printed as one
line of OFFSET:VALUE words. A reset of its position would repeat the first record.
"""

import sys
import time

from confluent_kafka import Consumer, Producer, TopicPartition

BOOTSTRAP, TOPIC = sys.argv[1:]
TIMEOUT_SECONDS = 60
CONFIG = {"bootstrap.servers": BOOTSTRAP, "broker.address.family": "v4"}

producer = Producer(CONFIG)
consumer = Consumer({**CONFIG, "group.id": TOPIC, "enable.auto.commit": False, "auto.offset.reset": "earliest"})
consumer.assign([TopicPartition(TOPIC, 0, 0)])

for line in sys.stdin:
    value = line.strip()
    producer.produce(TOPIC, value, partition=0)
    assert producer.flush(TIMEOUT_SECONDS) == 0, f"{value} was not sent"

    deadline = time.monotonic() + TIMEOUT_SECONDS
    words = []
    while not words or not words[-1].endswith(f":{value}"):
        assert time.monotonic() < deadline, f"{value} was not received, only {words}"
        record = consumer.poll(0.1)
        if record and not record.error():
            words.append(f"{record.offset()}:{record.value().decode()}")
    print(*words, flush=True)
