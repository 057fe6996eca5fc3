//! The AWS kinds. Most are a `Table` that says how each operation maps to an action of the service.

pub mod athena;
pub mod dynamodb;
pub mod elasticsearch;
pub mod events;
pub mod kinesis;
pub mod lambda;
pub mod logs;
pub mod metrics;
pub mod redshift;
pub mod sns;
pub mod sqs;

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use kubemq_connectors::target::valid_prefix;
use kubemq_connectors::{
    BatchOutcome, Batching, Failure, Field, KindInfo, Operation, Response, Settings, Target, Values, field_list,
};
use reqsign::time::Timestamp;
use serde_json::{Value, json};

use crate::cloud;
use crate::cloud::aws::{self, Client, Protocol, credentials};
use crate::cloud::batch::{self, Batches, Results};
use crate::cloud::cause::Scope;
use crate::cloud::operations::{self, Call, NEXT_TOKEN, Service};

const FIELDS: &[Field] = &field_list![
    aws::REGION,
    ..credentials::FIELDS,
    aws::ENDPOINT,
    operations::METHOD,
    operations::METADATA,
    cloud::TIMEOUT,
];

/// Describes a kind that has the common settings.
const fn about(name: &'static str, about: &'static str, notes: &'static str, example: &'static str) -> KindInfo {
    KindInfo {
        name,
        about,
        fields: FIELDS,
        tested_with: aws::MOTO,
        notes,
        example,
        api_restriction: aws::api_restriction,
        ..KindInfo::DEFAULTS
    }
}

/// An action of a service and its input.
type Action = (&'static str, Value);

struct Table {
    /// The name in the service's host name and in signatures.
    service: &'static str,
    protocol: Protocol,
    operations: &'static [Operation],
    /// An action without input or side effects.
    probe: &'static str,
    /// The member of an input that takes `next_token`.
    page_token: &'static str,
    action: fn(&Call) -> Result<Action, Failure>,
    respond: fn(&Call, Value) -> Result<Response, Failure>,
    batch: Option<Batch>,
}

/// The batch call for the messages of one operation.
struct Batch {
    method: &'static str,
    max_entries: usize,
    /// The limit for the entries as JSON, which is never smaller than what the service counts.
    max_bytes: usize,
    /// The fields that all entries of a call share.
    destination: &'static [&'static str],
    /// A field whose value may occur only once in a call, because later entries can overtake it there.
    ordered_by: Option<&'static str>,
    entry: fn(&Call) -> Result<Value, Failure>,
    /// Builds the action from the first call and all entries.
    action: fn(&Call, Vec<Value>) -> Action,
    results: fn(&Value, &[&Value], Scope) -> Results,
}

fn connect(table: &'static Table, settings: &Settings) -> BoxFuture<'static, Result<Box<dyn Target>, Failure>> {
    let service = TableService::new(table, &settings.values);
    ready(service.and_then(|service| operations::target(service, table.operations, &settings.values))).boxed()
}

struct TableService {
    client: Client,
    table: &'static Table,
    batches: Batches,
}

impl TableService {
    fn new(table: &'static Table, values: &Values) -> Result<Self, Failure> {
        let client = Client::new(table.service, values, Duration::ZERO)?;
        Ok(Self { client, table, batches: Batches::default() })
    }
}

#[async_trait]
impl Service for TableService {
    async fn call(&self, call: &Call) -> Result<Response, Failure> {
        let (action, mut input) = (self.table.action)(call)?;
        if let Some(token) = call.given(NEXT_TOKEN.name) {
            input[self.table.page_token] = token.into();
        }
        (self.table.respond)(call, self.client.call(self.table.protocol, action, input, call.scope).await?)
    }

    fn batching(&self, method: &str) -> Batching {
        let batch = self.table.batch.as_ref().filter(|batch| batch.method == method);
        batch.map_or(Batching::NONE, |batch| Batching { max_messages: batch.max_entries, ..Batching::WAITING })
    }

    fn batch_fields(&self) -> &'static [&'static str] {
        self.table.batch.as_ref().map_or(&[], |batch| batch.destination)
    }

    async fn call_batch(&self, calls: &[Call]) -> BatchOutcome {
        let (Some(rules), Some(first)) = (&self.table.batch, calls.first()) else { return BatchOutcome::default() };
        let mut keys = BTreeSet::new();
        let together = calls.iter().take(rules.max_entries).take_while(|call| {
            rules.destination.iter().all(|name| call.text(name) == first.text(name))
                && rules.ordered_by.and_then(|name| call.given(name)).is_none_or(|key| keys.insert(key.to_owned()))
        });
        let entries = match valid_prefix(&calls[..together.count()], rules.entry) {
            Ok(entries) => entries,
            Err(failure) => return BatchOutcome::first_failed(failure),
        };
        let count = batch::fitting(&entries, rules.max_bytes, |entry| entry.to_string().len());
        let messages: Vec<_> = calls.iter().map(|call| &call.carrier).collect();
        self.batches
            .send(&entries[..count], &messages, |entries| async move {
                let (action, input) = (rules.action)(first, entries.iter().copied().cloned().collect());
                let output = self.client.call(self.table.protocol, action, input, first.scope).await?;
                Ok((rules.results)(&output, &entries, first.scope))
            })
            .await
    }

    async fn probe(&self) -> Result<(), Failure> {
        cloud::probed(self.client.call(self.table.protocol, self.table.probe, json!({}), Scope::Probe).await)
    }
}

/// Returns an output as the response's data, unless it is empty. Times are converted from seconds to RFC 3339.
fn respond(_: &Call, mut output: Value) -> Result<Response, Failure> {
    visit(&mut output, &|name, value| {
        let seconds = value.as_f64().filter(|_| name.ends_with("Time") || name.ends_with("Timestamp"));
        if let Some(time) = seconds.and_then(|it| Timestamp::from_millisecond((it * 1000.0).round() as i64).ok()) {
            *value = time.to_string().into();
        }
    });
    let is_empty = output.as_object().is_none_or(serde_json::Map::is_empty);
    Ok(if is_empty { Response::done() } else { Response::with_data(output.to_string()) })
}

/// Calls `change` for each member of each object in a value.
fn visit(value: &mut Value, change: &dyn Fn(&str, &mut Value)) {
    match value {
        Value::Object(members) => {
            for (name, member) in members {
                change(name, member);
                visit(member, change);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| visit(item, change)),
        _ => {}
    }
}

/// Returns the results of a call that lists them in the order of its entries.
fn results_in_order(list: &Value, count: usize, scope: Scope) -> Results {
    let result = |entry: &Value| match &entry["ErrorCode"] {
        _ if !entry.is_object() => Err(cloud::invalid_response("an entry has no result")),
        Value::Null => Ok(Response::with_data(entry.to_string()).with_metadata("result", "ok")),
        code => Err(aws::entry_failure(code, &entry["ErrorMessage"], scope)),
    };
    (0..count).map(|index| result(&list[index])).collect()
}

fn confirmed() -> Result<Response, Failure> {
    Ok(Response::ok())
}
