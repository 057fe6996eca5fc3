//! How a binding subscribes to a channel: in which group, and from where.

use std::convert::Infallible;
use std::time::Duration;

use super::{Worker, parse_start};
use crate::binding::SourceType;
use crate::broker::{Broker, Pattern, Start, StoredConsumer, Subscription};
use crate::saved_value::{self, Content, SavedValue, ValueKey};
use crate::{Failure, Values, runtime};

/// The broker applies no filter to a group with this prefix.
const OWNER_GROUP_PREFIX: &str = "kubemq-owner-";
/// The suffix of the saved value that says when a source was defined.
const DEFINITION_TIME: &str = "start";
/// How often a source checks whether its subscription has moved to a channel that was created again.
const CHANNEL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Worker {
    /// Returns the subscription of the source with this index.
    pub(super) async fn subscription(&self, index: usize, pattern: Pattern) -> Result<Subscription, Failure> {
        let values = &self.binding.sources[index].values;
        let group = match pattern {
            Pattern::Queue => String::new(),
            Pattern::EventsStore => values.text("group").to_owned(),
            _ => self.pubsub_group(index),
        };
        let channel = values.text("channel").to_owned();
        let mut subscription = Subscription { channel, group, ..Subscription::default() };
        if pattern == Pattern::EventsStore {
            subscription.offset_name = self.offset_name(index).await?;
            subscription.start = self.start(index, &subscription).await?;
        }

        Ok(subscription)
    }

    /// Returns the group of a pub/sub source. Unless it names one, that is a group of its own, in which the nodes share its
    /// requests, or one owner hands over to the next. Another cluster may have a binding of this name.
    pub(super) fn pubsub_group(&self, index: usize) -> String {
        let values = &self.binding.sources[index].values;
        if let Some(group) = values.optional("group") {
            return group.to_owned();
        }

        let name = self.binding.name.replace(char::is_whitespace, "_");
        let cluster = || self.local_broker.cluster_id().unwrap_or_else(|| self.local_broker.id());
        if self.binding.may_share_requests() {
            format!("bindings-{name}-{index}-{}", cluster())
        } else if self.is_local(values) {
            format!("{OWNER_GROUP_PREFIX}{name}-{index}")
        } else if self.lease.get().is_some() {
            format!("{OWNER_GROUP_PREFIX}{name}-{index}-{}", cluster())
        } else {
            // Copies of a standalone broker have the same id, and each needs every event.
            String::new()
        }
    }

    async fn start(&self, index: usize, subscription: &Subscription) -> Result<Start, Failure> {
        if self.starts_within_channel(index) && self.is_start_obsolete(index, subscription).await? {
            return Ok(Start::First);
        }

        let values = &self.binding.sources[index].values;
        let start = parse_start(values.text("start_from"))?;
        let Some(seconds_before) = seconds_before_definition(start) else { return Ok(start) };

        // In this broker, the time counts only once the offset is gone, as it is after the channel was deleted.
        let defined_at = match self.is_local(values) {
            true => self.defined_at(values).await?,
            false => Some(self.define_once(values, None).await?),
        };
        let Some(defined_at) = defined_at else { return Ok(start) };

        // An age does not depend on the other broker's clock. It is rounded up, with time for the call to get there.
        let age = Duration::from_nanos(runtime::wall().0.saturating_sub(defined_at));
        Ok(Start::Ago(seconds_before.saturating_add(age.as_secs() + 2)))
    }

    /// Returns whether `start_from` could only apply to a successor of the channel for which it was given. All events of
    /// that one are new to the binding.
    async fn is_start_obsolete(&self, index: usize, subscription: &Subscription) -> Result<bool, Failure> {
        let saved = self.load_channel_id(index).await?;
        // An offset wins over any start, unless its channel is deleted before the subscription opens.
        let has_offset =
            self.broker(&self.binding.sources[index].values)?.subscribed_events_store_id(subscription).is_some();

        Ok(has_offset || saved.is_some() && saved != self.channel_id(index))
    }

    /// Opens a source that is a queue or stored events.
    pub(super) async fn open_stored(
        &self,
        index: usize,
        pattern: Pattern,
        broker: &dyn Broker,
        subscription: &Subscription,
    ) -> Result<Box<dyn StoredConsumer>, Failure> {
        if !self.starts_within_channel(index) {
            return broker.open(pattern, subscription).await;
        }

        let expected = self.load_channel_id(index).await?.filter(|_| subscription.start != Start::First);
        let mut consumer = broker.open(pattern, subscription).await?;

        // The channel was deleted meanwhile, so the start may have been applied to its successor.
        if expected.is_some() && expected != self.channel_id(index) {
            drop(consumer);
            broker.rewind_offset(subscription).await?;
            consumer = broker.open(pattern, &Subscription { start: Start::First, ..subscription.clone() }).await?;
        }

        self.record_channel(index, broker.subscribed_events_store_id(subscription)).await;
        Ok(consumer)
    }

    /// Records each channel to which an open subscription moves.
    pub(super) async fn track_channel(
        &self,
        index: usize,
        broker: &dyn Broker,
        subscription: &Subscription,
    ) -> Infallible {
        if !self.starts_within_channel(index) {
            return std::future::pending().await;
        }

        let mut recorded = None;
        loop {
            runtime::sleep(CHANNEL_CHECK_INTERVAL).await;

            let id = broker.subscribed_events_store_id(subscription);
            if std::mem::replace(&mut recorded, id) != id {
                self.record_channel(index, id).await;
            }
        }
    }

    /// Records the channel in which a source has its offset. Without that, the binding can still run.
    async fn record_channel(&self, index: usize, id: Option<u64>) {
        if let Some(id) = id
            && let Err(error) = self.save_channel_id(index, id).await
        {
            tracing::warn!(binding = &*self.binding.name, %error, "could not save the id of the source channel");
        }
    }

    /// Returns whether a source starts at a position that has no meaning once its local channel is deleted.
    fn starts_within_channel(&self, index: usize) -> bool {
        let source = &self.binding.sources[index];
        let start = || parse_start(source.values.text("start_from"));

        matches!(source.kind, SourceType::Channel(Pattern::EventsStore))
            && self.is_local(&source.values)
            && matches!(start(), Ok(Start::Last | Start::Sequence(_) | Start::Ago(_)))
    }

    fn channel_id(&self, index: usize) -> Option<u64> {
        self.local_client().events_store_id(self.binding.sources[index].values.text("channel"))
    }

    /// Returns the channel id that was saved with the source's current `start_from`.
    async fn load_channel_id(&self, index: usize) -> Result<Option<u64>, Failure> {
        let start_from = self.binding.sources[index].values.text("start_from");
        let saved = self.saved_channel_id(index).load().await?;

        saved.filter(|saved| saved.metadata == start_from).map(|saved| saved_value::parse(&saved.body)).transpose()
    }

    async fn save_channel_id(&self, index: usize, id: u64) -> Result<(), Failure> {
        if self.load_channel_id(index).await? == Some(id) {
            return Ok(());
        }

        let metadata = self.binding.sources[index].values.text("start_from").to_owned();
        self.saved_channel_id(index).save(Content { body: id.to_string(), metadata }).await
    }

    fn saved_channel_id(&self, index: usize) -> Box<dyn SavedValue> {
        self.saved(&self.binding.sources[index].values, &format!("id {index}"))
    }

    /// See [`Engine::save_start`](crate::Engine::save_start).
    pub(in crate::engine) async fn save_start(&self, since: Option<u64>) -> Result<(), Failure> {
        for (index, source) in self.binding.sources.iter().enumerate() {
            let values = &source.values;
            if let SourceType::External(kind) = source.kind {
                self.define_baseline(kind, values, since).await?;
            }
            if !matches!(source.kind, SourceType::Channel(Pattern::EventsStore)) {
                continue;
            }
            let Ok(start) = parse_start(values.text("start_from")) else { continue };

            if !self.is_local(values) && seconds_before_definition(start).is_some() {
                self.define_once(values, since).await?;
            } else if start == Start::New {
                let since = self.defined_at(values).await?.or(since);
                let subscription = self.subscription(index, Pattern::EventsStore).await?;
                self.broker(values)?.create_offset(&subscription, since).await?;
                self.define_once(values, since).await?;
            } else if self.starts_within_channel(index)
                && self.load_channel_id(index).await?.is_none()
                && let Some(id) = self.channel_id(index)
            {
                self.save_channel_id(index, id).await?;
            }
        }

        Ok(())
    }

    /// See [`Engine::hold_events`](crate::Engine::hold_events).
    pub(in crate::engine) async fn hold_events(&self) -> Result<(), Failure> {
        for (index, source) in self.binding.sources.iter().enumerate() {
            let is_stored = matches!(source.kind, SourceType::Channel(Pattern::EventsStore));
            if !is_stored || !self.is_local(&source.values) || self.channel_id(index).is_none() {
                continue;
            }

            let broker = self.broker(&source.values)?;
            let subscription = self.subscription(index, Pattern::EventsStore).await?;
            if broker.saved_offset(&subscription).is_some() {
                broker.refresh_offset(&subscription).await?;
                continue;
            }

            match subscription.start {
                Start::First => broker.create_offset_after(&subscription, 0).await?,
                Start::Sequence(first) => broker.create_offset_after(&subscription, first.saturating_sub(1)).await?,
                // The other starts depend on when the binding first runs, or have got their offset with the definition.
                _ => {}
            }
        }

        Ok(())
    }

    async fn defined_at(&self, values: &Values) -> Result<Option<u64>, Failure> {
        self.saved(values, DEFINITION_TIME).load().await?.map(|saved| saved_value::parse(&saved.body)).transpose()
    }

    /// Returns when a source was defined. Unless that is known, it saves `since` or the current time.
    async fn define_once(&self, values: &Values, since: Option<u64>) -> Result<u64, Failure> {
        if let Some(saved) = self.defined_at(values).await? {
            return Ok(saved);
        }

        let time = since.unwrap_or_else(|| runtime::wall().0);
        self.saved(values, DEFINITION_TIME).save(Content { body: time.to_string(), metadata: String::new() }).await?;
        Ok(time)
    }

    /// Returns one of a source's saved values. No channel has a space in its name.
    fn saved(&self, values: &Values, suffix: &str) -> Box<dyn SavedValue> {
        let name = format!("{} {suffix}", values.text("channel"));
        self.local_broker.saved_value(ValueKey {
            binding: &self.binding.name,
            address: values.text("address"),
            name: &name,
        })
    }
}

/// Returns how long before the binding's definition a source starts, if its start depends on that time.
fn seconds_before_definition(start: Start) -> Option<u64> {
    match start {
        Start::New => Some(0),
        Start::Ago(seconds) => Some(seconds),
        _ => None,
    }
}
