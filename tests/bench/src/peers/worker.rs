//! The load of one worker that receives a message, acknowledges it and repeats, with the calls that the SDKs make.

use bytes::Bytes;
use kubemq_proto::kubemq::QueuesDownstreamRequestType;
use kubemq_runtime::Clock;
use kubemq_tests::{get, settle};

use crate::process::Server;
use crate::workload::{NO_SAMPLE, Sample, Times};

const QUEUE: &str = "worker";
const BODY: Bytes = Bytes::from_static(&[b'x'; 1024]);
/// The queue is first filled with as many messages as `kubemq-peers` uses.
const BACKLOG_BATCHES: usize = 50;
const BATCH_MESSAGES: usize = 1000;
const GET_TIMEOUT_MS: i32 = 5000;

/// Measures the worker's rate. The measurement ends early if the queue is empty.
pub(super) async fn measure(server: &Server, times: Times, clock: &Clock) -> anyhow::Result<Sample> {
    let client = server.client().await;
    for _ in 0..BACKLOG_BATCHES {
        client.fill(QUEUE, vec![BODY; BATCH_MESSAGES]).await;
    }
    let mut stream = client.downstream().await;
    let (from, mut count) = (clock.now() + times.warm_up, 0_u32);
    for _ in 0..BACKLOG_BATCHES * BATCH_MESSAGES {
        // The broker responds only once the previous acknowledgement is stored.
        let response = stream.get(get(QUEUE, 1, GET_TIMEOUT_MS)).await;
        anyhow::ensure!(response.messages.len() == 1, "no message was delivered: {}", response.error);
        stream.send(settle(QueuesDownstreamRequestType::AckAll, &response.transaction_id)).await;
        let now = clock.now();
        count += u32::from(now >= from);
        if now >= from + times.duration {
            break;
        }
    }
    anyhow::ensure!(count > 0, "the queue was empty before the warm-up ended");
    Ok(Sample { rate: f64::from(count) / clock.now().since(from).as_secs_f64(), ..NO_SAMPLE })
}
