//! The cursors of subscribers to stored events: reserving a subscriber's key, finding where it starts, and opening its
//! cursor in the replicated state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{Channel, ChannelId, Kind, Name, Outcome, Start, SubscriberKey};
use kubemq_proto::subscribe::{CompatibilityMode, Position};
use kubemq_replica::Unavailable;
use kubemq_replica::connection::Connection;
use kubemq_replica::dispatch::{Member, OpenedCursor, SharedState, SubscriptionKey};

use super::EventStore;
use crate::Error;

/// How long to wait for a client's previous subscription to end. The client may have noticed the end before this node
/// did.
const UNSUBSCRIBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How many times opening a cursor is attempted while its outcome is unknown.
const MAX_OPEN_ATTEMPTS: usize = 5;

impl EventStore {
    /// In strict mode a client may have only one subscription. Returns a guard that blocks its others until it is
    /// dropped.
    pub(super) async fn lock_client(&self, client: &str) -> Result<Option<PendingSubscription>, Error> {
        if self.mode == CompatibilityMode::Lenient {
            return Ok(None);
        }

        let client = Name::new(client).map_err(|_| Error::SubscriberId)?;
        // No channel has an empty name, so this key never joins.
        let key = SubscriptionKey::new("", SubscriberKey::client(&client));
        self.announce(&key).await.map(Some).ok_or(Error::AlreadySubscribed)
    }

    /// Reserves the subscriber's key. Returns `None` if the client still has an individual subscription to the channel
    /// and may not have a second one.
    pub(super) async fn announce(&self, key: &SubscriptionKey) -> Option<PendingSubscription> {
        let announced = |key: &SubscriptionKey, from| PendingSubscription {
            shared_state: self.shared_state.clone(),
            key: key.clone(),
            from,
            joined: false,
        };
        let clock = &self.runtime.clock;
        let deadline = clock.now() + UNSUBSCRIBE_TIMEOUT;

        // Read the offset first, so that events stored from now on are delivered even if the other subscription
        // consumes them meanwhile.
        let from = self.saved_offset(key);
        loop {
            // If the key is in use, this returns a notifier that fires when its subscription ends.
            let left = match self.shared_state.subscribers().announce(key) {
                Ok(()) => return Some(announced(key, None)),
                Err(left) => left,
            };

            // Register before checking again, so that an end in between is not missed.
            let mut notified = std::pin::pin!(left.notified());
            notified.as_mut().enable();
            if self.shared_state.subscribers().is_free(key) {
                continue;
            }
            if clock.timeout_at(deadline, notified).await.is_err() {
                break;
            }
        }

        if self.is_strict || self.mode == CompatibilityMode::Strict {
            return None;
        }

        let mut key = key.clone();
        self.shared_state.subscribers().announce_another(&mut key);
        Some(announced(&key, from))
    }

    /// Converts a position to the start of a cursor. A time is looked up here, because that may read the log.
    pub(super) async fn start(
        &self,
        key: &SubscriptionKey,
        position: Position,
        is_forced: bool,
    ) -> Result<Start, Unavailable> {
        let time = match position {
            Position::New => return Ok(Start::New),
            Position::First => return Ok(Start::First),
            Position::Last => return Ok(Start::Last),
            Position::Sequence(sequence) => return Ok(Start::At(sequence)),
            Position::Time(time) => self.time.offset().to_cluster_time(time),
            Position::Ago(ago) => self.time.now().0.saturating_sub(ago),
        };

        // Catch up with the leader, so that the lookups below see every committed offset and event.
        self.leadership.barrier().await?;
        if !is_forced && self.saved_offset(key).is_some() {
            // The saved offset wins, so the search would be wasted.
            return Ok(Start::New);
        }

        let found = self.shared_state.read(|state| state.channel(Kind::EventsStore, &key.channel).map(Channel::id));
        let Some(channel) = found else {
            // The channel's first event may be stored before this subscription is, and is then newer than a past start
            // time.
            return Ok(if time > self.time.now().0 { Start::New } else { Start::First });
        };

        let index = self.messages.index();
        let time = match position {
            Position::Time(wall_time) => Box::pin(index.search_start(channel, wall_time)).await?,
            _ => time,
        };
        Ok(Start::At(index.first_event_from(channel, time).await?))
    }

    /// Submits an operation that opens a cursor, and repeats it while its outcome is unknown. Returns the channel, and
    /// the sequence after which delivery starts.
    pub(super) async fn submit_open(&self, operation: Bytes) -> Result<(ChannelId, u64), Error> {
        let mut outcomes = Err(Unavailable::Unknown);
        for _ in 0..MAX_OPEN_ATTEMPTS {
            outcomes = self.proposer.submit(vec![operation.clone()]).await;
            if outcomes != Err(Unavailable::Unknown) {
                break;
            }
        }

        match outcomes?.first() {
            Some(Outcome::Opened { channel, after }) => Ok((*channel, *after)),
            Some(Outcome::Rejected(reason)) => Err((*reason).into()),
            _ => Err(Unavailable::Unknown.into()),
        }
    }

    /// Checks that the index has memory for a new cursor. A full disk still takes one, so that its events can be read
    /// before they are deleted.
    pub(super) fn check_index_capacity(&self) -> Result<(), Error> {
        if self.status.index_memory().is_full() { Err(Error::IndexFull) } else { Ok(()) }
    }

    /// Logs a warning if events from sequence `next` on were removed before the subscriber received them.
    pub(super) fn warn_if_removed(&self, key: &SubscriptionKey, next: u64) {
        self.shared_state.read(|state| {
            if let Some(channel) = state.channel(Kind::EventsStore, &key.channel) {
                key.warn_if_removed(channel, next);
            }
        });
    }

    pub(super) fn cursor_generation(&self, key: &SubscriptionKey) -> u64 {
        self.shared_state.read(|state| {
            state
                .channel(Kind::EventsStore, &key.channel)
                .map_or(0, |channel| channel.cursor_generation(&key.subscriber))
        })
    }

    /// Returns the saved offset of a known subscriber.
    pub(super) fn saved_offset(&self, key: &SubscriptionKey) -> Option<u64> {
        self.shared_state.read(|state| state.channel(Kind::EventsStore, &key.channel)?.cursor(&key.subscriber))
    }
}

/// A subscription that is about to start. Dropping it cancels the subscription.
pub(super) struct PendingSubscription {
    shared_state: SharedState,
    pub(super) key: SubscriptionKey,
    /// An earlier offset than the cursor's may apply: another subscription with this client id may have moved that.
    pub(super) from: Option<u64>,
    joined: bool,
}

impl PendingSubscription {
    pub(super) fn join(mut self, cursor: OpenedCursor, connection: Connection) -> Option<Arc<Member>> {
        debug_assert!(!self.key.channel.is_empty(), "the key that locks a client must never join a channel");
        self.joined = true;
        let after = self.from.map_or(cursor.after, |from| from.min(cursor.after));
        self.shared_state.subscribers().join(&self.key, OpenedCursor { after, ..cursor }, connection)
    }
}

impl Drop for PendingSubscription {
    fn drop(&mut self) {
        if !self.joined {
            self.shared_state.subscribers().withdraw(&self.key);
        }
    }
}
