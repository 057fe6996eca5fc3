//! The benchmark of a binding from a queue to Cassandra.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kubemq_connectors::Batching;
use kubemq_drivers::targets::cassandra::MAX_WRITES_IN_FLIGHT;
use kubemq_runtime::{Clock, Runtime};
use scylla::client::session::Session;
use scylla::client::session_builder::SessionBuilder;
use scylla::statement::Consistency;

use super::{BODY_BYTES, Plan, drain_rate, median_round, rate_row};

const SCHEMA: [&str; 2] = [
    "CREATE KEYSPACE IF NOT EXISTS kubemq_bench \
     WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
    "CREATE TABLE IF NOT EXISTS kubemq_bench.messages (id bigint PRIMARY KEY, body text)",
];
const INSERT: &str = "INSERT INTO kubemq_bench.messages (id, body) VALUES (:sequence, :body)";

/// Returns the row of the results.
pub(super) async fn row(plan: &Plan<'_>, address: &str, runtime: &Runtime) -> anyhow::Result<String> {
    let (session, messages) =
        (Box::pin(SessionBuilder::new().known_node(address).build()).await?, plan.systems.messages);
    for statement in SCHEMA {
        Box::pin(session.query_unpaged(statement, ())).await?;
    }
    // The server is slow until its code is compiled, which must not count against the side that is measured first.
    insert_rate(&session, messages, &runtime.clock).await?;
    let properties = [("hosts", address), ("consistency", "LocalQuorum"), ("statement", INSERT)];
    let measure = async || {
        Box::pin(session.query_unpaged("TRUNCATE kubemq_bench.messages", ())).await?;
        let with = drain_rate(plan, "stores.cassandra", &properties, "", messages, runtime).await?;
        Box::pin(session.query_unpaged("TRUNCATE kubemq_bench.messages", ())).await?;
        let without = insert_rate(&session, messages, &runtime.clock).await?;
        Ok(rate_row("queue → `stores.cassandra`, in order; without: `scylla` with the same calls", with, without))
    };
    Box::pin(median_round(plan, measure)).await
}

/// Returns the rows per second that `scylla` alone inserts, with the batch size and concurrency of a binding.
async fn insert_rate(session: &Session, rows: usize, clock: &Clock) -> anyhow::Result<f64> {
    let mut insert = Box::pin(session.prepare(INSERT)).await?;
    insert.set_consistency(Consistency::LocalQuorum);
    let (body, size) = ("x".repeat(BODY_BYTES), Batching::WAITING.max_messages);
    let (begin, batches) = (clock.now(), rows.div_ceil(size));
    for batch in 0..batches {
        let writes = (batch * size..).take(size).map(|id| session.execute_unpaged(&insert, (id as i64, body.as_str())));
        stream::iter(writes).buffered(MAX_WRITES_IN_FLIGHT).try_for_each(async |_| Ok(())).await?;
    }
    Ok((batches * size) as f64 / clock.now().since(begin).as_secs_f64())
}
