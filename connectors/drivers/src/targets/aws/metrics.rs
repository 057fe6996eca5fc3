//! Amazon CloudWatch metrics.

use kubemq_connectors::{Failure, Field, Operation, TargetKind};
use serde_json::{Map, Value, json};

use super::{Action, Batch, Table, about, confirmed, connect, respond};
use crate::cloud::aws::Protocol;
use crate::cloud::operations::{Call, NEXT_TOKEN, operation, required};

/// The `aws.cloudwatch.metrics` target.
pub const KIND: TargetKind = TargetKind {
    about: about(
        "aws.cloudwatch.metrics",
        "Publishes metrics to Amazon CloudWatch.",
        "With `method: put_metrics` in the binding, messages that are waiting are published with one call. A repeated \
         request counts its values again.",
        "region: eu-west-1\naws_key: AKIAEXAMPLE\naws_secret_key: secret\nmethod: put_metrics\n\
         metadata: {namespace: shop}",
    ),
    operations: OPERATIONS,
    connect: |settings| connect(&TABLE, &settings),
};

const OPERATIONS: &[Operation] = &[
    operation(
        "put_metrics",
        "publishes `data`, a JSON array such as `[{\"MetricName\": \"orders\", \"Value\": 1}]`",
        &[required("namespace", "the namespace")],
    ),
    operation("list_metrics", "returns a page of metrics", &[Field::text("namespace", "their namespace"), NEXT_TOKEN]),
];

static TABLE: Table = Table {
    service: "monitoring",
    protocol: Protocol::Query("2010-08-01"),
    operations: OPERATIONS,
    probe: "ListMetrics",
    page_token: "NextToken",
    action: |call| match call.method {
        "put_metrics" => Ok(put(call, vec![entry(call)?])),
        _ => Ok(("ListMetrics", json!({"Namespace": call.given("namespace")}))),
    },
    respond,
    batch: Some(Batch {
        method: "put_metrics",
        max_entries: 500,
        // A call takes 1,000 values, and the shortest value has 28 bytes.
        max_bytes: 28_000,
        destination: &["namespace"],
        ordered_by: None,
        entry,
        action: put,
        results: |_, entries, _| vec![confirmed(); entries.len()],
    }),
};

fn entry(call: &Call) -> Result<Value, Failure> {
    let values: Vec<Map<String, Value>> = call.json("a JSON array of metric values")?;
    if values.is_empty() {
        return Err(Failure::permanent("`data` has no metric values"));
    }
    Ok(values.into())
}

fn put(call: &Call, entries: Vec<Value>) -> Action {
    let values: Vec<&Value> = entries.iter().filter_map(Value::as_array).flatten().collect();
    ("PutMetricData", json!({"Namespace": call.text("namespace"), "MetricData": values}))
}
