//! The end-to-end load, which publishes, gets and acks at the same time. A message is complete when its consumer has
//! received it and settles it.
//!
//! Each channel has a consumer with two Gets outstanding, so one is being filled while the other's messages are being
//! settled. When a Get returns, the consumer sends the ack for the whole transaction together with the next Get.

use std::sync::Arc;

use futures_util::StreamExt as _;
use kubemq_cli::client::status_failure;
use kubemq_cli::output::Failure;
use kubemq_proto::kubemq as proto;
use kubemq_proto::kubemq::QueuesDownstreamRequestType as Kind;
use kubemq_runtime::Clock;
use kubemq_runtime::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::flow::Flow;
use super::meter::Meter;
use super::wire::DownstreamResponse;
use super::{Service, stream_ended, streams};

/// How long a Get waits for the requested messages, in milliseconds.
const WAIT_MILLIS: i32 = 1000;

/// Number of Gets that a consumer keeps outstanding.
///
/// The broker responds to a Get only after the settlements before it are stored. With a single Get, the consumer would
/// wait for the disk after each response.
const OUTSTANDING_GETS: usize = 2;

/// The parameters of a consumer's Gets.
#[derive(Clone)]
pub(super) struct GetOptions {
    pub(super) channel: String,
    pub(super) client_id: String,
    pub(super) items: i32,
}

/// Receives and settles messages of one channel until the stream fails.
pub(super) async fn consume(
    service: Service,
    options: GetOptions,
    flow: Arc<Flow>,
    meter: Meter,
    clock: Clock,
) -> Failure {
    // Capacity for one ack and one Get per response.
    let (requests, outbox) = mpsc::channel(2 * OUTSTANDING_GETS);
    for _ in 0..OUTSTANDING_GETS {
        if requests.try_send(get(&options)).is_err() {
            return stream_ended();
        }
    }
    let path = "/kubemq.kubemq/QueuesDownstream";
    let mut responses = match streams::open::<_, DownstreamResponse>(service, path, ReceiverStream::new(outbox)).await {
        Ok(responses) => responses,
        Err(failure) => return failure,
    };
    while let Some(result) = responses.next().await {
        let delivery = match result {
            Ok(delivery) => delivery,
            Err(status) => return status_failure(&status),
        };
        if let Some(error) = delivery.error {
            if delivery.is_get {
                return Failure::Failed(error);
            }
            meter.with(|counters| counters.rejected(1, error));
            continue;
        }
        let now = clock.now();
        let mut own = 0;
        meter.with(|counters| {
            for id in delivery.ids.iter().flatten().filter(|&&id| flow.owns(id)) {
                counters.completed(id.intended, now, 1);
                own += 1;
            }
        });
        flow.completed(own);
        flow.wake();
        if !delivery.ids.is_empty() && requests.send(settle(delivery.transaction)).await.is_err() {
            return stream_ended();
        }
        if requests.send(get(&options)).await.is_err() {
            return stream_ended();
        }
    }
    stream_ended()
}

fn get(options: &GetOptions) -> proto::QueuesDownstreamRequest {
    proto::QueuesDownstreamRequest {
        request_id: "get".to_owned(),
        client_id: options.client_id.clone(),
        request_type_data: Kind::Get.into(),
        channel: options.channel.clone(),
        max_items: options.items,
        wait_timeout: WAIT_MILLIS,
        ..proto::QueuesDownstreamRequest::default()
    }
}

fn settle(transaction: String) -> proto::QueuesDownstreamRequest {
    proto::QueuesDownstreamRequest {
        request_id: "ack".to_owned(),
        request_type_data: Kind::AckAll.into(),
        ref_transaction_id: transaction,
        ..proto::QueuesDownstreamRequest::default()
    }
}
