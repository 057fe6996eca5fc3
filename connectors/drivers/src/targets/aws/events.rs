//! Amazon EventBridge, formerly CloudWatch Events.

use kubemq_connectors::{Failure, Field, Operation, TargetKind};
use kubemq_schema::file::without_bom;
use serde_json::{Value, json};

use super::{Action, Batch, Table, about, connect, respond, results_in_order};
use crate::cloud::aws::{self, Protocol};
use crate::cloud::operations::{Call, NEXT_TOKEN, operation, required};

/// The `aws.cloudwatch.events` target.
pub const KIND: TargetKind = TargetKind {
    about: about(
        "aws.cloudwatch.events",
        "Sends events to Amazon EventBridge.",
        "With `method: send_event` in the binding, each body is the `detail` of one event and must be a JSON object. \
         Messages that are waiting are sent ten at a time. EventBridge confirms and drops events for a bus that does \
         not exist. A repeated request sends a duplicate.",
        "region: eu-west-1\naws_key: AKIAEXAMPLE\naws_secret_key: secret\nmethod: send_event\n\
         metadata: {source: shop, detail_type: \"{channel}\"}",
    ),
    operations: OPERATIONS,
    connect: |settings| connect(&TABLE, &settings),
};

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
        Some(_) => (without_bom(call.utf8()?), None),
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
