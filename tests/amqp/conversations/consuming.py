"""Consumers, prefetch and acknowledgements."""


def _get_all(c, bodies):
    c.filled_queue("$q", bodies)
    for _ in bodies:
        c.get("$q")


def _reopen_channel(c):
    c.call("channel.close", code=200)
    c.call("channel.open")


def get(c):
    c.filled_queue("$q", "abc")
    c.get("$q", no_ack=True)
    c.get("$q")
    c.count("$q")
    _reopen_channel(c)
    c.wait_for("$q", messages=2)
    c.drain("$q")


def consumer_tags(c):
    c.queue("$q")
    generated = c.consume("$q", "")["consumer"]
    c.consume("$q", "mine")
    c.count("$q")
    c.call("basic.cancel", consumer=generated)
    c.call("basic.cancel", consumer="unknown")
    c.call("basic.cancel", consumer="mine")
    c.consume("$q", "mine", no_local=True)

    c.call("channel.open", channel=2)
    c.call("basic.consume", channel=2, queue="$q", consumer="mine")
    c.consume("$q", "mine")


def exclusive_consumer(c):
    other = c.another()
    c.queue("$q")
    other.consume("$q")
    c.consume("$q", exclusive=True)
    other.call("basic.cancel", consumer="c")

    c.consume("$q", exclusive=True)
    other.consume("$q")
    other.get("$q")
    c.call("basic.cancel", consumer="c")
    other.consume("$q")


def prefetch(c):
    c.filled_queue("$q", "abcde")
    c.call("basic.qos", count=2)
    c.consume("$q")
    c.receive(2)
    c.count("$q")
    c.cast("basic.ack", tag=2)
    c.receive()
    c.get("$q")
    c.count("$q")
    c.cast("basic.ack", tag=3, multiple=True)
    c.receive()


def prefetch_is_per_consumer(c):
    c.filled_queue("$q", "abcde")
    c.call("basic.qos", count=1)
    c.consume("$q", "one")
    c.receive()
    c.call("basic.qos", count=2)
    c.consume("$q", "two")
    c.receive(2)
    c.count("$q")
    c.consume("$q", "unlimited", no_ack=True)
    c.receive(2)


def global_prefetch(c):
    c.filled_queue("$q", "abcd")
    c.call("basic.qos", count=1, is_global=True)
    c.consume("$q")
    c.receive()
    c.call("basic.qos", count=3, is_global=True)
    c.receive(2)
    c.wait_for("$q", messages=1)


def unsupported_options(c):
    c.call("basic.qos", size=1)
    c.call("channel.flow", active=True)
    c.call("channel.flow", active=False)
    c.call("basic.recover", requeue=False)


def recover(c):
    _get_all(c, "ab")
    c.call("basic.recover", requeue=True)
    c.wait_for("$q", messages=2)
    c.get("$q")
    c.cast("basic.recover-async", requeue=True)
    c.wait_for("$q", messages=2)
    c.drain("$q")
    c.cast("basic.ack", tag=1)


def unknown_delivery_tags(c):
    for method in ["basic.ack", "basic.nack", "basic.reject"]:
        c.cast(method, tag=1)
    c.cast("basic.ack", tag=0)
    c.cast("basic.ack", tag=0, multiple=True)
    c.cast("basic.ack", tag=5, multiple=True)

    c.filled_queue("$q", "abc")
    c.get("$q", no_ack=True)
    c.cast("basic.ack", tag=1)
    c.get("$q")
    c.cast("basic.ack", tag=1)
    c.cast("basic.ack", tag=1)
    c.get("$q")
    c.cast("basic.ack", tag=2, multiple=True)
    c.wait_for("$q", messages=1)


def multiple_acks(c):
    _get_all(c, "abcde")
    c.cast("basic.nack", tag=2, requeue=True)
    c.cast("basic.ack", tag=3, multiple=True)
    _reopen_channel(c)
    c.wait_for("$q", messages=3)

    for _ in range(3):
        c.get("$q")
    c.cast("basic.ack", tag=0, multiple=True)
    _reopen_channel(c)
    c.count("$q")


def nack_and_reject(c):
    _get_all(c, "abcde")
    c.publish("$q", "new")
    c.cast("basic.reject", tag=5, requeue=True)
    c.cast("basic.reject", tag=1)
    c.cast("basic.nack", tag=3, multiple=True, requeue=True)
    c.cast("basic.nack", tag=4)
    c.wait_for("$q", messages=4)
    c.drain("$q")


def cancel_keeps_deliveries(c):
    c.filled_queue("$q", "ab")
    c.consume("$q")
    c.receive(2)
    c.call("basic.cancel", consumer="c")
    c.count("$q")
    c.cast("basic.ack", tag=1)
    _reopen_channel(c)
    c.wait_for("$q", messages=1)
    c.drain("$q")


def lost_connection_requeues(c):
    other = c.another()
    c.filled_queue("$q", "ab")
    other.consume("$q")
    other.receive(2)
    other.hang_up()
    c.wait_for("$q", messages=2, consumers=0)
    c.drain("$q")


def deleted_queue_cancels_consumers(c):
    old = c.another("without notifications", capabilities={})
    c.filled_queue("$q", "a")
    c.consume("$q")
    c.receive()
    old.consume("$q")
    old.call("queue.delete", queue="$q")
    c.receive()

    c.filled_queue("$q", "b")
    c.cast("basic.ack", tag=1)
    c.drain("$q")


def single_active_consumer(c):
    other = c.another()
    c.queue("$q", {"x-single-active-consumer": True})
    c.consume("$q", "first", no_ack=True)
    other.consume("$q", "second", no_ack=True)
    for body in "abc":
        c.publish("$q", body)
    c.receive(3)
    c.count("$q")

    c.call("basic.cancel", consumer="first")
    c.publish("$q", "d")
    other.receive()
    c.consume("$q", exclusive=True)
