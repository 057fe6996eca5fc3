"""Which queues a message reaches."""


def _bound_queue(c, queue, exchange, key="", **fields):
    c.queue(queue)
    c.bind(queue, exchange, key, **fields)


def direct_and_fanout(c):
    for kind in ["direct", "fanout"]:
        c.exchange(f"${kind}", kind)
        _bound_queue(c, f"${kind}-a", f"${kind}", "a")
        _bound_queue(c, f"${kind}-empty", f"${kind}", "")
        for key in ["a", "A", "a.b", ""]:
            c.publish(key, exchange=f"${kind}")
        c.drain(f"${kind}-a")
        c.drain(f"${kind}-empty")


def topic_patterns(c):
    patterns = ["#", "*", "", "a.#", "#.b", "a.*", "*.*", "a.#.b", "a.*.b", "#.#", "#.*", "*.#.*", "a*", "a..b", "a.b"]
    c.exchange("$x", "topic")
    for pattern in patterns:
        _bound_queue(c, f"$[{pattern}]", "$x", pattern)

    for key in ["", "a", "b", "a.b", "a.c.b", "a.c.d.b", "a..b", "a.", ".", "ab", "a*", "*", "#"]:
        c.publish(key, exchange="$x")

    for pattern in patterns:
        c.drain(f"$[{pattern}]")


def headers_matching(c):
    bindings = {
        "$default": {"a": "1", "b": 2},
        "$any": {"x-match": "any", "a": "1", "b": 2},
        "$all-of-none": {"x-match": "all"},
        "$any-of-none": {"x-match": "any"},
        "$present": {"a": None},
        "$ignores-x": {"x-match": "all", "a": "1", "x-c": "3"},
        "$all-with-x": {"x-match": "all-with-x", "a": "1", "x-c": "3"},
        "$any-with-x": {"x-match": "any-with-x", "x-c": "3"},
    }
    c.exchange("$x", "headers")
    for queue, arguments in bindings.items():
        _bound_queue(c, queue, "$x", arguments=arguments)

    c.publish("", exchange="$x")
    for headers in [{"a": "1"}, {"a": 1}, {"b": 2}, {"a": "1", "b": 2, "c": 3}, {"a": "1", "x-c": "3"}]:
        c.publish("", exchange="$x", headers=headers)

    for queue in bindings:
        c.drain(queue)


def invalid_headers_binding(c):
    c.queue("$q")
    c.bind("$q", "amq.headers", arguments={"x-match": "some"})
    c.bind("$q", "amq.headers", arguments={"x-match": 1})


def bindings_are_a_set(c):
    c.exchange("$x", "topic")
    _bound_queue(c, "$q", "$x", "a")
    c.bind("$q", "$x", "a")
    c.bind("$q", "$x", "a", arguments={"note": 1})
    c.publish("a", "once", "$x")
    c.call("queue.unbind", queue="$q", exchange="$x", key="a")
    c.publish("a", "by the binding with arguments", "$x")
    c.call("queue.unbind", queue="$q", exchange="$x", key="a", arguments={"note": 1})
    c.publish("a", "unroutable", "$x")
    c.drain("$q")


def deletion_removes_bindings(c):
    c.exchange("$x", "fanout")
    _bound_queue(c, "$q", "$x")
    c.call("queue.delete", queue="$q")
    c.queue("$q")
    c.publish("", exchange="$x")

    c.bind("$q", "$x")
    c.call("exchange.delete", exchange="$x")
    c.exchange("$x", "fanout")
    c.publish("", exchange="$x")
    c.drain("$q")


def exchange_bindings(c):
    c.exchange("$x", "topic")
    c.exchange("$inner", "fanout", internal=True)
    c.call("exchange.bind", destination="$inner", source="$x", key="a.*")
    c.call("exchange.bind", destination="$x", source="$inner")
    _bound_queue(c, "$q", "$inner")
    c.bind("$q", "$x", "a.twice")

    for key in ["a.b", "a.twice", "b"]:
        c.publish(key, exchange="$x")
    c.publish("a.b", exchange="$inner")
    c.call("exchange.unbind", destination="$inner", source="$x", key="a.*")
    c.publish("a.unbound", exchange="$x")
    c.drain("$q")


def alternate_exchanges(c):
    c.exchange("$x", "direct", {"alternate-exchange": "$second"})
    c.publish("missing alternate", exchange="$x", mandatory=True)
    c.receive()

    c.exchange("$second", "direct", {"alternate-exchange": "$third"})
    c.exchange("$third", "direct", {"alternate-exchange": "$x"})
    _bound_queue(c, "$q", "$x", "a")
    _bound_queue(c, "$rest", "$third", "b")
    c.bind("$rest", "$third", "a")
    for key in ["a", "b", "cycle"]:
        c.publish(key, exchange="$x", mandatory=True)
    c.receive()
    c.drain("$q")
    c.drain("$rest")


def cc_and_bcc(c):
    c.exchange("$x", "direct")
    for key in "abc":
        _bound_queue(c, f"${key}", "$x", key)

    c.publish("a", exchange="$x", headers={"CC": ["b", "a"], "BCC": ["c"]})
    c.publish("$a", headers={"CC": ["$b", 1], "BCC": ["$c", "$missing"]})
    c.publish("$missing", mandatory=True, headers={"BCC": ["$c"]})
    for key in "abc":
        c.drain(f"${key}")

    c.publish("$a", headers={"CC": "$b"})
    c.publish("$a", headers={"BCC": "$b"})


def direct_reply_to(c):
    c.queue("$requests")
    c.consume("amq.rabbitmq.reply-to", no_ack=True)
    c.publish("$requests", "ping", reply_to="amq.rabbitmq.reply-to", correlation_id="1")

    server = c.another("server")
    reply_to = server.get("$requests", no_ack=True)["reply_to"]
    server.count(reply_to)
    server.publish(reply_to, "pong", correlation_id="1")
    c.receive()

    c.call("basic.cancel", consumer="c")
    server.publish(reply_to, "too late")


def direct_reply_to_errors(c):
    c.queue("$q")
    c.publish("$q", reply_to="amq.rabbitmq.reply-to")
    c.consume("amq.rabbitmq.reply-to")
    c.consume("amq.rabbitmq.reply-to", "one", no_ack=True)
    c.consume("amq.rabbitmq.reply-to", "two", no_ack=True)
    c.queue("amq.rabbitmq.reply-to", passive=True, durable=False, exclusive=True, auto_delete=True)
    c.queue("amq.rabbitmq.reply-to")
    c.get("amq.rabbitmq.reply-to", no_ack=True)
