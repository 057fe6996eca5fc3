"""Measures a row: a screening of all peers, then short and long pairs with the best."""

import contextlib
import sys
from dataclasses import dataclass, replace

from . import figures, machine, peers
from .broker import Broker
from .kubemq import AmqpPort, KubeMQ
from .rows import AMQP_ROWS, THROUGHPUT, Load
from .sample import measure

SCREENING_ROUNDS = 2
# Java compiles code after thousands of calls, so this load makes many small requests.
JAVA_WARM_UP = Load("end-to-end", 4)
JAVA_WARM_UP_STEPS = 4
# These take long to start, so adjacent rows share them.
SHARED_PEERS = ("rabbitmq", "kafka")
BACKLOG_QUEUE = "jobs"
FILL_TIMEOUT_SECONDS = 60


def note(text):
    print(text, file=sys.stderr, flush=True)


@dataclass(frozen=True)
class Side:
    broker: Broker
    batch: int
    load: Load


def sides_of(broker, load):
    """Returns the broker with each batch size that is worth trying."""
    if load.batch:
        return [Side(broker, load.batch, load)]

    batches = broker.batches if load.work == "end-to-end" else broker.batches[:1]
    return [Side(broker, batch, load) for batch in batches]


def in_turns(sides, rounds, run):
    """Returns the samples of each side. The order alternates, so that a drift of the machine favors none."""
    samples = {side: [] for side in sides}
    for number in range(rounds):
        for side in reversed(sides) if number % 2 else sides:
            samples[side].append(run(side))
    return samples


class Runner:
    def __init__(self, options):
        self.options = options
        self.shared = {}
        self.shared_resources = contextlib.ExitStack()

    def close(self):
        self.shared.clear()
        self.shared_resources.close()

    def measure_row(self, row):
        options = self.options
        if any(peer.nodes != row.nodes for peer in self.shared.values()):
            self.close()

        with contextlib.ExitStack() as stack:
            directory = options.directory
            if row.has_journal:
                directory = stack.enter_context(machine.journaling_directory(directory))

            result = {"screening": {}, "versions": {}}
            if options.baseline:
                other = self.start_own(stack, directory, row, options.baseline, row.threads[0])
            elif row.peers:
                brokers = [self.start_peer(stack, directory, row, system) for system in row.peers]
                result["versions"] = {broker.title: broker.version for broker in brokers}
                other, result["screening"] = self.run_screening(row, brokers)
                if row.nodes > 1 and row.opponent:
                    # Idle clusters cannot be suspended, and would disturb a light load.
                    self.close()
            else:
                other_row = replace(row, load=row.other_load or row.load)
                other = self.start_own(stack, directory, other_row, options.program, row.threads[1])

            sides = [self.start_own(stack, directory, row, options.program, row.threads[0]), other]
            long_pairs = row.long_pairs if options.long_pairs is None else options.long_pairs
            short = in_turns(sides, options.pairs, lambda side: self.run_short(row, side))
            long = in_turns(sides, long_pairs if row.long_pairs else 0, lambda side: self.run_long(row, side))
        return result | {"other": other.broker.title, "short": list(short.values()), "long": list(long.values())}

    def start_own(self, stack, directory, row, program, threads):
        kind = AmqpPort if row in AMQP_ROWS else KubeMQ
        broker = stack.enter_context(kind(directory, row.nodes, program, threads))
        if row.queues:
            broker.fill("idle", row.queues, row.queues)

        # Take the log past its first segments.
        measure(broker, replace(THROUGHPUT, client=row.load.client), broker.batches[0], 2 * self.options.seconds)

        if row.load.rule:
            broker.set_rule(dict(row.load.rule))
        if row.load.backlog:
            fill = Load("fill", 1024, "Go", flags=(*row.load.flags, f"-count={row.load.backlog}"))
            measure(broker, fill, broker.batches[0], FILL_TIMEOUT_SECONDS, BACKLOG_QUEUE)
        return sides_of(broker, row.load)[0]

    def start_peer(self, stack, directory, row, system):
        if system in self.shared:
            self.shared[system].delete_messages()
            return self.shared[system]

        broker = peers.BY_SYSTEM[system](directory, row.nodes)
        if system not in SHARED_PEERS:
            return stack.enter_context(broker)

        self.shared[system] = self.shared_resources.enter_context(broker)
        if system == "kafka":
            self.warm_up_java(broker, row.load.client)
        return broker

    def warm_up_java(self, broker, client):
        seconds = self.options.java_seconds * broker.nodes / JAVA_WARM_UP_STEPS
        for _ in range(JAVA_WARM_UP_STEPS):
            sample = measure(broker, replace(JAVA_WARM_UP, client=client), 1, seconds)
            compiler_cores = sample["compiler_seconds"] / seconds
            note(f"  warm-up of Kafka: {sample['rate']:,.0f}/s, with {compiler_cores:.2f} cores compiling")
        measure(broker, replace(THROUGHPUT, client=client), broker.batches[0], 2 * self.options.seconds)

    def run_screening(self, row, brokers):
        """Returns the side to pair with, and each peer's samples with its best batch size."""
        sides = [side for broker in brokers for side in sides_of(broker, row.load)]
        if len(sides) == 1:
            return sides[0], {}

        samples = in_turns(sides, min(SCREENING_ROUNDS, self.options.pairs), lambda side: self.run_short(row, side))
        sides.sort(key=lambda side: figures.mean(samples[side], row.load.figure), reverse=not row.load.rate)
        opponent = next(side for side in sides if row.opponent in (None, side.broker.system))
        return opponent, {side.broker.title: samples[side] for side in reversed(sides)}

    def run_short(self, row, side):
        return self.run(row, side, self.options.seconds)

    def run_long(self, row, side):
        seconds = self.options.long_seconds
        side.broker.delete_messages()
        needs_backlog = row.load.rate and isinstance(side.broker, KubeMQ)
        with side.broker.reclaiming(seconds / 6) if needs_backlog else contextlib.nullcontext():
            return self.run(row, side, seconds)

    def run(self, row, side, seconds):
        queue = BACKLOG_QUEUE if side.load.backlog else None
        try:
            sample = measure(side.broker, side.load, side.batch, seconds, queue)
        except machine.Failure as failure:
            # Only a peer gets a second chance, so that no fault of this broker is hidden.
            if isinstance(side.broker, KubeMQ):
                raise
            note(f"  retrying after: {failure}")
            sample = measure(side.broker, side.load, side.batch, seconds, queue)

        figure = row.load.figure
        note(f"  {side.broker.title}, batches of {side.batch}, {seconds:g} s: {figure} {sample[figure]:,.0f}")
        return sample
