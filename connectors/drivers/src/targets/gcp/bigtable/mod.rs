//! Google Bigtable.

mod messages;

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::FutureExt as _;
use kubemq_connectors::target::valid_prefix;
use kubemq_connectors::{BatchOutcome, Batching, Failure, Field, KindInfo, Operation, Response, TargetKind, Values};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use self::messages::{
    CellChunk, CreateTableRequest, DropRowRangeRequest, ListTablesResponse, Modification, ModifyColumnFamiliesRequest,
    MutateRowsRequest, MutateRowsResponse, Mutation, ReadRowsRequest, ReadRowsResponse, RowEntry, RowFilter, RowSet,
    SetCell,
};
use crate::cloud::batch::{self, Batches, Results};
use crate::cloud::gcp::grpc::{self, Client, Route};
use crate::cloud::operations::{self, Call, Service, operation, required};
use crate::cloud::{self, gcp};

/// The `gcp.bigtable` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "gcp.bigtable",
        about: "Reads and writes rows in Google Bigtable.",
        fields: &[
            gcp::PROJECT,
            required("instance", "the instance"),
            gcp::CREDENTIALS,
            gcp::ENDPOINT,
            operations::METHOD,
            operations::METADATA,
            cloud::TIMEOUT,
        ],
        tested_with: "an emulator: bttest, the in-memory server of Google's Go client",
        notes: "A cell holds the JSON of its value, so a string keeps its quotes. With `method: write` in the binding, \
             messages that are waiting are written with one call, up to a row key that occurs again. A repeated write \
             adds a version with the same value to each cell.",
        example: "project_id: shop\ninstance: main\nendpoint: http://localhost:8086\nmethod: write\n\
             metadata: {table_name: orders, column_family: order, row_key: \"{body.id}\"}",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move { operations::target(Bigtable::new(&settings.values)?, OPERATIONS, &settings.values) }.boxed()
    },
};

const TABLE: Field = required("table_name", "the table");
const FAMILY: Field = required("column_family", "the column family");

const OPERATIONS: &[Operation] = &[
    operation("get_tables", "returns the names of the tables", &[]),
    operation("create_table", "creates a table", &[TABLE]),
    operation("delete_table", "deletes a table", &[TABLE]),
    operation("create_column_family", "creates a column family", &[TABLE, FAMILY]),
    operation(
        "write",
        "writes a row; `data` is a JSON object from columns to values",
        &[TABLE, FAMILY, Field::text("row_key", "the row's key; defaults to the member `set_row_key` of `data`")],
    ),
    operation("write_batch", "writes the rows in the JSON array `data`, each with `set_row_key`", &[TABLE, FAMILY]),
    operation("get_row", "returns a row, or `null`", &[TABLE, required("row_key_prefix", "the row's whole key")]),
    operation("get_all_rows", "returns the rows whose keys are in the JSON array `data`, or all rows", &[TABLE]),
    operation(
        "get_all_rows_by_column",
        "the same, with only some columns",
        &[TABLE, required("column_name", "a regular expression for their names")],
    ),
    operation(
        "delete_row",
        "deletes all rows whose keys have a prefix",
        &[TABLE, required("row_key_prefix", "the prefix")],
    ),
];

const LIST_TABLES: &str = "/google.bigtable.admin.v2.BigtableTableAdmin/ListTables";
/// The service's limit for the cells of one call.
const MAX_MUTATIONS: usize = 100_000;
/// The timestamp that stands for the server's time.
const SERVER_TIME: i64 = -1;

struct Bigtable {
    data: Client,
    admin: Client,
    instance: String,
    batches: Batches,
}

impl Bigtable {
    fn new(values: &Values) -> Result<Self, Failure> {
        let instance = format!("projects/{}/instances/{}", values.text(gcp::PROJECT.name), values.text("instance"));
        Ok(Self {
            data: Client::new("bigtable", values)?,
            admin: Client::new("bigtableadmin", values)?,
            instance,
            batches: Batches::default(),
        })
    }

    /// Returns the full name of a call's table.
    fn table(&self, call: &Call) -> Result<String, Failure> {
        match call.text(TABLE.name) {
            name if name.contains('/') => Err(call.invalid_destination("`table_name` must not contain a slash")),
            name => Ok(format!("{}/tables/{name}", self.instance)),
        }
    }

    async fn write(&self, call: &Call, entries: Vec<RowEntry>) -> Result<Results, Failure> {
        let table = self.table(call)?;
        let scope = call.scope;
        let route = Route { path: "/google.bigtable.v2.Bigtable/MutateRows", resource: ("table_name", &table), scope };
        let mut results: Results = vec![Err(cloud::invalid_response("a row has no result")); entries.len()];
        let request = MutateRowsRequest { table_name: table.clone(), entries };
        let responses: Vec<MutateRowsResponse> = self.data.stream(route, request).await?;
        for entry in responses.into_iter().flat_map(|response| response.entries) {
            let status = entry.status.unwrap_or_default();
            if let Some(result) = results.get_mut(entry.index as usize) {
                *result = match status.code {
                    0 => Ok(Response::ok()),
                    code => Err(grpc::failure(&tonic::Status::new(code.into(), status.message), scope)),
                };
            }
        }
        Ok(results)
    }

    async fn read(&self, call: &Call) -> Result<Value, Failure> {
        let row_keys = match call.given("row_key_prefix") {
            Some(key) => vec![key.to_owned()],
            None => call.json::<Option<_>>("a JSON array of row keys")?.unwrap_or_default(),
        };
        let table = self.table(call)?;
        let scope = call.scope;
        let route = Route { path: "/google.bigtable.v2.Bigtable/ReadRows", resource: ("table_name", &table), scope };
        let request = ReadRowsRequest {
            table_name: table.clone(),
            rows: (!row_keys.is_empty()).then_some(RowSet { row_keys }),
            filter: call.given("column_name").map(|regex| RowFilter { column_qualifier_regex_filter: regex.into() }),
        };
        let responses: Vec<ReadRowsResponse> = self.data.stream(route, request).await?;
        let mut rows = rows(responses.into_iter().flat_map(|response| response.chunks));
        Ok(if call.method == "get_row" { rows.pop().into() } else { rows.into() })
    }

    async fn manage(&self, call: &Call) -> Result<(), Failure> {
        let name = self.table(call)?;
        let route = |path: &'static str| Route { path, resource: ("name", &name), scope: call.scope };
        match call.method {
            "create_table" => {
                let parent = self.instance.clone();
                let table_id = call.text(TABLE.name).to_owned();
                let route = route("/google.bigtable.admin.v2.BigtableTableAdmin/CreateTable");
                let route = Route { resource: ("parent", &self.instance), ..route };
                self.admin.call(route, CreateTableRequest { parent, table_id, table: Some(()) }).await
            }
            "delete_table" => {
                self.admin.call(route("/google.bigtable.admin.v2.BigtableTableAdmin/DeleteTable"), name.clone()).await
            }
            "create_column_family" => {
                let modifications = vec![Modification { id: call.text(FAMILY.name).to_owned(), create: Some(()) }];
                let route = route("/google.bigtable.admin.v2.BigtableTableAdmin/ModifyColumnFamilies");
                self.admin.call(route, ModifyColumnFamiliesRequest { name: name.clone(), modifications }).await
            }
            _ => {
                let route = route("/google.bigtable.admin.v2.BigtableTableAdmin/DropRowRange");
                let row_key_prefix = call.text("row_key_prefix").to_owned();
                self.admin.call(route, DropRowRangeRequest { name: name.clone(), row_key_prefix }).await
            }
        }
    }
}

type Columns = BTreeMap<String, Box<RawValue>>;

fn entry(call: &Call, mut columns: Columns) -> Result<RowEntry, Failure> {
    let text = |json: Box<RawValue>| serde_json::from_str(json.get()).unwrap_or_else(|_| json.get().to_owned());
    let row_key = call.given("row_key").map(str::to_owned).or_else(|| columns.remove("set_row_key").map(text));
    let row_key =
        row_key.filter(|key| !key.is_empty()).ok_or_else(|| Failure::permanent("missing set_row_key value"))?;
    let mutation = |(column_qualifier, value): (String, Box<RawValue>)| {
        let family_name = call.text(FAMILY.name).to_owned();
        let value = value.get().to_owned();
        Mutation { set_cell: Some(SetCell { family_name, column_qualifier, timestamp_micros: SERVER_TIME, value }) }
    };
    if columns.is_empty() {
        return Err(Failure::permanent("a row in `data` has no columns"));
    }
    Ok(RowEntry { row_key, mutations: columns.into_iter().map(mutation).collect() })
}

/// Assembles rows in KubeMQ's format: the cells of each column family.
fn rows(chunks: impl Iterator<Item = CellChunk>) -> Vec<Value> {
    let mut rows = Vec::new();
    let mut row = BTreeMap::<String, Vec<Value>>::new();
    let mut key = Vec::new();
    let mut family = String::new();
    let mut qualifier = Vec::new();
    // The timestamp and the value of a cell that continues.
    let mut partial: Option<(i64, Vec<u8>)> = None;
    for chunk in chunks {
        if chunk.reset_row {
            row = BTreeMap::new();
            partial = None;
            continue;
        }
        key = if chunk.row_key.is_empty() { key } else { chunk.row_key };
        family = chunk.family_name.unwrap_or(family);
        qualifier = chunk.qualifier.unwrap_or(qualifier);
        let (timestamp, mut value) = partial.take().unwrap_or((chunk.timestamp_micros, Vec::new()));
        value.extend(chunk.value);
        if chunk.value_size > 0 {
            partial = Some((timestamp, value));
            continue;
        }
        row.entry(family.clone()).or_default().push(json!({
            "Row": String::from_utf8_lossy(&key),
            "Column": format!("{family}:{}", String::from_utf8_lossy(&qualifier)),
            "Timestamp": timestamp,
            "Value": STANDARD.encode(value),
        }));
        if chunk.commit_row {
            rows.push(json!(std::mem::take(&mut row)));
        }
    }
    rows
}

#[async_trait]
impl Service for Bigtable {
    async fn call(&self, call: &Call) -> Result<Response, Failure> {
        let rows: Vec<Columns> = match call.method {
            "write" => vec![call.json("a JSON object")?],
            "write_batch" => call.json("a JSON array of objects")?,
            "get_tables" => {
                let route = Route { path: LIST_TABLES, resource: ("parent", &self.instance), scope: call.scope };
                let listed: ListTablesResponse = self.admin.call(route, self.instance.clone()).await?;
                let names: Value = listed.tables.iter().map(|name| name.rsplit('/').next()).collect();
                return Ok(Response::with_data(names.to_string()));
            }
            method if method.starts_with("get_") => return Ok(Response::with_data(self.read(call).await?.to_string())),
            _ => return self.manage(call).await.map(|()| Response::done()),
        };
        let entries = rows.into_iter().map(|columns| entry(call, columns)).collect::<Result<_, _>>()?;
        self.write(call, entries).await?.into_iter().try_for_each(|result| result.map(drop))?;
        Ok(Response::done())
    }

    fn batching(&self, method: &str) -> Batching {
        if method == "write" { Batching::WAITING } else { Batching::NONE }
    }

    async fn call_batch(&self, calls: &[Call]) -> BatchOutcome {
        let Some(first) = calls.first() else { return BatchOutcome::default() };
        let together = calls.iter().take_while(|call| call.text(TABLE.name) == first.text(TABLE.name)).count();
        let mut entries = match valid_prefix(&calls[..together], |call| entry(call, call.json("a JSON object")?)) {
            Ok(entries) => entries,
            Err(failure) => return BatchOutcome::first_failed(failure),
        };
        // The service applies the entries of a call in any order.
        let mut keys = BTreeSet::new();
        let distinct = entries.iter().take_while(|entry| keys.insert(entry.row_key.clone())).count();
        entries.truncate(batch::fitting(&entries[..distinct], MAX_MUTATIONS, |entry| entry.mutations.len()));
        let messages: Vec<_> = calls.iter().map(|call| &call.carrier).collect();
        self.batches
            .send(&entries, &messages, |entries| self.write(first, entries.into_iter().cloned().collect()))
            .await
    }

    async fn probe(&self) -> Result<(), Failure> {
        // The admin API has a host of its own, which reads and writes do not need.
        self.data.probe("/google.bigtable.v2.Bigtable/PingAndWarm", ("name", &self.instance)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The emulator never splits a cell or resets a row.
    #[test]
    fn rows_are_assembled_from_chunks() {
        let start = |value: &str, value_size| CellChunk {
            row_key: b"k".into(),
            family_name: Some("f".into()),
            qualifier: Some(b"q".into()),
            timestamp_micros: 7,
            value: value.into(),
            value_size,
            ..CellChunk::default()
        };
        let reset = CellChunk { reset_row: true, ..CellChunk::default() };
        let end = CellChunk { value: b"c".into(), commit_row: true, ..CellChunk::default() };
        let expected = json!({"f": [{"Row": "k", "Column": "f:q", "Timestamp": 7, "Value": "YWJj"}]});
        assert_eq!(rows([start("x", 0), reset, start("ab", 3), end, start("uncommitted", 0)].into_iter()), [expected]);
    }
}
