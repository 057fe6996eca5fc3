"""worker.py CHANNEL: handles each message of a queue, and then acknowledges it."""

import sys
import time

import kubemq

import cluster

CHANNEL = sys.argv[1]


def handle(order: str) -> None:
    """Your work goes here. It may run twice for one order."""
    time.sleep(0.1)
    print("handled", order, flush=True)


def poll(client: kubemq.QueuesClient, channel: str) -> list[kubemq.QueueMessageReceived]:
    response = client.receive_queue_messages(channel, max_messages=1, wait_timeout_in_seconds=2)
    if response.is_error:
        # Closing the client also releases a message whose response came too late for the SDK.
        raise ConnectionError(response.error)

    return response.messages


def work(config: kubemq.ClientConfig) -> None:
    with kubemq.QueuesClient(config=config) as client:
        while not cluster.stopping:
            for message in poll(client, CHANNEL):
                try:
                    handle(message.body.decode())
                except Exception as error:
                    print(f"handler failed: {error!r}", file=sys.stderr)
                    message.nack()
                else:
                    message.ack()

        # `ack` only buffers its request. A poll, here of an empty queue, returns after the earlier acks are applied.
        poll(client, f"{CHANNEL}.flush")


cluster.run_until_stopped("python-worker", work)
