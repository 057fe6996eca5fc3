"""Guarantee: the example programs handle every acknowledged message, whatever happens to one node or to them."""

import json
import re
import signal
import sys
import time
from pathlib import Path

from processes import RUN, WAIT_TIMEOUT, Example, Node, Process, reserve_port, resources, wait_for

# A handler takes 0.1 s. After 20 orders the saved offset has passed the others, which wait in the client's buffers.
BACKLOG = 60
HANDLED_BEFORE_FAULT = 20
SENT_DURING_FAULT = 10
MAX_FAULTS_OF_A_KIND = 8
PATTERNS = Path(__file__).parents[2] / "deploy/manual/patterns.md"


def wait_for_orders(programs, count):
    """Waits until each program has sent or handled the first `count` orders."""

    def find_missing():
        for program in programs:
            program.check_running()

        missing = {program.name: set(range(count)) - set(program.orders()) for program in programs}
        return "".join(f"\n{name} lacks {sorted(orders)}" for name, orders in missing.items() if orders)

    wait_for(find_missing)


class Test:
    def __init__(self, languages):
        peers = ",".join(f"{name}=127.0.0.1:{reserve_port()}" for name in "abc")
        self.nodes = [Node(name, peers) for name in "abc"]
        self.wait_for_nodes()

        # Each language has its own channel, on which subscribers resume by the default rules.
        self.languages = languages
        self.producers = [Example(language, "producer", language, self.nodes) for language in languages]
        self.workers = [Example(language, "worker", language, self.nodes) for language in languages]
        self.subscribers = [Example(language, "subscriber", language, self.nodes) for language in languages]
        self.consumers = self.workers + self.subscribers
        self.programs = self.producers + self.consumers

        self.count = 0
        self.send(1)
        wait_for_orders(self.programs, self.count)

    def wait_for_nodes(self):
        for node in self.nodes:
            wait_for(node.why_not_ready)

    def send(self, count):
        for producer in self.producers:
            producer.feed(range(self.count, self.count + count))

        self.count += count

    def build_backlog(self):
        handled = self.count + HANDLED_BEFORE_FAULT
        self.send(BACKLOG)
        wait_for_orders(self.subscribers, handled)

    def fail_node(self, node, fault):
        """The programs must catch up while the node is still down. Returns those that were connected to it."""
        self.build_backlog()
        affected = {program for program in self.programs if program.uses(node)}
        began = time.monotonic()

        self.send(SENT_DURING_FAULT)
        node.process.send_signal(fault)
        if fault != signal.SIGSTOP:
            node.process.wait(WAIT_TIMEOUT)

        self.send(1)
        wait_for_orders(self.programs, self.count)
        print(f"{fault.name} to node {node.name}: {len(affected)} clients caught up in {time.monotonic() - began:.0f} s")

        if fault == signal.SIGSTOP:
            node.process.send_signal(signal.SIGCONT)
        else:
            node.start()

        self.wait_for_nodes()
        return affected

    def fail_the_node_of_every_program(self, fault):
        spared = set(self.programs)

        for _ in range(MAX_FAULTS_OF_A_KIND):
            busiest = max(self.nodes, key=lambda node: sum(program.uses(node) for program in spared))
            spared -= self.fail_node(busiest, fault)
            if not spared:
                return

        raise AssertionError(f"these keep changing their node: {[program.name for program in spared]}")

    def restart_consumers(self, fault):
        self.build_backlog()

        for consumer in self.consumers:
            consumer.process.send_signal(fault)
        for consumer in self.consumers:
            consumer.restart_after_exit()

        wait_for_orders(self.programs, self.count)
        print(f"{fault.name} to the workers and subscribers: all caught up")

    def messages_in(self, queue):
        return json.loads(self.nodes[0].call(f"/api/v1/channels/queues/{queue}/browse", b"{}"))["items"]

    def wait_for_empty_queues(self):
        for worker in self.workers:
            wait_for(lambda: self.messages_in(worker.channel))

    def check_queue_pattern_of_the_manual(self):
        source = re.search(r"```python\n(.*?)```", PATTERNS.read_text(), re.S)[1]
        source = source.replace("localhost:50000", self.nodes[0].address)

        program = Process("patterns", ["python/venv/bin/python", "-c", source], {})
        assert program.process.wait(WAIT_TIMEOUT) == 0, program.log.read_text()
        assert program.output.read_text() == "one espresso\n"

        wait_for(lambda: self.messages_in("orders"))

    def check_clean_shutdown(self):
        self.restart_consumers(signal.SIGTERM)
        self.wait_for_empty_queues()

        for worker in self.workers:
            assert len(worker.orders()) == self.count, f"{worker.name} lost an ack: {worker.orders()}"

    def check_results(self):
        self.wait_for_empty_queues()

        for subscriber in self.subscribers:
            first_deliveries = list(dict.fromkeys(subscriber.orders()))
            assert first_deliveries == list(range(self.count)), f"{subscriber.name} is out of order"

        for producer in self.producers:
            producer.process.stdin.close()
            assert producer.process.wait(WAIT_TIMEOUT) == 0, f"{producer.name} failed at the end of its input"

        for consumer in self.consumers:
            print(f"{consumer.name}: {self.count} orders, {len(consumer.orders()) - self.count} duplicates")

    def check_crash_before_first_checkpoint(self):
        """The subscriber repeats its first start position, so it depends on the rule for the channel `orders`."""
        Example(self.languages[0], "producer", "orders", self.nodes).feed(range(HANDLED_BEFORE_FAULT))
        subscribers = [Example(language, "subscriber", "orders", self.nodes) for language in self.languages]
        wait_for_orders(subscribers, HANDLED_BEFORE_FAULT)

        for subscriber in subscribers:
            subscriber.process.kill()
            subscriber.process.wait()
            subscriber.checkpoint.unlink()
            subscriber.output.unlink()
            subscriber.start()

        wait_for_orders(subscribers, HANDLED_BEFORE_FAULT)


def main():
    test = Test(sys.argv[1:])
    test.check_clean_shutdown()
    if "python" in test.languages:
        test.check_queue_pattern_of_the_manual()

    for node in test.nodes:
        test.fail_node(node, signal.SIGTERM)
    test.fail_the_node_of_every_program(signal.SIGKILL)
    test.fail_the_node_of_every_program(signal.SIGSTOP)
    test.restart_consumers(signal.SIGKILL)

    test.check_results()
    test.check_crash_before_first_checkpoint()
    print("every acknowledged message was handled")


if __name__ == "__main__":
    print(f"logs: {RUN}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))

    with resources:
        main()
