"""kafka-transactions.sh lists and describes transactions."""

from confluent_kafka import Producer

from processes import WAIT_TIMEOUT, expect, java, output_of

TIMEOUT_MS = 600_000


def table(broker, *arguments):
    """Runs the tool, and returns its rows as dictionaries."""
    command = java("org.apache.kafka.tools.TransactionsCommand", "--bootstrap-server", broker.bootstrap, *arguments)
    header, *rows = ([cell.strip() for cell in line.split("\t")] for line in output_of(command).splitlines())

    return [dict(zip(header, row)) for row in rows]


def begin(broker, transactional_id):
    producer = Producer(broker.config({"transactional.id": transactional_id, "transaction.timeout.ms": TIMEOUT_MS}))
    producer.init_transactions(WAIT_TIMEOUT)
    producer.begin_transaction()

    for partition in [0, 2]:
        producer.produce("orders", transactional_id, partition=partition)
    expect("the unacknowledged records", producer.flush(WAIT_TIMEOUT), 0)

    return producer


def test_tools(scope, start_broker, _rounds):
    broker = start_broker(scope)
    broker.create(["orders"], 3)
    begin(broker, "committed").commit_transaction(WAIT_TIMEOUT)
    begin(broker, "aborted").abort_transaction(WAIT_TIMEOUT)
    producer = begin(broker, "open")

    # The tool asks every node, so a transaction must be listed by only one of them.
    listed = table(broker, "list")
    states = sorted((row["TransactionalId"], row["TransactionState"]) for row in listed)
    expect("the list", states, [("aborted", "CompleteAbort"), ("committed", "CompleteCommit"), ("open", "Ongoing")])

    (described,) = table(broker, "describe", "--transactional-id", "open")
    (producer_id,) = (row["ProducerId"] for row in listed if row["TransactionalId"] == "open")
    expect("the producer id", described["ProducerId"], producer_id)
    expect("the state", described["TransactionState"], "Ongoing")
    expect("the timeout", described["TransactionTimeoutMs"], str(TIMEOUT_MS))
    expect("the partitions", sorted(described["TopicPartitions"].split(",")), ["orders-0", "orders-2"])
    expect("whether the duration is plausible", 0 <= int(described["TransactionDurationMs"]) < TIMEOUT_MS, True)

    producer.commit_transaction(WAIT_TIMEOUT)
    (described,) = table(broker, "describe", "--transactional-id", "open")
    expect("the state after the commit", described["TransactionState"], "CompleteCommit")
