//! Receives from NATS in a task of its own, so that a slow channel neither overflows the client library's buffer nor
//! lets JetStream's ack timeout expire.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_nats::connection::State;
use async_nats::jetstream::consumer::pull;
use async_nats::jetstream::message::{AckKind, Acker};
use async_nats::{Client, Message, Subscriber};
use futures_util::StreamExt as _;
use futures_util::stream::select_all;
use kubemq_connectors::Failure;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// How long JetStream waits for an acknowledgement, and how often that timer is restarted for the messages held here.
pub(crate) const ACK_WAIT: Duration = Duration::from_secs(30);
const LEASE_RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// How many bytes of core NATS messages are buffered. Core NATS has no backpressure, so further messages are dropped.
const MAX_BUFFERED_BYTES: u32 = 64 << 20;
/// What a buffered message costs in addition to its own length.
const MESSAGE_OVERHEAD_BYTES: u32 = 256;

/// The subscription ends, and the binding shows why, once this many checks in a row found the client disconnected.
const MAX_DISCONNECTED_CHECKS: u32 = 5;
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// When closing: how long to wait for further JetStream messages that were already requested.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(50);

/// A received message.
pub(crate) struct Received {
    pub(crate) message: Message,
    /// `None` for core NATS.
    pub(crate) stored: Option<(Position, Lease)>,
    _memory: Option<OwnedSemaphorePermit>,
}

/// Where a stream stores a message.
pub(crate) struct Position {
    pub(crate) stream: String,
    pub(crate) sequence: u64,
    pub(crate) timestamp_ms: i128,
}

type Leases = Arc<Mutex<BTreeMap<u64, Arc<Acker>>>>;

/// Keeps JetStream from redelivering a message until this is dropped.
pub(crate) struct Lease {
    id: u64,
    acker: Arc<Acker>,
    leases: Leases,
}

impl Lease {
    /// Acknowledges or nacks the message.
    pub(crate) async fn settle(self, kind: AckKind) -> Result<(), Failure> {
        let acker = Arc::clone(&self.acker);
        drop(self);
        let sent = acker.ack_with(kind).await;
        sent.map_err(|error| Failure::unavailable(format_args!("cannot acknowledge the message to NATS: {error}")))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.leases.lock().remove(&self.id);
    }
}

type Sender = mpsc::Sender<Result<Received, Failure>>;

/// A subscription to core NATS or to JetStream consumers.
pub(crate) struct Subscription {
    messages: mpsc::Receiver<Result<Received, Failure>>,
    /// Cancel it to stop receiving. The messages that have already arrived are still returned.
    pub(crate) closing: CancellationToken,
    task: JoinHandle<()>,
}

impl Subscription {
    /// Receives from a core NATS subscription.
    pub(crate) fn core(client: Client, binding: Arc<str>, subscriber: Subscriber) -> Self {
        let capacity = (MAX_BUFFERED_BYTES / MESSAGE_OVERHEAD_BYTES) as usize;
        Self::spawn(client, capacity, |sender, closing| receive_core(subscriber, binding, sender, closing))
    }

    /// Receives from JetStream consumers, each of which has at most `max_in_flight` unacknowledged messages.
    pub(crate) fn jetstream(client: Client, consumers: Vec<pull::Stream>, max_in_flight: usize) -> Self {
        let capacity = max_in_flight * consumers.len();
        Self::spawn(client, capacity, |sender, closing| async move {
            let leases = Leases::default();
            tokio::select! {
                biased;
                ended = receive_stored(consumers, &leases, sender, closing) => ended,
                () = renew(&leases) => Ok(()),
            }
        })
    }

    fn spawn<F>(client: Client, capacity: usize, receive: impl FnOnce(Sender, CancellationToken) -> F) -> Self
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let (sender, messages) = mpsc::channel(capacity.max(1));
        let closing = CancellationToken::new();
        let receiving = receive(sender.clone(), closing.clone());
        let task = tokio::spawn(async move {
            let ended = tokio::select! {
                biased;
                ended = receiving => ended,
                failure = disconnection(&client) => Err(failure),
            };
            if let Err(failure) = ended
                && sender.send(Err(failure)).await.is_err()
            {
                tracing::trace!("NATS subscription failed after its source stopped");
            }
        });
        Self { messages, closing, task }
    }

    /// Waits for the next message. Returns `None` after the subscription was closed or has failed. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Result<Received, Failure>> {
        self.messages.recv().await
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn ended() -> Failure {
    Failure::unavailable("NATS ended the subscription")
}

async fn receive_core(
    mut subscriber: Subscriber,
    binding: Arc<str>,
    sender: Sender,
    closing: CancellationToken,
) -> Result<(), Failure> {
    let memory = Arc::new(Semaphore::new(MAX_BUFFERED_BYTES as usize));
    let mut dropped: u64 = 0;
    while let Some(message) = closing.run_until_cancelled(subscriber.next()).await {
        let message = message.ok_or_else(ended)?;
        let bytes = u32::try_from(message.length).unwrap_or(u32::MAX).saturating_add(MESSAGE_OVERHEAD_BYTES);
        let permit = Arc::clone(&memory).try_acquire_many_owned(bytes.min(MAX_BUFFERED_BYTES)).ok();
        if permit.is_none() || sender.try_send(Ok(Received { message, stored: None, _memory: permit })).is_err() {
            dropped += 1;
            if dropped.is_power_of_two() {
                tracing::warn!(
                    binding = &*binding,
                    dropped,
                    "slow consumer: the buffer for core NATS messages is full, and new ones are dropped; store the \
                     subject in a JetStream stream to avoid this"
                );
            }
        }
    }
    Ok(())
}

async fn receive_stored(
    consumers: Vec<pull::Stream>,
    leases: &Leases,
    sender: Sender,
    closing: CancellationToken,
) -> Result<(), Failure> {
    let mut messages = select_all(consumers.into_iter().map(Box::pin));
    for id in 0.. {
        let drained = async {
            closing.cancelled().await;
            tokio::time::sleep(DRAIN_TIMEOUT).await;
        };
        let message = tokio::select! {
            biased;
            message = messages.next() => message.ok_or_else(ended)?,
            () = drained => break,
        };
        let message =
            message.map_err(|error| Failure::unavailable(format_args!("cannot receive from NATS: {error}")))?;
        let position = message.info().map(|info| Position {
            stream: info.stream.to_owned(),
            sequence: info.stream_sequence,
            timestamp_ms: info.published.unix_timestamp_nanos() / 1_000_000,
        });
        // Messages without a position would all get the same id, and count as duplicates.
        let position =
            position.map_err(|error| Failure::unavailable(format_args!("a NATS message has no position: {error}")))?;
        let (message, acker) = message.split();
        let lease = Lease { id, acker: Arc::new(acker), leases: Arc::clone(leases) };
        leases.lock().insert(id, Arc::clone(&lease.acker));
        let message = Message { reply: None, ..message };
        if sender.send(Ok(Received { message, stored: Some((position, lease)), _memory: None })).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Tells JetStream periodically that the held messages are still in progress. It never returns.
async fn renew(leases: &Leases) {
    loop {
        tokio::time::sleep(LEASE_RENEWAL_INTERVAL).await;
        let held: Vec<Arc<Acker>> = leases.lock().values().cloned().collect();
        for acker in held {
            if let Err(error) = acker.ack_with(AckKind::Progress).await {
                tracing::debug!(%error, "could not extend the ack timeout of NATS messages; they may be redelivered");
                break;
            }
        }
    }
}

/// Returns once the client has been disconnected for a while.
async fn disconnection(client: &Client) -> Failure {
    let mut checks = 0;
    while checks < MAX_DISCONNECTED_CHECKS {
        tokio::time::sleep(CONNECTION_CHECK_INTERVAL).await;
        checks = if client.connection_state() == State::Connected { 0 } else { checks + 1 };
    }
    Failure::unavailable("the connection to NATS broke, and no server accepts a new one")
}
