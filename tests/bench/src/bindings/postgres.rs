//! Benchmarks of bindings from a queue to PostgreSQL.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use kubemq_connectors::Batching;
use kubemq_runtime::{Clock, Runtime};
use sqlx::{Connection as _, PgConnection, QueryBuilder};

use super::{BODY_BYTES, Plan, RowName, drain_rate, measure_drain, rate_row};

const KIND: &str = "stores.postgres";

/// How often the table's size is read, and how long it may take to fill.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const FILL_TIMEOUT: Duration = Duration::from_secs(180);

/// The table `kubemq_bench`.
pub(super) struct Table(PgConnection);

impl Table {
    /// Replaces the table with an empty one.
    pub(super) async fn empty(url: &str) -> anyhow::Result<Self> {
        let mut connection = PgConnection::connect(url).await.context("could not connect to PostgreSQL")?;
        let statements =
            "DROP TABLE IF EXISTS kubemq_bench; CREATE TABLE kubemq_bench (n bigserial, id text, body text)";
        sqlx::raw_sql(statements).execute(&mut connection).await?;
        Ok(Self(connection))
    }

    /// Waits until another program has written these many rows, and returns its rate from the first rows on.
    pub(super) async fn fill_rate(&mut self, rows: usize, clock: &Clock) -> anyhow::Result<f64> {
        let (rows, begin) = (i64::try_from(rows)?, clock.now());
        let (mut first, mut last) = (None, (begin, 0));
        while last.1 < rows {
            clock.sleep(POLL_INTERVAL).await;
            // Counting the rows would slow down the server.
            let query = sqlx::query_scalar("SELECT last_value * is_called::int FROM kubemq_bench_n_seq");
            let written: i64 = query.fetch_one(&mut self.0).await?;
            last = (clock.now(), written);
            if written > 0 {
                first.get_or_insert(last);
            }
            ensure!(last.0.since(begin) < FILL_TIMEOUT, "only {written} of {rows} rows were written in time");
        }
        // A statement that fails also advances the sequence.
        let count = "SELECT count(*) FROM kubemq_bench WHERE body IS NOT NULL";
        while sqlx::query_scalar::<_, i64>(count).fetch_one(&mut self.0).await? < rows {
            ensure!(clock.now().since(last.0) < Duration::from_secs(5), "not all rows were committed");
            clock.sleep(POLL_INTERVAL).await;
        }
        let first = first.filter(|first| first.1 < last.1).context("all rows came at once: raise --messages")?;
        Ok((last.1 - first.1) as f64 / last.0.since(first.0).as_secs_f64())
    }

    /// Returns the rows per second that `sqlx` alone inserts, in batches of the same size as a binding's.
    async fn insert_rate(&mut self, rows: usize, clock: &Clock) -> anyhow::Result<f64> {
        let (body, size) = ("x".repeat(BODY_BYTES), Batching::WAITING.max_messages);
        let (begin, batches) = (clock.now(), rows.div_ceil(size));
        for _ in 0..batches {
            let mut insert = QueryBuilder::new("INSERT INTO kubemq_bench (id, body) ");
            insert.push_values(0..size, |mut row, number| {
                row.push_bind(number.to_string()).push_bind(body.as_str());
            });
            insert.build().execute(&mut self.0).await?;
        }
        Ok((batches * size) as f64 / clock.now().since(begin).as_secs_f64())
    }
}

/// Returns the rows of the results.
pub(super) async fn rows(plan: &Plan<'_>, url: &str, runtime: &Runtime) -> anyhow::Result<String> {
    let (connection, messages) = (("connection", url), plan.systems.messages);
    let statement = [connection, ("statement", "INSERT INTO kubemq_bench (id, body) VALUES (:message_id, :body)")];
    let table = [connection, ("table", "kubemq_bench"), ("columns", r#"{"id": "message_id", "body": "body"}"#)];
    let in_order = async |properties: &[(&str, &str)], messages| {
        Table::empty(url).await?;
        drain_rate(plan, KIND, properties, "", messages, runtime).await
    };
    let concurrent = async || {
        Table::empty(url).await?;
        measure_drain(plan, KIND, &statement, 16, messages.div_ceil(10), runtime).await
    };
    let against_statement = async || {
        let (with, without) = (in_order(&table, messages).await?, in_order(&statement, messages.div_ceil(40)).await?);
        Ok(rate_row("queue → `stores.postgres`, in order, `table`; without: a binding with `statement`", with, without))
    };
    let against_library = async || {
        let with = in_order(&table, messages).await?;
        let without = Table::empty(url).await?.insert_rate(messages, &runtime.clock).await?;
        Ok(rate_row(
            "queue → `stores.postgres`, in order, `table`; without: `sqlx` with the same batches",
            with,
            without,
        ))
    };
    let mut text = plan.row(RowName::Postgres, concurrent).await?;
    text.push_str(&plan.row(RowName::PostgresStatement, against_statement).await?);
    text.push_str(&plan.row(RowName::PostgresTable, against_library).await?);
    Ok(text)
}
