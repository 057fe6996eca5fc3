"""Child processes, ports and waits. Paths are relative to the work directory, which `run` has entered."""

import contextlib
import socket
import subprocess
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
# Only a broker or client that is stuck takes this long, also on a busy machine.
WAIT_TIMEOUT = 180
POLL_INTERVAL = 0.1
STARTED = time.monotonic()


class Failure(Exception):
    """A guarantee was broken, or a wait timed out."""


def note(text):
    print(f"{time.monotonic() - STARTED:6.1f} s  {text}")


def expect(what, actual, expected):
    if actual != expected:
        raise Failure(f"{what}: expected {expected!r:.500}, got {actual!r:.500}")


def java(*arguments, jars="java"):
    options = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-Xmx256m", "-Djava.io.tmpdir=run"]
    logging = ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-Dorg.slf4j.simpleLogger.showDateTime=true"]

    return ["java", *options, *logging, "-cp", f"{jars}:{jars}/lib/*", *arguments]


def output_of(command, environment=None):
    done = subprocess.run(command, capture_output=True, text=True, env=environment, timeout=WAIT_TIMEOUT)
    if done.returncode != 0:
        raise Failure(f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}")

    return done.stdout


def write_properties(path, properties):
    path.write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
    return path


class Scope(contextlib.ExitStack):
    """Owns the directory, the ports and the processes of one test."""

    def __init__(self, name):
        super().__init__()
        self.directory = Path("run", name)
        self.directory.mkdir()
        # Each wait calls these. They raise a Failure if something is wrong.
        self.monitors = []

    def reserve_port(self):
        """A server that sets SO_REUSEADDR can listen on this port, and no other process is given it."""
        reservation = self.enter_context(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))

        return reservation.getsockname()[1]

    def wait(self, what, probe):
        """Returns the first true result of the probe."""
        deadline = time.monotonic() + WAIT_TIMEOUT

        while not (result := probe()):
            if time.monotonic() > deadline:
                raise Failure(f"timed out waiting for {what}")

            for monitor in self.monitors:
                monitor()
            time.sleep(POLL_INTERVAL)

        return result


class Process:
    """A process that can be killed and started again. The test fails if it exits by itself."""

    def __init__(self, scope, name, command, environment=None):
        self.name = name
        self.command = [str(word) for word in command]
        self.environment = environment
        self.log = scope.directory / f"{name}.log"
        self.running = None

        scope.callback(self.kill)
        scope.monitors.append(self.check)
        self.start()

    def start(self):
        with open(self.log, "ab") as log:
            self.running = subprocess.Popen(self.command, stdout=log, stderr=log, env=self.environment)

    def kill(self):
        if self.running:
            self.running.kill()
            self.running.wait()
            self.running = None

    def check(self):
        if self.running and self.running.poll() is not None:
            raise Failure(f"{self.name} exited with {self.running.returncode}:\n{self.log.read_text()[-3000:]}")
