"""`check` tests Celery's features against the running worker. `publish` sends tasks until it is stopped."""

import itertools
import os
import signal
import sys
import time

from celery_tasks import IS_QUORUM, RANKED, add, app, fail, now, process, report, succeed_on_third_attempt

TIMEOUT = 60
PUBLISH_INTERVAL = 0.03
# A broadcast otherwise waits for its whole timeout, in case there are more workers.
ONE_REPLY = {"timeout": TIMEOUT, "limit": 1}


def check_results():
    assert add.delay(2, 3).get(TIMEOUT) == 5
    assert isinstance(fail.delay().get(TIMEOUT, propagate=False), ValueError)
    assert succeed_on_third_attempt.delay().get(TIMEOUT) == 2


def check_countdown():
    sent = time.time()
    assert now.apply_async(countdown=3).get(TIMEOUT) >= sent + 2


def check_remote_control():
    ((_, reply),) = app.control.ping(**ONE_REPLY)[0].items()
    assert reply == {"ok": "pong"}, reply

    (registered,) = app.control.inspect(**ONE_REPLY).registered().values()
    assert add.name in registered, registered


def check_priorities():
    """The worker consumes this queue only once all tasks are in it."""
    results = {priority: now.apply_async(queue=RANKED, priority=priority) for priority in [1, 9, 0, 5, 3]}

    options = {"queue_arguments": {"x-max-priority": RANKED.max_priority}}
    route = (RANKED.exchange.name, RANKED.exchange.type, RANKED.routing_key)
    assert app.control.add_consumer(RANKED.name, *route, options=options, reply=True, **ONE_REPLY)

    order = sorted(results, key=lambda priority: results[priority].get(TIMEOUT))
    assert order == [9, 5, 3, 1, 0], order
    assert app.control.cancel_consumer(RANKED.name, reply=True, **ONE_REPLY)


def check():
    check_results()
    check_countdown()
    check_remote_control()
    if not IS_QUORUM:
        check_priorities()


def publish():
    for number in itertools.takewhile(lambda _: not os.path.exists(os.environ["STOP_FILE"]), itertools.count()):
        process.apply_async([number], countdown=1 if number % 10 == 0 else None)
        report(f"confirmed {number}")
        time.sleep(PUBLISH_INTERVAL)

    report("finished")
    signal.pause()


{"check": check, "publish": publish}[sys.argv[1]]()
