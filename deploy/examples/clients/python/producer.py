"""producer.py CHANNEL: sends each line of its input as a queue message and as a stored event."""

import asyncio
import sys

import kubemq

import cluster

CHANNEL = sys.argv[1]
MAX_ATTEMPTS = 30


class Producer:
    """Uses the asynchronous clients, because the synchronous `send_event_store` cannot be given a timeout."""

    def __init__(self) -> None:
        self.use_next_node()

    def use_next_node(self) -> None:
        config = cluster.next_config("python-producer")
        self.queues = kubemq.AsyncQueuesClient(config=config)
        self.events = kubemq.AsyncPubSubClient(config=config)

    async def close(self) -> None:
        await self.queues.close()
        await self.events.close()

    async def send_once(self, order: str) -> None:
        # These do nothing if the client is connected.
        await self.queues.connect()
        await self.events.connect()

        # Every attempt has the same id, by which a duplicate is recognized.
        fields = {"channel": CHANNEL, "id": order, "body": order.encode()}
        queued = await self.queues.send_queue_message_simple(kubemq.QueueMessage(**fields))
        if queued.is_error:
            raise RuntimeError(queued.error)

        stored = await self.events.send_event_store(kubemq.EventStoreMessage(**fields))
        if not stored.sent:
            raise RuntimeError(stored.error)

    async def send(self, order: str) -> None:
        for _ in range(MAX_ATTEMPTS):
            try:
                return await asyncio.wait_for(self.send_once(order), cluster.CALL_TIMEOUT)
            except Exception as error:
                print(f"send failed: {error!r}", file=sys.stderr)

            await self.close()
            await asyncio.sleep(cluster.RETRY_BACKOFF)
            self.use_next_node()

        raise RuntimeError(f"{order} may not be stored; check the cluster and send it again")


async def main() -> None:
    producer = Producer()

    while line := await asyncio.to_thread(sys.stdin.readline):
        if order := line.strip():
            await producer.send(order)
            print("sent", order, flush=True)

    await producer.close()


asyncio.run(main())
