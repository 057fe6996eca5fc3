"""Runs the test suites of amqp091-go and aio-pika unchanged, and compares their results with expected.txt."""

import collections
import errno
import os
import re
import socket
import subprocess
from pathlib import Path
from xml.etree import ElementTree

import relay
from conversations.client import is_rabbitmq
from processes import Failure, note

GO_TEST_TIMEOUT = 120
PYTHON_TEST_TIMEOUT = 40
# One of aio-pika's tests expects a connection to this port to be refused.
REFUSING_PORT = 9999
# These test nothing, and leave their connection open, unless the broker calls itself RabbitMQ.
GO_TESTS_FOR_RABBITMQ = {
    "TestIntegrationRecoverNotImplemented",
    "TestRabbitMQQueueNackMultipleRequeue",
    "TestRabbitMQQueueTTLGet",
}


def expected_results(suite, broker):
    """Returns the results other than PASS, by the test's name."""
    lines = Path(__file__).with_name("expected.txt").read_text().splitlines()
    rows = [line.split(maxsplit=4) for line in lines if line and not line.startswith("#")]
    brokers = {"both"} if is_rabbitmq(broker.urls[0]) else {"both", "kubemq"}

    return {name: result for which, where, result, name, _reason in rows if which == suite and where in brokers}


def compare(scope, results, expected, options):
    """`results` has the name, the result and the output of each case. Cases of one test share a name."""
    for monitor in scope.monitors:
        monitor()

    unexpected = [(name, result, output) for name, result, output in results if result != expected.get(name, "PASS")]
    for name, result, output in unexpected:
        print(f"{name}: FAILED: expected {expected.get(name, 'PASS')}, got {result}\n{output[-3000:]}")

    counts = collections.Counter(result for _, result, _ in results)
    note(", ".join(f"{count} {result}" for result, count in counts.most_common()))

    missing = {*expected} - {name for name, _, _ in results}
    if unexpected or not results:
        raise Failure(f"{len(unexpected)} of {len(results)} results are not as expected")
    if missing and not options.only:
        raise Failure(f"expected.txt lists tests that did not run: {sorted(missing)}")


def run_go_test(name, url):
    """Each test has its own process, because a failure can be a panic."""
    command = ["./suite", "-test.v", f"-test.run=^{name}$", f"-test.timeout={GO_TEST_TIMEOUT}s"]
    done = subprocess.run(command, cwd="amqp091-go", env={"AMQP_URL": url}, capture_output=True, errors="replace")
    verdict = re.search(rf"^--- (PASS|SKIP): {name} ", done.stdout, re.M)

    return name, verdict[1] if verdict and done.returncode == 0 else "FAIL", done.stdout + done.stderr[:1500]


def test_amqp091_go(scope, broker, options):
    source = "".join(Path("amqp091-go", file).read_text() for file in ["integration_test.go", "connection_test.go"])
    names = [name for name in re.findall(r"^func (Test\w+)\(t ", source, re.M) if options.only in name]

    urls = dict.fromkeys(GO_TESTS_FOR_RABBITMQ, relay.start(scope, broker.urls[0]))
    results = [run_go_test(name, urls.get(name, broker.urls[0])) for name in names]
    compare(scope, results, expected_results("amqp091-go", broker), options)


def hold_refusing_port(scope):
    """Binds the port without listening, so that the test cannot reach another program there."""
    for family, address in {(info[0], info[4]) for info in socket.getaddrinfo("localhost", REFUSING_PORT)}:
        try:
            scope.enter_context(socket.socket(family)).bind(address)
        except OSError as error:
            # Any other error means that the machine lacks this address.
            if error.errno == errno.EADDRINUSE:
                raise Failure(f"aio-pika's tests need the port {REFUSING_PORT} of localhost to be free") from error


def python_result(case):
    name = f"{case.get('classname').rpartition('.')[2]}.{case.get('name').partition('[')[0]}"
    problems = [*case.iter("failure"), *case.iter("error")]
    if problems:
        return name, "FAIL", f"{problems[0].text}\nin {case.get('name')}"

    return name, "PASS" if case.find("skipped") is None else "SKIP", ""


def test_aio_pika(scope, broker, options):
    hold_refusing_port(scope)
    report = scope.directory.resolve() / "report.xml"
    command = [Path("python/bin/python").absolute(), "-m", "pytest", "tests/test_amqp.py", "-k", options.only]
    command += [f"--timeout={PYTHON_TEST_TIMEOUT}", f"--junitxml={report}", "--tb=short", "--show-capture=no"]
    environment = {"AMQP_URL": broker.urls[0], "PATH": os.environ["PATH"]}

    with open(scope.directory / "pytest.log", "wb") as log:
        status = subprocess.run(command, cwd="aio-pika", env=environment, stdout=log, stderr=log).returncode
    if status not in (0, 1):
        raise Failure(f"pytest did not run all tests, and exited with {status}")

    # A case that fails and then fails to clean up is reported twice.
    cases = {}
    for case in ElementTree.parse(report).iter("testcase"):
        cases.setdefault((case.get("classname"), case.get("name")), case)

    results = [python_result(case) for case in cases.values()]
    compare(scope, results, expected_results("aio-pika", broker), options)
