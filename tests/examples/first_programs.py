"""Guarantee: each first program of the manual works, with only the files and commands that its section shows."""

import json
import re
import signal
import subprocess
import sys
from pathlib import Path

from processes import RUN, Process, resources, wait_for

PAGE = Path(__file__).parents[2] / "deploy/manual/first-programs.md"
# This includes downloading and compiling the SDK.
RUN_TIMEOUT = 900


def start_broker(name):
    """Returns the gRPC port of a new, empty broker."""
    ports = ["--grpc-port", 0, "--rest-port", 0, "--http-port", 0]
    broker = Process(name, [RUN / "kubemq", "server", "--temporary", "--log-format", "json", *ports], {"TMPDIR": RUN})

    def why_not_ready():
        broker.check_running()
        if not broker.output.read_text().endswith("\n"):
            return f"{name} is not ready"

    wait_for(why_not_ready)
    return json.loads(broker.output.read_text())["grpc"].rpartition(":")[2]


def check(language):
    section = re.search(rf"\n## {language}\n(.*?)\n## ", PAGE.read_text(), re.S | re.I)[1]
    directory = RUN / f"first-{language}"
    directory.mkdir()
    port = start_broker(directory.name)

    for name, source in re.findall(r"Save this as `(\S+)`:\n\n```\w+\n(.*?)```", section, re.S):
        (directory / name).write_text(source.replace("50000", port))

    (commands,) = re.findall(r"```sh\n(.*?)```", section, re.S)
    # Unlike Python's timeout, this one also ends the children of the shell.
    shell = ["timeout", str(RUN_TIMEOUT), "bash", "-ec", commands]
    result = subprocess.run(shell, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, text=True)

    assert result.returncode == 0 and "one espresso\n" in result.stdout, result.stdout + result.stderr
    print(f"the first program in {language} works")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))

    for language in sys.argv[1:]:
        with resources:
            check(language)
