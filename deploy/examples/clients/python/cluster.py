"""Chooses nodes in turn, and tells a program when to stop."""

import itertools
import os
import signal
import sys
import time
from collections.abc import Callable

import kubemq

CALL_TIMEOUT = 5
RETRY_BACKOFF = 1
ADDRESSES = os.environ.get("KUBEMQ_ADDRESSES", "localhost:50000,localhost:50001,localhost:50002").split(",")

stopping = False
_addresses = itertools.cycle(ADDRESSES)


def next_config(client_id: str) -> kubemq.ClientConfig:
    """Returns the settings for a client of the next node."""
    address = next(_addresses)
    print(f"connecting to {address}", file=sys.stderr)

    # The SDK would only reconnect to the same address, and then lose a request.
    return kubemq.ClientConfig(
        address=address, client_id=client_id, auto_reconnect=False, connection_pool_size=1, drain_timeout=0
    )


def run_until_stopped(client_id: str, session: Callable[[kubemq.ClientConfig], None]) -> None:
    """Calls `session` with one node after another, until SIGINT or SIGTERM."""
    signal.signal(signal.SIGINT, _stop)
    signal.signal(signal.SIGTERM, _stop)

    while not stopping:
        try:
            session(next_config(client_id))
        except Exception as error:
            print(f"session failed: {error!r}", file=sys.stderr)
            time.sleep(RETRY_BACKOFF)


def _stop(*_: object) -> None:
    global stopping
    stopping = True
