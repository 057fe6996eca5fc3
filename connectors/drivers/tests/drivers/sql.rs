//! What the tests of MySQL and PostgreSQL share.

use std::time::Duration;

use kubemq_connectors::engine::Phase;
use kubemq_connectors::{Fault, Response, Target, TargetKind};
use serde_json::{Value, json};

use crate::compliance::binding::RunningBinding;
use crate::compliance::{Properties, extended, message, owned, request, wait_until};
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

    let has_ended = async || rows(&run("query", sessions).await.unwrap()).as_array().unwrap().len() <= 1;
    wait_until("the old session ends", Duration::from_secs(30), has_ended).await;
    assert_eq!(rows(&run("query", "select n from late").await.unwrap()), json!([{"n": 2}]));
}

/// Runs SQL that must succeed, and returns its rows.
pub(crate) async fn run(target: &dyn Target, method: &str, sql: &str) -> Value {
    rows(&target.execute(request(&[("method", method)], sql.as_bytes())).await.expect(sql))
}

/// Checks a binding for the table `t (id int primary key)`.
pub(crate) async fn field_waits_for_its_column(kind: &TargetKind, connection: Properties, admin: &dyn Target) {
    let properties = extended(connection, &[("table", "t"), ("key", "id"), ("ignore_fields", "trace")]);
    let bodies = [r#"{"id":1,"trace":"a"}"#, r#"{"id":2,"discount":20}"#, r#"{"id":3}"#];
    let binding = RunningBinding::start(kind, &properties, &bodies.map(str::to_owned)).await;

    binding.wait_for("the binding to wait", |binding| binding.status().phase == Phase::Waiting).await;
    assert_eq!(run(admin, "query", "select * from t").await, json!([{"id": 1}]));

    run(admin, "exec", "alter table t add discount int").await;
    binding.drained().await;
    let discounts = json!([{"discount": null}, {"discount": 20}, {"discount": null}]);
    assert_eq!(run(admin, "query", "select discount from t order by id").await, discounts);
    binding.stop().await;
}

/// Holds a write to the table `t (n int)` back until the next owner of its binding has written a newer value. `sessions`
/// is a query for the sessions of the binding's user.
pub(crate) async fn former_owner_is_fenced(
    kind: &TargetKind,
    port: u16,
    properties: fn(u16) -> Properties,
    admin: &dyn Target,
    sessions: &str,
) {
    let list = async || run(admin, "query", sessions).await.as_array().cloned().unwrap_or_default();
    let mut bystanders = Vec::new();
    for id in ["cluster/other", "other/orders"] {
        let bystander = owned(kind, &properties(port), id).await;
        run(&*bystander, "exec", "update t set n = 0").await;
        bystanders.push(bystander);
    }
    let mut kept = list().await;

    let proxy = FaultProxy::to(port).await;
    let former = owned(kind, &properties(proxy.port), "cluster/orders").await;
    let next = owned(kind, &properties(port), "cluster/orders").await;
    let before = list().await;
    run(&*former, "exec", "update t set n = 1").await;

    proxy.strand_existing();
    let late = former.execute(request(&[("method", "exec")], b"update t set n = 4"));
    tokio::time::timeout(Duration::from_millis(300), late).await.unwrap_err();
    drop(former);
    run(&*next, "exec", "update t set n = 40").await;

    // The former owner's session must end while its connection is still open.
    wait_until("a session ends", Duration::from_secs(30), async || list().await.len() != before.len()).await;
    proxy.release_stranded();
    assert_eq!(run(&*next, "query", "select n from t").await, json!([{"n": 40}]));

    let left = list().await;
    kept.retain(|session| left.contains(session));
    assert_eq!((kept.len(), left.len()), (2, 3), "{before:?} {left:?}");
}
