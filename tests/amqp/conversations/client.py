"""A client that sends exactly what a script says, and writes each step into a transcript.

Brokers may interleave responses and asynchronous frames differently. So deliveries, confirms, returns and cancels
enter the transcript only when the script asks for them, or at its end. After an error, the client opens its channel or
connection again, so that a script can continue.
"""

import collections
import contextlib
import socket
import struct
import time
from urllib.parse import unquote, urlsplit

from . import wire
from .transcript import Transcript

RESPONSE_TIMEOUT = 15
POLL_INTERVAL = 0.02
FRAME_MAX = 131072
WITH_CONTENT = {"basic.deliver", "basic.get-ok", "basic.return"}
ASYNCHRONOUS = {"basic.deliver", "basic.return", "basic.ack", "basic.nack", "basic.cancel"}
CAPABILITIES = {"consumer_cancel_notify": True, "authentication_failure_close": True}
END = "end of stream"


def is_rabbitmq(url):
    client = Client(url, Transcript())
    client.close()

    return client.server_properties["product"].value == "RabbitMQ"


class Connection:
    """The socket, the handshake, and the frames of any channel."""

    def __init__(self, url):
        self.url = urlsplit(url)
        self.user = unquote(self.url.username or "guest")
        self.password = unquote(self.url.password or "guest")
        self.socket = None

    def dial(self, header=wire.PROTOCOL_HEADER):
        self.hang_up()
        self.socket = socket.create_connection((self.url.hostname, self.url.port or 5672), RESPONSE_TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.socket.sendall(header)

    def hang_up(self):
        if self.socket:
            self.input.close()
            self.socket.close()
            self.socket = None

    def log_in(self, mechanism="PLAIN", capabilities=CAPABILITIES):
        """Returns the response, which is normally `connection.tune`."""
        self.dial()
        self.server_properties = self.read_method()[2]["properties"]

        table = wire.encode("F", {"LOGIN": self.user, "PASSWORD": self.password})[4:]
        response = table if mechanism == "AMQPLAIN" else f"\0{self.user}\0{self.password}"
        fields = {"properties": {"capabilities": capabilities}, "mechanism": mechanism, "response": response}
        self.write(0, "connection.start-ok", locale="en_US", **fields)

        return self.read_method()

    def write(self, channel, name, **fields):
        self.socket.sendall(wire.frame(wire.METHOD, channel, wire.method_payload(name, **fields)))

    def read_frame(self):
        try:
            prefix = self.input.read(7)
        except ConnectionResetError:
            prefix = b""
        if not prefix:
            return None, 0, b""

        kind, channel, size = struct.unpack(">BHI", prefix)
        payload = self.input.read(size + 1)
        assert payload[size:] == b"\xce", "a frame has no end marker"
        assert kind != wire.BODY or size + 8 <= self.frame_max, f"a body frame has {size} bytes"

        return kind, channel, payload[:size]

    def read_method(self):
        """Returns the channel, the name and the fields, which include the properties and the body."""
        kind, channel, payload = self.read_frame()
        while kind == wire.HEARTBEAT:
            kind, channel, payload = self.read_frame()
        if kind is None:
            return 0, END, {}

        name, fields = wire.decode_method(payload)
        if name in WITH_CONTENT:
            size, properties = wire.decode_header(self.read_frame()[2])
            body = b""
            while len(body) < size:
                kind, _, part = self.read_frame()
                assert kind == wire.BODY, "a body is incomplete"
                body += part
            fields |= properties | {"body": body.decode(errors="surrogateescape")}

        return channel, name, fields


class Client(Connection):
    """A connection with one open channel. `label` tells its lines from those of other clients."""

    def __init__(self, url, transcript, label="", **options):
        super().__init__(url)
        self.transcript = transcript
        self.label = label
        self.options = options
        self.others = []
        self.declared = set()
        self.inbox = collections.deque()
        self.open()

    def open(self):
        self.frame_max = self.options.get("frame_max", FRAME_MAX)
        self.log_in(capabilities=self.options.get("capabilities", CAPABILITIES))
        self.write(0, "connection.tune-ok", channel_max=2047, frame_max=self.frame_max)
        self.write(0, "connection.open", virtual_host=unquote(self.url.path[1:]) or "/")
        self.write(1, "channel.open")

        responses = [self.read_method(), self.read_method()]
        assert [name for _, name, _ in responses] == ["connection.open-ok", "channel.open-ok"], responses

    def another(self, label="other", **options):
        self.others.append(Client(self.url.geturl(), self.transcript, f"{label} ", **options))
        return self.others[-1]

    def close(self):
        if not self.socket:
            return

        self.write(0, "connection.close", code=200)
        while (method := self.read_method())[1] not in ("connection.close-ok", END):
            self.inbox.append(method)
        self.hang_up()

    def note(self, heading, fields=None):
        self.transcript.add(f"{self.label}{heading}", fields)

    def note_received(self, channel, name, fields):
        if name in ("basic.ack", "basic.nack"):
            # Scripts wait for each confirm, so its flags mean nothing.
            fields = {"tag": fields["tag"]}

        self.note(f"< {name}" + (f" on {channel}" if channel > 1 else ""), fields)
        return fields

    def send(self, name, channel=1, **fields):
        self.note(f"> {name}" + (f" on {channel}" if channel != 1 else ""), fields)
        fields = self.transcript.expand(fields)
        self.write(channel, name, **fields)

        kind = name.removesuffix(".declare")
        if fields.get(kind, "").startswith(self.transcript.prefix):
            self.declared.add((kind, fields[kind]))

    def next_method(self):
        """Reads a method, and recovers if it is an error."""
        channel, name, fields = self.read_method()

        if name == "channel.close":
            self.write(channel, "channel.close-ok")
            self.write(channel, "channel.open")
            while (method := self.read_method())[1] not in ("channel.open-ok", END):
                self.inbox.append(method)
        elif name == "connection.close":
            with contextlib.suppress(ConnectionError):
                self.write(0, "connection.close-ok")
            self.open()
        elif name == END:
            self.open()

        return channel, name, fields

    def response(self):
        while (method := self.next_method())[1] in ASYNCHRONOUS:
            self.inbox.append(method)

        return method

    def call(self, name, channel=1, **fields):
        """Sends a method, and returns the fields of the response or the error."""
        self.send(name, channel, **fields)
        return self.note_received(*self.response())

    def cast(self, name, **fields):
        """Sends a method that has no response, and notes the error if there is one."""
        self.send(name, **fields)
        self.synchronize()

    def synchronize(self):
        self.write(1, "exchange.declare", exchange="amq.direct", passive=True)
        method = self.response()
        if method[1] != "exchange.declare-ok":
            self.note_received(*method)

    def receive(self, count=1):
        """Waits for asynchronous frames, and returns the fields of the last."""
        for _ in range(count):
            fields = self.note_received(*(self.inbox.popleft() if self.inbox else self.next_method()))

        return fields

    def raw(self, description, *frames):
        """Sends bytes that must cause an error."""
        self.note(f"> {description}")
        self.socket.sendall(b"".join(frames))
        self.note_received(*self.response())

    def publish(self, key, body="m", exchange="", mandatory=False, immediate=False, **properties):
        target = {"key": key, "mandatory": mandatory, "immediate": immediate}
        target = {"exchange": exchange} | target if exchange else target
        self.note("> basic.publish", target | properties | {"body": body})

        data = body.encode(errors="surrogateescape")
        step = self.frame_max - 8
        frames = [(wire.METHOD, wire.method_payload("basic.publish", **self.transcript.expand(target)))]
        frames += [(wire.HEADER, wire.header_payload(len(data), **self.transcript.expand(properties)))]
        frames += [(wire.BODY, data[start : start + step]) for start in range(0, len(data), step)]

        self.socket.sendall(b"".join(wire.frame(kind, 1, payload) for kind, payload in frames))
        self.synchronize()

    def wait_for(self, queue, **expected):
        """Waits until a passive declaration responds with these fields, such as `messages=1` or `code=404`."""
        self.note("waits for", {"queue": queue} | expected)
        deadline = time.monotonic() + RESPONSE_TIMEOUT

        while True:
            self.write(1, "queue.declare", queue=self.transcript.expand(queue), passive=True)
            method = self.response()
            if expected.items() <= method[2].items():
                return
            if time.monotonic() > deadline:
                return self.note_received(*method)
            time.sleep(POLL_INTERVAL)

    # Abbreviations for the scripts

    def queue(self, queue, arguments=None, **flags):
        fields = {"durable": True} | flags | ({"arguments": arguments} if arguments else {})
        return self.call("queue.declare", queue=queue, **fields)

    def exchange(self, exchange, kind, arguments=None, **flags):
        fields = flags | ({"arguments": arguments} if arguments else {})
        self.call("exchange.declare", exchange=exchange, type=kind, **fields)

    def bind(self, queue, exchange, key="", **fields):
        self.call("queue.bind", queue=queue, exchange=exchange, key=key, **fields)

    def filled_queue(self, queue, bodies, arguments=None):
        self.queue(queue, arguments)
        for body in bodies:
            self.publish(queue, body)

    def count(self, queue):
        self.call("queue.declare", queue=queue, passive=True)

    def get(self, queue, **flags):
        return self.call("basic.get", queue=queue, **flags)

    def drain(self, queue):
        while "body" in self.get(queue, no_ack=True):
            pass

    def consume(self, queue, consumer="c", **fields):
        return self.call("basic.consume", queue=queue, consumer=consumer, **fields)
