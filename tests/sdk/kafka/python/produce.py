"""Produces one record with librdkafka, and fails if it is rejected.

produce.py <properties file> <topic> <value>
"""

import sys
from pathlib import Path

from confluent_kafka import KafkaError, Producer


def on_error(error):
    if error.code() == KafkaError._AUTHENTICATION:
        results.append(error)


path, topic, value = sys.argv[1:]
properties = dict(line.split("=", 1) for line in Path(path).read_text().splitlines())
results = []

producer = Producer({**properties, "enable.idempotence": True, "message.timeout.ms": 60_000, "error_cb": on_error})
producer.produce(topic, value, on_delivery=lambda error, _: results.append(error))
while not results:
    producer.poll(0.1)

if results[0] is not None:
    sys.exit(str(results[0]))
