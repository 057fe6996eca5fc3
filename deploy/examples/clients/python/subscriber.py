"""subscriber.py CHANNEL FILE: handles stored events in order, and keeps the last handled sequence in FILE."""

import asyncio
import sys
from pathlib import Path

import kubemq
from kubemq.pubsub.events_store_subscription import EventStoreStartPosition

import cluster

CHANNEL = sys.argv[1]
CHECKPOINT = Path(sys.argv[2])
PING_INTERVAL = 1


async def handle(order: str) -> None:
    """Your work goes here. It may run twice for one order."""
    await asyncio.sleep(0.1)
    print("handled", order, flush=True)


def load_checkpoint() -> int:
    return int(CHECKPOINT.read_text()) if CHECKPOINT.exists() else 0


def save_checkpoint(sequence: int) -> None:
    temporary = Path(f"{CHECKPOINT}.new")
    temporary.write_text(str(sequence))
    temporary.replace(CHECKPOINT)


def fail(error: str) -> None:
    raise ConnectionError(error)


async def watch(client: kubemq.AsyncPubSubClient, token: kubemq.AsyncCancellationToken) -> None:
    """Ends the subscription when the program stops, or when the node does not respond."""
    try:
        while not cluster.stopping:
            await asyncio.wait_for(client.ping(), cluster.CALL_TIMEOUT)
            await asyncio.sleep(PING_INTERVAL)
    except Exception as error:
        print(f"ping failed: {error!r}", file=sys.stderr)

    token.cancel()


async def subscribe(config: kubemq.ClientConfig) -> None:
    subscription = kubemq.EventsStoreSubscription(
        channel=CHANNEL,
        events_store_type=EventStoreStartPosition.StartAtSequence,
        events_store_sequence_value=load_checkpoint() + 1,
        # The SDK skips an event whose callback raises, so the loop below does the work.
        on_receive_event_callback=lambda event: None,
        on_error_callback=fail,
    )

    async with kubemq.AsyncPubSubClient(config=config) as client:
        token = kubemq.AsyncCancellationToken()
        watchdog = asyncio.create_task(watch(client, token))

        try:
            async for event in client.subscribe_to_events_store(subscription, token):
                await handle(event.body.decode())
                save_checkpoint(event.sequence)
        finally:
            watchdog.cancel()


# All sessions share one event loop, because gRPC still uses it after a client is closed.
with asyncio.Runner() as runner:
    cluster.run_until_stopped("python-subscriber", lambda config: runner.run(subscribe(config)))
