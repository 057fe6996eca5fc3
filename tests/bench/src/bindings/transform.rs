//! Compares a binding from queue to queue that has a transform with one that has none.

use kubemq_runtime::Runtime;

use super::{BODY_BYTES, Plan, Row, RowName, binding, drain_bodies, rate_row};

const TRANSFORM: &str = r#"    transform: 'select(.body.total > 100) | .body |= {id, total} | .tags.region = "eu"'"#;

pub(super) async fn rows(plan: &Plan<'_>, runtime: &Runtime) -> anyhow::Result<String> {
    let in_order = async || measure(plan, "strict", runtime).await;
    let unordered = async || measure(plan, "none", runtime).await;
    Ok(plan.row(RowName::Transform, in_order).await? + &plan.row(RowName::Transform, unordered).await?)
}

async fn measure(plan: &Plan<'_>, order: &str, runtime: &Runtime) -> anyhow::Result<Row> {
    let body = order_body();
    let rate = async |transform: &str| {
        let options = format!("    order: {order}\n{transform}\n");
        let binding = binding("work", "queue", "kubemq.queue", &[("channel", "done")], &options);
        drain_bodies(plan, &binding, &body, plan.systems.messages, runtime).await
    };
    let with = rate(TRANSFORM).await?;
    let without = rate("").await?;
    Ok(rate_row(&format!("queue → queue with a `transform`, `order: {order}`; without: no `transform`"), with, without))
}

/// Returns an order that passes the filter, so that both bindings store the same number of messages.
fn order_body() -> String {
    let line = r#"{"sku":"A-10293","quantity":2,"price":12.50}"#;
    let customer = r#"{"id":90210,"name":"Ada Lovelace","country":"GB"}"#;
    let start =
        format!(r#"{{"id":1234567,"total":125.00,"customer":{customer},"lines":[{}],"note":""#, [line; 5].join(","));
    format!("{start}{}\"}}", "x".repeat(BODY_BYTES - start.len() - 2))
}
