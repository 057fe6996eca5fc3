//! Deletes through an Elasticsearch alias, by users with few rights on its older index.

use kubemq_connectors::{Failure, Response};
use kubemq_drivers::targets::elasticsearch;
use serde_json::{Value, json};

use super::serve;
use crate::compliance::{connect, extended, message};

/// Deletes a document that both indexes have. The request to `path` gets the given response.
async fn delete_with(path: &'static str, status: u16, response: Value) -> Result<Response, Failure> {
    let url = serve(move |call| {
        if call.uri.path() == path {
            return (status, response.to_string());
        }

        let index = json!({"aliases": {"orders": {}}});
        let body = match call.uri.path() {
            "/orders/_alias" => json!({"orders-1": index, "orders-2": index}),
            "/_mget" => json!({"docs": [{"found": true}]}),
            "/_bulk" => json!({"items": [{"delete": {"result": "deleted"}}]}),
            _ => json!({"_index": "orders-2", "result": "deleted"}),
        };
        (200, body.to_string())
    })
    .await;

    let settings = extended(Vec::new(), &[("urls", &url), ("index", "orders"), ("key", "m"), ("method", "delete")]);
    connect(&elasticsearch::KIND, &settings).await.unwrap().execute(message("m", b"")).await
}

#[tokio::test]
async fn a_missing_right_is_reported_and_blocks_nothing() {
    let denied = json!({"status": 403, "error": {"type": "security_exception"}});

    for (path, status, body) in [
        ("/orders/_alias", 403, denied.clone()),
        ("/_mget", 403, denied.clone()),
        ("/_mget", 200, json!({"docs": [denied]})),
        ("/_bulk", 403, denied.clone()),
        ("/_bulk", 200, json!({"items": [{"delete": denied}]})),
    ] {
        let response = delete_with(path, status, body).await.unwrap();
        assert!(response.unapplied_reason().is_some(), "{path} with {status}");
    }

    let with_all_rights = delete_with("/other", 403, denied).await.unwrap();
    assert_eq!(with_all_rights.unapplied_reason(), None);
}

#[tokio::test]
async fn a_read_only_index_is_not_taken_for_a_missing_right() {
    let blocked = json!({"status": 403, "error": {"type": "cluster_block_exception"}});

    delete_with("/_bulk", 200, json!({"items": [{"delete": blocked}]})).await.unwrap_err();
    delete_with("/_bulk", 403, blocked).await.unwrap_err();
}
