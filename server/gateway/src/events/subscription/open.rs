//! Opens a subscription to stored events: checks it, decides where it starts, and opens its cursor.

use std::sync::Arc;

use kubemq_broker::{AUDIT_CHANNEL, ChannelId, Kind, Name, Operation, Outcome, Start, StartRequest, SubscriberKey};
use kubemq_formats::codec::SubscriberRecord;
use kubemq_formats::{Subscriber, codec};
use kubemq_policy::access::Action;
use kubemq_policy::rules::StartPolicy;
use kubemq_proto::subscribe::{self, Position};
use kubemq_replica::Unavailable;
use kubemq_replica::dispatch::{OpenedCursor, SubscriptionKey};
use kubemq_runtime::sync::SyncArc;
use kubemq_status::traffic::Side;

use super::sent_events::SentEvents;
use super::{FETCH_EVENTS, StoredSubscription};
use crate::events::EventStore;
use crate::events::remote_events::RemoteEvents;
use crate::{Error, Session, validate};

/// The caller's operations on subscriptions to stored events and on their offsets.
#[derive(Clone, Copy)]
pub struct StoredEvents<'a> {
    session: &'a Session,
    store: &'a SyncArc<EventStore>,
}

impl Session {
    /// Returns the caller's operations on subscriptions to stored events and on their offsets.
    #[must_use]
    pub fn stored_events(&self) -> StoredEvents<'_> {
        StoredEvents { session: self, store: &self.gateway.0.event_store }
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
        if subscription.key.subscriber.is_group() && self.store.pubsub.is_clustered() {
            let record = self.record_for_leader(subscriber, position);
            let member = Arc::clone(&subscription.member);
            subscription.remote = Some(RemoteEvents::begin(self.store, &record, member));
        }
        Ok(subscription)
    }

    /// Describes a member of a group for the leader.
    fn record_for_leader(self, member: &Subscriber, position: Position) -> SubscriberRecord {
        let mut member = member.clone();
        self.session.set_sender(&mut member.client);

        codec::stored_subscriber(&member, position, self.store.mode)
    }

    /// Saves an offset for a subscriber that has none, so that its first subscription resumes at `position`.
    ///
    /// # Errors
    ///
    /// As [`Self::subscribe_stored`].
    pub async fn create_offset(self, subscriber: &Subscriber, position: Position) -> Result<(), Error> {
        self.validate(subscriber, position)?;

        let (channel, key) = subscription_key(subscriber, &self.offset_name(subscriber))?;
        if self.store.saved_offset(&key).is_some() {
            return Ok(());
        }

        self.session.check(&subscriber.client, Kind::EventsStore, &subscriber.channel, Action::Read)?;
        self.store.check_index_capacity()?;

        let start = self.store.start(&key, position, false).await?;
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

        let refresh = self.store.shared_state.read(|state| {
            let channel = state.channel(Kind::EventsStore, &key.channel)?;
            let after = channel.cursor(&key.subscriber)?;
            // Moving the cursor would discard what a Kafka client has committed with it.
            if key.subscriber.is_group() && channel.kafka().has_commit(key.subscriber.name()) {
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
        self.store.saved_offset(&key)
    }

    /// Returns the subscriber's channel, if it has a saved offset there.
    #[must_use]
    pub fn channel_with_offset(self, subscriber: &Subscriber) -> Option<ChannelId> {
        let (_, key) = subscription_key(subscriber, &self.offset_name(subscriber)).ok()?;

        self.store.shared_state.read(|state| {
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
        match self.store.proposer.submit(vec![change.to_bytes()]).await?.first() {
            Some(Outcome::Rejected(reason)) => Err((*reason).into()),
            _ => Ok(()),
        }
    }

    /// Subscribes for a member of a consumer group that is connected to another node. Returns `None` if the group was
    /// reset after `generation`; that node then ends the member's subscription as soon as it has applied the reset.
    pub async fn subscribe_for_peer(self, record: &SubscriberRecord, generation: u64) -> Option<StoredSubscription> {
        let key = SubscriptionKey::new(&record.channel, SubscriberKey::group(&Name::new(&record.group).ok()?));

        // Opening the cursor would bring back one that was removed.
        if self.store.cursor_generation(&key) > generation {
            return None;
        }

        let position = subscribe::position(record, self.store.mode).ok()?;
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
        // A binding's offset is exact. For a member on another node, that node has applied the position already, and
        // repeats it to every new leader.
        if self.session.caller.connection.confirms_explicitly() {
            return StartPolicy::Saved;
        }

        let settings = self.store.state.rules().resolve(Kind::EventsStore, self.store.state.topic_of(&key.channel));
        match settings.map_or(StartPolicy::Auto, |settings| settings.start_position) {
            // Rewinding a group repeats what its other members have handled, so a rule must ask for that.
            StartPolicy::Auto if key.subscriber.is_group() => StartPolicy::Saved,
            StartPolicy::Requested if key.subscriber.is_group() => StartPolicy::Auto,
            policy => policy,
        }
    }

    /// Subscribes at this node's dispatcher only. Group members get events from it only while this node leads.
    async fn subscribe_locally(self, subscriber: &Subscriber, position: Position) -> Result<StoredSubscription, Error> {
        let store = self.store;
        let client = self.session.effective_client_id(&subscriber.client);
        self.validate(subscriber, position)?;
        let permit = self.session.permit(&subscriber.client, Kind::EventsStore, &subscriber.channel, Action::Read)?;
        store
            .state
            .rules()
            .check(Kind::EventsStore, store.state.topic_of(&subscriber.channel))
            .map_err(Unavailable::from)?;

        let (name, key) = subscription_key(subscriber, &self.offset_name(subscriber))?;
        let generation = store.cursor_generation(&key);
        let exclusive = store.lock_client(&self.offset_name(subscriber)).await?;
        let mut announced = store.announce(&key).await.ok_or(Error::AlreadySubscribed)?;

        let policy = self.start_policy(&key);
        if policy == StartPolicy::Requested {
            // The requested position also overrides the offset of the client's other subscription.
            announced.from = None;
        }

        let (channel, after) = self.open_cursor(subscriber, name, &key, position, policy).await?;

        let topic = store.state.topic_of(&subscriber.channel);
        if topic != subscriber.channel {
            // At the first check, this node may not have known yet that the channel is a partition.
            self.session.check(client, Kind::EventsStore, topic, Action::Read)?;
        }

        // A client's second subscription to the channel was announced under a key of its own.
        let key = announced.key.clone();
        let connection = self.session.caller.connection.clone();
        let cursor = OpenedCursor { channel, after, generation };
        if let Some(departed_at) = store.departures.resume(&key.subscriber, cursor, &connection)
            && policy != StartPolicy::Requested
            && departed_at < after
            && Box::pin(store.departures.has_connected_replica(&key)).await
        {
            announced.from = Some(announced.from.map_or(departed_at, |from| from.min(departed_at)));
        }
        let member = announced.join(cursor, connection.clone()).ok_or(Unavailable::OffsetReset)?;

        let row = store.pubsub.traffic().row(Kind::EventsStore, Side::Receive, topic, client);

        Ok(StoredSubscription {
            store: store.clone(),
            key,
            member,
            connection,
            acceptance: self.session.caller.acceptance.clone(),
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
            tracer: store.traces.trace_subscription(Kind::EventsStore, subscriber),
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
        let store = self.store;
        let is_forced = policy == StartPolicy::Requested;
        let start = store.start(key, position, is_forced).await?;

        let saved = store.saved_offset(key);
        if let Some(offset) = saved {
            store.warn_if_removed(key, offset + 1);
        } else {
            // Only a new cursor adds to the index, so known subscribers can still resume.
            store.check_index_capacity()?;
        }

        let operation = if policy == StartPolicy::Saved {
            Operation::OpenCursor { channel, subscriber: key.subscriber.clone(), start }.to_bytes()
        } else {
            let request = StartRequest { start, is_sequence: matches!(position, Position::Sequence(_)), is_forced };
            Operation::ResumeCursor { channel, subscriber: key.subscriber.clone(), request }.to_bytes()
        };
        let (channel, after) = store.submit_open(operation).await?;

        let is_position_ignored = saved.is_some() && !is_forced && position != Position::Sequence(after + 1);
        if is_position_ignored {
            store.notices.resumed(subscriber, after);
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
