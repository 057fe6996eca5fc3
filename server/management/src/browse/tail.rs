//! A live tail: the events of a channel as they arrive, for a person to watch.
//!
//! It takes nothing from any subscriber and saves no offset. Stored events are read from this node's log. For other
//! events it is a subscriber without a group, which discards what it cannot show, so that its buffer never fills.

use std::future::poll_fn;
use std::ops::Range;
use std::time::Duration;

use kubemq_broker::{Channel, ChannelId, Kind};
use kubemq_formats::Subscriber;
use kubemq_formats::codec::Encoded;
use kubemq_gateway::events::Subscription;
use kubemq_gateway::{Session, validate};
use kubemq_policy::access::Action;
use tokio::sync::OwnedSemaphorePermit;

use super::{Browse, Browser, add_positions, cut};
use crate::audit::AuditEvent;
use crate::error::ManagementError;
use crate::scan::{BATCH_SIZE, Position, Scan, Scanner, Selector, Start, StoredMessage};
use crate::state::{catch_up, channel_id};

/// The max number of tails that a node serves at the same time.
pub const MAX_TAILS: usize = 16;
/// How long a tail collects the events of one batch.
pub const TAIL_INTERVAL: Duration = Duration::from_millis(250);
/// The max number of events in one batch.
pub const MAX_TAIL_EVENTS: usize = 100;
/// A batch ends with the event that takes it to this size. Bodies are cut, but tags and metadata are not.
const MAX_TAIL_BYTES: usize = 1 << 20;
/// A tail that is further behind the stored events than this skips to their end.
const MAX_TAIL_LAG: u64 = 1000;

/// The events of one interval.
#[derive(Debug, Default)]
pub struct TailBatch {
    /// The matches, the oldest first. Long bodies are cut.
    pub events: Vec<StoredMessage>,
    /// The number of events that arrived too fast to be looked at.
    pub skipped: u64,
}

/// A live view of the events that arrive in one channel. Dropping it ends the tail.
pub struct Tail {
    session: Session,
    selector: Selector,
    source: Source,
    _slot: OwnedSemaphorePermit,
}

enum Source {
    PubSub(Subscription),
    Stored(StoredEvents),
}

struct StoredEvents {
    scanner: Scanner,
    name: String,
    /// The channel when it was last seen. It may be created, or deleted and created again, while it is watched.
    channel: Option<ChannelId>,
    next_sequence: u64,
}

impl Browser {
    /// Starts to watch a channel, which need not exist yet. Only the filter and the text of `browse` apply. `client` is
    /// the id under which the tail subscribes to events that are not stored.
    ///
    /// # Errors
    ///
    /// If the request is invalid, the caller may not read the channel, or the node serves too many tails.
    pub async fn tail(
        &self,
        session: &Session,
        client: &str,
        kind: Kind,
        name: &str,
        browse: &Browse,
    ) -> Result<Tail, ManagementError> {
        session.check("", kind, name, Action::Read)?;
        let selector = Selector::new(&browse.filter, browse.text.as_deref())?;
        let busy = |_| ManagementError::Busy(format!("this node is already serving {MAX_TAILS} live tails; close one"));
        let slot = self.tails.clone().try_acquire_owned().map_err(busy)?;
        let source = match kind {
            Kind::Events => {
                let subscriber = Subscriber { client: client.into(), channel: name.into(), group: String::new() };
                Source::PubSub(session.events().subscribe_events(&subscriber).await?)
            }
            Kind::EventsStore => Source::Stored(StoredEvents::at_end(session, &self.scanner, name).await?),
            _ => return Err(ManagementError::invalid("kind", "only `events` and `events_store` have a live tail")),
        };
        self.audit_read(session, browse.described(AuditEvent::on_channel("channel.tail", kind, name))).await;
        Ok(Tail { session: session.clone(), selector, source, _slot: slot })
    }
}

impl Tail {
    /// Returns the events of the next [`TAIL_INTERVAL`].
    ///
    /// # Errors
    ///
    /// If the caller may no longer read the channel, or the log cannot be read.
    pub async fn next_batch(&mut self) -> Result<TailBatch, ManagementError> {
        match &mut self.source {
            Source::PubSub(subscription) => receive(&self.session, &self.selector, subscription).await,
            Source::Stored(stored) => {
                self.session.runtime().clock.sleep(TAIL_INTERVAL).await;
                stored.read(&self.session, &self.selector).await
            }
        }
    }
}

async fn receive(
    session: &Session,
    selector: &Selector,
    subscription: &mut Subscription,
) -> Result<TailBatch, ManagementError> {
    let clock = &session.runtime().clock;
    let deadline = session.after(TAIL_INTERVAL);
    let mut batch = TailBatch::default();
    let mut bytes = 0;
    let mut timer = clock.sleep_until(deadline);
    for received in 1_usize.. {
        let event = tokio::select! {
            biased;
            event = poll_fn(|cx| subscription.poll_next(cx)) => event?,
            () = &mut timer => break,
        };
        if batch.events.len() >= MAX_TAIL_EVENTS || bytes >= MAX_TAIL_BYTES {
            batch.skipped += 1;
        } else if let Some(event) = decode(session, event).filter(|event| selector.matches(event)).map(cut) {
            let message = &event.message;
            let tag_bytes: usize = message.tags.iter().map(|(name, value)| name.len() + value.len()).sum();
            bytes += message.id.len() + message.metadata.len() + message.body.len() + tag_bytes;
            batch.events.push(event);
        }
        if received.is_multiple_of(BATCH_SIZE) {
            tokio::task::yield_now().await;
            if clock.now() >= deadline {
                break;
            }
        }
    }
    Ok(batch)
}

fn decode(session: &Session, event: Encoded) -> Option<StoredMessage> {
    let message = event.into_event().ok()?.message;
    let stored_at = session.gateway().time().wall_time();
    Some(StoredMessage { size: message.body.len() as u64, message, stored_at, ..StoredMessage::default() })
}

impl StoredEvents {
    async fn at_end(session: &Session, scanner: &Scanner, name: &str) -> Result<Self, ManagementError> {
        catch_up(session.gateway()).await;
        let end = end_of(session, name)?;
        if end.is_none() {
            validate::channel_name(name)?;
        }
        Ok(Self {
            scanner: scanner.clone(),
            name: name.to_owned(),
            channel: end.map(|(channel, _)| channel),
            next_sequence: end.map_or(1, |(_, sequence)| sequence),
        })
    }

    async fn read(&mut self, session: &Session, selector: &Selector) -> Result<TailBatch, ManagementError> {
        session.check("", Kind::EventsStore, &self.name, Action::Read)?;
        let Some((channel, end)) = end_of(session, &self.name)? else { return Ok(TailBatch::default()) };
        if self.channel.replace(channel) != Some(channel) {
            self.next_sequence = 1;
        }
        if self.next_sequence >= end {
            return Ok(TailBatch::default());
        }
        let scan = Scan {
            start: Start::Position(Position::Sequence(self.next_sequence)),
            limit: MAX_TAIL_EVENTS,
            max_matched_bytes: MAX_TAIL_BYTES as u64,
            ..Scan::of(Kind::EventsStore, channel)
        };
        // What is stored during the scan belongs to the next batch.
        let select =
            |event: StoredMessage| (event.sequence < Some(end) && selector.matches(&event)).then(|| cut(event));
        let mut page = match self.scanner.scan(session.gateway(), &self.name, scan, select).await {
            Err(ManagementError::Busy(_)) => return Ok(TailBatch::default()),
            page => page?,
        };
        add_positions(session, Kind::EventsStore, channel, &mut page.items).await;

        let next = match page.next {
            Some(Position::Sequence(next)) => next.min(end),
            _ => end,
        };
        let lag = count_events(session, channel, next..end);
        let skipped = if lag > MAX_TAIL_LAG { lag } else { 0 };
        self.next_sequence = if skipped > 0 { end } else { next };
        Ok(TailBatch { events: page.items, skipped })
    }
}

/// Counts the events with these sequences. Aborted transactions leave gaps among them.
fn count_events(session: &Session, channel: ChannelId, sequences: Range<u64>) -> u64 {
    if sequences.is_empty() {
        return 0;
    }

    let count =
        |it: &Channel| it.waiting_after(sequences.start - 1).saturating_sub(it.waiting_after(sequences.end - 1));
    session.gateway().state().read_local(|state| state.channel_by_id(channel).map_or(0, count))
}

/// Returns the id and the stable sequence of a channel of stored events, if it exists.
fn end_of(session: &Session, name: &str) -> Result<Option<(ChannelId, u64)>, ManagementError> {
    let id = match channel_id(session, Kind::EventsStore, name) {
        Err(ManagementError::NotFound(_)) => return Ok(None),
        id => id?,
    };
    let state_reader = session.gateway().state();
    Ok(state_reader.read_local(|state| state.channel_by_id(id).map(|channel| (id, channel.stable_sequence()))))
}

#[cfg(test)]
mod tests {
    use kubemq_formats::Message;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::start::tests::start;

    #[tokio::test(flavor = "multi_thread")]
    async fn tails_are_bounded_and_count_what_they_skip() {
        let (node, management) = start(&MemoryDisk::default()).await;
        node.ready().await;
        let session = node.session();
        let all = Browse::default();
        let open = async |kind| management.browser.tail(&session, "c", kind, "busy", &all).await;
        let event = Message { client: "c".into(), channel: "busy".into(), body: "x".into(), ..Message::default() };
        let sent = 2 * MAX_TAIL_LAG;
        let mut tails = vec![open(Kind::Events).await.unwrap(), open(Kind::EventsStore).await.unwrap()];
        for _ in 0..sent {
            session.events().send_event(event.clone()).await.unwrap();
        }
        session.events().store_events((0..sent).map(|_| event.clone()).collect()).await;
        for tail in &mut tails {
            let mut shown = 0;
            let mut skipped = 0;
            while shown + skipped < sent {
                let batch = tail.next_batch().await.unwrap();
                assert!(batch.events.len() <= MAX_TAIL_EVENTS);
                shown += batch.events.len() as u64;
                skipped += batch.skipped;
            }
            assert!(shown > 0 && skipped > 0 && shown + skipped == sent, "{shown} and {skipped}");
        }
        while tails.len() < MAX_TAILS {
            tails.push(open(Kind::Events).await.unwrap());
        }
        assert!(matches!(open(Kind::Events).await, Err(ManagementError::Busy(_))));
        tails.clear();
        assert!(open(Kind::Events).await.is_ok());
        node.stop().await;
    }
}
