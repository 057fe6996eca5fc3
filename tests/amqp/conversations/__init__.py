"""Runs scripted conversations, and compares their frames with those that RabbitMQ sent, in rabbitmq.txt."""

import contextlib
import difflib
import struct
from pathlib import Path

from processes import Failure, note

from . import arguments, consuming, declarations, framing, publishing, routing
from .client import Client, is_rabbitmq
from .transcript import Transcript

RECORDING = Path(__file__).with_name("rabbitmq.txt")
DIFFERENCES = Path(__file__).with_name("differences.txt")

# Every public function of these modules is a script, which gets a connected client.
SCRIPTS = {
    f"{module.__name__.rpartition('.')[2]}.{name}": script
    for module in (declarations, routing, publishing, consuming, arguments, framing)
    for name, script in vars(module).items()
    if getattr(script, "__module__", None) == module.__name__ and not name.startswith("_")
}


def read_sections(path):
    """Returns the lines under each `## NAME`, without comments."""
    sections = [section.splitlines() for section in f"\n{path.read_text()}".split("\n## ")[1:]]
    return {name: [line for line in lines if line and not line.startswith("#")] for name, *lines in sections}


def write_recording(sections):
    heading = "# RabbitMQ's frames. Written by `tests/amqp/run rabbitmq --record conversations`.\n"
    texts = ["\n".join([f"## {name}", *sections[name], ""]) for name in SCRIPTS if name in sections]
    RECORDING.write_text("\n".join([heading, *texts]))


def clean_up(url, clients):
    for client in clients:
        client.hang_up()

    cleaner = Client(url, Transcript())
    for kind, name in {declared for client in clients for declared in client.declared}:
        cleaner.call(f"{kind}.delete", **{kind: name})
    cleaner.close()


def converse(script, url):
    """Returns the lines, and whether the script ran to its end."""
    transcript = Transcript()
    first = Client(url, transcript)

    try:
        script(first)
        for client in [first, *first.others]:
            client.close()
            for method in client.inbox:
                client.note("left over:")
                client.note_received(*method)
    except (AssertionError, LookupError, OSError, struct.error) as error:
        return [*transcript.lines, f"stopped by {error!r}"], False
    finally:
        with contextlib.suppress(AssertionError, OSError):
            clean_up(url, [first, *first.others])

    return transcript.lines, True


def matches(name, recorded, lines, allowed):
    difference = list(difflib.unified_diff(recorded, lines, lineterm=""))[2:]
    if [line for line in difference if line[0] in "+-"] == allowed:
        return True

    print(f"{name}: FAILED: `-` is RabbitMQ's frame, and `+` is this broker's")
    print("\n".join(difference or ["there is no difference, but differences.txt lists one"]))
    return False


def test(scope, broker, options):
    url = broker.urls[0]
    is_reference = is_rabbitmq(url)
    if options.record and not is_reference:
        raise Failure("only RabbitMQ's frames can be recorded")

    recorded = read_sections(RECORDING)
    differences = {} if is_reference else read_sections(DIFFERENCES)
    names = [name for name in SCRIPTS if options.only in name]
    failed = []

    for name in names:
        lines, is_complete = converse(SCRIPTS[name], url)
        if options.record and is_complete:
            recorded[name] = lines
        elif not matches(name, recorded.get(name, []), lines, differences.get(name, [])):
            failed.append(name)

        for monitor in scope.monitors:
            monitor()

    if options.record:
        write_recording(recorded)

    note(f"{len(names) - len(failed)} of {len(names)} conversations are as expected")
    if failed or not names:
        raise Failure(f"these differ: {', '.join(failed)}" if failed else "no conversation has that name")
