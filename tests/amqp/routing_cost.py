#!/usr/bin/env python3
"""routing_cost.py URL PID: the broker's CPU time per published message, with 10 bindings and with 10,000.

Each message matches one binding, and is confirmed. The two sizes take turns. It needs Linux.
"""

import itertools
import os
import statistics
import sys
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).parent.with_name("transactions")))

from conversations import wire  # noqa: E402
from conversations.client import Connection  # noqa: E402

SIZES = (10, 10_000)
MESSAGES = 100_000
PAIRS = 5

# For each type of exchange, the key and the arguments of a numbered binding, and the key and the headers that match it.
TYPES = {
    "direct": lambda number: (f"key-{number}", {}, f"key-{number}", {}),
    "topic": lambda number: (f"orders.{number}.*.#", {}, f"orders.{number}.eu.paid", {}),
    "headers": lambda number: ("", {"kind": "order", "id": str(number)}, "", {"kind": "order", "id": str(number)}),
}


def call(connection, name, channel=1, **fields):
    connection.write(channel, name, **fields)
    _, response, fields = connection.read_method()
    assert response == f"{name}-ok", (response, fields)


def connect(url):
    connection = Connection(url)
    connection.log_in()
    connection.write(0, "connection.tune-ok")

    call(connection, "connection.open", 0, virtual_host="/")
    call(connection, "channel.open")
    call(connection, "confirm.select")
    call(connection, "queue.declare", queue="routed", exclusive=True)
    return connection


def prepare(connection, kind, size):
    """Declares an exchange with this many bindings, and returns the frames of the messages."""
    exchange = f"{kind}-{size}"
    call(connection, "exchange.declare", exchange=exchange, type=kind, auto_delete=True)

    messages = []
    for pattern, arguments, key, headers in map(TYPES[kind], range(size)):
        call(connection, "queue.bind", queue="routed", exchange=exchange, key=pattern, arguments=arguments)
        method = wire.method_payload("basic.publish", exchange=exchange, key=key)
        parts = [(wire.METHOD, method), (wire.HEADER, wire.header_payload(100, headers=headers)), (wire.BODY, bytes(100))]
        messages.append(b"".join(wire.frame(frame, 1, payload) for frame, payload in parts))

    return b"".join(itertools.islice(itertools.cycle(messages), MESSAGES))


def cpu_seconds(pid):
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def microseconds_per_message(connection, pid, frames):
    before = cpu_seconds(pid)
    connection.socket.sendall(frames)

    # Its response follows the commit of all messages.
    connection.write(1, "queue.purge", queue="routed")
    while (response := connection.read_method())[1] == "basic.ack":
        pass
    assert list(response[2].values()) == [MESSAGES], response

    return (cpu_seconds(pid) - before) / MESSAGES * 1e6


def main(url, pid):
    connection = connect(url)
    for kind in TYPES:
        loads = [prepare(connection, kind, size) for size in SIZES]
        pairs = [[microseconds_per_message(connection, pid, frames) for frames in loads] for _ in range(PAIRS)]

        few, many = map(statistics.median, zip(*pairs))
        ratio = statistics.median(many / few for few, many in pairs)
        print(f"{kind:8} {few:5.2f} µs and {many:5.2f} µs: {ratio:.2f} times")


main(*sys.argv[1:])
