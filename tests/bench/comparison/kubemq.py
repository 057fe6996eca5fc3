"""This broker, with its default settings."""

import contextlib
import json
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from . import machine
from .broker import Broker
from .peers import RabbitMQ

HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
HTTP_TIMEOUT_SECONDS = 30
# More than two segments, so that one holds nothing else.
BACKLOG_MESSAGES = 140_000


class KubeMQ(Broker):
    system = "kubemq"
    title = "This broker"
    batches = (256,)

    def __init__(self, parent, nodes, program, threads):
        super().__init__(parent, nodes)
        self.program = program
        self.threads = threads

    def start(self):
        self.http_ports = self.reserve_ports()
        peers = ",".join(f"n{node}=127.0.0.1:{port}" for node, port in enumerate(self.reserve_ports()))
        settings = ["rest.enable=false", *(f"{name}.bindAddress=127.0.0.1" for name in ("grpc", "api", "cluster"))]
        if self.threads:
            settings.append(f"workers.maxThreads={self.threads}")

        for node, port in enumerate(self.ports):
            arguments = ["--data", self.data(node), "--grpc-port", port, "--http-port", self.http_ports[node]]
            arguments += [f"--set={setting}" for setting in settings + self.node_settings(node)]
            if self.nodes > 1:
                arguments += ["--name", f"n{node}", "--peers", peers]
            self.spawn(self.program, "server", *arguments)

        self.wait_for_ports(*self.ports, *self.http_ports)
        machine.wait_for("a leader", self.leader_address)

    def node_settings(self, node):
        return []

    def request(self, node, method, path, body=None):
        url = f"http://127.0.0.1:{self.http_ports[node]}{path}"
        data = body and json.dumps(body).encode()
        request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
        with HTTP.open(request, timeout=HTTP_TIMEOUT_SECONDS) as response:
            return response.read().decode()

    def leader_address(self):
        for node, port in enumerate(self.ports):
            with contextlib.suppress(urllib.error.HTTPError):
                if "\nkubemq_raft_leader 1\n" in self.request(node, "GET", "/metrics"):
                    return f"127.0.0.1:{port}"
        return None

    def address(self):
        return super().address() if self.nodes == 1 else machine.wait_for("a leader", self.leader_address)

    def set_rule(self, spec):
        with self.resumed():
            self.request(0, "PUT", "/api/v1/rules/queues/%3E", {"spec": spec})

    def fill(self, prefix, queues, messages):
        with self.resumed():
            load = ["--prefix", prefix, "--channels", queues, "--messages", messages, "--in-flight", 1024, "--keep"]
            machine.run(self.program, "bench", "queue", "--address", self.address(), *load)

    @contextlib.contextmanager
    def reclaiming(self, delay_seconds):
        """Stores a backlog and deletes it after the delay, because a light load alone causes no snapshot."""
        self.fill("backlog", 1, BACKLOG_MESSAGES)
        ended = threading.Event()

        def delete():
            ended.wait(delay_seconds)
            self.request(0, "DELETE", "/api/v1/channels/queues/backlog.0")

        with ThreadPoolExecutor() as executor:
            deletion = executor.submit(delete)
            try:
                yield
            finally:
                with self.resumed():
                    ended.set()
                    deletion.result()

    def files(self):
        return set(self.data(0).glob("snapshots/*.snapshot")), set(self.data(0).glob("log/*.seg"))


class OtherPort(KubeMQ):
    """This broker, for the clients of another. A subclass names the `section` of the port's settings."""

    def start(self):
        self.client_ports = self.reserve_ports()
        super().start()
        self.wait_for_ports(*self.client_ports)

    def node_settings(self, node):
        return [f"{self.section}.enable=true", f"{self.section}.port={self.client_ports[node]}"]

    def address(self):
        return f"127.0.0.1:{self.client_ports[0]}"


class KafkaPort(OtherPort):
    system = "kafka"
    section = "kafka"


class AmqpPort(OtherPort):
    system = "rabbitmq"
    section = "amqp"
    batches = RabbitMQ.batches
