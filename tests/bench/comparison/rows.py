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
    # The batch size for every broker, instead of each one's own.
    batch: int | None = None
    # Further flags of the Go client, and its GOGC, which is the same for both sides.
    flags: tuple = ()
    gogc: int = 100

    @property
    def figure(self):
        return "p99_us" if self.rate else "rate"


THROUGHPUT = Load("end-to-end", 1024)
GO = replace(THROUGHPUT, client="Go")
SENDER = Load("publish", 1, batch=1)
# The messages in flight only fill its queue.
WORKER = Load("worker", 1024)
LATENCY = Load("publish", 64, rate=1000, batch=1)
REQUESTS = Load("requests", 64, "Go", batch=1, flags=("-size=256",), gogc=400)
GO_SENDER = Load("senders", 1, "Go", batch=1)
SENDERS = replace(GO_SENDER, in_flight=1000, flags=("-connections=1000",))
UNARY_SENDERS = replace(SENDERS, work="unary-senders")
WORKERS = Load("workers", 2048, "Go", flags=("-connections=1000",))
FAN_OUT = Load("fan-out", 512, "Go", batch=128, flags=("-connections=100",), gogc=400)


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
    # The workers.maxThreads of both sides of a comparison with itself. 0 is the default, and 8 that of eight cores.
    threads: tuple = (0, 0)
    has_journal: bool = False


# Rows that can share the peers' processes are adjacent.
BROKER_ROWS = [
    Row("throughput", "Publish + receive + ack", THROUGHPUT, long_pairs=3),
    Row("go", "Publish + receive + ack, Go clients", GO, long_pairs=1),
    Row("sender", "One synchronous sender", SENDER, opponent="redis"),
    Row("worker", "One worker", WORKER, opponent="redis"),
    Row("latency", "p99 at 1,000 a second", LATENCY, long_pairs=1),
    Row("latency-queues", "p99 at 1,000 a second, 10,000 queues", LATENCY, long_pairs=1, queues=10_000),
    Row("journal", "One synchronous sender, ext4 with a journal", SENDER, peers=("redis",), has_journal=True),
    Row("noise-throughput", "Publish + receive + ack, two identical brokers", THROUGHPUT, peers=()),
    Row("noise-sender", "One synchronous sender, two identical brokers", SENDER, peers=()),
    Row("throughput-3", "Publish + receive + ack, three nodes", THROUGHPUT, nodes=3, long_pairs=1),
    Row("sender-3", "One synchronous sender, three nodes", SENDER, nodes=3, opponent="redis"),
]

# These have their own section of the report, and need only the Go clients.
CLIENT_ROWS = [
    Row("requests", "Request and reply, 64 in flight", REQUESTS, peers=("nats",)),
    Row("senders", "1,000 synchronous senders, by streams", SENDERS, peers=("redis",)),
    Row("unary-senders", "1,000 synchronous senders, by unary calls", UNARY_SENDERS, peers=("redis",)),
    Row("workers", "1,000 workers on one queue", WORKERS, peers=("redis",)),
    Row("fan-out", "Events delivered to 100 subscribers", FAN_OUT, peers=("nats",)),
    Row("batches", "Publish + receive + ack with kubemq-go", GO, peers=("kafka",)),
    Row("threads", "One synchronous sender", GO_SENDER, peers=(), threads=(8, 1)),
    Row("threads-batches", "Publish + receive + ack with kubemq-go", GO, peers=(), threads=(8, 1)),
    Row("threads-senders", "1,000 synchronous senders, by streams", SENDERS, peers=(), threads=(8, 1)),
]

ROWS = BROKER_ROWS + CLIENT_ROWS
