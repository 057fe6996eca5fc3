"""The nodes and example programs of the fault test. The working directory is the built copy of the examples."""

import contextlib
import os
import re
import socket
import subprocess
import time
import urllib.request
from pathlib import Path

RUN = Path("run").resolve()
WAIT_TIMEOUT = 120
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-Xmx128m", "-cp", "java/target/classes:java/target/dependency/*"]
COMMANDS = {
    "go": lambda role: [f"go/bin/{role}"],
    "python": lambda role: ["python/venv/bin/python", f"python/{role}.py"],
    "javascript": lambda role: ["node", f"javascript/{role}.js"],
    "java": lambda role: [*JAVA, role.title()],
}

resources = contextlib.ExitStack()
_direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def wait_for(find_problems):
    """Waits until `find_problems` returns nothing. After the timeout, its result fails the test."""
    deadline = time.monotonic() + WAIT_TIMEOUT

    while problems := find_problems():
        assert time.monotonic() < deadline, problems
        time.sleep(0.05)


def reserve_port():
    """A server that sets SO_REUSEADDR can listen on this port, and no other process is given it."""
    reservation = resources.enter_context(socket.socket())
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))

    return reservation.getsockname()[1]


class Process:
    """A process that can be started again. Its output accumulates in NAME.out and NAME.log."""

    def __init__(self, name, command, environment):
        self.name = name
        self.command = [str(word) for word in command]
        # Nothing else of the caller's environment, such as a proxy, reaches the process.
        self.environment = {"PATH": os.environ["PATH"]} | environment
        self.output = RUN / f"{name}.out"
        self.log = RUN / f"{name}.log"

        self.start()

    def start(self):
        with open(self.output, "ab") as output, open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                self.command, stdin=subprocess.PIPE, stdout=output, stderr=log, env=self.environment, bufsize=0
            )

        resources.callback(self.process.wait)
        resources.callback(self.process.kill)

    def check_running(self):
        assert self.process.poll() is None, f"{self.name} exited:\n{self.log.read_text()[-2000:]}"

    def restart_after_exit(self):
        self.process.wait(WAIT_TIMEOUT)
        self.start()


class Node(Process):
    def __init__(self, name, peers):
        grpc = reserve_port()
        self.http = reserve_port()
        self.address = f"127.0.0.1:{grpc}"

        command = [RUN / "kubemq", "server", "--config", "config.yaml", "--name", name, "--data", RUN / name]
        ports = ["--peers", peers, "--grpc-port", grpc, "--http-port", self.http, "--rest-port", reserve_port()]
        loopback = {f"{api}_BIND_ADDRESS": "127.0.0.1" for api in ("API", "GRPC", "CLUSTER")}
        super().__init__(name, command + ports, loopback)

    def call(self, path, body=None):
        request = urllib.request.Request(f"http://127.0.0.1:{self.http}{path}", body, {"Content-Type": "application/json"})

        with _direct.open(request, timeout=30) as response:
            return response.read()

    def why_not_ready(self):
        self.check_running()

        try:
            self.call("/ready")
        except OSError as error:
            return f"{self.name} is not ready: {error}"


class Example(Process):
    def __init__(self, language, role, channel, nodes):
        name = f"{language}-{role}-{channel}"
        self.channel = channel
        self.checkpoint = RUN / f"{name}.checkpoint"

        arguments = [channel, self.checkpoint] if role == "subscriber" else [channel]
        addresses = ",".join(node.address for node in nodes)
        super().__init__(name, COMMANDS[language](role) + arguments, {"KUBEMQ_ADDRESSES": addresses})

    def feed(self, orders):
        self.process.stdin.write("".join(f"{order}\n" for order in orders).encode())

    def orders(self):
        """Returns the orders that the program has sent or handled, with duplicates."""
        return [int(order) for order in re.findall(r"^(?:sent|handled) (\d+)\n", self.output.read_text(), re.M)]

    def uses(self, node):
        return re.findall(r"connecting to (\S+)\n", self.log.read_text())[-1] == node.address
