"""A consume-transform-produce loop with confluent-kafka, which wraps librdkafka. Its arguments are BOOTSTRAP NAME."""

import sys

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

BOOTSTRAP, NAME = sys.argv[1:]
INPUT = "numbers"
ABORT_EVERY = 5

CONFIG = {"bootstrap.servers": BOOTSTRAP, "broker.address.family": "v4", "reconnect.backoff.max.ms": 1000}
GROUP = {"group.id": NAME, "group.instance.id": NAME, "enable.auto.commit": False, "auto.offset.reset": "earliest"}


def retry(call, *arguments):
    """Repeats a call for as long as librdkafka calls its error retriable. The test's timeout ends that."""
    while True:
        try:
            return call(*arguments)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise
            print("retrying:", error)


def poll():
    messages = consumer.consume(500, 0.1)
    for error in filter(None, (message.error() for message in messages)):
        raise KafkaException(error)

    return messages


def copy(messages, aborts):
    """Returns whether the transaction was committed. Otherwise it is still open."""
    producer.begin_transaction()
    for message in messages:
        producer.produce(NAME, "aborted" if aborts else message.value(), partition=int(message.value()) // 3 % 3)
    producer.flush()

    ends = {message.partition(): message.offset() + 1 for message in messages}
    offsets = [TopicPartition(INPUT, partition, end) for partition, end in ends.items()]
    retry(producer.send_offsets_to_transaction, offsets, consumer.consumer_group_metadata())

    if aborts:
        print("deliberate abort")
        return False

    retry(producer.commit_transaction)
    return True


def abort(messages):
    retry(producer.abort_transaction)

    starts = {message.partition(): message.offset() for message in reversed(messages)}
    for assigned in consumer.assignment():
        if assigned.partition in starts:
            consumer.seek(TopicPartition(INPUT, assigned.partition, starts[assigned.partition]))


# The manual asks for this strategy. With the default, librdkafka can hang after it has lost each node once.
producer = Producer({**CONFIG, "transactional.id": NAME, "metadata.recovery.strategy": "none"})
consumer = Consumer({**CONFIG, **GROUP})
retry(producer.init_transactions)
consumer.subscribe([INPUT])

for transaction, messages in enumerate(filter(None, iter(poll, None)), start=1):
    try:
        if copy(messages, aborts=transaction % ABORT_EVERY == 0):
            continue
    except KafkaException as error:
        if not error.args[0].txn_requires_abort():
            raise
        print("forced abort:", error)

    abort(messages)
