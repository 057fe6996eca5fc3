"""One run of a client against a broker, on a new queue."""

import itertools
import json
import select
import subprocess
import tempfile
import time

from . import machine
from .broker import GO_CLIENTS, RUST_CLIENTS

WARM_UP_SECONDS = 0.4
CLIENT_TIMEOUT_SECONDS = 40
FILE_CHECK_SECONDS = 1

queue_numbers = itertools.count()


def client_command(broker, load, batch, seconds):
    plan = {
        "system": broker.system,
        "address": broker.address(),
        "queue": f"bench-{next(queue_numbers)}",
        "batch": batch,
    }
    if load.client == "Go":
        plan |= {"in-flight": load.in_flight, "warm-up": f"{WARM_UP_SECONDS}s", "duration": f"{seconds}s"}
        return [GO_CLIENTS, *(f"-{name}={value}" for name, value in plan.items())]

    plan |= {"nodes": broker.nodes, "work": load.work, "in_flight": load.in_flight, "rate": load.rate}
    return [RUST_CLIENTS, json.dumps(plan | {"warm_up": WARM_UP_SECONDS, "seconds": seconds})]


def measure(broker, load, batch, seconds):
    """Returns the client's report, with what the run cost."""
    with broker.resumed(), tempfile.TemporaryFile("w+") as errors:
        command = client_command(broker, load, batch, seconds)
        was_quiet = machine.wait_until_quiet()
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, bufsize=0
        ) as client:
            try:
                return watch(broker, client, seconds) | {"batch": batch, "was_quiet": was_quiet}
            except machine.Failure as failure:
                errors.seek(0)
                raise machine.Failure(f"{broker.title}: {failure}: {errors.read(300).strip()}") from None
            finally:
                client.kill()


def watch(broker, client, seconds):
    read_line(client, CLIENT_TIMEOUT_SECONDS, lambda: None)
    before = counters(broker, client)
    listings = [broker.files()]

    report = json.loads(read_line(client, seconds + CLIENT_TIMEOUT_SECONDS, lambda: listings.append(broker.files())))
    after = counters(broker, client)
    listings.append(broker.files())

    snapshots, segments = zip(*listings)
    report["snapshots"] = len(set().union(*snapshots) - snapshots[0])
    report["reclaimed_segments"] = len(set().union(*segments) - segments[-1])
    report["rate"] = report["messages"] / report["seconds"]
    return report | {name: after[name] - before[name] for name in before}


def read_line(client, timeout, while_waiting):
    deadline = time.monotonic() + timeout
    while not select.select([client.stdout], [], [], FILE_CHECK_SECONDS)[0]:
        if time.monotonic() > deadline:
            raise machine.Failure("the client timed out")
        while_waiting()

    line = client.stdout.readline()
    if not line:
        raise machine.Failure("the client failed")
    return line


def counters(broker, client):
    return {
        "broker_seconds": broker.cpu_seconds(),
        "client_seconds": machine.cpu_seconds(f"/proc/{client.pid}"),
        "flushes": machine.flushes(broker.directory),
        "compiler_seconds": broker.compiler_seconds(),
    }
