"""Properties, confirms, returns and transactions."""

from .wire import Typed

BINARY = "\udcff\0"


def all_properties(c):
    texts = "content_type content_encoding correlation_id reply_to message_id type app_id cluster_id".split()
    named = {name: name for name in texts}

    c.queue("$q")
    c.publish("$q", delivery_mode=2, priority=200, expiration="60000", timestamp=2**40, **named)
    c.publish("$q", "", delivery_mode=1, priority=0, timestamp=0, headers={}, **{name: "" for name in texts})
    c.publish("$q", BINARY, correlation_id=BINARY, message_id=BINARY)
    c.publish("$q", "no properties")
    c.drain("$q")


def header_types(c):
    numbers = {letter: Typed(letter, 7) for letter in "bBsuIilfdT"}
    others = {"t": True, "D": Typed("D", b"\2\0\0\1\0"), "x": Typed("x", BINARY), "V": None, "S": BINARY}
    names = {"": "empty", "rabbitmq.priority": "9", "a.1": "suffix", BINARY: "binary"}

    c.queue("$q")
    for headers in [numbers, others, names, {"F": numbers | others, "A": [*numbers.values(), [], {}]}]:
        c.publish("$q", headers=headers)
    c.drain("$q")


def large_bodies(c):
    small = c.another("small frames", frame_max=8192)
    c.queue("$q")
    for size in [8184, 8185, 300_000]:
        c.publish("$q", ("0123456789" * size)[:size])
    small.publish("$q", "x" * 20_000)
    small.drain("$q")


def missing_exchange(c):
    c.publish("key", exchange="$missing")
    c.call("confirm.select")
    c.publish("key", exchange="$missing")


def immediate(c):
    c.publish("$q", immediate=True)


def user_id(c):
    c.queue("$q")
    c.publish("$q", user_id="guest")
    c.publish("$q", user_id="somebody-else")
    c.drain("$q")


def invalid_expiration(c):
    c.queue("$q")
    for expiration in ["soon", "-1", "1.5", "", "10 ", "315360000001"]:
        c.publish("$q", expiration=expiration)
    c.publish("$q", expiration="315360000000")
    c.drain("$q")


def returns(c):
    c.publish("$missing")
    c.publish("$missing", mandatory=True, headers={"a": 1}, message_id="id", expiration="1000")
    c.receive()
    c.publish("$unbound", "", "amq.topic", mandatory=True)
    c.receive()


def confirms(c):
    c.filled_queue("$q", ["not counted"])
    c.call("confirm.select")
    c.publish("$q")
    c.receive()
    c.call("confirm.select")
    c.publish("$missing")
    c.receive()
    c.publish("$missing", mandatory=True)
    c.receive(2)
    c.publish("$q", mandatory=True, delivery_mode=2)
    c.receive()


def transaction_modes(c):
    c.call("tx.commit")
    c.call("tx.rollback")
    c.call("tx.select")
    c.call("tx.select")
    c.call("tx.commit")
    c.call("confirm.select")
    c.call("confirm.select")
    c.call("tx.select")


def transactional_publishes(c):
    c.queue("$q")
    c.call("tx.select")
    c.publish("$q", "rolled back")
    c.call("tx.rollback")
    c.publish("$q", "committed")
    c.publish("$missing", mandatory=True)
    c.count("$q")
    c.call("tx.commit")
    c.receive()

    c.publish("$q", "closed")
    c.call("channel.close", code=200)
    c.call("channel.open")
    c.drain("$q")


def transactional_acks(c):
    c.filled_queue("$q", "abc")
    c.call("tx.select")
    for _ in range(3):
        c.get("$q")

    c.cast("basic.ack", tag=1)
    c.call("tx.rollback")
    c.cast("basic.ack", tag=1)
    c.cast("basic.reject", tag=2, requeue=True)
    c.count("$q")
    c.call("tx.commit")
    c.wait_for("$q", messages=1)

    c.cast("basic.ack", tag=3)
    c.cast("basic.ack", tag=3)
    c.wait_for("$q", messages=2)
    c.drain("$q")
