//! What the tests of MySQL and PostgreSQL share.

use std::time::Duration;

use kubemq_connectors::{Fault, Response, Target};
use serde_json::{Value, json};

use crate::compliance::{message, request};
use crate::servers::line::FaultProxy;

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

/// Holds a write back until the target has given up on it and written a newer value. `sessions` is a query with a row
/// for each of the user's sessions.
pub(crate) async fn late_write_has_no_effect(target: &dyn Target, proxy: &FaultProxy, sessions: &str) {
    let run = async |method: &str, sql: &str| target.execute(request(&[("method", method)], sql.as_bytes())).await;
    run("exec", "create table late (n int); insert into late values (0)").await.unwrap();

    proxy.strand_existing();
    tokio::time::timeout(Duration::from_millis(300), run("exec", "update late set n = 1")).await.unwrap_err();
    run("exec", "update late set n = 2").await.unwrap();
    proxy.release_stranded();

    let old_session_ended = async {
        while rows(&run("query", sessions).await.unwrap()).as_array().unwrap().len() > 1 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), old_session_ended).await.unwrap();
    assert_eq!(rows(&run("query", "select n from late").await.unwrap()), json!([{"n": 2}]));
}
