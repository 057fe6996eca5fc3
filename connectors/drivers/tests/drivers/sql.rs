//! What the tests of MySQL and PostgreSQL share.

use kubemq_connectors::{Fault, Response, Target};
use serde_json::{Value, json};

use crate::compliance::{message, request};

/// Returns the rows of a response, or null if it has none.
pub(crate) fn rows(response: &Response) -> Value {
    response.data.as_ref().map_or(Value::Null, |rows| serde_json::from_slice(rows).expect("rows are JSON"))
}

/// Returns the text that the binding suite has stored under an id in the table `items`.
pub(crate) async fn item_text(target: &dyn Target, id: &str) -> Option<String> {
    let metadata = [("method", "query"), ("parameters", &json!({"id": id}).to_string())];
    let found = target.execute(request(&metadata, b"select text from items where id = :id")).await.unwrap();

    rows(&found)[0]["text"].as_str().map(str::to_owned)
}

/// Checks a target whose table has a partition for the ids below 10 only, until `add_partition` has run.
pub(crate) async fn waits_at_the_row_without_a_partition(target: &dyn Target, add_partition: impl Future) {
    let batch = [1, 2, 3, 10, 4].map(|id| message("m", json!({"id": id}).to_string().as_bytes()));

    let outcome = target.execute_batch(&batch).await;
    assert_eq!(outcome.confirmed.len(), 3);
    assert_eq!(outcome.failure.unwrap().fault(), Fault::Setup);

    add_partition.await;
    assert_eq!(target.execute_batch(&batch[3..]).await.confirmed.len(), 2);
}
