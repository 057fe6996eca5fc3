//! Limits: stored events.

use kubemq_broker::limits as broker;
use kubemq_node::limits as node;

use crate::config::keys;
use crate::limits::Limit;
use crate::limits::LimitValue::{Configured, Fixed};
use crate::quantity::Quantity::{Bytes, Count};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Configured(&keys::RETENTION),
        what: "age of stored events, in minutes",
        reached: "older events are deleted",
        metric: "kubemq_messages_pending",
        test: "timing_events_offsets_and_idle_channels_are_kept_for_the_configured_minute",
    },
    Limit {
        value: Configured(&keys::RETENTION_EVENTS),
        what: "stored events per channel",
        reached: "the oldest events are deleted",
        metric: "kubemq_messages_pending",
        test: "a_channel_keeps_the_configured_number_and_size_of_events",
    },
    Limit {
        value: Configured(&keys::RETENTION_BYTES),
        what: "bytes of stored events per channel",
        reached: "the oldest events are deleted",
        metric: "kubemq_messages_pending",
        test: "a_channel_keeps_the_configured_number_and_size_of_events",
    },
    Limit {
        value: Configured(&keys::OFFSET_RETENTION),
        what: "time that a subscriber's unused offset is kept, in minutes",
        reached: "the offset is deleted",
        metric: "kubemq_index_memory_bytes",
        test: "timing_events_offsets_and_idle_channels_are_kept_for_the_configured_minute",
    },
    Limit {
        value: Configured(&keys::IDLE_CHANNELS),
        what: "time that an empty, unused channel is kept, in minutes",
        reached: "the channel is deleted, unless it was created explicitly",
        metric: "kubemq_channels",
        test: "timing_events_offsets_and_idle_channels_are_kept_for_the_configured_minute",
    },
    Limit {
        value: Fixed(Count(crate::config::retention::MAX_RULES as u64)),
        what: "retention rules",
        reached: "the configuration is rejected",
        metric: "none: reported at startup",
        test: "rules_are_parsed",
    },
    Limit {
        value: Fixed(Count(node::subscription::FETCH_EVENTS)),
        what: "stored events prefetched for one subscriber",
        reached: "prefetching for that subscriber stops",
        metric: "kubemq_readers_waiting_events",
        test: "read_ahead_is_bounded",
    },
    Limit {
        value: Fixed(Bytes(node::subscription::FETCH_BYTES)),
        what: "bytes of stored events prefetched for one subscriber",
        reached: "prefetching for that subscriber stops",
        metric: "kubemq_readers_waiting_events",
        test: "lagging_and_stalled_subscribers_cost_little_time_and_memory",
    },
    Limit {
        value: Fixed(Count(node::subscriptions::MAX_EVENTS_PER_TURN)),
        what: "events assigned to one member of a consumer group at a time",
        reached: "further events go to the other members",
        metric: "kubemq_readers_waiting_events",
        test: "assignments_are_limited_in_a_group_with_several_members",
    },
    Limit {
        value: Fixed(Count(node::subscriptions::MAX_SILENT_CHECKS)),
        what: "checks, about 0.5 s apart, at which a member of a consumer group has confirmed no event",
        reached: "its events go to the other members; the limit doubles each time it recovers",
        metric: "kubemq_readers_waiting_events",
        test: "a_silent_member_loses_its_events_and_gets_more_time_after_it_recovers",
    },
    Limit {
        value: Fixed(Count(node::lag::MAX_REPORTED_SUBSCRIBERS as u64)),
        what: "subscribers per channel shown in listings and metrics",
        reached: "the most recently active subscribers are shown",
        metric: "kubemq_reader_lag_events",
        test: "the_most_recently_active_subscribers_are_reported",
    },
    Limit {
        value: Fixed(Count(kubemq_wire::metrics::MAX_LABELED_SUBSCRIBERS as u64)),
        what: "events store subscribers that have their own metric label",
        reached: "the rest are summed under `_other`",
        metric: "kubemq_reader_lag_events",
        test: "subscribers_beyond_the_label_limit_are_summed",
    },
    Limit {
        value: Fixed(Count(broker::MAX_CLOCK_CHANGES as u64)),
        what: "remembered jumps of the time that clients see",
        reached: "the oldest is forgotten, which shifts the timestamps of the messages from before the next one",
        metric: "none: the oldest is evicted",
        test: "the_oldest_clock_change_is_forgotten_at_the_limit",
    },
];
