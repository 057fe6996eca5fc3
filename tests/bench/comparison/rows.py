"""What is measured."""

from dataclasses import dataclass, replace

PEERS = ("redis", "nats", "rabbitmq", "kafka")


@dataclass(frozen=True)
class Load:
    work: str
    in_flight: int
    client: str = "Rust"
    # Messages per second of a load that is judged by its latency.
    rate: int | None = None

    @property
    def figure(self):
        return "p99_us" if self.rate else "rate"


THROUGHPUT = Load("end-to-end", 1024)
GO = replace(THROUGHPUT, client="Go")
SENDER = Load("publish", 1)
# The messages in flight only fill its queue.
WORKER = Load("worker", 1024)
LATENCY = Load("publish", 64, rate=1000)


@dataclass(frozen=True)
class Row:
    name: str
    title: str
    load: Load
    nodes: int = 1
    # Without peers, this broker is compared with itself.
    peers: tuple = PEERS
    # The peer to pair it with, instead of the best of the screening.
    opponent: str | None = None
    long_pairs: int = 0
    # Further queues in this broker, each with a message.
    queues: int = 0
    # The workerThreads of both sides of a comparison with itself. 0 is the default.
    threads: tuple = (0, 0)
    has_journal: bool = False


# Rows that can share the peers' processes are adjacent.
ROWS = [
    Row("throughput", "Publish + receive + ack", THROUGHPUT, long_pairs=3),
    Row("go", "Publish + receive + ack, Go clients", GO, long_pairs=1),
    Row("sender", "One synchronous sender", SENDER, opponent="redis"),
    Row("worker", "One worker", WORKER, opponent="redis"),
    Row("latency", "p99 at 1,000 a second", LATENCY, long_pairs=1),
    Row("latency-queues", "p99 at 1,000 a second, 10,000 queues", LATENCY, long_pairs=1, queues=10_000),
    Row("journal", "One synchronous sender, ext4 with a journal", SENDER, peers=("redis",), has_journal=True),
    Row("noise-throughput", "Publish + receive + ack, two identical brokers", THROUGHPUT, peers=()),
    Row("noise-sender", "One synchronous sender, two identical brokers", SENDER, peers=()),
    Row("threads", "One synchronous sender, `workerThreads` 7 and 1", SENDER, peers=(), threads=(7, 1)),
    Row("throughput-3", "Publish + receive + ack, three nodes", THROUGHPUT, nodes=3, long_pairs=1),
    Row("sender-3", "One synchronous sender, three nodes", SENDER, nodes=3, opponent="redis"),
]
