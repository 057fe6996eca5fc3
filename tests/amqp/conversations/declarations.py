"""Declaring, binding and deleting."""

from .wire import Typed


def queue_redeclaration(c):
    c.queue("$q")
    c.queue("$q")
    c.queue("$q", durable=False)
    c.queue("$q", auto_delete=True)
    c.queue("$q", exclusive=True)
    c.queue("$q", {"x-message-ttl": 1000})
    c.queue("$q", {"x-queue-type": "classic"})
    c.queue("$q", {"note": "not an x- argument"})


def argument_redeclaration(c):
    c.queue("$q", {"x-message-ttl": 60000, "x-max-length": 5})
    c.queue("$q", {"x-max-length": Typed("b", 5), "x-message-ttl": Typed("I", 60000)})
    c.queue("$q", {"x-message-ttl": Typed("L", 60000), "x-max-length": 5})
    c.queue("$q", {"x-message-ttl": 60001, "x-max-length": 5})
    c.queue("$q", {"x-message-ttl": 60000})
    c.queue("$q")


def exchange_redeclaration(c):
    c.exchange("$x", "direct")
    c.exchange("$x", "direct")
    c.exchange("$x", "topic")
    for flag in ["durable", "auto_delete", "internal"]:
        c.exchange("$x", "direct", **{flag: True})
    c.exchange("$x", "direct", {"alternate-exchange": "$other"})
    c.exchange("$x", "direct", {"note": "ignored"})


def invalid_exchanges(c):
    c.exchange("$x", "unknown")
    c.exchange("$x", "")
    c.exchange("$x", "direct", {"alternate-exchange": 1})


def passive(c):
    c.count("$q")
    c.exchange("$x", "direct", passive=True)
    c.filled_queue("$q", "ab")
    c.exchange("$x", "direct")
    c.queue("$q", {"x-max-length": 1}, passive=True, durable=False, auto_delete=True)
    c.exchange("$x", "unknown", passive=True, durable=True)
    c.queue("$q")


def predeclared_exchanges(c):
    for name in ["direct", "fanout", "topic", "headers", "match"]:
        c.exchange(f"amq.{name}", "", passive=True)
    c.exchange("amq.topic", "topic", durable=True)
    c.exchange("amq.topic", "direct", durable=True)
    c.call("exchange.delete", exchange="amq.topic")


def reserved_names(c):
    c.queue("amq.$q")
    c.count("amq.$q")
    c.call("queue.delete", queue="amq.$q")
    c.exchange("amq.$x", "direct")
    c.exchange("amq.$x", "direct", passive=True)
    c.call("exchange.delete", exchange="amq.$x")


def default_exchange(c):
    c.queue("$q")
    c.exchange("", "direct", durable=True)
    c.exchange("", "direct", passive=True)
    c.call("exchange.delete", exchange="")
    c.bind("$q", "", "key")
    c.call("queue.unbind", queue="$q", exchange="", key="$q")
    c.call("exchange.bind", destination="", source="amq.direct")
    c.call("exchange.bind", destination="amq.direct", source="")


def unusual_names(c):
    for name in ["$a b", "$a/b:c*>;#", "$a..b.", "$%41", "$A", "$\u00e9"]:
        c.filled_queue(name, "m")
        c.get(name, no_ack=True)
    c.queue("$line\r\nbreak")
    c.count("$linebreak")


def queue_and_exchange_share_a_name(c):
    c.queue("$same")
    c.exchange("$same", "fanout")
    c.bind("$same", "$same")
    c.publish("", exchange="$same")
    c.call("exchange.delete", exchange="$same")
    c.drain("$same")


def empty_name_without_a_declaration(c):
    c.get("")
    c.consume("")
    c.bind("", "amq.direct")
    c.call("queue.purge", queue="")
    c.call("queue.delete", queue="")
    c.count("")


def empty_name_is_the_last_declared_queue(c):
    c.queue("$first")
    c.queue("$q")
    c.bind("", "amq.direct")
    c.publish("$q", "a", "amq.direct")
    c.publish("$q", "b")
    c.get("", no_ack=True)
    c.call("queue.purge", queue="")
    c.call("queue.delete", queue="")
    c.count("$first")
    c.count("$q")


def server_named_queue(c):
    name = c.queue("", durable=False, exclusive=True)["queue"]
    c.another().publish(name)
    c.wait_for(name, messages=1)
    c.get(name, no_ack=True)
    c.queue(name, durable=False, exclusive=True)


def exclusive_queue(c):
    owner = c.another("owner")
    owner.queue("$q", durable=False, exclusive=True)
    owner.queue("$q", durable=False, exclusive=True)
    owner.queue("$q", durable=False)

    c.queue("$q", durable=False, exclusive=True)
    c.count("$q")
    c.bind("$q", "amq.fanout")
    c.call("queue.unbind", queue="$q", exchange="amq.fanout")
    c.consume("$q")
    c.get("$q")
    c.call("queue.purge", queue="$q")
    c.call("queue.delete", queue="$q")
    c.publish("$q")

    owner.get("$q")
    owner.close()
    c.wait_for("$q", code=404)


def exclusive_queue_ends_with_a_lost_connection(c):
    owner = c.another("owner")
    owner.queue("$q", exclusive=True)
    owner.hang_up()
    c.wait_for("$q", code=404)
    c.queue("$q", exclusive=True)


def auto_delete_queue(c):
    c.queue("$q", auto_delete=True)
    c.get("$q")
    c.consume("$q", "one")
    c.consume("$q", "two")
    c.call("basic.cancel", consumer="one")
    c.count("$q")
    c.call("basic.cancel", consumer="two")
    c.wait_for("$q", code=404)


def auto_delete_exchange(c):
    c.exchange("$x", "direct", auto_delete=True)
    c.queue("$q")
    c.bind("$q", "$x", "a")
    c.bind("$q", "$x", "b")
    c.call("queue.unbind", queue="$q", exchange="$x", key="a")
    c.exchange("$x", "", passive=True)
    c.call("queue.unbind", queue="$q", exchange="$x", key="b")
    c.exchange("$x", "", passive=True)


def auto_delete_exchange_ends_with_its_queue(c):
    c.exchange("$x", "fanout", auto_delete=True)
    c.queue("$q")
    c.bind("$q", "$x")
    c.call("queue.delete", queue="$q")
    c.exchange("$x", "", passive=True)


def no_wait(c):
    c.cast("exchange.declare", exchange="$x", type="fanout", no_wait=True)
    c.cast("queue.declare", queue="$q", durable=True, no_wait=True)
    c.cast("queue.bind", queue="$q", exchange="$x", no_wait=True)
    c.cast("exchange.bind", destination="$x", source="amq.direct", key="$k", no_wait=True)
    c.publish("$k", exchange="amq.direct")
    c.count("$q")
    c.cast("exchange.unbind", destination="$x", source="amq.direct", key="$k", no_wait=True)
    c.cast("queue.purge", queue="$q", no_wait=True)
    c.cast("basic.consume", queue="$q", consumer="c", no_wait=True)
    c.count("$q")
    c.cast("basic.cancel", consumer="c", no_wait=True)
    c.cast("queue.delete", queue="$q", no_wait=True)
    c.cast("exchange.delete", exchange="$x", no_wait=True)
    c.cast("confirm.select", no_wait=True)
    c.cast("queue.declare", queue="$q", passive=True, no_wait=True)


def missing_resources(c):
    c.queue("$q")
    c.bind("$missing", "amq.direct")
    c.bind("$q", "$missing")
    c.call("exchange.bind", destination="$missing", source="amq.direct")
    c.call("exchange.bind", destination="amq.direct", source="$missing")
    c.call("queue.unbind", queue="$q", exchange="amq.direct", key="unbound")
    c.call("queue.unbind", queue="$missing", exchange="amq.direct")
    c.call("queue.unbind", queue="$q", exchange="$missing")
    c.call("exchange.unbind", destination="$missing", source="amq.direct")
    c.call("queue.purge", queue="$missing")
    c.call("queue.delete", queue="$missing")
    c.call("exchange.delete", exchange="$missing")
    c.get("$missing")
    c.consume("$missing")


def conditional_deletion(c):
    c.filled_queue("$q", "ab")
    c.exchange("$x", "direct")
    c.bind("$q", "$x")
    c.call("exchange.delete", exchange="$x", if_unused=True)
    c.call("queue.delete", queue="$q", if_empty=True)
    c.call("queue.delete", queue="$q", if_unused=True)
    c.call("exchange.delete", exchange="$x", if_unused=True)

    c.queue("$used")
    c.another().consume("$used")
    c.call("queue.delete", queue="$used", if_unused=True)


def purge_keeps_unacknowledged_messages(c):
    c.filled_queue("$q", "abc")
    c.get("$q")
    c.call("queue.purge", queue="$q")
    c.cast("basic.reject", tag=1, requeue=True)
    c.drain("$q")
