//! The transactional outbox: turns the rows of a PostgreSQL table into messages.
//!
//! There is no cursor. Each read takes the first rows that are still pending, so a transaction that commits after
//! others with higher ids is not missed. No transaction stays open while messages wait for the target.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use futures_util::{FutureExt as _, TryStreamExt as _};
use kubemq_connectors::{
    Failure, Field, Item, ItemRules, KindInfo, OnError, Settings, Sink, Source, SourceKind, Values, check,
};
use serde_json::value::RawValue;
use sqlx::postgres::{PgConnectOptions, PgConnection, PgListener, PgPoolOptions, PgRow};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, Row as _};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::targets::sql::{POSTGRES, postgres_failure, postgres_servers};

/// The `stores.postgres` source.
pub const KIND: SourceKind = SourceKind {
    about: KindInfo {
        name: "stores.postgres",
        about: "Turns the rows of an outbox table in PostgreSQL into messages.",
        fields: &[
            POSTGRES.about.fields[0],
            Field::text("table", "the table; quote this name and those of the columns as in SQL")
                .required()
                .example("outbox"),
            Field::text(
                "id_column",
                "a unique, indexed column; rows are sent in its order unless `order_column` is set",
            )
            .default("id"),
            Field::text("order_column", "an indexed column to send rows in the order of; set it if the id is a UUID"),
            Field::text("body_column", "the column with the body; defaults to the whole row as JSON"),
            Field::text("tags_column", "a column with the tags, as a JSON object"),
            Field::text("channel_column", "a column whose value is appended to the target's channel name"),
            Field::text(
                "sent_column",
                "a timestamp column that is null until the row is sent; if unset, a row is deleted once it is sent",
            ),
            Field::text("notify_channel", "the channel on which writers announce new rows with `NOTIFY`"),
            Field::number("poll_interval_seconds", 1, 3600, "how often the table is read without a notification")
                .default("1"),
            Field::number("batch_size", 1, 10_000, "maximum number of rows in flight")
                .aliases(&["max_inflight"])
                .default("500"),
            Field::text("ca_cert", "CA certificates for verifying the server, in PEM, in addition to the system's"),
            Field::number("timeout_seconds", 1, 86_400, "seconds after which a statement is canceled").default("30"),
        ],
        tested_with: "PostgreSQL 15 and 18",
        notes: "A row is deleted or marked only once its message is durable here. It is sent again, with the same id `postgres:TABLE:ID`, \
             if the broker fails between the two, if the row is updated while in flight, or for as long as it cannot be \
             deleted. No row is skipped: one that commits late is sent after rows with higher ids. Into a queue or events \
             of this broker, rows of the same batch can overtake a rejected one unless the binding sets `order: strict`. \
             A row with a null or empty body gets the metadata `{}`, because a message cannot be empty. The user needs the privileges \
             SELECT and DELETE, or UPDATE with `sent_column`. Connect directly, not through a transaction pooler.",
        example: "connection: postgres://postgres:secret@localhost:5432/postgres\ntable: outbox\n\
             body_column: body\nnotify_channel: outbox",
        ..KindInfo::DEFAULTS
    },
    on_error: &[OnError::Block, OnError::Skip, OnError::DeadLetter],
    open: |settings| async move { Ok(Box::new(Outbox::open(&settings).await?) as Box<dyn Source>) }.boxed(),
};

/// Maximum size of the bodies in flight. A single row may be larger.
const MAX_BATCH_BYTES: usize = 16 << 20;
/// How long the server has to report that it canceled a statement.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);
/// After this long without a notification, the connection for them is checked.
const LISTENER_PING_INTERVAL: Duration = Duration::from_secs(30);

/// Identifies one version of a row. Unlike its id, this cannot match a row that has not been sent.
const VERSION: &str = "concat(tableoid, ctid, xmin)";

struct Outbox {
    table: Table,
    listener: Option<PgListener>,
}

struct Table {
    connection: PgConnection,
    name: String,
    select: Arc<str>,
    settle: Arc<str>,
    batch_size: usize,
    poll_interval: Duration,
    timeout: Duration,
}

/// A row's location and its [`VERSION`].
type Receipt = (String, String);

impl Outbox {
    /// Opens the table on the first server that lets it be changed, which a standby does not.
    async fn open(settings: &Settings) -> Result<Self, Failure> {
        let servers = postgres_servers(&settings.values)?;
        check::before_connecting()?;
        let mut failure = Failure::unavailable("`connection` names no server");
        for server in servers {
            match Self::open_on(server, settings).await {
                Ok(outbox) => return Ok(outbox),
                Err(_) if failure.is_setup() => {}
                Err(later) => failure = later,
            }
        }
        Err(failure)
    }

    async fn open_on(options: PgConnectOptions, settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let statement_timeout = values.seconds("timeout_seconds");
        let timeout = statement_timeout + CANCEL_TIMEOUT;
        let mut connection = within(timeout, PgConnection::connect_with(&options).boxed()).await?;
        let limit = format!("SET statement_timeout = {}", statement_timeout.as_millis());
        within(timeout, connection.execute(sqlx::raw_sql(AssertSqlSafe(limit)))).await?;
        let (select, settle) = statements(values);
        let mut table = Table {
            connection,
            name: values.text("table").to_owned(),
            select: select.into(),
            settle: settle.into(),
            batch_size: values.count("batch_size"),
            poll_interval: values.seconds("poll_interval_seconds"),
            timeout,
        };
        // Without the right to settle rows, the same ones would be sent again and again.
        table.settle(Vec::new()).await?;
        table.read(0).await?;

        if !values.has("order_column") && table.is_uuid(values.text("id_column")).await? {
            tracing::warn!(
                binding = &*settings.binding,
                table = values.text("table"),
                "the outbox is ordered by a UUID, so rows may be sent in random order; set `order_column`"
            );
        }

        let Some(channel) = values.optional("notify_channel") else { return Ok(Self { table, listener: None }) };
        let pool = PgPoolOptions::new().max_connections(1).acquire_timeout(timeout).connect_lazy_with(options);
        let mut listener = within(timeout, PgListener::connect_with(&pool).boxed()).await?;
        listener.eager_reconnect(false);
        within(timeout, listener.listen(channel).boxed()).await?;
        Ok(Self { table, listener: Some(listener) })
    }
}

/// Returns the statements that read pending rows, and that delete or mark sent ones.
fn statements(values: &Values) -> (String, String) {
    let table = values.text("table");
    let id = values.text("id_column");
    let column = |name: &str| values.optional(name).map_or_else(|| "NULL".to_owned(), |name| format!("outbox.{name}"));
    let body = if values.has("body_column") { column("body_column") } else { "row_to_json(outbox.*)".to_owned() };
    let (pending, change) = match values.optional("sent_column") {
        Some(sent) => (format!("{sent} IS NULL"), format!("UPDATE {table} SET {sent} = now()")),
        None => ("true".to_owned(), format!("DELETE FROM {table}")),
    };
    let order = values.optional("order_column").map(|name| format!("outbox.{name}, ")).unwrap_or_default();

    let select = format!(
        "SELECT ctid::text, {VERSION}, outbox.{id}::text, \
         CASE WHEN pg_typeof({body}) = 'bytea'::regtype THEN {body}::text::bytea \
         ELSE convert_to({body}::text, 'UTF8') END, {}::text, {}::text \
         FROM {table} AS outbox WHERE {pending} ORDER BY {order}outbox.{id} LIMIT $1",
        column("tags_column"),
        column("channel_column"),
    );
    (select, format!("{change} WHERE ctid = ANY($1::text[]::tid[]) AND {VERSION} = ANY($2::text[])"))
}

/// Awaits the database. No row is at fault for a failure, so the source is always reopened.
async fn within<T>(timeout: Duration, work: impl Future<Output = Result<T, sqlx::Error>>) -> Result<T, Failure> {
    match tokio::time::timeout(timeout, work).await {
        Ok(result) => result.map_err(|error| postgres_failure(&error).with_context("the outbox")),
        Err(_) => {
            Err(Failure::unavailable(format_args!("no response from the database within {} s", timeout.as_secs())))
        }
    }
}

impl Table {
    /// Returns whether a column has the type `uuid`.
    async fn is_uuid(&mut self, column: &str) -> Result<bool, Failure> {
        let table = &self.name;
        let query = format!("SELECT 1 WHERE pg_typeof((SELECT {column} FROM {table} LIMIT 0)) = 'uuid'::regtype");

        let row = within(self.timeout, self.connection.fetch_optional(sqlx::query(AssertSqlSafe(query)))).await?;
        Ok(row.is_some())
    }

    /// Returns the first pending rows.
    async fn read(&mut self, limit: usize) -> Result<Vec<(Item, Receipt)>, Failure> {
        let query = sqlx::query(AssertSqlSafe(self.select.clone())).bind(i64::try_from(limit).unwrap_or(i64::MAX));
        let mut rows = self.connection.fetch(query);
        let name = &self.name;
        let reading = async move {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while let Some(row) = rows.try_next().await? {
                if bytes < MAX_BATCH_BYTES {
                    let item = item(name, &row)?;
                    bytes += item.data.len();
                    batch.push((item, (row.try_get(0)?, row.try_get(1)?)));
                }
            }
            Ok(batch)
        };
        within(self.timeout, reading).await
    }

    /// Deletes or marks rows, and returns how many.
    async fn settle(&mut self, receipts: Vec<Receipt>) -> Result<u64, Failure> {
        let (locations, versions): (Vec<String>, Vec<String>) = receipts.into_iter().unzip();
        let query = sqlx::query(AssertSqlSafe(self.settle.clone())).bind(locations).bind(versions);
        // A cached plan for a table that was small would scan all of it.
        Ok(within(self.timeout, self.connection.execute(query.persistent(false))).await?.rows_affected())
    }

    /// Sends rows until `stop` is cancelled. Batches start at one row and double, so that after a rejection the first
    /// row is not overtaken by later ones. A sink that collects batches gets whole ones at once.
    async fn relay(&mut self, sink: &Sink, notified: &Notify, stop: &CancellationToken) -> Result<(), Failure> {
        let min_limit = if sink.is_collecting() { self.batch_size } else { 1 };
        let mut limit = min_limit;
        while !stop.is_cancelled() {
            let (items, receipts): (Vec<Item>, Vec<Receipt>) = self.read(limit).await?.into_iter().unzip();
            if items.is_empty() {
                stop.run_until_cancelled(tokio::time::timeout(self.poll_interval, notified.notified())).await;
                continue;
            }
            limit = self.batch_size.min(2 * items.len()).max(min_limit);
            let deliver = |item: Item| async move {
                let id = item.id.clone().unwrap_or_default();
                sink.deliver(item).await.map_err(|failure| failure.with_context(id))
            };
            let outcomes = join_all(items.into_iter().map(deliver)).await;
            let stored = receipts.into_iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok());
            let stored: Vec<Receipt> = stored.map(|(receipt, _)| receipt).collect();
            if !stored.is_empty() && self.settle(stored).await? == 0 {
                return Err(Failure::setup(
                    "no row that was sent could be deleted or marked; check the table's triggers and row security \
                     policies, and that no other binding reads it",
                ));
            }
            if let Some(failure) = outcomes.into_iter().find_map(Result::err).filter(|_| !stop.is_cancelled()) {
                return Err(Failure::retryable(failure));
            }
        }
        Ok(())
    }
}

fn item(table: &str, row: &PgRow) -> Result<Item, sqlx::Error> {
    let text = |index: usize| row.try_get::<Option<String>, _>(index).map(Option::unwrap_or_default);
    let id = text(2)?;
    let body = row.try_get::<Option<Vec<u8>>, _>(3)?.unwrap_or_default();
    let mut tags = tags(&text(4)?);
    tags.extend([("postgres.table".to_owned(), table.to_owned()), ("postgres.id".to_owned(), id.clone())]);
    Ok(Item {
        metadata: if body.is_empty() { "{}".to_owned() } else { String::new() },
        data: body.into(),
        channel: text(5)?,
        tags,
        id: Some(format!("postgres:{table}:{id}")),
    })
}

/// Returns the members of a JSON object. Any other value is kept whole, as the tag `postgres.tags`.
fn tags(json: &str) -> Vec<(String, String)> {
    let text =
        |value: &RawValue| serde_json::from_str::<String>(value.get()).unwrap_or_else(|_| value.get().to_owned());
    match serde_json::from_str::<BTreeMap<String, &RawValue>>(json) {
        Ok(members) => members.into_iter().map(|(name, value)| (name, text(value))).collect(),
        Err(_) if json.is_empty() || json == "null" => Vec::new(),
        Err(_) => vec![("postgres.tags".to_owned(), json.to_owned())],
    }
}

/// Passes notifications on until their connection fails. It reads also while the target is down, because notifications
/// that a listener has not read fill a queue in the server, and then make the writers' commits fail.
async fn listen(listener: &mut PgListener, notified: &Notify, timeout: Duration) -> Result<(), Failure> {
    loop {
        match tokio::time::timeout(LISTENER_PING_INTERVAL, listener.try_recv().boxed()).await {
            Ok(Ok(Some(_))) => notified.notify_one(),
            Ok(_) => return Err(Failure::unavailable("the connection for notifications from the outbox was lost")),
            Err(_) => _ = within(timeout, listener.execute(sqlx::raw_sql("SELECT 1"))).await?,
        }
    }
}

#[async_trait]
impl Source for Outbox {
    fn item_rules(&self) -> ItemRules {
        // All rows of the table are in one order.
        ItemRules { ordering_key: Some(|_| Some(String::new())), ..ItemRules::default() }
    }

    async fn run(&mut self, sink: Sink, stop: CancellationToken) -> Result<(), Failure> {
        // Each of the two ends the other, and the rows in flight are settled first.
        let notified = Notify::new();
        let stop = stop.child_token();
        let timeout = self.table.timeout;
        let relaying = async { self.table.relay(&sink, &notified, &stop).await.inspect_err(|_| stop.cancel()) };
        let listening = async {
            let Some(listener) = &mut self.listener else { return Ok(()) };
            let result = stop.run_until_cancelled(listen(listener, &notified, timeout)).await;
            stop.cancel();
            result.unwrap_or(Ok(()))
        };
        let (relayed, listened) = tokio::join!(relaying, listening);
        relayed.and(listened)
    }
}
