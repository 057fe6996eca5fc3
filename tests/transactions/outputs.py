"""The input of the applications, and the checks of their outputs."""

import threading

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

from processes import WAIT_TIMEOUT, Failure, expect

INPUT = "numbers"
PARTITIONS = 3
FEED_INTERVAL = 0.02


class Feeder:
    """Writes 0, 1, 2 and so on to the partitions of the input topic in turn, and to a file, until it is stopped."""

    def __init__(self, scope, broker):
        self.count = 0
        self.errors = []
        self.path = scope.directory / "numbers.txt"
        self.file = scope.enter_context(open(self.path, "w", buffering=1))
        self.producer = Producer(broker.config({"enable.idempotence": True}))

        self.is_stopped = threading.Event()
        self.thread = threading.Thread(target=self.feed)
        self.thread.start()
        scope.callback(self.stop)
        scope.monitors.append(self.check)

    def feed(self):
        while not self.is_stopped.wait(FEED_INTERVAL):
            self.producer.produce(INPUT, str(self.count), partition=self.count % PARTITIONS, on_delivery=self.delivered)
            self.producer.poll(0)
            print(self.count, file=self.file)
            self.count += 1

    def delivered(self, error, _message):
        if error:
            self.errors.append(error)

    def check(self):
        expect("the feeder's errors", self.errors, [])

    def stop(self):
        self.is_stopped.set()
        self.thread.join()

    def finish(self):
        self.stop()
        expect("the feeder's unacknowledged records", self.producer.flush(WAIT_TIMEOUT), 0)
        self.check()


class Copies:
    """Every number appears once. Those from one input partition keep their order in each output partition."""

    def __init__(self):
        self.numbers = set()
        self.last = {}
        self.first_missing = 0

    def add(self, message):
        """Returns the guarantee that the record breaks, if any."""
        if message.value() == b"aborted":
            return "an aborted record is visible"

        number = int(message.value())
        route = (number % PARTITIONS, message.partition())
        if number in self.numbers:
            return f"{number} is a duplicate"
        if number < self.last.get(route, 0):
            return f"{number} follows {self.last[route]}"

        self.numbers.add(number)
        self.last[route] = number

    def covers(self, count):
        while self.first_missing in self.numbers:
            self.first_missing += 1

        return self.first_missing >= count

    def total(self):
        return len(self.numbers)


class Counts:
    """The count of each last digit goes 1, 2, 3 and so on."""

    def __init__(self):
        self.counts = {b"%d" % digit: 0 for digit in range(10)}

    def add(self, message):
        key = message.key()
        if key == b"aborted":
            return "an aborted record was counted"

        self.counts[key] += 1
        if int(message.value()) != self.counts[key]:
            return f"the count of {key} is {int(message.value())} instead of {self.counts[key]}"

    def covers(self, count):
        return all(counted >= len(range(int(digit), count, 10)) for digit, counted in self.counts.items())

    def total(self):
        return sum(self.counts.values())


class Reader:
    """Passes a topic to one of the checks above, from its start."""

    def __init__(self, scope, broker, topic, check, isolation="read_committed"):
        self.topic = topic
        self.check = check
        # The offset at which each partition last had no more records.
        self.ends = {}

        settings = {"group.id": "reader", "enable.auto.commit": False, "auto.offset.reset": "error"}
        self.consumer = Consumer(broker.config({**settings, "isolation.level": isolation, "enable.partition.eof": True}))
        self.consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
        scope.callback(self.consumer.close)
        scope.monitors.append(self.poll)

    def poll(self):
        for message in self.consumer.consume(10_000, 0):
            if message.error() and message.error().code() == KafkaError._PARTITION_EOF:
                self.ends[message.partition()] = message.offset()
            elif fault := message.error() or self.check.add(message):
                raise Failure(f"{self.topic}, partition {message.partition()}, offset {message.offset()}: {fault}")

    def is_at_end(self):
        return len(self.ends) == PARTITIONS
