"""The brokers under test. Each has `urls`, of which clients try the first one first, and the same faults."""

import contextlib
import re
import socket
import urllib.request

from processes import WAIT_TIMEOUT, Process, note

DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def url_of(port):
    return f"amqp://guest:guest@127.0.0.1:{port}/"


def is_listening(port):
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True


def stop(process):
    process.running.terminate()
    process.running.wait(WAIT_TIMEOUT)
    process.running = None


class Cluster:
    """Three nodes of kubemq. The first URL is that of a follower."""

    def __init__(self, program, scope):
        self.scope = scope
        self.http_ports = {}
        amqp_ports = {}
        peers = ",".join(f"{name}=127.0.0.1:{scope.reserve_port()}" for name in "abc")

        for name in "abc":
            http_port = scope.reserve_port()
            amqp_port = scope.reserve_port()
            settings = [f"{listener}.bindAddress=127.0.0.1" for listener in ("api", "grpc", "cluster")]
            settings += ["rest.enable=false", "amqp.enable=true", f"amqp.port={amqp_port}"]

            command = [program, "server", "--name", name, "--data", scope.directory / name, "--peers", peers]
            command += ["--grpc-port", scope.reserve_port(), "--http-port", http_port]
            command += [f"--set={setting}" for setting in settings]

            node = Process(scope, name, command, environment={})
            self.http_ports[node] = http_port
            amqp_ports[node] = amqp_port

        self.recover()
        leader = scope.wait("a leader", self.leader)
        self.nodes = sorted(amqp_ports, key=lambda node: node is leader)
        self.urls = [url_of(amqp_ports[node]) for node in self.nodes]

    def get(self, node, path):
        """Returns None unless the node responds with success."""
        url = f"http://127.0.0.1:{self.http_ports[node]}{path}"
        with contextlib.suppress(OSError), DIRECT.open(url, timeout=5) as response:
            return response.read().decode()

    def leader(self):
        for node in self.http_ports:
            if re.search(r"^kubemq_raft_leader(\{.*\})? 1$", self.get(node, "/metrics") or "", re.M):
                return node

    def kill_leader(self):
        """The node stays down until `recover`."""
        leader = self.scope.wait("a leader", self.leader)
        leader.kill()
        note(f"killed the leader {leader.name}")

    def restart_node(self):
        """Restarts the node that the clients connected to."""
        stop(self.nodes[0])
        note(f"stopped node {self.nodes[0].name}")
        self.recover()

    def recover(self):
        for node in self.http_ports:
            if not node.running:
                node.start()

        for node in self.http_ports:
            self.scope.wait(f"node {node.name} to be ready", lambda: self.get(node, "/ready") is not None)


class RabbitMq:
    """RabbitMQ. It has one node, because three take too much of a small machine."""

    def __init__(self, installation, scope):
        self.scope = scope
        self.port = scope.reserve_port()
        self.urls = [url_of(self.port)]
        mapper_port = scope.reserve_port()
        home = scope.directory.resolve()

        settings = [f"listeners.tcp.1 = 127.0.0.1:{self.port}", "distribution.listener.interface = 127.0.0.1"]
        settings += ["log.console = true", "log.console.level = warning", "log.file = false"]
        (home / "rabbitmq.conf").write_text("\n".join(settings) + "\n")
        (home / "enabled_plugins").write_text("[].\n")

        environment = {
            "PATH": f"{installation}/bin:/usr/bin:/bin",
            "HOME": str(home),
            "LANG": "C.UTF-8",
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(mapper_port),
            "RABBITMQ_DIST_PORT": str(scope.reserve_port()),
            "RABBITMQ_NODENAME": "rabbit@localhost",
            "RABBITMQ_CONF_ENV_FILE": "/dev/null",
            "RABBITMQ_CONFIG_FILE": str(home / "rabbitmq.conf"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "enabled_plugins"),
            "RABBITMQ_MNESIA_BASE": str(home / "store"),
            "RABBITMQ_LOG_BASE": str(home / "log"),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+S 2",
            # With this, the start script becomes the server instead of its parent, so that signals reach the server.
            "RUNNING_UNDER_SYSTEMD": "true",
        }

        # Erlang would start its port mapper as a daemon, which outlives the test.
        Process(scope, "epmd", [f"{installation}/bin/epmd"], environment)
        scope.wait("Erlang's port mapper", lambda: is_listening(mapper_port))

        self.node = Process(scope, "rabbitmq", [f"{installation}/lib/rabbitmq/sbin/rabbitmq-server"], environment)
        self.recover()

    def kill_leader(self):
        """This first fault is a clean restart. If it is killed, RabbitMQ 4.2.5 can lose a quorum queue that is new."""
        stop(self.node)
        note("stopped RabbitMQ")
        self.recover()

    def restart_node(self):
        self.node.kill()
        note("killed RabbitMQ")
        self.recover()

    def recover(self):
        if not self.node.running:
            self.node.start()

        self.scope.wait("RabbitMQ to listen", lambda: is_listening(self.port))


class External:
    """A broker that the test did not start, and so cannot stop."""

    def __init__(self, url):
        self.urls = [url if url.count("/") > 2 else f"{url}/"]

    def kill_leader(self):
        note("the broker is external, so no leader is killed")

    def restart_node(self):
        note("the broker is external, so no node is restarted")

    def recover(self):
        """Nothing was stopped."""
