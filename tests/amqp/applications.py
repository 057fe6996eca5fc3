"""Real applications lose no confirmed message while the leader is killed and a node is restarted.

An application prints `confirmed ID` for each confirmed publish, and `done ID` when its consumer has processed that
message. It publishes until the file in STOP_FILE exists, and then prints `finished`.
"""

import os
import re
from pathlib import Path

from processes import Process, java, note, output_of

CLIENTS = Path(__file__).with_name("clients")
# More than any application has in flight, so that progress needs new publishes.
PROGRESS_MESSAGES = 50


class Application:
    def __init__(self, scope, broker, **variables):
        self.scope = scope
        self.broker = broker
        self.stop_file = scope.directory / "stop"
        self.processes = []
        self.environment = {
            "PATH": os.environ["PATH"],
            "AMQP_URLS": ";".join(broker.urls),
            "STOP_FILE": str(self.stop_file),
            # An external broker may still have the queues of an earlier run.
            "PREFIX": f"test-{os.urandom(4).hex()}",
            **variables,
        }

    def start(self, name, command):
        self.processes.append(Process(self.scope, name, command, self.environment))
        return self.processes[-1]

    def output(self):
        return "".join(process.log.read_text(errors="replace") for process in self.processes)

    def ids(self, event):
        return set(re.findall(rf"\b{event} (\d+)\n", self.output()))

    def wait_for_line(self, line):
        self.scope.wait(f"the application to print `{line}`", lambda: f"{line}\n" in self.output())

    def wait_for_progress(self):
        earlier = self.ids("confirmed")

        def has_progressed():
            return len((self.ids("confirmed") - earlier) & self.ids("done")) >= PROGRESS_MESSAGES

        self.scope.wait("progress", has_progressed)

    def survive_faults(self):
        self.wait_for_progress()
        self.broker.kill_leader()
        self.wait_for_progress()

        self.broker.recover()
        self.broker.restart_node()
        self.wait_for_progress()

        self.stop_file.touch()
        self.wait_for_line("finished")
        confirmed = self.ids("confirmed")
        try:
            self.scope.wait("every confirmed message", lambda: confirmed <= self.ids("done"))
        finally:
            missing = sorted(confirmed - self.ids("done"), key=int)
            note(f"{len(confirmed)} messages were confirmed, and {len(missing)} of them are missing {missing[:20]}")


def test_amqplib(scope, broker, _options):
    application = Application(scope, broker, NODE_PATH="js/node_modules")
    application.start("amqplib", ["node", CLIENTS / "orders.js"])
    application.survive_faults()


def test_spring(scope, broker, _options):
    """The program checks request and reply and both kinds of retry, before it publishes and before it finishes."""
    application = Application(scope, broker)
    application.start("spring", java("SpringOrders"))
    application.survive_faults()


def supervise(scope, worker):
    """If a lost connection makes kombu 5.7.0 fail to reset its event loop, the worker never receives a task again."""
    handled = 0

    def restart_if_stuck():
        nonlocal handled
        failures = worker.log.read_text(errors="replace").count("Error cleaning up after event loop")
        if failures > handled:
            handled = failures
            note("restarting the worker, whose event loop has failed")
            worker.kill()
            worker.start()

    scope.monitors.append(restart_if_stuck)


def test_celery(queue_type, scope, broker, _options):
    variables = {"QUEUE_TYPE": queue_type, "PYTHONPATH": str(CLIENTS), "PYTHONPYCACHEPREFIX": "python/cache"}
    application = Application(scope, broker, C_FORCE_ROOT="1", **variables)
    python = ["python/bin/python", "-u"]
    client = [*python, CLIENTS / "celery_client.py"]
    worker = [*python, "-m", "celery", "--app=celery_tasks", "worker", "--concurrency=1"]

    supervise(scope, application.start("worker", worker))
    application.wait_for_line("worker is ready")
    output_of([*client, "check"], application.environment)

    application.start("client", [*client, "publish"])
    application.survive_faults()
    output_of([*client, "check"], application.environment)
