//! Opens a subscription to stored events: checks it, decides where it starts, and opens its cursor.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{
    AUDIT_CHANNEL, Channel, ChannelId, Kind, Name, Operation, Outcome, Start, StartRequest, SubscriberKey,
};
use kubemq_proto::subscribe::{self, CompatibilityMode, Position};

use super::sent_events::SentEvents;
use super::{FETCH_EVENTS, StoredSubscription};
use crate::dispatch::subscriptions::OpenedCursor;
use crate::dispatch::{Member, SubscriptionKey};
use crate::policy::access::Action;
use crate::policy::rules::StartPolicy;
use crate::session::events::remote_events::RemoteEvents;
use crate::session::{Error, Gateway, Session, Subscriber, Unavailable, validate};
use crate::status::traffic::Side;
use crate::types::codec::{self, SubscriberRecord};
use crate::types::connection::Connection;

/// How long to wait for a client's previous subscription to end. The client may have noticed the end before this node
/// did.
const UNSUBSCRIBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How many times opening a cursor is attempted while its outcome is unknown.
pub(in crate::session) const MAX_OPEN_ATTEMPTS: usize = 5;

/// The caller's operations on subscriptions to stored events and on their offsets.
#[derive(Clone, Copy)]
pub struct StoredEvents<'a> {
    session: &'a Session,
}

impl Session {
    /// Returns the caller's operations on subscriptions to stored events and on their offsets.
    #[must_use]
    pub fn stored_events(&self) -> StoredEvents<'_> {
        StoredEvents { session: self }
    }
}

impl StoredEvents<'_> {
    /// Subscribes to stored events. A known subscriber resumes at its saved offset, unless the channel's
    /// [`StartPolicy`] lets the position win. The position is resolved by the time this returns. If the client already
    /// subscribes to the channel, the new subscription also gets every event.
    ///
    /// # Errors
    ///
    /// If the subscription is invalid or not allowed, or this node cannot serve it now.
    pub async fn subscribe_stored(
        self,
        subscriber: &Subscriber,
        position: Position,
    ) -> Result<StoredSubscription, Error> {
        let subscribed = self.subscribe_locally(subscriber, position).await;
        let mut subscription =
            subscribed.inspect_err(|_| self.session.count_rejected(Kind::EventsStore, Side::Receive))?;

        // The leader divides a group's events among its members, and any node may become the leader.
        if subscription.key.subscriber.is_group() && self.session.gateway.pubsub().is_clustered() {
            let record = self.record_for_leader(subscriber, position);
            let member = Arc::clone(&subscription.member);
            subscription.remote = Some(RemoteEvents::begin(self.session.gateway.replica(), &record, member));
        }
        Ok(subscription)
    }

    /// Describes a member of a group for the leader.
    fn record_for_leader(self, member: &Subscriber, position: Position) -> SubscriberRecord {
        let mut member = member.clone();
        self.session.set_sender(&mut member.client);

        codec::stored_subscriber(&member, position, self.session.subscription_mode())
    }

    /// Saves an offset for a subscriber that has none, so that its first subscription resumes at `position`.
    ///
    /// # Errors
    ///
    /// As [`Self::subscribe_stored`].
    pub async fn create_offset(self, subscriber: &Subscriber, position: Position) -> Result<(), Error> {
        self.validate(subscriber, position)?;

        let (channel, key) = subscription_key(subscriber, &self.offset_name(subscriber))?;
        if self.session.gateway.cursors().saved_offset(&key).is_some() {
            return Ok(());
        }

        self.session.check(&subscriber.client, Kind::EventsStore, &subscriber.channel, Action::Read)?;
        if let Some(error) = self.session.gateway.full_index_error() {
            return Err(error);
        }

        let start = self.session.gateway.cursors().start(&key, position, false).await?;
        let open = Operation::OpenCursor { channel, subscriber: key.subscriber, start };
        self.submit_offset_change(&open).await
    }

    /// Marks the subscriber's saved offset as used, if it has one, so that it does not lapse.
    ///
    /// # Errors
    ///
    /// If the subscriber may not read the channel, or the offset may not have been marked.
    pub async fn refresh_offset(self, subscriber: &Subscriber) -> Result<(), Error> {
        self.session.check(&subscriber.client, Kind::EventsStore, &subscriber.channel, Action::Read)?;
        let (_, key) = subscription_key(subscriber, &self.offset_name(subscriber))?;

        let refresh = self.session.gateway.replica().shared_state().read(|state| {
            let channel = state.channel(Kind::EventsStore, &key.channel)?;
            let after = channel.cursor(&key.subscriber)?;
            // Moving the cursor would discard what a Kafka client has committed with it.
            if key.subscriber.is_group() && channel.has_kafka_commit(key.subscriber.name()) {
                return None;
            }

            let generation = channel.cursor_generation(&key.subscriber);
            let subscriber = key.subscriber.clone();
            Some(Operation::MoveCursor { channel: channel.id(), subscriber, after, events: 0, bytes: 0, generation })
        });

        match refresh {
            Some(refresh) => self.submit_offset_change(&refresh).await,
            None => Ok(()),
        }
    }

    /// Returns the subscriber's saved offset, as far as this node knows it.
    #[must_use]
    pub fn saved_offset(self, subscriber: &Subscriber) -> Option<u64> {
        let (_, key) = subscription_key(subscriber, &self.offset_name(subscriber)).ok()?;
        self.session.gateway.cursors().saved_offset(&key)
    }

    /// Returns the subscriber's channel, if it has a saved offset there.
    #[must_use]
    pub fn channel_with_offset(self, subscriber: &Subscriber) -> Option<ChannelId> {
        let (_, key) = subscription_key(subscriber, &self.offset_name(subscriber)).ok()?;

        self.session.gateway.replica().shared_state().read(|state| {
            let channel = state.channel(Kind::EventsStore, &key.channel)?;
            channel.cursor(&key.subscriber).map(|_| channel.id())
        })
    }

    /// Moves the subscriber's saved offset, if it has one, before the first event.
    ///
    /// # Errors
    ///
    /// If the subscriber may not read the channel, or the offset may not have moved.
    pub async fn rewind_offset(self, subscriber: &Subscriber) -> Result<(), Error> {
        self.session.check(&subscriber.client, Kind::EventsStore, &subscriber.channel, Action::Read)?;
        let (_, key) = subscription_key(subscriber, &self.offset_name(subscriber))?;
        let Some(channel) = self.channel_with_offset(subscriber) else { return Ok(()) };

        let reset = Operation::ResetCursor { channel, subscriber: key.subscriber, to: Some(Start::First) };
        self.submit_offset_change(&reset).await
    }

    async fn submit_offset_change(self, change: &Operation) -> Result<(), Error> {
        match self.session.gateway.replica().submit(vec![change.to_bytes()]).await?.first() {
            Some(Outcome::Rejected(reason)) => Err((*reason).into()),
            _ => Ok(()),
        }
    }

    /// Subscribes for a member of a consumer group that is connected to another node. Returns `None` if the group was
    /// reset after `generation`; that node then ends the member's subscription as soon as it has applied the reset.
    pub(crate) async fn subscribe_for_peer(
        self,
        record: &SubscriberRecord,
        generation: u64,
    ) -> Option<StoredSubscription> {
        let key = SubscriptionKey::new(&record.channel, SubscriberKey::group(&Name::new(&record.group).ok()?));

        // Opening the cursor would bring back one that was removed.
        if self.session.gateway.cursors().cursor_generation(&key) > generation {
            return None;
        }

        let position = subscribe::position(record, self.session.subscription_mode()).ok()?;
        let member: Subscriber = record.into();
        let subscription = self.subscribe_locally(&member, position).await.ok()?;
        subscription.member.mark_remote();

        // The group may also have been reset while the cursor was being opened.
        (subscription.member.cursor_generation <= generation).then_some(subscription)
    }

    /// Returns whether the start position or the saved offset of this subscription wins.
    ///
    /// [`StartPolicy::Auto`] needs the sequence that the program asks for at every start. A cursor does not know it if it
    /// was created under [`StartPolicy::Saved`], at a future sequence or after a removal, or if a Kafka client committed
    /// it last. The lowest sequence requested so far then stands in for it, so the first request resumes at the saved
    /// offset. A request for a position that is not a sequence ends this guess.
    fn start_policy(self, key: &SubscriptionKey) -> StartPolicy {
        let replica = self.session.gateway.replica();

        // A binding's offset is exact. For a member on another node, that node has applied the position already, and
        // repeats it to every new leader.
        if self.session.caller.connection.confirms_explicitly() {
            return StartPolicy::Saved;
        }

        let settings = replica.rules().resolve(Kind::EventsStore, replica.topic_of(&key.channel));
        match settings.map_or(StartPolicy::Auto, |settings| settings.start_position) {
            // Rewinding a group repeats what its other members have handled, so a rule must ask for that.
            StartPolicy::Auto if key.subscriber.is_group() => StartPolicy::Saved,
            StartPolicy::Requested if key.subscriber.is_group() => StartPolicy::Auto,
            policy => policy,
        }
    }

    /// Subscribes at this node's dispatcher only. Group members get events from it only while this node leads.
    async fn subscribe_locally(self, subscriber: &Subscriber, position: Position) -> Result<StoredSubscription, Error> {
        let gateway = &self.session.gateway;
        let client = self.session.effective_client_id(&subscriber.client);
        self.validate(subscriber, position)?;
        let permit = self.session.permit(&subscriber.client, Kind::EventsStore, &subscriber.channel, Action::Read)?;
        gateway.check_rules(Kind::EventsStore, gateway.replica().topic_of(&subscriber.channel))?;

        let (name, key) = subscription_key(subscriber, &self.offset_name(subscriber))?;
        let generation = gateway.cursors().cursor_generation(&key);
        let exclusive = gateway.cursors().lock_client(&self.offset_name(subscriber)).await?;
        let mut announced = gateway.cursors().announce(&key).await.ok_or(Error::AlreadySubscribed)?;

        let policy = self.start_policy(&key);
        if policy == StartPolicy::Requested {
            // The requested position also overrides the offset of the client's other subscription.
            announced.from = None;
        }

        let (channel, after) = self.open_cursor(subscriber, name, &key, position, policy).await?;

        let topic = gateway.replica().topic_of(&subscriber.channel);
        if topic != subscriber.channel {
            // At the first check, this node may not have known yet that the channel is a partition.
            self.session.check(client, Kind::EventsStore, topic, Action::Read)?;
        }

        // A client's second subscription to the channel was announced under a key of its own.
        let key = announced.key.clone();
        let connection = self.session.caller.connection.clone();
        let cursor = OpenedCursor { channel, after, generation };
        if let Some(departed_at) = gateway.resume_departure(&key.subscriber, cursor, &connection)
            && policy != StartPolicy::Requested
            && departed_at < after
            && Box::pin(gateway.has_connected_replica(&key)).await
        {
            announced.from = Some(announced.from.map_or(departed_at, |from| from.min(departed_at)));
        }
        let member = announced.join(cursor, connection.clone()).ok_or(Unavailable::OffsetReset)?;

        let row = gateway.traffic().row(Kind::EventsStore, Side::Receive, topic, client);

        Ok(StoredSubscription {
            gateway: gateway.clone(),
            key,
            member,
            connection,
            response_limit: self.session.caller.response_limit.clone(),
            reading: None,
            unread: None,
            read_error: None,
            batch_events: FETCH_EVENTS,
            is_lagging: false,
            buffered: 0,
            remaining: None,
            row,
            uncounted: (0, 0),
            sent: SentEvents::default(),
            remote: None,
            tracer: gateway.traces().trace_subscription(Kind::EventsStore, subscriber),
            permit,
            _exclusive: exclusive,
        })
    }

    /// Opens the subscriber's cursor in the replicated state. Returns the channel, and the sequence after which delivery
    /// starts.
    async fn open_cursor(
        self,
        subscriber: &Subscriber,
        channel: Name,
        key: &SubscriptionKey,
        position: Position,
        policy: StartPolicy,
    ) -> Result<(ChannelId, u64), Error> {
        let gateway = &self.session.gateway;
        let is_forced = policy == StartPolicy::Requested;
        let start = gateway.cursors().start(key, position, is_forced).await?;

        let saved = gateway.cursors().saved_offset(key);
        if let Some(offset) = saved {
            gateway.cursors().warn_if_removed(key, offset + 1);
        } else if let Some(error) = gateway.full_index_error() {
            // Only a new cursor adds to the index, so known subscribers can still resume.
            return Err(error);
        }

        let operation = if policy == StartPolicy::Saved {
            Operation::OpenCursor { channel, subscriber: key.subscriber.clone(), start }.to_bytes()
        } else {
            let request = StartRequest { start, is_sequence: matches!(position, Position::Sequence(_)), is_forced };
            Operation::ResumeCursor { channel, subscriber: key.subscriber.clone(), request }.to_bytes()
        };
        let (channel, after) = gateway.cursors().submit_open(operation).await?;

        let is_position_ignored = saved.is_some() && !is_forced && position != Position::Sequence(after + 1);
        if is_position_ignored {
            gateway.0.notices.resumed(subscriber, after);
        }
        Ok((channel, after))
    }

    fn validate(self, subscriber: &Subscriber, position: Position) -> Result<(), Error> {
        let is_audit_reader = subscriber.channel == AUDIT_CHANNEL && self.session.may_follow_audit_trail();
        validate::stored_subscriber(subscriber, position, is_audit_reader)?;
        Ok(())
    }

    /// Returns the name under which the offset of a subscriber without a group is saved.
    fn offset_name(self, subscriber: &Subscriber) -> String {
        let caller = &self.session.caller;

        caller.offset_name.as_deref().map_or_else(|| caller.identity.full_name(&subscriber.client), str::to_owned)
    }
}

/// Returns the name of a subscriber's channel, and the key of its subscription.
fn subscription_key(subscriber: &Subscriber, offset_name: &str) -> Result<(Name, SubscriptionKey), Error> {
    let reader = if subscriber.group.is_empty() {
        Name::new(offset_name).map(|client| SubscriberKey::client(&client))
    } else {
        Name::new(&subscriber.group).map(|group| SubscriberKey::group(&group))
    };
    let (Ok(name), Ok(reader)) = (Name::new(&subscriber.channel), reader) else {
        return Err(Error::ChannelName);
    };

    let key = SubscriptionKey::new(name.as_str(), reader);
    Ok((name, key))
}

/// The operations on the cursors of subscribers.
#[derive(Clone, Copy)]
struct Cursors<'a> {
    gateway: &'a Gateway,
}

impl Gateway {
    /// Returns the operations on the cursors of subscribers.
    fn cursors(&self) -> Cursors<'_> {
        Cursors { gateway: self }
    }
}

impl Cursors<'_> {
    /// In strict mode a client may have only one subscription. Returns a guard that blocks its others until it is
    /// dropped.
    async fn lock_client(self, client: &str) -> Result<Option<PendingSubscription>, Error> {
        if self.gateway.0.subscriptions == CompatibilityMode::Lenient {
            return Ok(None);
        }

        let client = Name::new(client).map_err(|_| Error::SubscriberId)?;
        // No channel has an empty name, so this key never joins.
        let key = SubscriptionKey::new("", SubscriberKey::client(&client));
        self.announce(&key).await.map(Some).ok_or(Error::AlreadySubscribed)
    }

    /// Reserves the subscriber's key. Returns `None` if the client still has an individual subscription to the channel
    /// and may not have a second one.
    async fn announce(self, key: &SubscriptionKey) -> Option<PendingSubscription> {
        let announced = |key: &SubscriptionKey, from| PendingSubscription {
            gateway: self.gateway.clone(),
            key: key.clone(),
            from,
            joined: false,
        };
        let clock = &self.gateway.runtime().clock;
        let deadline = clock.now() + UNSUBSCRIBE_TIMEOUT;

        // Read the offset first, so that events stored from now on are delivered even if the other subscription
        // consumes them meanwhile.
        let from = self.saved_offset(key);
        loop {
            // If the key is in use, this returns a notifier that fires when its subscription ends.
            let left = match self.gateway.replica().shared_state().subscribers().announce(key) {
                Ok(()) => return Some(announced(key, None)),
                Err(left) => left,
            };

            // Register before checking again, so that an end in between is not missed.
            let mut notified = std::pin::pin!(left.notified());
            notified.as_mut().enable();
            if self.gateway.replica().shared_state().subscribers().is_free(key) {
                continue;
            }
            if clock.timeout_at(deadline, notified).await.is_err() {
                break;
            }
        }

        if self.gateway.is_strict() || self.gateway.0.subscriptions == CompatibilityMode::Strict {
            return None;
        }

        let mut key = key.clone();
        self.gateway.replica().shared_state().subscribers().announce_another(&mut key);
        Some(announced(&key, from))
    }

    /// Converts a position to the start of a cursor. A time is looked up here, because that may read the log.
    async fn start(self, key: &SubscriptionKey, position: Position, is_forced: bool) -> Result<Start, Unavailable> {
        let time = match position {
            Position::New => return Ok(Start::New),
            Position::First => return Ok(Start::First),
            Position::Last => return Ok(Start::Last),
            Position::Sequence(sequence) => return Ok(Start::At(sequence)),
            Position::Time(time) => self.gateway.replica().offset().to_cluster_time(time),
            Position::Ago(ago) => self.gateway.replica().time().0.saturating_sub(ago),
        };

        // Catch up with the leader, so that the lookups below see every committed offset and event.
        self.gateway.replica().leadership().barrier().await?;
        if !is_forced && self.saved_offset(key).is_some() {
            // The saved offset wins, so the search would be wasted.
            return Ok(Start::New);
        }

        let found = self
            .gateway
            .replica()
            .shared_state()
            .read(|state| state.channel(Kind::EventsStore, &key.channel).map(Channel::id));
        let Some(channel) = found else {
            // The channel's first event may be stored before this subscription is, and is then newer than a past start
            // time.
            return Ok(if time > self.gateway.replica().time().0 { Start::New } else { Start::First });
        };

        let index = self.gateway.replica().index();
        let time = match position {
            Position::Time(wall_time) => Box::pin(index.search_start(channel, wall_time)).await?,
            _ => time,
        };
        Ok(Start::At(index.first_event_from(channel, time).await?))
    }

    /// Submits an operation that opens a cursor, and repeats it while its outcome is unknown. Returns the channel, and
    /// the sequence after which delivery starts.
    async fn submit_open(self, operation: Bytes) -> Result<(ChannelId, u64), Error> {
        let mut outcomes = Err(Unavailable::Unknown);
        for _ in 0..MAX_OPEN_ATTEMPTS {
            outcomes = self.gateway.replica().submit(vec![operation.clone()]).await;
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

    /// Logs a warning if events from sequence `next` on were removed before the subscriber received them.
    fn warn_if_removed(self, key: &SubscriptionKey, next: u64) {
        self.gateway.replica().shared_state().read(|state| {
            if let Some(channel) = state.channel(Kind::EventsStore, &key.channel) {
                key.warn_if_removed(channel, next);
            }
        });
    }

    fn cursor_generation(self, key: &SubscriptionKey) -> u64 {
        self.gateway.replica().shared_state().read(|state| {
            state
                .channel(Kind::EventsStore, &key.channel)
                .map_or(0, |channel| channel.cursor_generation(&key.subscriber))
        })
    }

    /// Returns the saved offset of a known subscriber.
    fn saved_offset(self, key: &SubscriptionKey) -> Option<u64> {
        self.gateway
            .replica()
            .shared_state()
            .read(|state| state.channel(Kind::EventsStore, &key.channel)?.cursor(&key.subscriber))
    }
}

/// A subscription that is about to start. Dropping it cancels the subscription.
pub(super) struct PendingSubscription {
    gateway: Gateway,
    key: SubscriptionKey,
    /// An earlier offset than the cursor's may apply: another subscription with this client id may have moved that.
    from: Option<u64>,
    joined: bool,
}

impl PendingSubscription {
    fn join(mut self, cursor: OpenedCursor, connection: Connection) -> Option<Arc<Member>> {
        self.joined = true;
        let after = self.from.map_or(cursor.after, |from| from.min(cursor.after));
        self.gateway.replica().shared_state().subscribers().join(
            &self.key,
            OpenedCursor { after, ..cursor },
            connection,
        )
    }
}

impl Drop for PendingSubscription {
    fn drop(&mut self) {
        if !self.joined {
            self.gateway.replica().shared_state().subscribers().withdraw(&self.key);
        }
    }
}
