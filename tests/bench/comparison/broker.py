"""The processes of a broker, on free loopback ports and in a new directory."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import tempfile
from pathlib import Path

from . import machine

ROOT = Path(__file__).resolve().parents[3]
INSTALLED = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "peers").resolve()
RUST_CLIENTS = INSTALLED / "build/release/kubemq-peers"
GO_CLIENTS = INSTALLED / "go-clients"


class Broker:
    """A subclass has `system`, `title`, the `batches` to try, and `start`."""

    def __init__(self, parent, nodes):
        self.parent = parent
        self.nodes = nodes
        self.processes = []

    def __enter__(self):
        with contextlib.ExitStack() as self.resources:
            self.directory = Path(tempfile.mkdtemp(dir=self.parent, prefix=f"{self.system}-"))
            self.resources.callback(shutil.rmtree, self.directory)
            self.resources.callback(self.kill)
            self.ports = self.reserve_ports()
            self.start()
            self.suspend()
            self.resources = self.resources.pop_all()
        return self

    def __exit__(self, *_):
        self.resources.close()

    def reserve_ports(self):
        """Returns a port for each node. A server can bind it, but no outgoing connection takes it."""
        sockets = [self.resources.enter_context(socket.socket()) for _ in range(self.nodes)]
        for reservation in sockets:
            reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reservation.bind(("127.0.0.1", 0))
        return [reservation.getsockname()[1] for reservation in sockets]

    def address(self):
        return f"127.0.0.1:{self.ports[0]}"

    def data(self, node):
        return self.directory / f"data-{node}"

    def write(self, name, text):
        path = self.directory / name
        path.write_text(text)
        return path

    def spawn(self, *command, **environment):
        with open(self.directory / "output", "a") as output:
            process = subprocess.Popen(
                list(map(str, command)),
                env=os.environ | {name: str(value) for name, value in environment.items()},
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
            )
        self.processes.append(process)

    def wait_for_ports(self, *ports):
        machine.wait_for(f"{self.title} to start", lambda: all(map(self.is_listening, ports)))

    def is_listening(self, port):
        if any(process.poll() is not None for process in self.processes):
            raise machine.Failure(f"{self.title} has exited: {(self.directory / 'output').read_text()[-1000:]}")
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    def send_signal(self, number):
        for process in self.processes:
            if process.returncode is None:
                os.killpg(process.pid, number)

    def kill(self):
        self.send_signal(signal.SIGKILL)
        for process in self.processes:
            process.wait()

    def suspend(self):
        """Keeps its background work out of the other brokers' turns. The nodes of a cluster would start elections."""
        if self.nodes == 1:
            self.send_signal(signal.SIGSTOP)

    @contextlib.contextmanager
    def resumed(self):
        self.send_signal(signal.SIGCONT)
        try:
            yield
        finally:
            self.suspend()

    def cpu_seconds(self):
        return sum(machine.cpu_seconds(f"/proc/{process.pid}") for process in self.processes)

    def thread_seconds(self):
        """Returns the CPU time of each thread, by its id and name."""
        seconds = {}
        for process in self.processes:
            for thread in Path(f"/proc/{process.pid}/task").iterdir():
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    seconds[thread.name, (thread / "comm").read_text()] = machine.cpu_seconds(thread)
        return seconds

    def memory_bytes(self):
        """Returns its resident memory, without mapped files."""
        statuses = (Path(f"/proc/{process.pid}/status").read_text() for process in self.processes)
        return sum(1024 * int(status.partition("RssAnon:")[2].split()[0]) for status in statuses)

    def written_bytes(self):
        return sum(machine.written_bytes(process.pid) for process in self.processes)

    def compiler_seconds(self):
        """Returns the CPU time of its just-in-time compiler."""
        return 0

    def files(self):
        """Returns the names of its snapshots and of its log's segments."""
        return set(), set()

    def delete_messages(self):
        """Frees the disk of a broker that keeps consumed messages and outlives a row."""
