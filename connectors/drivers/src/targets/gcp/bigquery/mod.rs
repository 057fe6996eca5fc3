//! Google BigQuery.

mod values;

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::target::valid_prefix;
use kubemq_connectors::{BatchOutcome, Batching, Failure, Field, KindInfo, Operation, Response, TargetKind, Values};
use parking_lot::Mutex;
use reqwest::Method;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::cloud::cause::Scope;
use crate::cloud::gcp::errors;
use crate::cloud::gcp::rest::{Client, MAX_PAGES};
use crate::cloud::operations::{self, Call, Service, operation, required};
use crate::cloud::{self, MAX_RESPONSE_BYTES, batch, gcp};

/// The `gcp.bigquery` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "gcp.bigquery",
        about: "Runs queries and inserts rows in Google BigQuery.",
        fields: &[
            gcp::PROJECT,
            gcp::CREDENTIALS,
            gcp::ENDPOINT,
            operations::METHOD,
            operations::METADATA,
            cloud::TIMEOUT,
        ],
        tested_with: "a stand-in: an HTTP server that follows Google's API reference and runs no SQL",
        notes: "With `method: insert` in the binding, messages that are waiting are written with one `insertAll` call. \
             A message with an invalid row fails alone, and none of its rows is written. Each row has an insert id \
             that is the same for each delivery, by which BigQuery drops most duplicates within a minute. A repeated \
             `query` has the same request id, so BigQuery runs a statement that changes data only once within 15 \
             minutes. One that meets a concurrent update is run again. \
             A command or query that is sent again gets new ids. A query that exceeds `timeout_seconds` is \
             canceled. In a binding's `metadata`, `query` takes no placeholders; use parameters such as `@id`. Unlike \
             in KubeMQ, an empty result is `[]` and not an error.",
        example: "project_id: shop\nmethod: insert\nmetadata: {dataset_id: sales, table_name: orders}",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move { operations::target(BigQuery::new(&settings.values)?, OPERATIONS, &settings.values) }.boxed()
    },
};

const DATASET: Field = required("dataset_id", "the dataset");
const TABLE: Field = required("table_name", "the table");
const LOCATION: Field = Field::text("location", "the location, such as `EU`");

const OPERATIONS: &[Operation] = &[
    operation(
        "query",
        "runs GoogleSQL, and returns all rows as a JSON array, and `affected_rows`. `@NAME` is bound to that member of \
         the JSON object in `data`, and `@message_id` otherwise to the message's id",
        &[
            required("query", "the SQL"),
            Field::map(
                "parameter_types",
                "the types of parameters, such as `TIMESTAMP`, where JSON does not imply them; such a parameter is \
                 NULL if `data` lacks it",
            ),
            LOCATION,
        ],
    ),
    operation(
        "insert",
        "writes the row in `data`, a JSON object, or an array of them, and returns `insert_rows`",
        &[TABLE, DATASET, Field::flag("ignore_unknown_values", "whether to ignore members without a column")],
    ),
    operation("create_data_set", "creates a dataset", &[DATASET, LOCATION]),
    operation("delete_data_set", "deletes an empty dataset", &[DATASET]),
    operation("get_data_sets", "returns the project's datasets", &[]),
    operation(
        "create_table",
        "creates a table; `data` is such as `{\"Schema\": [{\"Name\": \"id\", \"Type\": \"STRING\", \"Required\": true}]}`",
        &[TABLE, DATASET],
    ),
    operation("delete_table", "deletes a table", &[TABLE, DATASET]),
    operation("get_table_info", "returns a table's description in the same form", &[TABLE, DATASET]),
];

/// The service's limits for an `insertAll` call are 10 MB and 50,000 rows.
const MAX_INSERT_BYTES: usize = 9_900_000;
const MAX_INSERT_ROWS: usize = 50_000;
/// How long one call may wait for a query.
const MAX_POLL_WAIT: Duration = Duration::from_secs(10);
/// The shortest time between two polls, in case the service does not wait.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// For how many messages the aborted jobs are counted.
const MAX_ABORTED_MESSAGES: usize = 1024;

struct BigQuery {
    client: Client,
    project: String,
    timeout: Duration,
    /// How many jobs were aborted, by the stable id of their message. Under the same request id, BigQuery may return
    /// the failure of the old job instead of starting a new one.
    aborted_jobs: Mutex<BTreeMap<String, u32>>,
}

/// The outcome of an `insertAll` call that the service has processed.
enum Inserted {
    All,
    /// No row was written, because the message with this index has an invalid one.
    Invalid(usize, Failure),
}

impl BigQuery {
    fn new(values: &Values) -> Result<Self, Failure> {
        let project = values.text(gcp::PROJECT.name).to_owned();
        let timeout = values.seconds(cloud::TIMEOUT.name);
        Ok(Self { client: Client::new("bigquery", values)?, project, timeout, aborted_jobs: Mutex::default() })
    }

    /// Returns the whole path for one that starts behind the project.
    fn path<'a>(&'a self, rest: &[&'a str]) -> Vec<&'a str> {
        [&["bigquery", "v2", "projects", self.project.as_str()][..], rest].concat()
    }

    async fn api(&self, call: &Call, method: Method, path: &[&str], body: String) -> Result<Value, Failure> {
        self.client.json(method, &self.path(path), &[], body, call.scope).await
    }

    /// Starts or polls the job of the message with this id.
    async fn job(&self, call: &Call, stable_id: &str, request: reqwest::Request) -> Result<Value, Failure> {
        let reply = self.client.exchange(request).await?;
        if errors::is_aborted_job(&reply) {
            let mut aborted = self.aborted_jobs.lock();
            if aborted.len() >= MAX_ABORTED_MESSAGES && !aborted.contains_key(stable_id) {
                aborted.pop_first();
            }
            *aborted.entry(stable_id.to_owned()).or_default() += 1;
        }
        errors::check(reply, call.scope)?.json()
    }

    fn request_id(&self, stable_id: &str) -> String {
        match self.aborted_jobs.lock().get(stable_id) {
            Some(count) => format!("{}-{count}", &stable_id[..24]),
            None => stable_id[..32].to_owned(),
        }
    }

    async fn query(&self, call: &Call) -> Result<Response, Failure> {
        let stable_id = call.stable_id()?;
        let deadline = Instant::now() + self.timeout;
        let wait = MAX_POLL_WAIT.min(self.timeout / 2).as_millis() as u64;
        let input = json!({
            "query": call.text("query"),
            "useLegacySql": false,
            "parameterMode": "NAMED",
            "queryParameters": values::parameters(call)?,
            "location": call.given(LOCATION.name),
            "requestId": self.request_id(&stable_id),
            "timeoutMs": wait,
            // This also ends a job whose id never arrives here.
            "jobTimeoutMs": self.timeout.as_millis().to_string(),
            "formatOptions": {"useInt64Timestamp": true},
        });
        let start = self.client.request(Method::POST, &self.path(&["queries"]), &[], input.to_string())?;
        let mut page = self.job(call, &stable_id, start).await?;
        let job = page["jobReference"].clone();
        let id = job["jobId"].as_str().unwrap_or_default();
        let location = job["location"].as_str().unwrap_or_default();
        let path = self.path(&["queries", id]);
        let wait = wait.to_string();
        let query = [("location", location), ("timeoutMs", &wait), ("formatOptions.useInt64Timestamp", "true")];
        while page["jobComplete"] != true {
            if id.is_empty() {
                return Err(cloud::invalid_response("it names no job"));
            }
            if Instant::now() >= deadline {
                return Err(self.cancel(id, location).await);
            }
            tokio::time::sleep(MIN_POLL_INTERVAL).await;
            page = self.job(call, &stable_id, self.client.request(Method::GET, &path, &query, String::new())?).await?;
        }
        let schema = page["schema"].clone();
        let affected = page["numDmlAffectedRows"].as_str().map(str::to_owned);
        let mut rows = String::new();
        for _ in 0..MAX_PAGES {
            for row in page["rows"].as_array().into_iter().flatten() {
                rows.push_str(&format!(",{}", values::record(&schema, row)));
            }
            match page["pageToken"].as_str().filter(|token| !token.is_empty()).map(str::to_owned) {
                _ if rows.len() > MAX_RESPONSE_BYTES => break,
                Some(token) => {
                    let query = [&query[..], &[("pageToken", &token)]].concat();
                    page = self.client.json(Method::GET, &path, &query, String::new(), call.scope).await?;
                }
                None => {
                    let mut response = Response::with_data(format!("[{}]", rows.trim_start_matches(',')))
                        .unapplied_if(affected.as_deref() == Some("0"), "the statement affected no row");
                    response.metadata.extend(affected.map(|count| ("affected_rows".to_owned(), count)));
                    return Ok(response);
                }
            }
        }
        Err(Failure::permanent("the result is too large for one response; add a LIMIT"))
    }

    /// Cancels a job that has timed out, and returns the failure for it.
    async fn cancel(&self, id: &str, location: &str) -> Failure {
        let path = self.path(&["jobs", id, "cancel"]);
        let query = [("location", location)];
        if let Err(error) = self.client.json(Method::POST, &path, &query, String::new(), Scope::Message).await {
            tracing::warn!(job = id, %error, "cannot cancel a BigQuery job that has timed out");
        }
        Failure::ambiguous(format_args!("the query did not finish within {} s", self.timeout.as_secs()))
    }

    /// Writes the rows of some messages to the table of a call.
    async fn insert(&self, call: &Call, messages: &[Vec<String>]) -> Result<Inserted, Failure> {
        let body = format!(
            r#"{{"skipInvalidRows":false,"ignoreUnknownValues":{},"rows":[{}]}}"#,
            call.values.flag("ignore_unknown_values"),
            messages.iter().flatten().map(String::as_str).collect::<Vec<_>>().join(",")
        );
        let path = ["datasets", call.text(DATASET.name), "tables", call.text(TABLE.name), "insertAll"];
        let output = self.api(call, Method::POST, &path, body).await?;
        // Rows fail with a success status. Those that are only `stopped` by another are valid.
        let mut errors = Vec::new();
        for row in output["insertErrors"].as_array().into_iter().flatten() {
            let index = row["index"].as_u64().unwrap_or(0) as usize;
            errors.extend(row["errors"].as_array().into_iter().flatten().map(|error| (index, error)));
        }
        let describe = |error: &Value| {
            let part = |name: &str| cloud::excerpt(error[name].as_str().unwrap_or_default());
            format!("{} `{}`: {}", part("reason"), part("location"), part("message"))
        };
        let invalid = errors.iter().filter(|(_, error)| error["reason"] == "invalid").min_by_key(|(index, _)| *index);
        if let Some((row, error)) = invalid {
            let index = batch::fitting(messages, *row, Vec::len);
            let index = if *row < messages[0].len() { 0 } else { index.min(messages.len() - 1) };
            let failure = Failure::permanent(describe(error)).with_context("BigQuery rejected a row");
            return Ok(Inserted::Invalid(index, failure));
        }
        match errors.iter().min_by_key(|(_, error)| error["reason"] == "stopped") {
            Some((_, error)) => Err(Failure::unavailable(describe(error)).with_context("BigQuery did not write a row")),
            None => Ok(Inserted::All),
        }
    }
}

/// Returns a call's rows as entries of `insertAll`.
fn rows(call: &Call) -> Result<Vec<String>, Failure> {
    let expected = "a JSON object, or an array of them";
    let rows: Vec<Option<Box<RawValue>>> =
        if kubemq_schema::json::source(&call.data).trim_ascii_start().starts_with(b"[") {
            call.json(expected)?
        } else {
            vec![call.json(expected)?]
        };
    let id = call.stable_id()?;
    let mut entries = Vec::new();
    for (index, row) in rows.iter().flatten().enumerate() {
        if !row.get().starts_with('{') {
            return Err(Failure::permanent(format_args!("`data` is not {expected}")));
        }
        entries.push(format!(r#"{{"insertId":"{id}-{index}","json":{}}}"#, values::quote_long_numbers(row.get())));
    }
    match entries.len() {
        0 => Err(Failure::permanent("no insert payload found")),
        count if count > MAX_INSERT_ROWS || size(&entries) > MAX_INSERT_BYTES => {
            Err(Failure::permanent("`data` exceeds BigQuery's limit of 10 MB or 50,000 rows; send several messages"))
        }
        _ => Ok(entries),
    }
}

fn size(rows: &[String]) -> usize {
    rows.iter().map(|row| row.len() + 1).sum()
}

fn inserted(rows: &[String]) -> Response {
    Response::ok().with_metadata("insert_rows", rows.len())
}

#[async_trait]
impl Service for BigQuery {
    async fn call(&self, call: &Call) -> Result<Response, Failure> {
        let dataset = call.given(DATASET.name).unwrap_or_default();
        let table = call.given(TABLE.name).unwrap_or_default();
        let table_path = ["datasets", dataset, "tables", table];
        match call.method {
            "query" => return self.query(call).await,
            "insert" => {
                let messages = [rows(call)?];
                return match self.insert(call, &messages).await? {
                    Inserted::All => Ok(inserted(&messages[0])),
                    Inserted::Invalid(_, failure) => Err(failure),
                };
            }
            "get_data_sets" => {
                let all = self.client.list(&self.path(&["datasets"]), "datasets", call.scope).await?;
                let references = all.iter().map(|dataset| &dataset["datasetReference"]);
                let all: Value =
                    references.map(|it| json!({"ProjectID": it["projectId"], "DatasetID": it["datasetId"]})).collect();
                return Ok(Response::with_data(all.to_string()));
            }
            "get_table_info" => {
                let table = self.api(call, Method::GET, &table_path, String::new()).await?;
                return Ok(Response::with_data(values::table_info(&table).to_string()));
            }
            "create_data_set" => {
                let reference = json!({"projectId": self.project, "datasetId": dataset});
                let input = json!({"datasetReference": reference, "location": call.given(LOCATION.name)});
                self.api(call, Method::POST, &["datasets"], input.to_string()).await?
            }
            "create_table" => {
                let mut input = values::table(&call.json("a JSON object")?)?;
                input["tableReference"] = json!({"projectId": self.project, "datasetId": dataset, "tableId": table});
                self.api(call, Method::POST, &table_path[..3], input.to_string()).await?
            }
            "delete_data_set" => self.api(call, Method::DELETE, &table_path[..2], String::new()).await?,
            _ => self.api(call, Method::DELETE, &table_path, String::new()).await?,
        };
        Ok(Response::done())
    }

    fn batching(&self, method: &str) -> Batching {
        if method == "insert" { Batching::WAITING } else { Batching::NONE }
    }

    async fn call_batch(&self, calls: &[Call]) -> BatchOutcome {
        let Some(first) = calls.first() else { return BatchOutcome::default() };
        let names = [TABLE.name, DATASET.name, "ignore_unknown_values"];
        let together = calls.iter().take_while(|call| names.iter().all(|name| call.text(name) == first.text(name)));
        let messages = match valid_prefix(&calls[..together.count()], rows) {
            Ok(messages) => messages,
            Err(failure) => return BatchOutcome::first_failed(failure),
        };
        let mut count = batch::fitting(&messages, MAX_INSERT_BYTES, |rows| size(rows));
        count = count.min(batch::fitting(&messages, MAX_INSERT_ROWS, Vec::len));
        loop {
            match self.insert(first, &messages[..count]).await {
                Ok(Inserted::All) => {
                    return BatchOutcome::confirmed(messages[..count].iter().map(|rows| inserted(rows)).collect());
                }
                Ok(Inserted::Invalid(0, failure)) => return BatchOutcome::first_failed(failure),
                Ok(Inserted::Invalid(index, _)) => count = index,
                Err(failure) => return BatchOutcome::failed(failure),
            }
        }
    }

    async fn probe(&self) -> Result<(), Failure> {
        let path = self.path(&["datasets"]);
        let query = [("maxResults", "1")];
        cloud::probed(self.client.json(Method::GET, &path, &query, String::new(), Scope::Probe).await)
    }
}
