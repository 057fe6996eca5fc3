"""Numbered messages through the Services, and the check that none of them is lost."""

import base64
import contextlib
import http.client
import itertools
import json
import socket
import subprocess
import threading

from release import ENVIRONMENT, PROGRAM, wait_until

SENDS_PER_SECOND = 20
CALL_TIMEOUT_SECONDS = 60


def accepts_connections(address):
    host, port = address.split(":")

    with contextlib.suppress(OSError), socket.create_connection((host, port), CALL_TIMEOUT_SECONDS):
        return True
    return False


class Load:
    """Sends over REST, with a new connection for each call, to two queues.

    A gRPC consumer reads `live` all the time. `backlog` is read only at the end, so it must survive every step.
    """

    def __init__(self, test):
        self.test = test
        self.rest = test.address("rest")
        self.acknowledged = {"live": [], "backlog": []}
        self.uncertain = set()
        self.failures = []
        wait_until("the Service for REST", self.responds)

        # Each Service opens at its own time, and the consumer does not retry its first connection.
        grpc = test.address("grpc")
        wait_until("the Service for gRPC", lambda: accepts_connections(grpc))

        self.received = test.directory / "received"
        with self.received.open("w") as output:
            arguments = ["queues", "receive", "live", "--watch", "--raw", "--address", grpc]
            self.consumer = subprocess.Popen([PROGRAM, *arguments], stdout=output, env=ENVIRONMENT)

        self.stopping = threading.Event()
        self.sender = threading.Thread(target=self.send)
        self.sender.start()
        test.addCleanup(self.close)

    def call(self, path, **fields):
        with contextlib.closing(http.client.HTTPConnection(self.rest, timeout=CALL_TIMEOUT_SECONDS)) as connection:
            connection.request("POST", path, json.dumps({"ClientID": "load", **fields}))
            response = json.load(connection.getresponse())

        if response["is_error"] or response["data"].get("IsError"):
            raise OSError(response)
        return response["data"]

    def responds(self):
        with contextlib.suppress(OSError):
            return self.call("/queue/send", Channel="probe", Metadata="probe")

    def send(self):
        for number, queue in enumerate(itertools.cycle(self.acknowledged)):
            if self.stopping.wait(1 / SENDS_PER_SECOND):
                return

            try:
                self.call("/queue/send", Channel=queue, Body=base64.b64encode(b"%d\n" % number).decode())
                self.acknowledged[queue].append(number)
            except (OSError, ValueError, http.client.HTTPException) as error:
                self.uncertain.add(number)
                self.failures.append(repr(error))

    def wait_for_progress(self):
        goal = len(self.acknowledged["backlog"]) + 10
        wait_until("more acknowledged sends", lambda: len(self.acknowledged["backlog"]) >= goal)

    @contextlib.contextmanager
    def without_failures(self):
        self.wait_for_progress()
        before = len(self.failures)

        yield

        self.wait_for_progress()
        self.test.assertEqual(self.failures[before:], [])

    def finish(self):
        """Stops sending, and checks that the consumer gets every acknowledged message."""
        self.wait_for_progress()
        self.stopping.set()
        self.sender.join()

        def has_all():
            self.test.assertIsNone(self.consumer.poll(), "the consumer has exited")
            return set(self.acknowledged["live"]) <= set(map(int, self.received.read_text().split()))

        wait_until("the consumer to get every message", has_all)
        self.close()
        self.test.step(f"{sum(map(len, self.acknowledged.values()))} sends acknowledged, {len(self.failures)} failed")

    def check_backlog(self):
        """Checks that the backlog has every acknowledged message once, in order."""
        wait_until("the Service", self.responds)

        numbers = []
        request = {"Channel": "backlog", "MaxNumberOfMessages": 1000, "WaitTimeSeconds": 3}
        while messages := self.call("/queue/receive", **request).get("Messages"):
            numbers += [int(base64.b64decode(message["Body"])) for message in messages]

        self.test.assertEqual([it for it in numbers if it not in self.uncertain], self.acknowledged["backlog"])

    def close(self):
        self.stopping.set()
        self.sender.join()
        self.consumer.kill()
        self.consumer.wait()
