"""One run of a client against a broker."""

import itertools
import json
import os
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


def new_queue():
    return f"bench-{next(queue_numbers)}"


def client_command(broker, load, batch, seconds, queue):
    plan = {
        "system": broker.system,
        "address": broker.address(),
        "queue": queue,
        "work": load.work,
        "batch": batch,
    }
    if load.client == "Go":
        plan |= {"in-flight": load.in_flight, "warm-up": f"{WARM_UP_SECONDS}s", "duration": f"{seconds}s"}
        return [GO_CLIENTS, *(f"-{name}={value}" for name, value in plan.items()), *load.flags]

    plan |= {"nodes": broker.nodes, "in_flight": load.in_flight, "rate": load.rate}
    return [RUST_CLIENTS, json.dumps(plan | {"warm_up": WARM_UP_SECONDS, "seconds": seconds})]


def measure(broker, load, batch, seconds, queue=None):
    """Returns the client's report, with what the run cost. By default it uses a new queue."""
    with broker.resumed(), tempfile.TemporaryFile("w+") as errors:
        command = client_command(broker, load, batch, seconds, queue or new_queue())
        environment = os.environ | {"GOGC": str(load.gogc)}
        was_quiet = machine.wait_until_quiet()
        # This broker rejects a poll that comes right after a suspension, because it may have waited in its socket.
        time.sleep(0.3)
        with subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, bufsize=0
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
    threads_before = broker.thread_seconds()
    listings = [broker.files()]

    report = json.loads(read_line(client, seconds + CLIENT_TIMEOUT_SECONDS, lambda: listings.append(broker.files())))
    after = counters(broker, client)
    threads = [seconds - threads_before.get(thread, 0) for thread, seconds in broker.thread_seconds().items()]
    listings.append(broker.files())

    snapshots, segments = zip(*listings)
    report["snapshots"] = len(set().union(*snapshots) - snapshots[0])
    report["reclaimed_segments"] = len(set().union(*segments) - segments[-1])
    report["busiest_thread_seconds"] = max(threads)
    report["rate"] = report["messages"] / report["seconds"]
    report["broker_us"] = 1e6 * (after["broker_seconds"] - before["broker_seconds"]) / report["messages"]
    report["memory_bytes"] = broker.memory_bytes()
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
        "written_bytes": broker.written_bytes(),
        "compiler_seconds": broker.compiler_seconds(),
    }
