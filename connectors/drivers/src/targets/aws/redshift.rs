//! The management API of Amazon Redshift.

use kubemq_connectors::{Failure, Field, Operation, TargetKind};
use serde_json::{Value, json};

use super::{Action, Table, about, connect, respond, visit};
use crate::cloud::aws::Protocol;
use crate::cloud::operations::{Call, NEXT_TOKEN, operation, required};

/// The `aws.redshift.service` target.
pub const KIND: TargetKind = TargetKind {
    about: about(
        "aws.redshift.service",
        "Lists and tags the clusters and snapshots of Amazon Redshift.",
        "A repeated request is harmless. To run SQL, use `aws.rds.redshift`.",
        "region: eu-west-1\naws_key: AKIAEXAMPLE\naws_secret_key: secret",
    ),
    operations: OPERATIONS,
    connect: |settings| connect(&TABLE, &settings),
};

const RESOURCE: Field = required("resource_arn", "the resource's ARN");

const OPERATIONS: &[Operation] = &[
    operation("create_tags", "adds the tags in `data`, a JSON object", &[RESOURCE]),
    operation("delete_tags", "removes the tags in `data`, a JSON array of keys", &[RESOURCE]),
    operation("list_tags", "returns a page of tags", &[NEXT_TOKEN]),
    operation("list_snapshots", "returns a page of snapshots", &[NEXT_TOKEN]),
    operation("list_snapshots_by_tags_keys", "returns the snapshots with a key in the array `data`", &[NEXT_TOKEN]),
    operation("list_snapshots_by_tags_values", "returns the snapshots with a value in the array `data`", &[NEXT_TOKEN]),
    operation("list_clusters", "returns a page of clusters", &[NEXT_TOKEN]),
    operation("list_clusters_by_tags_keys", "returns the clusters with a key in the array `data`", &[NEXT_TOKEN]),
    operation("list_clusters_by_tags_values", "returns the clusters with a value in the array `data`", &[NEXT_TOKEN]),
    operation("describe_cluster", "returns a cluster", &[required("resource_name", "the cluster's identifier")]),
];

/// How the names of numbers end. XML does not tell them from text.
const NUMBER_SUFFIXES: &[&str] = &["Bytes", "Days", "NumberOfNodes", "Percent", "Period", "Port", "Second", "Seconds"];

static TABLE: Table = Table {
    service: "redshift",
    protocol: Protocol::Query("2012-12-01"),
    operations: OPERATIONS,
    probe: "DescribeClusters",
    page_token: "Marker",
    action,
    respond: |call, mut output| {
        visit(&mut output, &|name, value| {
            let is_typed = |parsed: &Value| match parsed {
                Value::Bool(_) => !["Key", "Value", "Name", "Identifier"].iter().any(|end| name.ends_with(end)),
                other => other.is_number() && NUMBER_SUFFIXES.iter().any(|end| name.ends_with(end)),
            };
            if let Some(parsed) = value.as_str().and_then(|text| text.parse::<Value>().ok()).filter(is_typed) {
                *value = parsed;
            }
        });
        respond(call, output)
    },
    batch: None,
};

fn action(call: &Call) -> Result<Action, Failure> {
    let list = || call.json::<Vec<String>>("a JSON array of strings");
    let resource = call.given(RESOURCE.name);
    let describe = if call.method.contains("snapshots") { "DescribeClusterSnapshots" } else { "DescribeClusters" };
    Ok(match call.method {
        "create_tags" => {
            let tags = call.string_map()?.into_iter().map(|(key, value)| json!({"Key": key, "Value": value}));
            ("CreateTags", json!({"ResourceName": resource, "Tags.Tag": tags.collect::<Value>()}))
        }
        "delete_tags" => ("DeleteTags", json!({"ResourceName": resource, "TagKeys.TagKey": list()?})),
        "list_tags" => ("DescribeTags", json!({})),
        method if method.ends_with("_keys") => (describe, json!({"TagKeys.TagKey": list()?})),
        method if method.ends_with("_values") => (describe, json!({"TagValues.TagValue": list()?})),
        _ => (describe, json!({"ClusterIdentifier": call.given("resource_name")})),
    })
}
