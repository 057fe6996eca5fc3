//! Amazon EventBridge, formerly CloudWatch Events.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::{BatchOutcome, Batching, Failure, Field, Operation, Response, Target, TargetKind, Values};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Action, Batch, Table, TableService, about, respond, results_in_order};
use crate::cloud;
use crate::cloud::aws::{self, Protocol};
use crate::cloud::cause::{Cause, Scope};
use crate::cloud::operations::{self, Call, METADATA, NEXT_TOKEN, Service, operation, required};

/// The `aws.cloudwatch.events` target.
pub const KIND: TargetKind = TargetKind {
    about: about(
        "aws.cloudwatch.events",
        "Sends events to Amazon EventBridge.",
        "With `method: send_event` in the binding, each body is the `detail` of one event and must be a JSON object. \
         Messages that are waiting are sent ten at a time. EventBridge confirms and drops events for a bus that does \
         not exist, so the binding looks the bus up every minute. It cannot do that for an ARN, or without the \
         permission `events:ListEventBuses`. A repeated request sends a duplicate.",
        "region: eu-west-1\naws_key: AKIAEXAMPLE\naws_secret_key: secret\nmethod: send_event\n\
         metadata: {source: shop, detail_type: \"{channel}\"}",
    ),
    operations: OPERATIONS,
    connect: |settings| async move { EventBridge::create(&settings.values) }.boxed(),
};

/// How long a bus counts as existing after it was looked up.
const BUS_CACHE_TTL: Duration = Duration::from_secs(60);

const BUS: Field = Field::text("event_bus_name", "the event bus; defaults to the account's");

const OPERATIONS: &[Operation] = &[
    operation(
        "put_targets",
        "adds the targets in `data`, a JSON object from ids to ARNs, to a rule",
        &[required("rule", "the rule"), BUS],
    ),
    operation(
        "send_event",
        "sends an event; in a request, `data` may be a JSON array with the ARNs of its resources",
        &[
            required("source", "the event's source"),
            required("detail_type", "the event's type"),
            Field::text("detail", "the event's content, as a JSON object"),
            BUS,
        ],
    ),
    operation(
        "list_buses",
        "returns a page of event buses",
        &[Field::number("limit", 1, 100, "maximum number of buses").default("10"), NEXT_TOKEN],
    ),
];

static TABLE: Table = Table {
    service: "events",
    protocol: Protocol::Json("1.1", "AWSEvents"),
    operations: OPERATIONS,
    probe: "ListEventBuses",
    page_token: "NextToken",
    action,
    respond: |call, output| {
        // A failed entry comes with a success status.
        let entries = [&output["Entries"][0], &output["FailedEntries"][0]];
        if let Some(failed) = entries.into_iter().find(|entry| entry["ErrorCode"].is_string()) {
            return Err(aws::entry_failure(&failed["ErrorCode"], &failed["ErrorMessage"], call.scope));
        }
        respond(call, output)
    },
    batch: Some(Batch {
        method: "send_event",
        max_entries: 10,
        max_bytes: 256_000,
        destination: &[],
        ordered_by: None,
        entry,
        action: |_, entries| ("PutEvents", json!({"Entries": entries})),
        results: |output, entries, scope| results_in_order(&output["Entries"], entries.len(), scope),
    }),
};

struct EventBridge {
    service: TableService,
    /// What names the bus. A call's own scope is that of the event's `source`.
    bus_scope: Scope,
    /// When each bus was last looked up and not found missing.
    checked_at: Mutex<BTreeMap<String, Instant>>,
}

impl EventBridge {
    fn create(values: &Values) -> Result<Box<dyn Target>, Failure> {
        let service = TableService::new(&TABLE, values)?;
        let is_fixed = values.map(METADATA.name).iter().any(|(name, bus)| BUS.has_name(name) && !bus.contains('{'));
        let bus_scope = if is_fixed { Scope::Binding } else { Scope::Message };

        operations::target(Self { service, bus_scope, checked_at: Mutex::default() }, OPERATIONS, values)
    }

    /// Fails if a call sends an event to a bus that is known not to exist.
    async fn check_bus(&self, call: &Call) -> Result<(), Failure> {
        // An ARN may belong to another account, whose buses are not listed.
        let bus = call.given(BUS.name).filter(|bus| call.method == "send_event" && !bus.starts_with("arn:"));
        let Some(bus) = bus else { return Ok(()) };
        if self.checked_at.lock().get(bus).is_some_and(|time| time.elapsed() < BUS_CACHE_TTL) {
            return Ok(());
        }

        let listing = self.service.client.call(TABLE.protocol, TABLE.probe, json!({"NamePrefix": bus}), Scope::Probe);
        match listing.await {
            Ok(page) if lacks_bus(&page, bus) => {
                return Err(Cause::Missing.failure(self.bus_scope, format!("the event bus `{bus}` does not exist")));
            }
            result => cloud::probed(result)?,
        }

        let mut checked_at = self.checked_at.lock();
        checked_at.retain(|_, time| time.elapsed() < BUS_CACHE_TTL);
        checked_at.insert(bus.to_owned(), Instant::now());
        Ok(())
    }
}

/// Returns whether a page of buses is complete and lacks this one.
fn lacks_bus(page: &Value, bus: &str) -> bool {
    let buses = page["EventBuses"].as_array();
    page["NextToken"].is_null() && buses.is_some_and(|buses| buses.iter().all(|other| other["Name"] != bus))
}

#[async_trait]
impl Service for EventBridge {
    async fn call(&self, call: &Call) -> Result<Response, Failure> {
        self.check_bus(call).await?;
        self.service.call(call).await
    }

    fn batching(&self, method: &str) -> Batching {
        self.service.batching(method)
    }

    async fn call_batch(&self, calls: &[Call]) -> BatchOutcome {
        let mut count = 0;
        for call in calls {
            match self.check_bus(call).await {
                Ok(()) => count += 1,
                Err(failure) if count == 0 => return BatchOutcome::first_failed(failure),
                Err(_) => break,
            }
        }

        self.service.call_batch(&calls[..count]).await
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.service.probe().await
    }
}

fn action(call: &Call) -> Result<Action, Failure> {
    Ok(match call.method {
        "put_targets" => {
            let targets: Value =
                call.string_map()?.into_iter().map(|(id, arn)| json!({"Id": id, "Arn": arn})).collect();
            ("PutTargets", json!({"Rule": call.text("rule"), "EventBusName": call.given(BUS.name), "Targets": targets}))
        }
        "send_event" => ("PutEvents", json!({"Entries": [entry(call)?]})),
        _ => ("ListEventBuses", json!({"Limit": call.values.number("limit")})),
    })
}

fn entry(call: &Call) -> Result<Value, Failure> {
    let (detail, resources) = match call.message {
        Some(_) => (kubemq_schema::json::source_text(call.utf8()?), None),
        None => ("{}", call.json::<Option<Vec<String>>>("a JSON array of ARNs")?),
    };
    let detail = call.given("detail").unwrap_or(detail);
    // Checked here, so that the messages behind this one do not overtake it.
    if !detail.trim_start().starts_with('{') || serde_json::from_str::<serde::de::IgnoredAny>(detail).is_err() {
        return Err(Failure::permanent("the event's `detail` is not a JSON object"));
    }
    Ok(json!({
        "Source": call.text("source"),
        "DetailType": call.text("detail_type"),
        "Detail": detail,
        "Resources": resources,
        "EventBusName": call.given(BUS.name),
    }))
}
