"""Runs the tests one after another, each with a new broker. `run` starts this."""

import argparse
import functools
import signal
import subprocess
import sys
from pathlib import Path

import applications
import conversations
import suites
from brokers import Cluster, External, RabbitMq
from processes import Failure, Scope, note

# The tests of each part, with the clients that they need.
PARTS = {
    "conversations": {"conversations": (conversations.test, [])},
    "suites": {"amqp091-go": (suites.test_amqp091_go, ["go"]), "aio-pika": (suites.test_aio_pika, ["aio-pika"])},
    "applications": {
        "amqplib": (applications.test_amqplib, ["js"]),
        "spring": (applications.test_spring, ["java"]),
        "celery": (functools.partial(applications.test_celery, "classic"), ["python"]),
        "celery-quorum": (functools.partial(applications.test_celery, "quorum"), ["python"]),
    },
}
TESTS = {name: test for part in PARTS.values() for name, test in part.items()}


def start_broker(scope, options):
    if options.url:
        return External(options.url)

    return RabbitMq(options.rabbitmq, scope) if options.rabbitmq else Cluster(options.program, scope)


def passes(name, options):
    test, clients = TESTS[name]
    note(f"{name}: starting")

    with Scope(name) as scope:
        try:
            subprocess.run([Path(__file__).with_name("install"), *clients], check=True)
            test(scope, start_broker(scope, options), options)
        except (Failure, OSError, subprocess.SubprocessError) as failure:
            note(f"{name}: FAILED: {failure}\nThe logs are in {scope.directory.resolve()}")
            return False

    note(f"{name}: passed")
    return True


def main():
    choices = ", ".join(PARTS | TESTS)
    parser = argparse.ArgumentParser(prog="tests/amqp/run")
    for option in ["--program", "--rabbitmq", "--url"]:
        parser.add_argument(option, help=argparse.SUPPRESS)
    parser.add_argument("--record", action="store_true", help="save RabbitMQ's frames instead of comparing them")
    parser.add_argument("--only", default="", metavar="TEXT", help="only conversations and suites' tests named so")
    parser.add_argument("parts", nargs="*", metavar="PART", help=choices)

    options = parser.parse_intermixed_args()
    if unknown := {*options.parts} - {*PARTS, *TESTS}:
        parser.error(f"there is no part {unknown.pop()}; choose from {choices}")

    names = dict.fromkeys(name for part in options.parts or PARTS for name in PARTS.get(part, [part]))
    results = [passes(name, options) for name in names]
    return 0 if all(results) else 1


signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
sys.exit(main())
