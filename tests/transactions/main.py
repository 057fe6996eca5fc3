"""Runs the tests one after another, each with a new broker. `run` installs the clients and starts this."""

import argparse
import functools
import signal
import subprocess
import sys

from confluent_kafka import KafkaException

from brokers import Apache, Cluster
from delayed import test_delayed
from exactly_once import test_frameworks, test_loops
from gaps import test_gaps
from processes import Failure, Scope, note
from tools import test_tools

TESTS = {
    "gaps": test_gaps,
    "tools": test_tools,
    "delayed": test_delayed,
    "loops": test_loops,
    "frameworks": test_frameworks,
}


def passes(name, start_broker, rounds):
    note(f"{name}: starting")

    with Scope(name) as scope:
        try:
            TESTS[name](scope, start_broker, rounds)
        except (Failure, KafkaException, subprocess.TimeoutExpired) as failure:
            note(f"{name}: FAILED: {failure}\nThe logs are in {scope.directory.resolve()}")
            return False

    note(f"{name}: passed")
    return True


def main():
    parser = argparse.ArgumentParser(prog="tests/transactions/run")
    parser.add_argument("--program", help=argparse.SUPPRESS)
    parser.add_argument("--apache", help=argparse.SUPPRESS)
    parser.add_argument("--rounds", type=int, help="rounds of kills; by default 20 in loops and 4 in frameworks")
    parser.add_argument("tests", nargs="*", metavar="TEST", help=", ".join(TESTS))
    options = parser.parse_intermixed_args()
    if unknown := {*options.tests} - {*TESTS}:
        parser.error(f"there is no test {unknown.pop()}; choose from {', '.join(TESTS)}")

    if options.apache:
        start_broker = functools.partial(Apache, options.apache)
    else:
        start_broker = functools.partial(Cluster, options.program)

    results = [passes(name, start_broker, options.rounds) for name in dict.fromkeys(options.tests or TESTS)]
    return 0 if all(results) else 1


signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
sys.exit(main())
