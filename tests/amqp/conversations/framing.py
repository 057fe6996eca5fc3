"""The handshake, channels, and frames that are unexpected or malformed."""

import struct

from .wire import BODY, HEADER, HEARTBEAT, METHOD, frame, header_payload, method_payload, sized

PUBLISH = frame(METHOD, 1, method_payload("basic.publish", key="missing"))
QOS = method_payload("basic.qos")


def _finish_handshake(c, virtual_host="/", **tuning):
    c.send("connection.tune-ok", 0, **{"channel_max": 2047, "frame_max": 131072} | tuning)
    c.call("connection.open", 0, virtual_host=virtual_host)


def other_protocols(c):
    for header in [b"AMQP\0\0\x09\x02", b"GET / HTTP/1.1\r\n\r\n"]:
        c.dial(header)
        c.note(f"> {header}")
        c.note(f"< {c.input.read(8)}")
    c.open()


def logins(c):
    for mechanism in ["PLAIN", "AMQPLAIN"]:
        c.note(f"> logs in with {mechanism}")
        c.note_received(*c.log_in(mechanism))
        _finish_handshake(c)


def unknown_virtual_host(c):
    c.log_in()
    _finish_handshake(c, "$missing")


def negotiated_channel_limit(c):
    c.log_in()
    _finish_handshake(c, channel_max=2)
    for channel in [1, 2, 3]:
        c.call("channel.open", channel)


def heartbeats(c):
    c.log_in()
    _finish_handshake(c, heartbeat=1)
    c.note(f"< frame of type {c.read_frame()[0]}")
    c.note("> nothing")
    c.note_received(*c.response())


def channels(c):
    c.call("access.request", realm="/data")
    c.call("channel.open", 2047)
    c.call("channel.close", 2047, code=200)
    c.call("basic.qos", 2047)
    c.call("channel.open", 1)


def channel_error_spares_other_channels(c):
    c.call("channel.open", 2)
    c.call("basic.get", 2, queue="$missing")
    c.call("basic.qos")


def closing_channel_ignores_methods(c):
    c.send("basic.get", queue="$missing")
    c.note_received(*c.read_method())
    c.send("queue.declare", queue="$q", durable=True)
    c.call("channel.close", code=200)
    c.send("channel.close-ok")
    c.call("channel.open")
    c.count("$q")


def methods_in_the_wrong_place(c):
    c.call("basic.qos", 0)
    c.call("channel.open", 0)
    c.call("connection.open", 0, virtual_host="/")
    c.call("connection.open", 1, virtual_host="/")
    c.call("basic.qos-ok")


def unexpected_content(c):
    c.raw("a header without a publish", frame(HEADER, 1, header_payload(1)))
    c.raw("a body without a publish", frame(BODY, 1, b"x"))
    c.raw("a method instead of a header", PUBLISH, frame(METHOD, 1, QOS))
    c.raw("a body instead of a header", PUBLISH, frame(BODY, 1, b"x"))
    c.raw("a method instead of a body", PUBLISH, frame(HEADER, 1, header_payload(1)), frame(METHOD, 1, QOS))
    c.raw("two headers", PUBLISH, *[frame(HEADER, 1, header_payload(1))] * 2)
    c.raw("a header of another class", PUBLISH, frame(HEADER, 1, header_payload(0, class_id=50)))
    c.raw("a body on channel 0", frame(BODY, 0, b"x"))
    c.raw("a body on a closed channel", frame(BODY, 2, b"x"))
    c.raw("a heartbeat on channel 1", frame(HEARTBEAT, 1, b""))


def content_interleaves_with_other_channels(c):
    c.call("channel.open", 2)
    c.queue("$q")
    c.send("basic.publish", key="$q")
    c.socket.sendall(frame(HEADER, 1, header_payload(2)) + frame(BODY, 1, b"a") + frame(HEARTBEAT, 0, b""))
    c.call("basic.qos", 2)
    c.socket.sendall(frame(BODY, 1, b"") + frame(BODY, 1, b"b"))
    c.drain("$q")


def oversized_message(c):
    c.publish("$missing", "x" * (16 * 1024 * 1024 + 1))


def malformed_frames(c):
    c.raw("a frame of an unknown type", frame(9, 1, b""))
    c.raw("a frame without an end marker", frame(METHOD, 1, QOS)[:-1] + b"\0")
    c.raw("a frame above the negotiated size", frame(BODY, 1, bytes(131072 + 100)))


def malformed_methods(c):
    declare = method_payload("queue.declare", queue="missing", passive=True)[:-4]

    c.raw("a method without ids", frame(METHOD, 1, b"\0"))
    c.raw("an unknown class", frame(METHOD, 1, struct.pack(">HH", 99, 10)))
    c.raw("an unknown method", frame(METHOD, 1, struct.pack(">HH", 60, 99)))
    c.raw("a truncated method", frame(METHOD, 1, QOS[:-1]))
    c.raw("a method with more bytes", frame(METHOD, 1, QOS + b"\0"))
    c.raw("a table that states 4 GiB", frame(METHOD, 1, declare + b"\xff" * 4))
    c.raw("a value of an unknown type", frame(METHOD, 1, declare + sized("I", b"\1a?")))


def name_that_is_not_utf8(c):
    c.call("queue.declare", queue="\udcff", passive=True)
