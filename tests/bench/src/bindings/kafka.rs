//! Benchmarks of bindings between a queue and Kafka.

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kubemq_connectors::{Message, Request};
use kubemq_runtime::{Clock, Runtime};

use super::{BODY_BYTES, Plan, RowName, connect, drain_rate, measure_drain, rate_row, sources, strict};

const KIND: &str = "messaging.kafka";
const CONCURRENCY: usize = 64;

/// Returns the rows of the results.
pub(super) async fn rows(plan: &Plan<'_>, brokers: &str, runtime: &Runtime) -> anyhow::Result<String> {
    let (properties, messages) = ([("brokers", brokers), ("topic", "kubemq_bench")], plan.systems.messages);
    let against_single = async || measure_drain(plan, KIND, &properties, CONCURRENCY, messages, runtime).await;
    let against_batches = async || {
        let options = format!("    concurrency: {CONCURRENCY}\n");
        let with = drain_rate(plan, KIND, &properties, &options, messages, runtime).await?;
        let without = direct_batch_rate(&properties, messages, &runtime.clock).await?;
        Ok(rate_row(&format!("queue → `{KIND}`, concurrency {CONCURRENCY}; without: the same batches"), with, without))
    };
    let in_order = async || {
        let rate = async |options: &str| drain_rate(plan, KIND, &properties, options, messages, runtime).await;
        strict::compare(&format!("`{KIND}`"), rate).await
    };

    let mut text = plan.row(RowName::ToKafka, against_single).await?;
    text.push_str(&plan.row(RowName::ToKafkaBatches, against_batches).await?);
    text.push_str(&plan.row(RowName::ToKafkaStrict, in_order).await?);
    text.push_str(&plan.row(RowName::FromKafka, async || sources::from_kafka(plan, brokers, runtime).await).await?);
    text.push_str(&plan.row(RowName::KafkaToFiles, async || sources::to_files(plan, brokers, runtime).await).await?);
    Ok(text)
}

/// Returns the records per second that the driver produces when this program gives it full batches.
pub(super) async fn direct_batch_rate(
    properties: &[(&str, &str)],
    messages: usize,
    clock: &Clock,
) -> anyhow::Result<f64> {
    let (target, body) = (connect(KIND, properties).await?, Bytes::from("x".repeat(BODY_BYTES)));
    let size = target.unordered_batching().max_messages;
    let send = async || {
        let request = |_| Request::raw(Message { body: body.clone(), ..Message::default() });
        let batch: Vec<Request> = (0..size).map(request).collect();
        target.execute_unordered(&batch).await.into_iter().try_for_each(|result| result.map(drop))
    };
    let (begin, batches) = (clock.now(), messages.div_ceil(size));
    stream::iter(0..batches).map(|_| send()).buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
    Ok((batches * size) as f64 / clock.now().since(begin).as_secs_f64())
}
