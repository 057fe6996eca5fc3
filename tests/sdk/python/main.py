"""Runs scenarios with the unmodified Python SDK, using either its synchronous or its asynchronous clients.

Prints one JSON line per scenario. When a scenario needs the server to be restarted, the runner prints
{"request":"kill"} or {"request":"stop"} and waits for a line on its standard input.
"""

import asyncio
import itertools
import json
import logging
import os
import sys
import time
import traceback

import commands_queries
import events
import jobs
import queues
import store
from world import World

# Timeout for one scenario. Most finish at once; some wait for a delay.
SCENARIO_TIMEOUT_SECONDS = int(os.environ.get("SCENARIO_TIMEOUT_SECONDS", 120))

SCENARIOS = queues.SCENARIOS | events.SCENARIOS | store.SCENARIOS | commands_queries.SCENARIOS | jobs.SCENARIOS


def emit(**line):
    print(json.dumps(line), flush=True)


def where(error):
    """Returns the file and line of the scenario code that raised the error."""
    frames = traceback.extract_tb(error.__traceback__)
    helpers = ("main.py", "world.py", "inbox.py")
    scenario = [frame for frame in frames if frame.filename.startswith(sys.path[0]) and not frame.filename.endswith(helpers)]
    frame = (scenario or frames)[-1]
    return f"{frame.filename.rsplit('/', 1)[-1]}:{frame.lineno}"


async def restart_server(how):
    emit(request=how)
    await asyncio.to_thread(sys.stdin.readline)


async def main():
    mode, addresses, *scenarios = sys.argv[1:]
    addresses = itertools.cycle(addresses.split(","))
    for scenario in scenarios:
        world = World(mode, addresses, f"{mode}.{scenario}", restart_server)
        started = time.monotonic()
        try:
            await asyncio.wait_for(SCENARIOS[scenario](world), SCENARIO_TIMEOUT_SECONDS)
        except Exception as error:  # any exception fails the scenario
            detail = f"{where(error)}: {type(error).__name__}: {error}"
            emit(scenario=scenario, result="failed", detail=detail)
        else:
            emit(scenario=scenario, result="passed", detail=f"{(time.monotonic() - started) * 1000:.0f} ms")


# The SDK logs lost connections, which the scenarios cause on purpose.
logging.disable(logging.CRITICAL)
asyncio.run(main())
