//! A queue of another broker.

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

use super::{Remote, next, told};
use crate::broker::{Delivery, Policy, Stored};
use crate::{Failure, Message, path};

/// How long one request for messages waits: some brokers take no settlement before it is answered.
const WAIT: Duration = Duration::from_secs(5);
/// Settlements that may be on their way out.
const ON_THEIR_WAY: usize = 64;
/// How long the other broker may take to take the last settlements.
const LAST: Duration = Duration::from_secs(5);

/// Reads a queue. What is not settled is there for others when the stream behind it ends.
pub(super) struct Queue {
    channel: String,
    client: String,
    /// What this broker is called.
    id: Arc<str>,
    requests: mpsc::Sender<QueuesDownstreamRequest>,
    reading: tokio::sync::Mutex<Downstream>,
    /// In which transaction each message was taken.
    held: Mutex<BTreeMap<u64, Arc<str>>>,
    runtime: Runtime,
}

struct Downstream {
    /// Nothing once this is closed.
    answers: Option<Streaming<QueuesDownstreamResponse>>,
    /// How many messages were asked for and have not come yet.
    asked: Option<usize>,
    /// How many to ask for: a broker that has fewer waits until it has so many. So it is one, and more as long as they
    /// come.
    pace: usize,
}

impl Queue {
    pub(super) async fn open(remote: &Remote, channel: &str) -> Result<Self, Failure> {
        let (requests, receiver) = mpsc::channel(ON_THEIR_WAY);
        let mut client = remote.client.clone();
        let answers = remote.call(Duration::ZERO, client.queues_downstream(ReceiverStream::new(receiver))).await?;
        Ok(Self {
            channel: channel.to_owned(),
            client: remote.name.clone(),
            id: Arc::clone(&remote.id),
            requests,
            reading: tokio::sync::Mutex::new(Downstream { answers: Some(answers), asked: None, pace: 1 }),
            held: Mutex::default(),
            runtime: remote.runtime.clone(),
        })
    }

    async fn ask(&self, request: QueuesDownstreamRequest) -> Result<(), Failure> {
        self.requests.send(request).await.map_err(|_| Failure::unavailable("the other broker ended the connection"))
    }

    async fn get(&self, most: usize, wait: Duration) -> Result<(), Failure> {
        self.ask(QueuesDownstreamRequest {
            client_id: self.client.clone(),
            request_type_data: Kind::Get.into(),
            channel: self.channel.clone(),
            max_items: i32::try_from(most).unwrap_or(i32::MAX),
            wait_timeout: i32::try_from(wait.min(WAIT).as_millis()).unwrap_or(i32::MAX),
            ..QueuesDownstreamRequest::default()
        })
        .await
    }

    /// Returns what settles messages: a request for each transaction that holds some of them. They are held no longer.
    fn settlements(&self, kind: Kind, sequences: &[u64]) -> Vec<QueuesDownstreamRequest> {
        let mut transactions: BTreeMap<Arc<str>, Vec<i64>> = BTreeMap::new();
        let mut held = self.held.lock();
        for sequence in sequences {
            if let Some(transaction) = held.remove(sequence) {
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
impl Stored for Queue {
    async fn take(&self, most: usize, wait: Duration) -> Result<Vec<Delivery>, Failure> {
        let mut reading = self.reading.lock().await;
        let reading = &mut *reading;
        let Some(answers) = &mut reading.answers else { return Err(Failure::unavailable("the queue is closed")) };
        loop {
            let asked = match reading.asked {
                // Whoever asked did not wait for the answer.
                Some(asked) => asked,
                None => {
                    let asked = reading.pace.min(most).max(1);
                    self.get(asked, if asked > 1 { Duration::ZERO } else { wait }).await?;
                    *reading.asked.insert(asked)
                }
            };
            let answer = next(answers).await?;
            if answer.request_type_data != i32::from(Kind::Get) {
                // It was settled before, or is there for others again.
                tracing::debug!(channel = self.channel, error = answer.error, "a message could not be settled");
                continue;
            }
            reading.asked = None;
            if answer.is_error {
                return Err(told(&answer.error));
            }
            reading.pace = if answer.messages.len() < asked { 1 } else { (asked * 2).min(most.max(1)) };
            if answer.messages.is_empty() && asked > 1 {
                continue;
            }
            let transaction: Arc<str> = answer.transaction_id.into();
            let taken: Vec<Delivery> = answer.messages.into_iter().map(delivery).collect();
            self.held.lock().extend(taken.iter().map(|taken| (taken.message.sequence, Arc::clone(&transaction))));
            let (ended, taken): (Vec<_>, Vec<_>) =
                taken.into_iter().partition(|taken| path::ends(&taken.message, &self.id));
            if ended.is_empty() {
                return Ok(taken);
            }
            let ended: Vec<u64> = ended.iter().map(|ended| ended.message.sequence).collect();
            for settlement in self.settlements(Kind::AckRange, &ended) {
                // Nothing is awaited here, so that what was taken is not lost with this call. Those for which there is no
                // room now come again, and end again.
                self.requests.try_send(settlement).ok();
            }
            if !taken.is_empty() {
                return Ok(taken);
            }
        }
    }

    async fn settle(&self, sequences: &[u64]) -> Result<(), Failure> {
        for settlement in self.settlements(Kind::AckRange, sequences) {
            self.ask(settlement).await?;
        }
        Ok(())
    }

    async fn give_back(&self, sequence: u64) -> Result<(), Failure> {
        for settlement in self.settlements(Kind::NAckRange, &[sequence]) {
            self.ask(settlement).await?;
        }
        Ok(())
    }
}

impl Drop for Queue {
    /// Leaves in order: the other broker takes the last settlements, and then sees the end of the requests.
    fn drop(&mut self) {
        if let Some(mut answers) = self.reading.get_mut().answers.take() {
            let clock = self.runtime.clock.clone();
            let leaving = async move {
                // Whatever it says now, nobody waits for it, and what it gives is there for others.
                clock.timeout(LAST, async { while let Ok(Some(_)) = answers.message().await {} }).await.ok();
            };
            drop(self.runtime.tasks.spawn("remote-queue", OnFailure::Log, leaving));
        }
    }
}

fn delivery(message: QueueMessage) -> Delivery {
    let QueueMessage { message_id, client_id, channel, metadata, body, tags, attributes, policy, .. } = message;
    let (attributes, policy) = (attributes.unwrap_or_default(), policy.unwrap_or_default());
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
        },
        receive_count: number(attributes.receive_count),
        policy: Policy {
            expiration_seconds: number(policy.expiration_seconds),
            delay_seconds: 0,
            max_receive_count: number(policy.max_receive_count),
            dead_letter_queue: policy.max_receive_queue,
        },
        expires_at: attributes.expiration_at,
    }
}
