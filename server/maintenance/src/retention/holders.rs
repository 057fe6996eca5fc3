//! The offsets that keep the default age from deleting events, because their subscribers have not read them.
//!
//! An offset holds the events after it until it has been unused for `store.readerRetention`. It is in use while its
//! subscriber is connected, its Kafka group has members, or its binding is defined. One-off offsets hold nothing.

use std::collections::BTreeMap;

use kubemq_broker::{Channel, ChannelId, CursorInfo, Name, State, SubscriberKey};
use kubemq_proto::subscribe::ONE_OFF_CLIENT_PREFIX;
use kubemq_status::report::SparedEvents;

/// Finds the offsets that hold the events of one topic.
#[derive(Clone, Copy)]
pub(super) struct Holders<'a> {
    pub(super) state: &'a State,
    pub(super) topic: &'a Channel,
    /// An offset that was last used before this cluster time has lapsed.
    pub(super) used_since: u64,
}

impl<'a> Holders<'a> {
    /// Returns the last sequence that the age may remove from the topic's channel or from a partition. `None` means that
    /// no offset holds anything there.
    pub(super) fn last_removable(self, channel: &'a Channel) -> Option<u64> {
        self.of(channel).map(|(cursor, _)| cursor.after).min()
    }

    /// Describes who holds the events that are too old, given the last such sequence in each channel.
    pub(super) fn describe(self, expired: &BTreeMap<ChannelId, u64>) -> Option<SparedEvents> {
        let mut unread = BTreeMap::<(&str, bool), u64>::new();
        for (id, upto) in expired {
            let Some(channel) = self.state.channel_by_id(*id) else { continue };

            for (cursor, last_held) in self.of(channel).filter(|(cursor, _)| cursor.after < *upto) {
                let young = channel.waiting_after(last_held.min(*upto));
                let events = channel.waiting_after(cursor.after).saturating_sub(young);
                *unread.entry((cursor.name, cursor.is_group)).or_default() += events;
            }
        }
        unread.retain(|_, events| *events > 0);

        let ((holder, is_group), events) = unread.iter().max_by_key(|(_, events)| **events)?;
        Some(SparedEvents {
            channel: self.topic.name().to_string(),
            holder: (*holder).to_owned(),
            is_group: *is_group,
            events: *events,
            other_holders: unread.len() as u64 - 1,
        })
    }

    /// Returns the offsets that hold a channel's events, each with the last sequence that it needs there. Those of
    /// partition 0 also hold the events from before the topic grew, which are only in the topic's channel.
    fn of(self, channel: &'a Channel) -> impl Iterator<Item = (CursorInfo<'a>, u64)> {
        let split = channel.kafka().split().unwrap_or(0);
        let first_partition = self.state.kafka().partition_channels(channel).next();
        let unsplit = first_partition.into_iter().flat_map(Channel::cursor_infos);
        let unsplit = unsplit.filter(move |cursor| cursor.after + 1 < split && channel.start() < split);

        let own = channel.cursor_infos().map(|cursor| (cursor, u64::MAX));
        own.chain(unsplit.map(move |cursor| (cursor, split - 1))).filter(move |(cursor, _)| self.is_in_use(cursor))
    }

    fn is_in_use(self, cursor: &CursorInfo<'_>) -> bool {
        if !cursor.is_group {
            return cursor.last_used >= self.used_since && !cursor.name.starts_with(ONE_OFF_CLIENT_PREFIX);
        }

        // A Kafka group commits only when it has made progress.
        let has_members =
            |group: Name| self.state.kafka().has_members(self.topic.name(), &SubscriberKey::group(&group));
        cursor.last_used >= self.used_since || Name::new(cursor.name).is_ok_and(has_members)
    }
}
