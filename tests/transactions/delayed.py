"""A commit of the Java client that arrives during its next transaction does not end that one."""

import contextlib
import socket
import subprocess

from confluent_kafka import Consumer, TopicPartition

from processes import WAIT_TIMEOUT, expect, java
from proxy import Proxy

END_TXN = 26
TOPIC = "delayed"


class DelayingProxy(Proxy):
    """Keeps the first EndTxn, and closes its connection."""

    held = None

    def passes(self, key, request):
        if key != END_TXN or self.held:
            return True

        self.held = request
        return False


def deliver(request, port):
    with socket.create_connection(("127.0.0.1", port), WAIT_TIMEOUT) as connection:
        connection.sendall(request)
        expect("whether the broker has responded", bool(connection.recv(1)), True)


def read_until(scope, broker, last):
    values = []

    def has_last():
        values.extend(record.value().decode() for record in consumer.consume(10, 0.1) if not record.error())
        return last in values

    with contextlib.closing(Consumer(broker.config({"group.id": TOPIC}))) as consumer:
        consumer.assign([TopicPartition(TOPIC, 0, 0)])
        scope.wait("the last record", has_last)

    return values


def test_delayed(scope, start_broker, _rounds):
    proxy = DelayingProxy(scope)
    broker = start_broker(scope, size=1, advertised_port=proxy.port)
    proxy.forward_to(broker.ports[0])
    broker.create([TOPIC], 1)

    command = java("Delayed", broker.bootstrap, TOPIC)
    process = scope.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
    scope.callback(process.kill)
    expect("the producer's output", process.stdout.readline(), "open\n")

    deliver(proxy.held, broker.ports[0])
    process.communicate("\n", WAIT_TIMEOUT)
    expect("the producer's exit code", process.returncode, 0)
    expect("the committed records", read_until(scope, broker, "last"), ["first", "last"])
