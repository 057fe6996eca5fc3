"""TTLs, length limits, priorities, delivery limits and dead-letter exchanges."""

QUORUM = {"x-queue-type": "quorum"}
TO_DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "$dead"}


def _dying_queue(c, arguments=None):
    c.queue("$dead")
    c.queue("$q", TO_DEAD | (arguments or {}))


def _get_when_ready(c, queue, **flags):
    c.wait_for(queue, messages=1)
    return c.get(queue, **flags)


def invalid_values(c):
    invalid = {
        "x-message-ttl": [-1, "1000", 315360000001],
        "x-expires": [0, "1000"],
        "x-max-length": [-1, 1.5],
        "x-max-length-bytes": [-1],
        "x-max-priority": [-1, 256, "5"],
        "x-overflow": ["unknown", 1],
        "x-dead-letter-exchange": [1],
        "x-dead-letter-routing-key": ["without an exchange"],
        "x-single-active-consumer": ["yes"],
        "x-queue-type": [1],
    }
    for name, values in invalid.items():
        for value in values:
            c.queue("$q", {name: value})


def invalid_quorum_queues(c):
    c.queue("$q", QUORUM, durable=False)
    c.queue("$q", QUORUM, exclusive=True)
    c.queue("$q", QUORUM, auto_delete=True)
    c.queue("$q", QUORUM | {"x-max-priority": 5})
    c.queue("", QUORUM)


def message_ttl(c):
    c.filled_queue("$q", "a", {"x-message-ttl": 50})
    c.publish("$q", "longer", expiration="600000")
    c.wait_for("$q", messages=0)
    c.get("$q")


def zero_ttl_reaches_a_waiting_consumer(c):
    c.queue("$q", {"x-message-ttl": 0})
    c.consume("$q", no_ack=True)
    c.publish("$q")
    c.receive()


def queue_expires(c):
    c.queue("$q", {"x-expires": 1000})
    c.consume("$q")
    c.call("basic.cancel", consumer="c")

    # Declaring the queue would renew it, so a second queue's TTL measures the time.
    c.queue("$dead")
    c.filled_queue("$timer", "m", TO_DEAD | {"x-message-ttl": 4000})
    c.wait_for("$dead", messages=1)
    c.count("$q")


def drop_head(c):
    c.filled_queue("$q", "abcd", {"x-max-length": 2})
    c.wait_for("$q", messages=2)
    c.drain("$q")


def drop_head_ignores_unacknowledged_messages(c):
    c.filled_queue("$q", "a", {"x-max-length": 1})
    c.get("$q")
    c.publish("$q", "b")
    c.publish("$q", "c")
    c.wait_for("$q", messages=1)
    c.drain("$q")


def reject_publish(c):
    c.queue("$full", {"x-max-length": 1, "x-overflow": "reject-publish"})
    c.queue("$free")
    c.call("confirm.select")
    for body in "ab":
        c.publish("$full", body, headers={"CC": ["$free"]})
        c.receive()
    c.drain("$full")
    c.drain("$free")


def priorities(c):
    c.queue("$q", {"x-max-priority": 5})
    c.queue("$plain")
    c.publish("$q", "none")
    for priority in [1, 5, 0, 200, 3]:
        c.publish("$q", priority=priority)
        c.publish("$plain", priority=priority)
    c.drain("$q")
    c.drain("$plain")


def death_by_rejection(c):
    _dying_queue(c)
    c.publish("$q", headers={"mine": 1}, expiration="600000", priority=3, message_id="id")
    c.get("$q")
    c.cast("basic.reject", tag=1)
    _get_when_ready(c, "$dead")


def death_by_queue_ttl(c):
    _dying_queue(c, {"x-message-ttl": 10})
    c.publish("$q")
    _get_when_ready(c, "$dead")


def death_by_expiration(c):
    _dying_queue(c)
    c.publish("$q", expiration="10")
    _get_when_ready(c, "$dead")


def death_by_length(c):
    _dying_queue(c, {"x-max-length": 1})
    c.publish("$q", "a")
    c.publish("$q", "b")
    _get_when_ready(c, "$dead")
    c.drain("$q")


def death_by_delivery_limit(c):
    _dying_queue(c, QUORUM | {"x-delivery-limit": 2})
    c.publish("$q")
    c.consume("$q")
    for _ in range(3):
        c.cast("basic.reject", tag=c.receive()["tag"], requeue=True)
    _get_when_ready(c, "$dead")


def dead_letter_keeps_its_routing_keys(c):
    c.exchange("$x", "direct")
    c.exchange("$dlx", "direct")
    c.queue("$q", {"x-dead-letter-exchange": "$dlx"})
    c.bind("$q", "$x", "key")
    for key in ["key", "copy"]:
        c.queue(f"$dead-{key}")
        c.bind(f"$dead-{key}", "$dlx", key)

    c.publish("key", exchange="$x", headers={"CC": ["copy"]})
    c.get("$q")
    c.cast("basic.nack", tag=1)
    _get_when_ready(c, "$dead-key")
    _get_when_ready(c, "$dead-copy")


def dead_letter_routing_key_with_cc(c):
    _dying_queue(c)
    c.publish("$q", headers={"CC": ["$missing"]})
    c.get("$q")
    c.cast("basic.nack", tag=1)
    _get_when_ready(c, "$dead")


def missing_dead_letter_exchange(c):
    c.filled_queue("$q", "a", {"x-dead-letter-exchange": "$missing"})
    c.get("$q")
    c.cast("basic.reject", tag=1)
    c.drain("$q")


def retry_loop_counts_deaths(c):
    c.queue("$q", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "$wait"})
    c.queue("$wait", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "$q", "x-message-ttl": 10})
    c.publish("$q")
    for _ in range(2):
        c.cast("basic.reject", tag=_get_when_ready(c, "$q")["tag"])
    _get_when_ready(c, "$q")


def republished_dead_letter(c):
    _dying_queue(c, {"x-message-ttl": 10})
    c.publish("$q")
    c.publish("$q", headers=_get_when_ready(c, "$dead", no_ack=True)["headers"])
    _get_when_ready(c, "$dead")
