//! Queue clients that use every way of sending and receiving, and record their history for the
//! [`checker`](crate::checker).
#![expect(clippy::print_stderr, reason = "diagnostics are part of the test's output")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kubemq_proto::kubemq::{
    QueueMessage, QueuesDownstreamRequest, QueuesDownstreamRequestType as Kind, QueuesUpstreamRequest,
    StreamQueueMessagesRequest, StreamRequestType,
};
use kubemq_proto::strings::Rejection;
use kubemq_runtime::Random;

use crate::checker::{Rules, check};
use crate::client::{CLIENT_ID, Client, attributes, get, legacy_receive, legacy_request, sequences, settle};
use crate::history::{Event, History, Settlement};

/// Queue with unary producers and two consumer streams.
pub const SHARED: &str = "kill-shared";
/// Queue with a streaming producer and one consumer stream.
pub const SINGLE: &str = "kill-single";
/// Queue with unary producers and a consumer on the legacy stream.
pub const LEGACY: &str = "kill-old";

/// State shared by all clients of a test.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The clients' history.
    pub history: History,
    /// The clients' random number generator.
    pub random: Random,
    /// Whether a failover may take so long that receives fail, because their node is catching up.
    pub has_slow_failovers: bool,
    next: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
}

impl Workload {
    /// Returns a state with an empty history.
    #[must_use]
    pub fn new(random: Random) -> Self {
        Self {
            history: History::default(),
            random,
            has_slow_failovers: false,
            next: Arc::default(),
            stop: Arc::default(),
        }
    }

    /// Stops all clients, or lets them run again.
    pub fn set_stopped(&self, stopped: bool) {
        self.stop.store(stopped, Ordering::Relaxed);
    }

    /// Returns a unique number.
    fn number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns whether the clients should stop.
    #[must_use]
    pub fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Logs why a client stopped before it was asked to.
    fn log_early_exit(&self, operation: &str, reason: &dyn std::fmt::Debug) {
        if !self.stopped() {
            eprintln!("{operation} ended: {reason:?}");
        }
    }

    /// Creates a unique message and records that it is about to be sent.
    fn message(&self, sender: u64, channel: &str) -> QueueMessage {
        let id = format!("m{}", self.number());
        let length = match self.random.below(200) {
            0 => self.random.below(300_000),
            1..20 => self.random.below(5000),
            _ => self.random.below(200),
        };
        let mut body = id.clone().into_bytes();
        body.resize(body.len() + usize::try_from(length).expect("a small length"), b'.');
        let body = Bytes::from(body);
        self.history.record(Event::Sending { sender, id: id.clone(), channel: channel.into(), body: body.clone() });
        QueueMessage {
            message_id: id,
            client_id: CLIENT_ID.into(),
            channel: channel.into(),
            body,
            ..QueueMessage::default()
        }
    }

    /// Records the result of a send. An unknown outcome is not recorded; later deliveries show whether the message was
    /// stored.
    fn record_result(&self, id: String, error: &str) {
        let is_unknown =
            [Rejection::PublishTimeout, Rejection::OutcomeUnknown].iter().any(|it| error.ends_with(&it.to_string()));
        match error {
            "" => self.history.record(Event::Sent { id }),
            _ if is_unknown => {}
            _ => self.history.record(Event::Rejected { id }),
        }
    }
}

/// Sends messages one at a time with unary calls.
pub async fn publish_unary(workload: Workload, client: Client, channel: &'static str) {
    let sender = workload.number();
    while !workload.stopped() {
        let message = workload.message(sender, channel);
        let id = message.message_id.clone();
        match client.api.clone().send_queue_message(message).await {
            Ok(result) => workload.record_result(id, &result.into_inner().error),
            Err(error) => return workload.log_early_exit("a call", &error),
        }
    }
}

/// Sends requests over a stream, with several in flight.
pub async fn publish_by_stream(workload: Workload, client: Client, channel: &'static str) {
    let sender = workload.number();
    let Ok(mut stream) = client.try_upstream().await else { return };
    let mut in_flight: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for _ in 0..400 {
        if workload.stopped() {
            return;
        }
        let count = 1 + workload.random.below(16);
        let messages: Vec<QueueMessage> = (0..count).map(|_| workload.message(sender, channel)).collect();
        let request_id = workload.number().to_string();
        in_flight.insert(request_id.clone(), messages.iter().map(|message| message.message_id.clone()).collect());
        if !stream.try_send(QueuesUpstreamRequest { request_id, messages }).await {
            return;
        }
        let max_in_flight = usize::try_from(workload.random.below(32)).expect("a small number");
        while in_flight.len() > max_in_flight {
            let Ok(Some(response)) = stream.next_within(Duration::from_secs(30)).await else { return };
            let ids = in_flight.remove(&response.ref_request_id).expect("a response to a request in flight");
            assert_eq!(ids.len(), response.results.len());
            for (id, result) in ids.into_iter().zip(response.results) {
                workload.record_result(id, &result.error);
            }
        }
    }
}

/// Consumes over a downstream stream, using every kind of settlement.
pub async fn consume(workload: Workload, client: Client, channel: &'static str, may_release: bool) {
    let receiver = workload.number();
    receive(&workload, client, receiver, channel, may_release).await;
    workload.history.record(Event::Leaving { receiver });
}

async fn receive(workload: &Workload, client: Client, receiver: u64, channel: &'static str, may_release: bool) {
    let Ok(mut stream) = client.try_downstream().await else { return };
    while !workload.stopped() {
        let max = i32::try_from(1 + workload.random.below(64)).expect("a small number");
        let request = get(channel, max, 50);
        let id = request.request_id.clone();
        if !stream.try_send(request).await {
            return;
        }
        let response = match stream.next_within(Duration::from_secs(30)).await {
            Ok(Some(response)) => response,
            other => return workload.log_early_exit("receiving", &other),
        };
        assert_eq!(response.ref_request_id, id, "{response:?}");
        let is_catching_up = workload.has_slow_failovers && response.error == Rejection::CatchingUp.to_string();
        if is_catching_up || response.error == Rejection::Undelivered.to_string() {
            continue;
        }

        assert!(!response.is_error, "{response:?}");
        workload.history.record(Event::Confirmed { receiver });
        workload.history.delivered(receiver, channel, &response.messages);
        let mut held = sequences(&response.messages);
        // Messages that another consumer released during this poll follow those that the poll had already claimed.
        assert!(may_release || held.is_sorted(), "the messages in one response must be in order: {held:?}");
        let transaction = response.transaction_id;
        if workload.random.below(10) == 0 {
            let nacked = held.split_off(held.len() - held.len() / 4);
            if !settle_range(workload, &mut stream, receiver, channel, &transaction, nacked, Settlement::Nack).await {
                return;
            }
        }
        if may_release && workload.random.below(10) == 0 {
            workload.history.settling(receiver, channel, &held, Settlement::Release);
            if !stream.try_send(settle(Kind::CloseByClient, &transaction)).await {
                return;
            }
            continue;
        }
        if workload.random.below(2) == 0 && !held.is_empty() {
            workload.history.settling(receiver, channel, &held, Settlement::Ack);
            if !stream.try_send(settle(Kind::AckAll, &transaction)).await {
                return;
            }
        } else if !settle_range(workload, &mut stream, receiver, channel, &transaction, held, Settlement::Ack).await {
            return;
        }
    }
}

async fn settle_range(
    workload: &Workload,
    stream: &mut crate::client::Downstream,
    receiver: u64,
    channel: &str,
    transaction: &str,
    sequences: Vec<u64>,
    settlement: Settlement,
) -> bool {
    if sequences.is_empty() {
        return true;
    }
    workload.history.settling(receiver, channel, &sequences, settlement);
    let kind = if settlement == Settlement::Ack { Kind::AckRange } else { Kind::NAckRange };
    let sequence_range = sequences.iter().map(|sequence| i64::try_from(*sequence).expect("a sequence")).collect();
    stream.try_send(QueuesDownstreamRequest { sequence_range, ..settle(kind, transaction) }).await
}

/// Receives one message per stream, and acknowledges or rejects it.
pub async fn consume_legacy(workload: Workload, client: Client, channel: &'static str) {
    while !workload.stopped() {
        let receiver = workload.number();
        let Ok(mut stream) = client.try_stream().await else { return };
        if !stream.try_send(legacy_receive(channel, 600, 1)).await {
            return;
        }
        let Ok(Some(response)) = stream.next_within(Duration::from_secs(30)).await else { return };
        let Some(message) = response.message else { continue };
        let _guard = LeaveGuard { workload: &workload, receiver };
        workload.history.delivered(receiver, channel, std::slice::from_ref(&message));
        let sequence = attributes(&message).sequence;
        let (kind, settlement) = match workload.random.below(8) {
            0 => (StreamRequestType::RejectMessage, Settlement::Nack),
            _ => (StreamRequestType::AckMessage, Settlement::Ack),
        };
        workload.history.settling(receiver, channel, &[sequence], settlement);
        if !stream
            .try_send(StreamQueueMessagesRequest { ref_sequence: sequence, ..legacy_request(kind, channel) })
            .await
        {
            return;
        }
        let Ok(Some(response)) = stream.next_within(Duration::from_secs(30)).await else { return };
        assert!(!response.is_error, "{response:?}");
        workload.history.record(Event::Confirmed { receiver });
    }
}

/// Records on drop that a consumer has left, however its exchange ends.
struct LeaveGuard<'a> {
    workload: &'a Workload,
    receiver: u64,
}

impl Drop for LeaveGuard<'_> {
    fn drop(&mut self) {
        self.workload.history.record(Event::Leaving { receiver: self.receiver });
    }
}

/// Receives and acknowledges all remaining messages.
///
/// # Panics
///
/// Panics if no server is reachable at `address`.
pub async fn drain(workload: &Workload, address: &str) {
    let client = Client::connect(address).await;
    for channel in [SHARED, SINGLE, LEGACY] {
        let receiver = workload.number();
        let mut stream = client.downstream().await;
        loop {
            let response = stream.get(get(channel, 1024, 1000)).await;
            workload.history.record(Event::Confirmed { receiver });
            if response.messages.is_empty() {
                break;
            }
            workload.history.delivered(receiver, channel, &response.messages);
            workload.history.settling(receiver, channel, &sequences(&response.messages), Settlement::Ack);
            stream.send(settle(Kind::AckAll, &response.transaction_id)).await;
        }
    }
}

/// Runs the checker on the history.
///
/// # Panics
///
/// Panics with the violations, if there are any.
pub fn assert_no_violations(workload: &Workload, seed: u64) {
    let events = workload.history.events();
    let rules = Rules { single_consumer: BTreeSet::from([SINGLE.into()]), drained: true };
    let violations = check(&events, &rules);
    let count = |kind: fn(&Event) -> bool| events.iter().filter(|event| kind(event)).count();
    let sent = count(|event| matches!(event, Event::Sent { .. }));
    let begun = count(|event| matches!(event, Event::Sending { .. }));
    let delivered = count(|event| matches!(event, Event::Delivered { .. }));
    eprintln!("{begun} sends started, {sent} acknowledged, {delivered} deliveries, {} violations", violations.len());
    let texts: Vec<String> = violations.iter().take(20).map(ToString::to_string).collect();
    assert!(
        violations.is_empty(),
        "seed {seed}: {} violations, starting with:\n{}",
        violations.len(),
        texts.join("\n")
    );
    assert!(sent > 0 && delivered > 0, "the workload sent or delivered no messages");
}
