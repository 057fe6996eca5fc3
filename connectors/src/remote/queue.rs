//! Consumes a queue of a remote broker.
//!
//! Each poll asks the broker not to count what is only held, and names the binding, so that the broker ends the stream
//! of its previous run. KubeMQ ignores both.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use kubemq_proto::downstream::{CONSUMER_NAME, UNCOUNTED_CLOSE};
use kubemq_proto::kubemq::{
    QueueMessage, QueuesDownstreamRequest, QueuesDownstreamRequestType as Kind, QueuesDownstreamResponse,
};
use kubemq_proto::strings::Rejection;
use kubemq_runtime::{OnFailure, Runtime};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::held::{Arrival, Held};
use super::{Remote, classify_error, next};
use crate::broker::{Delivery, Policy, Reacquired, RemoteQueue, StoredConsumer};
use crate::{Failure, Message};

/// How long one poll waits. It is short because some brokers process no settlement until the poll has returned.
const MAX_POLL_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of requests queued for sending.
const MAX_QUEUED_REQUESTS: usize = 64;
/// How long the remote broker may take to end the last poll and process the final settlements.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A queue consumer. Unsettled messages are released to other consumers when its stream ends.
pub(super) struct Queue {
    channel: String,
    /// A name that this source has on every node and in every run. Another cluster may have the same binding.
    consumer_name: Option<String>,
    requests: RequestSender,
    downstream: tokio::sync::Mutex<Downstream>,
    held: Mutex<Held>,
    /// Whether the broker has confirmed that it does not count what is only held.
    is_uncounted: AtomicBool,
    runtime: Runtime,
}

#[derive(Clone)]
struct RequestSender {
    client: String,
    sender: mpsc::Sender<QueuesDownstreamRequest>,
}

impl RequestSender {
    /// Returns a poll or a close that counts against no message.
    fn uncounted(&self, kind: Kind) -> QueuesDownstreamRequest {
        QueuesDownstreamRequest {
            client_id: self.client.clone(),
            request_type_data: kind.into(),
            metadata: [(UNCOUNTED_CLOSE.to_owned(), "true".to_owned())].into(),
            ..QueuesDownstreamRequest::default()
        }
    }

    async fn send(&self, request: QueuesDownstreamRequest) -> Result<(), Failure> {
        self.sender.send(request).await.map_err(|_| Failure::unavailable("the remote broker closed the connection"))
    }

    async fn close(&self, transaction: &str) -> Result<(), Failure> {
        let ref_transaction_id = transaction.to_owned();
        self.send(QueuesDownstreamRequest { ref_transaction_id, ..self.uncounted(Kind::CloseByClient) }).await
    }
}

#[derive(Default)]
struct Downstream {
    /// `None` once the consumer is closed.
    responses: Option<Streaming<QueuesDownstreamResponse>>,
    /// How many messages the outstanding poll requested, if there is one.
    requested: Option<usize>,
    /// How many messages to request. A broker with fewer waits until it has that many, so this starts at one and grows
    /// while polls come back full.
    poll_size: usize,
}

impl Downstream {
    /// Waits for the response to the outstanding poll. Cancel safe.
    async fn poll_response(&mut self) -> Result<QueuesDownstreamResponse, Failure> {
        let responses = self.responses.as_mut().ok_or_else(|| Failure::unavailable("the queue is closed"))?;
        loop {
            let response = next(responses).await?;
            if response.request_type_data == i32::from(Kind::Get) {
                self.requested = None;

                // Another poll cures that error, whereas a failure would release the messages in progress.
                let has_failed = response.is_error && response.error != Rejection::Undelivered.to_string();
                return if has_failed { Err(classify_error(&response.error)) } else { Ok(response) };
            }

            // The message was already settled, or was released to other consumers.
            tracing::debug!(error = response.error, "could not settle a message at the remote broker");
        }
    }

    /// Returns the messages of these transactions to their queue, and those that an outstanding poll receives.
    async fn release(&mut self, requests: &RequestSender, transactions: BTreeSet<Arc<str>>) -> Result<(), Failure> {
        for transaction in transactions {
            requests.close(&transaction).await?;
        }

        if self.requested.is_some() {
            let response = self.poll_response().await?;
            requests.close(&response.transaction_id).await?;
        }
        Ok(())
    }
}

impl Queue {
    pub(super) async fn open(remote: &Remote, channel: &str) -> Result<Self, Failure> {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let mut client = remote.client.clone();
        let responses = remote.call(Duration::ZERO, client.queues_downstream(ReceiverStream::new(receiver))).await?;
        let cluster_id = remote.local_broker.cluster_id();

        Ok(Self {
            channel: channel.to_owned(),
            consumer_name: cluster_id.map(|id| format!("{id}/{}/{}", remote.binding, remote.source_index)),
            requests: RequestSender { client: remote.name.clone(), sender },
            downstream: tokio::sync::Mutex::new(Downstream {
                responses: Some(responses),
                requested: None,
                poll_size: 1,
            }),
            held: Mutex::default(),
            is_uncounted: AtomicBool::new(false),
            runtime: remote.runtime.clone(),
        })
    }

    async fn poll(&self, downstream: &mut Downstream, max_messages: usize, wait: Duration) -> Result<(), Failure> {
        let mut request = QueuesDownstreamRequest {
            channel: self.channel.clone(),
            max_items: i32::try_from(max_messages).unwrap_or(i32::MAX),
            wait_timeout: i32::try_from(wait.min(MAX_POLL_WAIT).as_millis()).unwrap_or(i32::MAX),
            ..self.requests.uncounted(Kind::Get)
        };
        if let Some(name) = &self.consumer_name {
            request.metadata.insert(CONSUMER_NAME.to_owned(), name.clone());
        }

        self.requests.send(request).await?;
        downstream.requested = Some(max_messages);
        Ok(())
    }

    /// Holds the messages of a response, and returns those that were not passed on before.
    fn keep(&self, response: QueuesDownstreamResponse) -> Result<Vec<Delivery>, Failure> {
        self.is_uncounted.store(response.metadata.contains_key(UNCOUNTED_CLOSE), Ordering::Relaxed);

        let transaction: Arc<str> = response.transaction_id.into();
        let mut new = Vec::new();

        for received in response.messages.into_iter().map(delivery) {
            match self.held.lock().add(&received.message, &transaction) {
                Arrival::New => new.push(received),
                Arrival::Held => {}
                Arrival::Conflict => {
                    return Err(Failure::unavailable("the remote queue was deleted and created again"));
                }
            }
        }
        Ok(new)
    }

    /// Builds the requests that settle these messages, one per transaction, and stops tracking the messages.
    fn settlements(&self, kind: Kind, sequences: &[u64]) -> Vec<QueuesDownstreamRequest> {
        let mut transactions: BTreeMap<Arc<str>, Vec<i64>> = BTreeMap::new();
        let mut held = self.held.lock();
        for sequence in sequences {
            if let Some(transaction) = held.settle(*sequence) {
                transactions.entry(transaction).or_default().push(sequence.cast_signed());
            }
        }
        let request = |(transaction, sequence_range): (Arc<str>, _)| QueuesDownstreamRequest {
            client_id: self.requests.client.clone(),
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
        loop {
            let requested = match downstream.requested {
                // An earlier call was cancelled before its response arrived.
                Some(requested) => requested,
                None => {
                    let requested = downstream.poll_size.min(max_messages).max(1);
                    self.poll(&mut downstream, requested, if requested > 1 { Duration::ZERO } else { wait }).await?;
                    requested
                }
            };

            let response = downstream.poll_response().await?;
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
            self.requests.send(settlement).await?;
        }
        Ok(())
    }

    async fn nack(&self, sequence: u64) -> Result<(), Failure> {
        for settlement in self.settlements(Kind::NAckRange, &[sequence]) {
            self.requests.send(settlement).await?;
        }
        Ok(())
    }

    fn as_remote_queue(&self) -> Option<&dyn RemoteQueue> {
        Some(self)
    }
}

#[async_trait]
impl RemoteQueue for Queue {
    fn counts_held_messages(&self) -> bool {
        !self.is_uncounted.load(Ordering::Relaxed)
    }

    async fn release_all(&self) -> Result<(), Failure> {
        let mut downstream = self.downstream.lock().await;
        let transactions = self.held.lock().release_all();

        downstream.release(&self.requests, transactions).await
    }

    async fn reacquire(&self, extra: usize, poll_size: usize) -> Result<Reacquired, Failure> {
        let mut downstream = self.downstream.lock().await;
        let mut wanted = self.held.lock().released() + extra;
        let mut new = Vec::new();

        while wanted > 0 {
            self.poll(&mut downstream, wanted.min(poll_size), Duration::ZERO).await?;
            let response = downstream.poll_response().await?;
            if response.messages.is_empty() {
                break;
            }

            wanted = wanted.saturating_sub(response.messages.len());
            new.extend(self.keep(response)?);
            if !new.is_empty() && self.held.lock().released() == 0 {
                break;
            }
        }

        Ok(Reacquired { gone: self.held.lock().forget_released(), new })
    }
}

impl Drop for Queue {
    /// Closes gracefully: the remote broker processes the final settlements, gets the other messages back, and then
    /// sees the end of the request stream.
    fn drop(&mut self) {
        let mut downstream = std::mem::take(self.downstream.get_mut());
        let transactions = self.held.get_mut().release_all();
        let requests = self.requests.clone();
        let close = async move {
            downstream.release(&requests, transactions).await.ok();
            drop(requests);

            // No poll is outstanding, so this returns at the end of the stream.
            downstream.poll_response().await.ok();
        };

        let clock = self.runtime.clock.clone();
        let closing = async move {
            clock.timeout(CLOSE_TIMEOUT, close).await.ok();
        };
        drop(self.runtime.tasks.spawn("remote-queue", OnFailure::Log, closing));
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
