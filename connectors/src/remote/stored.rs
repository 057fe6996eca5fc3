//! Subscribes to the stored events of a remote broker.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{EventReceive, Subscribe};
use kubemq_proto::subscribe::ONE_OFF_CLIENT_PREFIX;
use kubemq_runtime::Clock;
use parking_lot::Mutex;
use tonic::Streaming;

use super::offset::{Offset, SavedOffset};
use super::{Remote, next, to_message, to_start};
use crate::broker::{Delivery, Start, StoredConsumer, Subscription};
use crate::saved_value::ValueKey;
use crate::{Failure, Message};

/// How long a new subscription waits for an event that the remote broker should already have.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(2);

/// A subscriber to stored events. It resumes after the last event up to which all were settled.
///
/// It asks for that event again. If the remote broker has a different one there, or has not got that far, it was set up
/// again and is read from its start.
pub(super) struct StoredEvents {
    events: tokio::sync::Mutex<EventStream>,
    /// `None` for a consumer group, whose shared offset the remote broker keeps.
    offset: Option<SavedOffset>,
    /// The received events by sequence, and whether each is settled.
    open: Mutex<BTreeMap<u64, (Offset, bool)>>,
    clock: Clock,
}

struct EventStream {
    stream: Streaming<EventReceive>,
    /// Events that have arrived but have not been delivered yet.
    buffered: Vec<Message>,
    /// The saved offset, until the first event was compared with it.
    expected: Option<Offset>,
    /// The sequence of the last event that was delivered.
    last_sequence: u64,
}

impl EventStream {
    /// Subscribes. The remote broker resumes a known client id at its own offset, so `is_exact` uses a new one.
    async fn open(remote: &Remote, subscription: &Subscription, start: Start, is_exact: bool) -> Result<Self, Failure> {
        let (start, value) = to_start(start);
        let suffix =
            if is_exact { format!("-{}", kubemq_proto::id::nuid(&remote.runtime.random)) } else { String::new() };
        let subscribe = Subscribe {
            client_id: format!("{}{suffix}", sanitize_client_id(&remote.name)),
            events_store_type_data: start.into(),
            events_store_type_value: value,
            ..remote.subscribe_to(SubscribeType::EventsStore, subscription)
        };

        // Where the token names the client, the broker accepts only that very name or a one-off id.
        let client_id = if is_exact { format!("{ONE_OFF_CLIENT_PREFIX}bridge{suffix}") } else { remote.name.clone() };
        let as_authenticated = Subscribe { client_id, ..subscribe.clone() };
        let subscribing = Box::pin(async {
            let mut client = remote.client.clone();
            match client.subscribe_to_events(subscribe).await {
                Err(denied) if denied.code() == tonic::Code::PermissionDenied => {
                    client.subscribe_to_events(as_authenticated).await
                }
                result => result,
            }
        });

        let stream = remote.call(Duration::ZERO, subscribing).await?;
        Ok(Self { stream, buffered: Vec::new(), expected: None, last_sequence: 0 })
    }

    /// Subscribes at the last event and saves that offset, because a later attempt would find another last event.
    async fn start_at_last(remote: &Remote, subscription: &Subscription, saved: &SavedOffset) -> Result<Self, Failure> {
        let mut events = Self::open(remote, subscription, Start::Last, true).await?;
        events.wait(&remote.runtime.clock, REPLAY_TIMEOUT).await?;

        // An empty channel is read from its start.
        saved.reset(events.buffered.first().map(Offset::before).unwrap_or_default()).await?;
        Ok(events)
    }

    /// Subscribes at a saved offset.
    async fn resume(remote: &Remote, subscription: &Subscription, saved: &SavedOffset) -> Result<Self, Failure> {
        let clock = &remote.runtime.clock;
        if let Some(offset) = saved.get().filter(|offset| offset.sequence > 0) {
            let mut events = Self::open(remote, subscription, Start::Sequence(offset.known_sequence()), true).await?;
            events.expected = Some(offset);
            let is_same_broker = if events.wait(clock, REPLAY_TIMEOUT).await? {
                events.skip_expected()
            } else {
                // The event has expired, or the broker has not got that far. Its last event tells which.
                let mut last = Self::open(remote, subscription, Start::Last, true).await?;
                last.wait(clock, REPLAY_TIMEOUT).await?;
                last.buffered.first().is_none_or(|last| last.sequence >= offset.known_sequence())
            };
            if is_same_broker {
                return Ok(events);
            }
            let binding = &*remote.binding;
            let address = &remote.address;
            let channel = &subscription.channel;
            tracing::warn!(binding, address, channel, "remote broker was set up again; reading it from its start");
            saved.reset(Offset::default()).await?;
        }
        Self::open(remote, subscription, Start::First, true).await
    }

    /// Waits until an event is buffered, and returns whether one is. Cancel safe.
    async fn wait(&mut self, clock: &Clock, timeout: Duration) -> Result<bool, Failure> {
        if self.buffered.is_empty()
            && let Ok(event) = clock.timeout(timeout, next(&mut self.stream)).await
        {
            self.buffered.push(to_message(event?));
        }
        Ok(!self.buffered.is_empty())
    }

    /// Returns the first buffered sequence that is not above the one before it.
    fn first_step_back(&self) -> Option<u64> {
        let sequences = self.buffered.iter().map(|event| event.sequence);
        let before = std::iter::once(self.last_sequence).chain(sequences.clone());

        sequences.zip(before).find(|(sequence, before)| sequence <= before).map(|(sequence, _)| sequence)
    }

    /// Drops the first event if it is the one at the saved offset. Returns false if it contradicts that offset.
    fn skip_expected(&mut self) -> bool {
        let (Some(expected), Some(first)) = (self.expected, self.buffered.first()) else { return true };
        let has_fingerprint = expected.fingerprint.or(expected.next_fingerprint).is_some();

        if Offset::of(first) == expected || first.sequence == expected.sequence && !has_fingerprint {
            self.buffered.remove(0);
        } else if first.sequence <= expected.known_sequence() && Offset::before(first) != expected {
            return false;
        }

        self.expected = None;
        true
    }
}

impl StoredEvents {
    pub(super) async fn open(remote: &Remote, subscription: &Subscription) -> Result<Self, Failure> {
        let offset = if subscription.group.is_empty() {
            let key = ValueKey { binding: &remote.binding, address: &remote.address, name: &subscription.channel };
            Some(SavedOffset::load(remote.local_broker.saved_value(key)).await?)
        } else {
            None
        };
        let events = match &offset {
            Some(saved) if saved.get().is_some() => EventStream::resume(remote, subscription, saved).await?,
            Some(saved) if subscription.start == Start::Last => {
                EventStream::start_at_last(remote, subscription, saved).await?
            }
            // The remote broker's offset for this client id may be another broker's, or be ahead of what was delivered.
            _ => EventStream::open(remote, subscription, subscription.start, offset.is_some()).await?,
        };
        Ok(Self {
            events: tokio::sync::Mutex::new(events),
            offset,
            open: Mutex::default(),
            clock: remote.runtime.clock.clone(),
        })
    }
}

#[async_trait]
impl StoredConsumer for StoredEvents {
    async fn receive(&self, max_messages: usize, wait: Duration) -> Result<Vec<Delivery>, Failure> {
        let mut events = self.events.lock().await;
        let has_events = events.wait(&self.clock, wait).await;
        if let (Err(_), Some(offset)) = (&has_events, &self.offset) {
            // The binding restarts now, and would otherwise repeat the events since the last save.
            offset.flush().await?;
        }
        if !has_events? {
            return Ok(Vec::new());
        }
        if let (false, Some(offset)) = (events.skip_expected(), &self.offset) {
            offset.reset(Offset::default()).await?;
            return Err(Failure::unavailable("the remote broker was set up again, so it is read from its start"));
        }
        while events.buffered.len() < max_messages
            && let Some(Ok(event)) = next(&mut events.stream).now_or_never()
        {
            events.buffered.push(to_message(event));
        }
        if let (Some(offset), Some(sequence)) = (&self.offset, events.first_step_back()) {
            // Otherwise settling an old event would settle the new one with its sequence.
            if sequence == 1 {
                offset.reset(Offset::default()).await?;
            }
            return Err(Failure::unavailable("the remote channel went back to an earlier sequence"));
        }
        // Save the start offset, so that a restart before the first settlement resumes at this event.
        if let (Some(offset), Some(first)) = (&self.offset, events.buffered.first().map(Offset::before))
            && events.last_sequence == 0
            && offset.get().is_none_or(|saved| saved.sequence == 0)
        {
            offset.reset(first).await?;
        }
        let received = std::mem::take(&mut events.buffered);
        events.last_sequence = received.last().map_or(events.last_sequence, |last| last.sequence);
        self.open.lock().extend(received.iter().map(|event| (event.sequence, (Offset::of(event), false))));
        Ok(received.into_iter().map(|message| Delivery { message, receive_count: 1, ..Delivery::default() }).collect())
    }

    /// Saves the offset up to which all events are settled.
    async fn settle(&self, sequences: &[u64]) -> Result<(), Failure> {
        let mut settled_up_to = None;
        {
            let mut open = self.open.lock();
            for sequence in sequences {
                if let Some((_, is_settled)) = open.get_mut(sequence) {
                    *is_settled = true;
                }
            }
            while let Some(first) = open.first_entry().filter(|first| first.get().1) {
                settled_up_to = Some(first.remove().0);
            }
        }
        match (&self.offset, settled_up_to) {
            (Some(offset), Some(settled_up_to)) => offset.advance(settled_up_to).await,
            _ => Ok(()),
        }
    }

    async fn nack(&self, _: u64) -> Result<(), Failure> {
        Ok(())
    }
}

/// Replaces the characters that some brokers reject in a client id.
pub(crate) fn sanitize_client_id(text: &str) -> String {
    text.chars()
        .map(|character| if character.is_ascii_alphanumeric() || character == '_' { character } else { '-' })
        .collect()
}
