"""Kafka Connect in distributed mode, whose source connector copies the feeder's file exactly once."""

import contextlib
import json
import urllib.request

from brokers import DIRECT
from outputs import Copies
from processes import Process, expect, java, write_properties

CONVERTER = "org.apache.kafka.connect.storage.StringConverter"


class Source:
    """It has the methods of an Application."""

    name = "connect"
    check = Copies

    def start(self, scope, broker, feeder):
        self.url = f"http://127.0.0.1:{scope.reserve_port()}"
        properties = {
            "bootstrap.servers": broker.bootstrap,
            "group.id": self.name,
            "listeners": self.url,
            "exactly.once.source.support": "enabled",
            "key.converter": CONVERTER,
            "value.converter": CONVERTER,
            "plugin.discovery": "service_load",
            "offset.storage.partitions": 2,
            "status.storage.partitions": 1,
            # The next worker gets the task as soon as the killed one has left the group.
            "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 1000,
            "scheduled.rebalance.max.delay.ms": 0,
        }
        for store in ["config", "offset", "status"]:
            properties[f"{store}.storage.topic"] = f"connect-{store}"
            properties[f"{store}.storage.replication.factor"] = -1

        file = write_properties(scope.directory / "connect.properties", properties)
        self.process = Process(scope, self.name, java("org.apache.kafka.connect.cli.ConnectDistributed", file))

        connector = {
            "connector.class": "LineSource",
            "file": str(feeder.path),
            "topic": self.name,
            "exactly.once.support": "required",
            # A transaction is then nearly always open, so a kill leaves records to abort.
            "transaction.boundary": "interval",
            "transaction.boundary.interval.ms": "2000",
        }
        scope.wait("Connect to accept the connector", lambda: self.request("PUT", "config", connector))

    def request(self, method, path, body=None):
        """Returns None unless the worker responds with success."""
        data = body and json.dumps(body).encode()
        headers = {"Content-Type": "application/json"}
        request = urllib.request.Request(f"{self.url}/connectors/numbers/{path}", data, headers, method=method)

        with contextlib.suppress(OSError), DIRECT.open(request, timeout=60) as response:
            return json.load(response)

    def finish(self, scope, _broker, _count):
        status = scope.wait("the connector's status", lambda: self.request("GET", "status"))
        expect("the states of the connector's tasks", [task["state"] for task in status["tasks"]], ["RUNNING"])
