"""A proxy between Kafka clients and a broker."""

import contextlib
import socket
import threading


class Proxy:
    """Forwards connections to a port."""

    def __init__(self, scope):
        self.listener = scope.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.port = self.listener.getsockname()[1]

    def passes(self, key, request):
        """Sees each request with its API key. The connection is closed at one that does not pass."""
        raise NotImplementedError

    def forward_to(self, port):
        threading.Thread(target=self.accept, args=[port], daemon=True).start()

    def accept(self, port):
        with contextlib.suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                broker = socket.create_connection(("127.0.0.1", port))
                threading.Thread(target=self.pump, args=[client, broker, True], daemon=True).start()
                threading.Thread(target=self.pump, args=[broker, client, False], daemon=True).start()

    def pump(self, source, destination, carries_requests):
        with contextlib.suppress(OSError), source, source.makefile("rb") as frames:
            while size := frames.read(4):
                frame = frames.read(int.from_bytes(size, "big"))
                if carries_requests and not self.passes(int.from_bytes(frame[:2], "big"), size + frame):
                    break
                destination.sendall(size + frame)

        with contextlib.suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)
