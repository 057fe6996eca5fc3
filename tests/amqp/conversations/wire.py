"""A small AMQP 0-9-1 codec that shares nothing with the broker's.

Short strings are `str`, with surrogates for bytes that are not UTF-8. A decoded value of a table is a `Typed`.
"""

import io
import struct
from typing import NamedTuple

METHOD, HEADER, BODY, HEARTBEAT = 1, 2, 3, 8
PROTOCOL_HEADER = b"AMQP\0\0\x09\x01"

# A field's type is a format of `struct`, `s` or `S` for a short or long string, `F` for a table, or by default a bit.
CLOSE = "code:H text:s class_id:H method_id:H"
EXCHANGE_BINDING = "_:H destination:s source:s key:s no_wait arguments:F"
METHODS = {
    "connection.start": (10, 10, "major:B minor:B properties:F mechanisms:S locales:S"),
    "connection.start-ok": (10, 11, "properties:F mechanism:s response:S locale:s"),
    "connection.tune": (10, 30, "channel_max:H frame_max:I heartbeat:H"),
    "connection.tune-ok": (10, 31, "channel_max:H frame_max:I heartbeat:H"),
    "connection.open": (10, 40, "virtual_host:s _:s _"),
    "connection.open-ok": (10, 41, "_:s"),
    "connection.close": (10, 50, CLOSE),
    "connection.close-ok": (10, 51, ""),
    "channel.open": (20, 10, "_:s"),
    "channel.open-ok": (20, 11, "_:S"),
    "channel.flow": (20, 20, "active"),
    "channel.flow-ok": (20, 21, "active"),
    "channel.close": (20, 40, CLOSE),
    "channel.close-ok": (20, 41, ""),
    "access.request": (30, 10, "realm:s exclusive passive active write read"),
    "access.request-ok": (30, 11, "ticket:H"),
    "exchange.declare": (40, 10, "_:H exchange:s type:s passive durable auto_delete internal no_wait arguments:F"),
    "exchange.declare-ok": (40, 11, ""),
    "exchange.delete": (40, 20, "_:H exchange:s if_unused no_wait"),
    "exchange.delete-ok": (40, 21, ""),
    "exchange.bind": (40, 30, EXCHANGE_BINDING),
    "exchange.bind-ok": (40, 31, ""),
    "exchange.unbind": (40, 40, EXCHANGE_BINDING),
    "exchange.unbind-ok": (40, 51, ""),
    "queue.declare": (50, 10, "_:H queue:s passive durable exclusive auto_delete no_wait arguments:F"),
    "queue.declare-ok": (50, 11, "queue:s messages:I consumers:I"),
    "queue.bind": (50, 20, "_:H queue:s exchange:s key:s no_wait arguments:F"),
    "queue.bind-ok": (50, 21, ""),
    "queue.purge": (50, 30, "_:H queue:s no_wait"),
    "queue.purge-ok": (50, 31, "messages:I"),
    "queue.delete": (50, 40, "_:H queue:s if_unused if_empty no_wait"),
    "queue.delete-ok": (50, 41, "messages:I"),
    "queue.unbind": (50, 50, "_:H queue:s exchange:s key:s arguments:F"),
    "queue.unbind-ok": (50, 51, ""),
    "basic.qos": (60, 10, "size:I count:H is_global"),
    "basic.qos-ok": (60, 11, ""),
    "basic.consume": (60, 20, "_:H queue:s consumer:s no_local no_ack exclusive no_wait arguments:F"),
    "basic.consume-ok": (60, 21, "consumer:s"),
    "basic.cancel": (60, 30, "consumer:s no_wait"),
    "basic.cancel-ok": (60, 31, "consumer:s"),
    "basic.publish": (60, 40, "_:H exchange:s key:s mandatory immediate"),
    "basic.return": (60, 50, "code:H text:s exchange:s key:s"),
    "basic.deliver": (60, 60, "consumer:s tag:Q redelivered exchange:s key:s"),
    "basic.get": (60, 70, "_:H queue:s no_ack"),
    "basic.get-ok": (60, 71, "tag:Q redelivered exchange:s key:s messages:I"),
    "basic.get-empty": (60, 72, "_:s"),
    "basic.ack": (60, 80, "tag:Q multiple"),
    "basic.reject": (60, 90, "tag:Q requeue"),
    "basic.recover-async": (60, 100, "requeue"),
    "basic.recover": (60, 110, "requeue"),
    "basic.recover-ok": (60, 111, ""),
    "basic.nack": (60, 120, "tag:Q multiple requeue"),
    "confirm.select": (85, 10, "no_wait"),
    "confirm.select-ok": (85, 11, ""),
    "tx.select": (90, 10, ""),
    "tx.select-ok": (90, 11, ""),
    "tx.commit": (90, 20, ""),
    "tx.commit-ok": (90, 21, ""),
    "tx.rollback": (90, 30, ""),
    "tx.rollback-ok": (90, 31, ""),
}
NAMES = {(class_id, method_id): name for name, (class_id, method_id, _) in METHODS.items()}
PROPERTIES = """content_type:s content_encoding:s headers:F delivery_mode:B priority:B correlation_id:s reply_to:s
    expiration:s message_id:s timestamp:Q type:s user_id:s app_id:s cluster_id:s"""

# The field type of each type letter of a table.
LETTERS = dict(zip("tbBsuIilLfdTSxFA", "?bBhHiIqqfdQSSFA")) | {"D": "5s", "V": "V"}
DEFAULT_LETTERS = {bool: "t", int: "l", float: "d", str: "S", dict: "F", list: "A", type(None): "V"}


class Typed(NamedTuple):
    letter: str
    value: object


def fields_of(layout):
    return [field.partition(":")[::2] for field in layout.split()]


def sized(size_format, data):
    return struct.pack(f">{size_format}", len(data)) + data


def encode(kind, value):
    match kind:
        case "s" | "S":
            data = value if isinstance(value, bytes) else (value or "").encode(errors="surrogateescape")
            return sized("B" if kind == "s" else "I", data)
        case "F":
            return sized("I", b"".join(encode("s", name) + encode_value(item) for name, item in (value or {}).items()))
        case "A":
            return sized("I", b"".join(map(encode_value, value)))
        case "V":
            return b""
        case _:
            return struct.pack(f">{kind}", value or 0)


def encode_value(value):
    letter, value = value if isinstance(value, Typed) else (DEFAULT_LETTERS[type(value)], value)
    return letter.encode() + encode(LETTERS[letter], value)


def decode(kind, stream):
    match kind:
        case "s" | "S":
            return stream.read(decode("B" if kind == "s" else "I", stream)).decode(errors="surrogateescape")
        case "F" | "A":
            end = decode("I", stream) + stream.tell()
            items = []
            while stream.tell() < end:
                items.append((decode("s", stream), decode_value(stream)) if kind == "F" else decode_value(stream))
            return dict(items) if kind == "F" else items
        case "V":
            return None
        case _:
            return struct.unpack(f">{kind}", stream.read(struct.calcsize(f">{kind}")))[0]


def decode_value(stream):
    letter = stream.read(1).decode()
    return Typed(letter, decode(LETTERS[letter], stream))


def frame(kind, channel, payload):
    return struct.pack(">BH", kind, channel) + sized("I", payload) + b"\xce"


def method_payload(name, **values):
    class_id, method_id, layout = METHODS[name]
    payload = bytearray(struct.pack(">HH", class_id, method_id))
    bit = 0

    for field, kind in fields_of(layout):
        value = values.pop(field, None)
        if kind or bit == 0:
            payload += encode(kind or "B", value if kind else 0)
        if not kind:
            payload[-1] |= bool(value) << bit
        bit = 0 if kind else bit + 1

    assert not values, f"{name} has no field {values}"
    return bytes(payload)


def decode_method(payload):
    stream = io.BytesIO(payload)
    name = NAMES[decode("H", stream), decode("H", stream)]
    values = {}
    bit = 0

    for field, kind in fields_of(METHODS[name][2]):
        if not kind and bit == 0:
            bits = decode("B", stream)
        values[field] = decode(kind, stream) if kind else bool(bits >> bit & 1)
        bit = 0 if kind else bit + 1

    values.pop("_", None)
    return name, values


def header_payload(body_size, class_id=60, **values):
    present = [(0x8000 >> at, name, kind) for at, (name, kind) in enumerate(fields_of(PROPERTIES)) if name in values]
    assert len(present) == len(values), f"a property is unknown: {values}"

    fixed = struct.pack(">HHQH", class_id, 0, body_size, sum(flag for flag, _, _ in present))
    return fixed + b"".join(encode(kind, values[name]) for _, name, kind in present)


def decode_header(payload):
    _, _, body_size, flags = struct.unpack_from(">HHQH", payload)
    stream = io.BytesIO(payload[14:])
    present = [field for at, field in enumerate(fields_of(PROPERTIES)) if flags & 0x8000 >> at]

    return body_size, {name: decode(kind, stream) for name, kind in present}
