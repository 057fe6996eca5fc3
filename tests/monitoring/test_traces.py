"""Traces from the Python SDK through the broker, as the real OpenTelemetry collector receives them."""

import json
import re
import socket

import kubemq
from harness import REPOSITORY, SERVICES, Node, Test, cluster, get, wait_until
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

CLIENT_SPANS = InMemorySpanExporter()


def setUpModule():
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(CLIENT_SPANS))
    trace.set_tracer_provider(provider)
    # The propagator that the manual gives for the Python SDK.
    (example,) = re.findall(r"```python\n(.*?)```", (REPOSITORY / "deploy/manual/tracing.md").read_text(), re.DOTALL)
    exec(example, {})


class Traces(Test):
    def start_collector(self, protocol, **settings):
        """Starts a collector that receives one protocol, and returns its address."""
        port = self.port()
        configuration = {
            "receivers": {"otlp": {"protocols": {protocol: {"endpoint": f"127.0.0.1:{port}", **settings}}}},
            "exporters": {"debug": {"verbosity": "detailed"}},
            "service": {
                "telemetry": {"metrics": {"level": "none"}, "logs": {"sampling": {"enabled": False}}},
                "pipelines": {"traces": {"receivers": ["otlp"], "exporters": ["debug"]}},
            },
        }
        (self.directory / "collector.yaml").write_text(json.dumps(configuration))
        self.run_collector(port)
        return f"127.0.0.1:{port}"

    def run_collector(self, port):
        self.collector = self.start("collector", [SERVICES / "collector/collector", "--config", "collector.yaml"])
        wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close())

    def spans(self):
        """Returns the fields and attributes of each span that the collector printed, with those of its resource."""
        def fields(text):
            attributes = re.findall(r"-> (\S+): \w+\((.*)\)", text)
            return dict(re.findall(r"^ +(\w[\w ]*?) *: (.*)$", text, re.MULTILINE) + attributes)

        resources = [text.split("\nSpan #") for text in self.log("collector").split("ResourceSpans #")[1:]]
        return [fields(resource) | fields(span) for resource, *spans in resources for span in spans]

    def expect(self, channel, *expected):
        """Waits for the broker's spans under the SDK's last span for sending to a channel, and returns them by name."""
        parent = [span for span in CLIENT_SPANS.get_finished_spans() if span.name == f"send {channel}"][-1].context
        ids = (f"{parent.trace_id:032x}", f"{parent.span_id:016x}")

        def check():
            spans = [span for span in self.spans() if (span.get("Trace ID"), span.get("Parent ID")) == ids]
            self.assertCountEqual([span.get("Name") for span in spans], expected)
            self.assertEqual(len({span["ID"] for span in spans}), len(spans))
            return {span["Name"]: span for span in spans}

        return wait_until(check)

    def send(self, node):
        with kubemq.QueuesClient(address=node.grpc, client_id="shop") as client:
            result = client.send_queue_message_simple(kubemq.QueueMessage(channel="orders", id="order-1", body=b"x"))
            self.assertFalse(result.is_error, result.error)

    def test_a_message_is_traced_across_the_nodes_of_a_cluster(self):
        url = "http://" + self.start_collector("grpc")
        environment = {"OTEL_EXPORTER_OTLP_PROTOCOL": "grpc", "OTEL_RESOURCE_ATTRIBUTES": "team=payments"}
        a, b, c = cluster(self, OTEL_EXPORTER_OTLP_ENDPOINT=url, **environment)
        self.send(a)
        with kubemq.QueuesClient(address=b.grpc, client_id="worker") as client:
            client.receive_queue_messages(channel="orders", max_messages=1, wait_timeout_in_seconds=60).ack_all()
            spans = self.expect("orders", "send orders", "receive orders", "settle orders")
        common = {"service.name": "kubemq", "team": "payments", "messaging.system": "kubemq"}
        for name, expected in {
            "send orders": {"service.instance.id": "a", "messaging.client.id": "shop"},
            "receive orders": {"service.instance.id": "b", "messaging.kubemq.delivery_count": "1"},
            "settle orders": {"messaging.client.id": "worker", "messaging.kubemq.outcome": "ack"},
        }.items():
            expected |= common | {"messaging.message.id": "order-1", "Status code": "Unset"}
            self.assertEqual({key: spans[name].get(key) for key in expected}, expected)

        c.run_in_background("queries receive prices --auto-response")
        wait_until(lambda: a.run("queries send prices x --timeout 1s"))
        with kubemq.CQClient(address=a.grpc, client_id="shop") as client:
            client.send_query(kubemq.QueryMessage(channel="prices", body=b"x", timeout_in_seconds=60))
            with self.assertRaisesRegex(Exception, "timeout"):
                client.send_command(kubemq.CommandMessage(channel="nobody", body=b"x", timeout_in_seconds=1))
        spans = self.expect("prices", "send prices", "receive prices")
        self.assertEqual(spans["receive prices"]["service.instance.id"], "c")
        failed = self.expect("nobody", "send nobody")["send nobody"]
        self.assertEqual((failed["Status code"], failed["error.type"]), ("Error", "timeout"))

    def check_tls_and_an_outage(self, protocol):
        self.kubemq("tls create --directory tls")
        address = self.start_collector(protocol, tls={"cert_file": "tls/server.pem", "key_file": "tls/server.key"})
        node = Node(
            self, "a", OTEL_EXPORTER_OTLP_ENDPOINT=f"https://{address}", OTEL_EXPORTER_OTLP_PROTOCOL=protocol,
            OTEL_EXPORTER_OTLP_COMPRESSION="gzip", OTEL_SERVICE_NAME="broker", SSL_CERT_FILE="tls/ca.pem",
        ).wait_ready()

        def wait_for_metric(line):
            wait_until(lambda: self.assertIn(f"\n{line}\n", get(f"http://{node.http}/metrics")))

        self.send(node)
        self.assertEqual(self.expect("orders", "send orders")["send orders"]["service.name"], "broker")
        wait_for_metric("kubemq_spans_exported_total 1")
        self.collector.kill()
        self.collector.wait()
        self.send(node)
        wait_for_metric('kubemq_spans_dropped_total{reason="export_failed"} 1')
        self.run_collector(int(address.split(":")[1]))
        self.send(node)
        self.expect("orders", "send orders")

    def test_grpc_with_tls_resumes_after_an_outage(self):
        self.check_tls_and_an_outage("grpc")

    def test_http_with_tls_resumes_after_an_outage(self):
        self.check_tls_and_an_outage("http")
