"""Starts brokers and servers on free loopback ports, and stops them when the test ends."""

import contextlib
import logging
import os
import pathlib
import shlex
import socket
import subprocess
import tempfile
import time
import unittest
import urllib.request

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
KUBEMQ = os.environ["KUBEMQ_BIN"]
SERVICES = pathlib.Path(os.environ["SERVICES_DIR"])
WAIT_TIMEOUT = 120
# Nothing of the caller's environment, such as a proxy or a collector, reaches a process under test.
ENVIRONMENT = {"PATH": os.environ["PATH"]}
# The SDK warns about every connection without TLS.
logging.disable(logging.WARNING)
_direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def get(url):
    with _direct.open(url, timeout=30) as response:
        return response.read().decode()


def wait_until(check):
    """Calls `check` until it raises nothing, and returns its result. After the timeout, its error fails the test."""
    deadline = time.monotonic() + WAIT_TIMEOUT
    while True:
        try:
            return check()
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
        time.sleep(0.5)


class Test(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        self.resources = contextlib.ExitStack()
        self.addCleanup(self.resources.close)
        self.directory = pathlib.Path(self.resources.enter_context(tempfile.TemporaryDirectory(prefix="kubemq-test-")))

    def port(self):
        """Reserves a port. A server that sets SO_REUSEADDR can listen on it, and no other process is given it."""
        reservation = self.resources.enter_context(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        return reservation.getsockname()[1]

    def start(self, name, command, **environment):
        """Starts a process whose output goes to the file NAME.log."""
        with open(self.directory / f"{name}.log", "ab") as log:
            process = subprocess.Popen(
                [str(word) for word in command], stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                cwd=self.directory, env=ENVIRONMENT | environment,
            )
        self.resources.callback(process.wait)
        self.resources.callback(process.kill)
        return process

    def kubemq(self, line):
        """Runs a kubemq command and returns its output."""
        done = subprocess.run(
            [KUBEMQ, *shlex.split(line)], capture_output=True, text=True, timeout=WAIT_TIMEOUT, cwd=self.directory,
            env=ENVIRONMENT,
        )
        self.assertEqual(done.returncode, 0, f"kubemq {line}: {done.stdout}{done.stderr}")
        return done.stdout

    def log(self, name):
        return (self.directory / f"{name}.log").read_text()


class Node:
    def __init__(self, test, name, *arguments, **environment):
        self.test, self.name = test, name
        grpc, http, rest = test.port(), test.port(), test.port()
        self.grpc, self.http = f"127.0.0.1:{grpc}", f"127.0.0.1:{http}"
        ports = ["--grpc-port", grpc, "--http-port", http, "--rest-port", rest]
        command = [KUBEMQ, "server", "--name", name, "--data", test.directory / name, *ports, *arguments]
        self.process = test.start(name, command, **environment)

    def wait_ready(self):
        def check():
            if self.process.poll() is not None:
                raise RuntimeError(f"{self.name} exited:\n{self.test.log(self.name)}")
            get(f"http://{self.http}/ready")

        wait_until(check)
        return self

    def run(self, line):
        return self.test.kubemq(f"{line} --address {self.grpc}")

    def run_in_background(self, line):
        self.test.start("clients", [KUBEMQ, *line.split(), "--address", self.grpc])


def cluster(test, *arguments, **environment):
    """Starts three nodes and waits until all are ready."""
    peers = ",".join(f"{name}=127.0.0.1:{test.port()}" for name in "abc")
    nodes = [Node(test, name, "--peers", peers, *arguments, **environment) for name in "abc"]
    return [node.wait_ready() for node in nodes]
