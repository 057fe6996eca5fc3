//! Google Spanner.

mod database;
mod errors;
mod messages;
mod values;

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::target::valid_prefix;
use kubemq_connectors::{
    BatchOutcome, Batching, Failure, FailureClass, Field, KindInfo, Operation, Response, TargetKind, Values,
};
use parking_lot::Mutex;
use prost_types::ListValue;
use tokio::time::Instant;

use self::database::{Database, Work};
use self::messages::{Mutation, Type, Write};
use self::values::{Rows, Strings};
use crate::cloud::cause::Scope;
use crate::cloud::operations::{self, Call, Service, operation, required};
use crate::cloud::{self, batch, gcp};
use crate::targets::document::Json;

/// The `gcp.spanner` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "gcp.spanner",
        about: "Reads and writes rows in Google Spanner.",
        fields: &[
            required("db", "the database, as `projects/PROJECT/instances/INSTANCE/databases/NAME`")
                .example("projects/shop/instances/main/databases/shop"),
            gcp::CREDENTIALS,
            gcp::ENDPOINT,
            STRICT_NULLS,
            operations::METHOD,
            operations::METADATA,
            cloud::TIMEOUT,
        ],
        tested_with: "emulators: Google's, and spannertest, the in-memory server of Google's Go client",
        notes: "With `table_name`, the `data` of a write is one row, as a JSON object. Without it, `data` is a JSON \
             array of objects with `table_name`, `column_names` and `column_values`, which are written atomically. \
             A value must have its column's type, with bytes as base64 and times in RFC 3339 format. Numbers are \
             rounded for a float column, but an integer that `FLOAT64` would change fails its message. To learn \
             the types, the binding reads a row, so it needs the permission to read. Declare key columns `NOT \
             NULL`, because a row without its key is otherwise stored under NULL. With a `method` that writes in \
             the binding, messages that are waiting are written in one commit. A repeated `insert` fails, because \
             its row exists; a repeated `update` or `insert_or_update` is harmless. A result is a JSON array of \
             `{\"columns\": [{\"name\", \"value\"}]}`, and an empty one is an error.",
        example: "db: projects/shop/instances/main/databases/shop\nendpoint: http://localhost:9010\n\
             method: insert_or_update\nmetadata: {table_name: orders}",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move { operations::target(Spanner::new(&settings.values)?, OPERATIONS, &settings.values) }.boxed()
    },
};

const STRICT_NULLS: Field =
    Field::flag("strict_nulls", "whether NULL is read as `null`; otherwise it is the zero of its type, as in KubeMQ")
        .default("true");
const TABLE: Field = Field::text("table_name", "the table, if `data` is one row");

const OPERATIONS: &[Operation] = &[
    operation("query", "returns the rows of a query", &[required("query", "the SQL, which may only read")]),
    operation(
        "read",
        "returns all rows of a table, with the columns in the JSON array `data`",
        &[required("table_name", "the table")],
    ),
    operation("insert", "inserts rows", &[TABLE]),
    operation("update", "sets columns of existing rows", &[TABLE]),
    operation("insert_or_update", "inserts rows, or sets their columns if they exist", &[TABLE]),
    operation(
        "update_database_ddl",
        "starts the statements in the JSON array `data`, and returns the operation without waiting for it",
        &[],
    ),
];

/// The service allows 80,000 cells in a commit, and counts those of indexes too.
const MAX_BATCH_CELLS: usize = 20_000;
/// How many column types are cached, and for how long.
const MAX_CACHED_TYPES: usize = 10_000;
const TYPE_CACHE_TTL: Duration = Duration::from_secs(60);

/// One row of a write.
struct Row {
    table: String,
    columns: Vec<String>,
    values: Vec<Json>,
    strings: Strings,
}

struct Spanner {
    database: Database,
    keeps_nulls: bool,
    /// By table and column, with the time at which each was read.
    types: Mutex<BTreeMap<[String; 2], (Type, Instant)>>,
}

impl Spanner {
    fn new(values: &Values) -> Result<Self, Failure> {
        Ok(Self {
            database: Database::new(values)?,
            keeps_nulls: values.flag(STRICT_NULLS.name),
            types: Mutex::default(),
        })
    }

    async fn select(&self, work: Work<'_>, scope: Scope) -> Result<Response, Failure> {
        let rows = Rows::assemble(self.database.run(work, scope).await?)?.to_json(self.keeps_nulls);
        if rows.is_empty() {
            return Err(Failure::retryable("no rows found"));
        }
        Ok(Response::with_data(Json::Array(rows).to_string()))
    }

    /// Returns the type of each column of a row. A read needs no SQL, and so works in both dialects.
    async fn column_types(&self, row: &Row, scope: Scope) -> Result<Vec<Type>, Failure> {
        let keys = || row.columns.iter().map(|column| [row.table.clone(), column.clone()]);
        let cached = |key: [String; 2]| {
            let entry = self.types.lock().get(&key).cloned();
            entry.filter(|(_, read_at)| read_at.elapsed() < TYPE_CACHE_TTL).map(|(data_type, _)| data_type)
        };
        if let Some(types) = keys().map(cached).collect() {
            return Ok(types);
        }
        let read = Work::Read { table: &row.table, columns: &row.columns, limit: 1 };
        let columns = Rows::assemble(self.database.run(read, scope).await?)?.columns;
        if columns.len() != row.columns.len() {
            return Err(cloud::invalid_response("it has other columns than the request"));
        }
        let types: Vec<Type> = columns.into_iter().map(|column| column.data_type).collect();
        let mut cache = self.types.lock();
        if cache.len() >= MAX_CACHED_TYPES {
            cache.clear();
        }
        cache.extend(keys().zip(types.iter().map(|data_type| (data_type.clone(), Instant::now()))));
        Ok(types)
    }

    async fn mutation(&self, row: &Row, call: &Call) -> Result<Mutation, Failure> {
        let types = self.column_types(row, call.scope).await?;
        let mut values = Vec::with_capacity(types.len());
        for (index, data_type) in types.iter().enumerate() {
            let encoded = values::encode(&row.values[index], data_type, row.strings);
            values.push(
                encoded.map_err(|failure| failure.with_context(format_args!("column `{}`", row.columns[index])))?,
            );
        }
        let write =
            Some(Write { table: row.table.clone(), columns: row.columns.clone(), values: vec![ListValue { values }] });
        Ok(match call.method {
            "insert" => Mutation { insert: write, ..Mutation::default() },
            "update" => Mutation { update: write, ..Mutation::default() },
            _ => Mutation { insert_or_update: write, ..Mutation::default() },
        })
    }

    /// Writes the rows of several messages in one transaction. `call` is that of the first.
    async fn commit(&self, messages: &[Vec<Row>], call: &Call) -> Result<(), Failure> {
        let mut mutations = Vec::new();
        for row in messages.iter().flatten() {
            mutations.push(self.mutation(row, call).await?);
        }
        self.database.run(Work::Commit(&mutations), call.scope).await.map(drop)
    }
}

fn rows(call: &Call) -> Result<Vec<Row>, Failure> {
    match (call.given(TABLE.name), Json::parse(&call.data)?) {
        (_, Json::Array(items))
            if !items.is_empty() && (call.message.is_none() || call.given(TABLE.name).is_none()) =>
        {
            items.iter().map(listed_row).collect()
        }
        (Some(table), Json::Object(members)) if !members.is_empty() => {
            let columns = members.keys().cloned().collect();
            Ok(vec![Row {
                table: table.to_owned(),
                columns,
                values: members.into_values().collect(),
                strings: Strings::Data,
            }])
        }
        (Some(_), _) => Err(Failure::permanent("`data` is not a JSON object from columns to values")),
        (None, _) => Err(Failure::permanent("failed to get valid InsertOrUpdate struct")),
    }
}

/// Reads a row in KubeMQ's format, with KubeMQ's error strings.
fn listed_row(item: &Json) -> Result<Row, Failure> {
    let table = item.get("table_name").as_str().unwrap_or_default().to_owned();
    let names = item.get("column_names").items().iter().map(|name| name.as_str().map(str::to_owned));
    let columns: Vec<String> = names.collect::<Option<_>>().unwrap_or_default();
    let values = item.get("column_values").items().to_vec();
    let mistake = if columns.is_empty() {
        "column_names got atleast one value"
    } else if values.is_empty() {
        "column_values got atleast one value"
    } else if table.is_empty() {
        "table_name is not empty"
    } else if columns.len() != values.len() {
        "column_values and column_names are the same size"
    } else {
        return Ok(Row { table, columns, values, strings: Strings::Encoded });
    };
    Err(Failure::permanent(format_args!("please verify {mistake}")))
}

#[async_trait]
impl Service for Spanner {
    async fn call(&self, call: &Call) -> Result<Response, Failure> {
        match call.method {
            "query" => self.select(Work::Query(call.text("query")), call.scope).await,
            "read" => {
                let columns: Vec<String> = call.json("a JSON array of columns")?;
                self.select(Work::Read { table: call.text(TABLE.name), columns: &columns, limit: 0 }, call.scope).await
            }
            "update_database_ddl" => {
                let statements: Vec<String> = call.json("a JSON array of statements")?;
                if statements.is_empty() {
                    return Err(Failure::permanent("failed to get valid Statements struct"));
                }
                let id = format!("kubemq_{}", &cloud::stable_id(&call.carrier, &statements.join(";"))?[..32]);
                let operation = self.database.update_schema(statements, id).await?;
                self.types.lock().clear();
                Ok(Response::with_data(serde_json::json!({"name": operation.name, "done": operation.done}).to_string()))
            }
            _ => self.call_batch(std::slice::from_ref(call)).await.into_single(),
        }
    }

    fn batching(&self, method: &str) -> Batching {
        if matches!(method, "insert" | "update" | "insert_or_update") { Batching::WAITING } else { Batching::NONE }
    }

    async fn call_batch(&self, calls: &[Call]) -> BatchOutcome {
        let Some(first) = calls.first() else { return BatchOutcome::default() };
        let mut messages = match valid_prefix(calls, rows) {
            Ok(messages) => messages,
            Err(failure) => return BatchOutcome::first_failed(failure),
        };
        let cells = |rows: &Vec<Row>| rows.iter().map(|row| row.values.len()).sum();
        messages.truncate(batch::fitting(&messages, MAX_BATCH_CELLS, cells));
        let mut result = self.commit(&messages, first).await;
        // A column may have changed its type, and no message is blamed for the cache.
        if messages.len() == 1 && result.as_ref().is_err_and(|failure| failure.class() == FailureClass::Permanent) {
            self.types.lock().clear();
            result = self.commit(&messages, first).await;
        }
        match result {
            Ok(()) => BatchOutcome::confirmed(vec![Response::ok(); messages.len()]),
            Err(failure) => BatchOutcome::failed(failure),
        }
    }

    async fn probe(&self) -> Result<(), Failure> {
        cloud::probed(self.database.run(Work::Query("SELECT 1"), Scope::Probe).await)
    }
}
