//! Consumes a queue of a remote broker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kubemq_proto::kubemq::{
    QueueMessage, QueuesDownstreamRequest, QueuesDownstreamRequestType as Kind, QueuesDownstreamResponse,
};
use kubemq_runtime::{OnFailure, Runtime};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::held::{Arrival, Held};
use super::{Remote, classify_error, next};
use crate::broker::{Delivery, Policy, StoredConsumer};
use crate::{Failure, Message};

/// How long one poll waits. It is short because some brokers process no settlement until the poll has returned.
const MAX_POLL_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of requests queued for sending.
const MAX_QUEUED_REQUESTS: usize = 64;
/// How long the remote broker may take to process the final settlements.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A queue consumer. Unsettled messages are released to other consumers when its stream ends.
pub(super) struct Queue {
    channel: String,
    client: String,
    requests: mpsc::Sender<QueuesDownstreamRequest>,
    downstream: tokio::sync::Mutex<Downstream>,
    held: Mutex<Held>,
    runtime: Runtime,
}

struct Downstream {
    /// `None` once the consumer is closed.
    responses: Option<Streaming<QueuesDownstreamResponse>>,
    /// How many messages the outstanding poll requested, if there is one.
    requested: Option<usize>,
    /// How many messages to request. A broker with fewer waits until it has that many, so this starts at one and grows
    /// while polls come back full.
    poll_size: usize,
}

impl Queue {
    pub(super) async fn open(remote: &Remote, channel: &str) -> Result<Self, Failure> {
        let (requests, receiver) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let mut client = remote.client.clone();
        let responses = remote.call(Duration::ZERO, client.queues_downstream(ReceiverStream::new(receiver))).await?;
        Ok(Self {
            channel: channel.to_owned(),
            client: remote.name.clone(),
            requests,
            downstream: tokio::sync::Mutex::new(Downstream {
                responses: Some(responses),
                requested: None,
                poll_size: 1,
            }),
            held: Mutex::default(),
            runtime: remote.runtime.clone(),
        })
    }

    async fn send(&self, request: QueuesDownstreamRequest) -> Result<(), Failure> {
        self.requests.send(request).await.map_err(|_| Failure::unavailable("the remote broker closed the connection"))
    }

    async fn poll(&self, max_messages: usize, wait: Duration) -> Result<(), Failure> {
        self.send(QueuesDownstreamRequest {
            client_id: self.client.clone(),
            request_type_data: Kind::Get.into(),
            channel: self.channel.clone(),
            max_items: i32::try_from(max_messages).unwrap_or(i32::MAX),
            wait_timeout: i32::try_from(wait.min(MAX_POLL_WAIT).as_millis()).unwrap_or(i32::MAX),
            ..QueuesDownstreamRequest::default()
        })
        .await
    }

    /// Holds the messages of a response, and returns those that were not passed on before.
    fn keep(&self, response: QueuesDownstreamResponse) -> Result<Vec<Delivery>, Failure> {
        let transaction: Arc<str> = response.transaction_id.into();
        let mut new = Vec::new();
        let mut acknowledged = Vec::new();

        for received in response.messages.into_iter().map(delivery) {
            match self.held.lock().add(&received, &transaction) {
                Arrival::New => new.push(received),
                Arrival::Held => {}
                Arrival::Acknowledged => acknowledged.push(received.message.sequence),
                Arrival::Conflict => {
                    return Err(Failure::unavailable("the remote queue was deleted and created again"));
                }
            }
        }

        // Waiting could cancel the call, and lose the new messages. If this fails, the others just return once more.
        for settlement in self.settlements(Kind::AckRange, &acknowledged) {
            self.requests.try_send(settlement).ok();
        }
        Ok(new)
    }

    /// Builds the requests that settle these messages, one per transaction, and stops tracking the messages.
    fn settlements(&self, kind: Kind, sequences: &[u64]) -> Vec<QueuesDownstreamRequest> {
        let mut transactions: BTreeMap<Arc<str>, Vec<i64>> = BTreeMap::new();
        let mut held = self.held.lock();
        for sequence in sequences {
            if let Some(transaction) = held.settle(*sequence, kind == Kind::AckRange) {
                transactions.entry(transaction).or_default().push(sequence.cast_signed());
            }
        }
        let request = |(transaction, sequence_range): (Arc<str>, _)| QueuesDownstreamRequest {
            client_id: self.client.clone(),
            request_type_data: kind.into(),
            ref_transaction_id: transaction.to_string(),
            sequence_range,
            ..QueuesDownstreamRequest::default()
        };
        transactions.into_iter().map(request).collect()
    }
}

#[async_trait]
impl StoredConsumer for Queue {
    async fn receive(&self, max_messages: usize, wait: Duration) -> Result<Vec<Delivery>, Failure> {
        let mut downstream = self.downstream.lock().await;
        let downstream = &mut *downstream;
        let Some(responses) = &mut downstream.responses else {
            return Err(Failure::unavailable("the queue is closed"));
        };
        loop {
            let requested = match downstream.requested {
                // An earlier call was cancelled before its response arrived.
                Some(requested) => requested,
                None => {
                    let requested = downstream.poll_size.min(max_messages).max(1);
                    self.poll(requested, if requested > 1 { Duration::ZERO } else { wait }).await?;
                    *downstream.requested.insert(requested)
                }
            };
            let response = next(responses).await?;
            if response.request_type_data != i32::from(Kind::Get) {
                // The message was already settled, or was released to other consumers.
                tracing::debug!(
                    channel = self.channel,
                    error = response.error,
                    "could not settle a message at the remote broker"
                );
                continue;
            }
            downstream.requested = None;
            if response.is_error {
                return Err(classify_error(&response.error));
            }
            downstream.poll_size =
                if response.messages.len() < requested { 1 } else { (requested * 2).min(max_messages.max(1)) };
            if response.messages.is_empty() && requested > 1 {
                continue;
            }
            return self.keep(response);
        }
    }

    async fn settle(&self, sequences: &[u64]) -> Result<(), Failure> {
        for settlement in self.settlements(Kind::AckRange, sequences) {
            self.send(settlement).await?;
        }
        Ok(())
    }

    async fn nack(&self, sequence: u64) -> Result<(), Failure> {
        for settlement in self.settlements(Kind::NAckRange, &[sequence]) {
            self.send(settlement).await?;
        }
        Ok(())
    }
}

impl Drop for Queue {
    /// Closes gracefully: the remote broker processes the final settlements and then sees the end of the request
    /// stream.
    fn drop(&mut self) {
        if let Some(mut responses) = self.downstream.get_mut().responses.take() {
            let clock = self.runtime.clock.clone();
            let draining = async move {
                // Discard any further responses. Messages delivered now are released to other consumers.
                clock.timeout(CLOSE_TIMEOUT, async { while let Ok(Some(_)) = responses.message().await {} }).await.ok();
            };
            drop(self.runtime.tasks.spawn("remote-queue", OnFailure::Log, draining));
        }
    }
}

fn delivery(message: QueueMessage) -> Delivery {
    let QueueMessage { message_id, client_id, channel, metadata, body, tags, attributes, policy, .. } = message;
    let attributes = attributes.unwrap_or_default();
    let policy = policy.unwrap_or_default();
    let number = |number: i32| u32::try_from(number).unwrap_or(0);
    Delivery {
        message: Message {
            id: message_id,
            channel,
            sequence: attributes.sequence,
            sent_at: attributes.timestamp,
            client: client_id,
            metadata,
            body,
            tags,
            ..Message::default()
        },
        receive_count: number(attributes.receive_count),
        policy: Policy {
            expiration_seconds: number(policy.expiration_seconds),
            delay_seconds: 0,
            max_receive_count: number(policy.max_receive_count),
            dead_letter_queue: policy.max_receive_queue,
        },
        expires_at: attributes.expiration_at,
        priority: 0,
    }
}
