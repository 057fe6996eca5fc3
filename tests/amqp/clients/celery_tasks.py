"""A Celery application with the usual settings for not losing tasks."""

import os
import time

from celery import Celery, signals
from kombu import Exchange, Queue

PREFIX = os.environ["PREFIX"]
IS_QUORUM = os.environ["QUEUE_TYPE"] == "quorum"
EXCHANGE = Exchange(f"{PREFIX}-tasks", type="topic")
# With quorum queues, a countdown passes through Celery's ladder of 28 queues with TTLs.
TASKS = Queue(f"{PREFIX}-tasks", EXCHANGE, "tasks", queue_arguments={"x-queue-type": "quorum"} if IS_QUORUM else None)
RANKED = Queue(f"{PREFIX}-ranked", EXCHANGE, "ranked", max_priority=10)

app = Celery("tasks", broker=os.environ["AMQP_URLS"], backend="rpc://")
app.conf.update(
    broker_connection_max_retries=None,
    broker_transport_options={"confirm_publish": True},
    control_exchange=PREFIX,
    task_acks_late=True,
    task_default_exchange=EXCHANGE.name,
    task_default_exchange_type=EXCHANGE.type,
    task_default_queue=TASKS.name,
    task_default_routing_key=TASKS.routing_key,
    task_publish_retry_policy={"max_retries": None, "interval_max": 1},
    task_queues=[TASKS],
    worker_prefetch_multiplier=16,
    worker_redirect_stdouts=False,
)


def report(line):
    os.write(1, f"{line}\n".encode())


@signals.worker_ready.connect
def report_ready(**_):
    report("worker is ready")


@app.task(bind=True, ignore_result=True)
def process(self, number):
    if number % 10 == 5 and self.request.retries == 0:
        raise self.retry(countdown=1)

    report(f"done {number}")


@app.task
def add(a, b):
    return a + b


@app.task
def now():
    return time.time()


@app.task(bind=True)
def succeed_on_third_attempt(self):
    if self.request.retries < 2:
        raise self.retry(countdown=1)

    return self.request.retries


@app.task
def fail():
    raise ValueError("expected")
