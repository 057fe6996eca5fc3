"""A relay that renames the broker to RabbitMQ in `connection.start`, and changes nothing else."""

import contextlib
import socket
import struct
import threading
from urllib.parse import urlsplit

# In connection.start, the size of the frame's payload and of the table of server properties.
SIZE_OFFSETS = (3, 13)


def product(name):
    return b"\x07productS" + struct.pack(">I", len(name)) + name


def renamed(frame):
    result = bytearray(frame.replace(product(b"kubemq"), product(b"RabbitMQ")))
    for offset in SIZE_OFFSETS:
        struct.pack_into(">I", result, offset, struct.unpack_from(">I", frame, offset)[0] + len(result) - len(frame))
    return result


def copy(source, destination, renames):
    with contextlib.suppress(OSError):
        if renames:
            prefix = source.recv(7, socket.MSG_WAITALL)
            rest = source.recv(int.from_bytes(prefix[3:], "big") + 1, socket.MSG_WAITALL)
            destination.sendall(renamed(prefix + rest))

        while data := source.recv(65536):
            destination.sendall(data)
        destination.shutdown(socket.SHUT_WR)


def accept_all(listener, address):
    with contextlib.suppress(OSError):
        while True:
            client, _ = listener.accept()
            broker = socket.create_connection(address)
            for arguments in (client, broker, False), (broker, client, True):
                threading.Thread(target=copy, args=arguments, daemon=True).start()


def start(scope, url):
    """Returns the URL of a relay to the broker at `url`."""
    parts = urlsplit(url)
    listener = scope.enter_context(socket.create_server(("127.0.0.1", 0)))
    threading.Thread(target=accept_all, args=(listener, (parts.hostname, parts.port)), daemon=True).start()

    return url.replace(f"{parts.hostname}:{parts.port}", f"127.0.0.1:{listener.getsockname()[1]}")
