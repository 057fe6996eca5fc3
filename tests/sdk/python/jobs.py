"""The sender and the workers of `tests/sdk/jobs`, with the synchronous clients."""

import contextlib
import json
import os
import threading
import time
import urllib.error
import urllib.request

import kubemq

from world import call, check

QUEUE = "hooks"
MANAGEMENT_CHANNEL = "kubemq.cluster.internal.requests"
WORKERS = 8
HEARTBEAT_SECONDS = 1
RETRY_SECONDS = 0.2
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def third_party(path):
    return HTTP.open(os.environ["THIRD_PARTY"] + path)


def config(w):
    return kubemq.ClientConfig(address=next(w.addresses), client_id="py", auto_reconnect=False)


class Receipts:
    """Uses receipts at one node, and moves to the next when that fails."""

    def __init__(self, w):
        self.w = w
        self.client = None
        self.lock = threading.Lock()

    def use(self, action, receipt):
        body = json.dumps({"receipt": receipt}).encode()
        query = kubemq.QueryMessage(channel=MANAGEMENT_CHANNEL, metadata=action, body=body, timeout_in_seconds=5)

        with self.lock:
            while not self.try_query(query):
                time.sleep(RETRY_SECONDS)

    def try_query(self, query):
        with contextlib.suppress(Exception):
            self.client = self.client or kubemq.CQClient(config=config(self.w))
            if self.client.send_query(query).is_executed:
                return True

        if self.client:
            self.client.close()
        self.client = None
        return False

    @contextlib.contextmanager
    def heartbeat(self, receipt):
        done = threading.Event()

        def extend():
            while not done.wait(HEARTBEAT_SECONDS):
                self.use("extend", receipt)

        threading.Thread(target=extend, daemon=True).start()
        try:
            yield
        finally:
            done.set()


def run_job(receipts, message):
    receipt = message.tags["x-kubemq-receipt"]

    try:
        with receipts.heartbeat(receipt):
            third_party(f"/call/{message.body.decode()}/{message.receive_count}").close()
    except urllib.error.HTTPError as error:
        message.re_queue(f"{QUEUE}..key.{error.headers['Retry-After']}s")
        return

    # The stream may be gone by now. If it is not, the second ack lets the SDK forget the message.
    receipts.use("ack", receipt)
    message.ack()


def work(w):
    receipts = Receipts(w)

    while True:
        with contextlib.suppress(Exception), kubemq.QueuesClient(config=config(w)) as client:
            while not (response := client.receive_queue_messages(QUEUE, max_messages=1, wait_timeout_in_seconds=5)).is_error:
                for message in response.messages:
                    run_job(receipts, message)
        time.sleep(RETRY_SECONDS)


async def tenant_jobs(w):
    jobs = third_party("/jobs").read().decode().split()
    messages = [kubemq.QueueMessage(channel=QUEUE, body=job.encode(), tags={"tenant": job.split("/")[0]}) for job in jobs]
    async with w.queues() as client:
        response = await call(client.send_queue_messages_batch, messages)
        check(not response.have_errors, response)

    await w.restart_server("sent")
    for _ in range(WORKERS):
        threading.Thread(target=work, args=[w], daemon=True).start()
    await w.restart_server("rolling")


SCENARIOS = {"tenant_jobs": tenant_jobs}
