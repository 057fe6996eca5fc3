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
    # The settings of a rule for all queues of this broker, as pairs of name and value.
    rule: tuple = ()
    # With a backlog, all runs use one queue, which gets this many messages first.
    backlog: int = 0
    # The field of a sample that is compared, if it is not the rate or the p99.
    judged_by: str | None = None

    @property
    def figure(self):
        return self.judged_by or ("p99_us" if self.rate else "rate")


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

FAIR = (("fairBy", "tags.tenant"),)
# The backlog gives every key a message at all times.
TAGGED = replace(GO, flags=("-keys=10000",), backlog=20_000)
QUIET_FLAGS = ("-connections=16", "-keys=1", "-size=128")
QUIET_TENANT = Load("quiet-tenant", 1, "Go", batch=1, flags=QUIET_FLAGS, rule=FAIR, judged_by="p50_us")
# The default runs consume less than the part above a million.
BEHIND_A_FLOOD = replace(QUIET_TENANT, backlog=1_100_000)
FEW_KEYS = replace(GO, flags=("-keys=10000", "-size=128"), rule=FAIR, backlog=100_000, judged_by="broker_us")
MANY_KEYS = replace(FEW_KEYS, flags=("-keys=100000", "-size=128"), backlog=1_000_000)
LEASED = Load("workers", 256, "Go", batch=1, flags=("-connections=100",), rule=(("lease", "30s"),))
PLAIN_BACKLOG = replace(GO, flags=("-size=128",), backlog=1_000_000, judged_by="memory_bytes")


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
    # The second side's load in a comparison of this broker with itself, if it differs.
    other_load: Load | None = None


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

# So do these.
JOB_ROWS = [
    Row("fair", "`fairBy` with 10,000 keys ÷ no rule", replace(TAGGED, rule=FAIR), peers=(), other_load=TAGGED),
    Row("flood", "Median wait behind a million jobs ÷ behind none", BEHIND_A_FLOOD, peers=(), other_load=QUIET_TENANT),
    Row("keys", "CPU per message, with ten times the keys and backlog", MANY_KEYS, peers=(), other_load=FEW_KEYS),
    Row("leases", "Leased jobs, 100 workers ÷ asynq", LEASED, peers=("asynq",)),
]

# And these, in which RabbitMQ's client also calls this broker.
AMQP_ROWS = [
    Row("amqp", "AMQP: publish + receive + ack", replace(GO, gogc=400), peers=("rabbitmq",)),
    Row("amqp-senders", "AMQP: 1,000 synchronous senders", SENDERS, peers=("rabbitmq",)),
    Row("amqp-workers", "AMQP: 1,000 workers on one queue", WORKERS, peers=("rabbitmq",)),
    Row("amqp-sender", "AMQP: one synchronous sender", GO_SENDER, peers=("rabbitmq",)),
]

# These say something only about two builds.
BASELINE_ROWS = [Row("memory", "Memory with a million messages and no rule", PLAIN_BACKLOG, peers=())]

ROWS = BROKER_ROWS + CLIENT_ROWS + JOB_ROWS + AMQP_ROWS + BASELINE_ROWS
