//! Amazon Athena.

use kubemq_connectors::{Failure, Field, Operation, TargetKind};
use serde_json::json;

use super::{Action, Table, about, connect, respond};
use crate::cloud::aws::{self, Protocol};
use crate::cloud::operations::{Call, NEXT_TOKEN, operation, required};

/// The `aws.athena` target.
pub const KIND: TargetKind = TargetKind {
    about: about(
        "aws.athena",
        "Runs queries in Amazon Athena.",
        "`query` is confirmed once Athena has started it. A redelivered message does not start it again. In a \
         binding's `metadata`, `query` takes no placeholders. The emulator runs no SQL and returns canned results.",
        "region: eu-west-1\naws_key: AKIAEXAMPLE\naws_secret_key: secret",
    ),
    operations: OPERATIONS,
    connect: |settings| connect(&TABLE, &settings),
};

const CATALOG: Field = required("catalog", "the data catalog");

const OPERATIONS: &[Operation] = &[
    operation("list_data_catalogs", "returns a page of data catalogs", &[NEXT_TOKEN]),
    operation("list_databases", "returns a page of a catalog's databases", &[CATALOG, NEXT_TOKEN]),
    operation(
        "query",
        "starts a query, and returns `execution_id`",
        &[
            CATALOG,
            required("db", "the database"),
            required("query", "the SQL"),
            required("output_location", "the S3 URL for the results"),
        ],
    ),
    operation(
        "get_query_result",
        "returns a page of rows; it fails while the query is running",
        &[required("execution_id", "the id that `query` returned"), NEXT_TOKEN],
    ),
];

static TABLE: Table = Table {
    service: "athena",
    protocol: Protocol::Json("1.1", "AmazonAthena"),
    operations: OPERATIONS,
    probe: "ListDataCatalogs",
    page_token: "NextToken",
    action,
    respond: |call, output| {
        let id = aws::text(&output["QueryExecutionId"]).to_owned();
        let response = respond(call, output)?;
        Ok(if id.is_empty() { response } else { response.with_metadata("execution_id", id) })
    },
    batch: None,
};

fn action(call: &Call) -> Result<Action, Failure> {
    Ok(match call.method {
        "list_data_catalogs" => ("ListDataCatalogs", json!({})),
        "list_databases" => ("ListDatabases", json!({"CatalogName": call.text("catalog")})),
        "query" => {
            let input = json!({
                "ClientRequestToken": call.stable_id()?,
                "QueryString": call.text("query"),
                "QueryExecutionContext": {"Catalog": call.text("catalog"), "Database": call.text("db")},
                "ResultConfiguration": {"OutputLocation": call.text("output_location")},
            });
            ("StartQueryExecution", input)
        }
        _ => ("GetQueryResults", json!({"QueryExecutionId": call.text("execution_id")})),
    })
}
