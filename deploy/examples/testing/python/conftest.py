"""Gives each test that asks for `broker` an empty broker of its own."""

import json
import subprocess

import pytest

COMMAND = (
    "kubemq server --temporary --stop-on-stdin-close --log-format json --grpc-port 0 --rest-port 0 --http-port 0"
).split()


@pytest.fixture
def broker():
    """Yields the broker's gRPC address. With `scope="session"`, all tests share one broker."""
    # Leaving this block closes the broker's standard input, and waits until it has stopped.
    with subprocess.Popen(COMMAND, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        ready = process.stdout.readline()
        if not ready:
            pytest.fail("the broker did not start; its standard error gives the cause")

        yield json.loads(ready)["grpc"]
