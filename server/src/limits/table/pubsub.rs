//! Limits: events, commands and queries.

use kubemq_node::limits as node;

use crate::config::keys;
use crate::limits::Limit;
use crate::limits::LimitValue::{Configured, Fixed};
use crate::quantity::Quantity::{Bytes, Count};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Configured(&keys::SUBSCRIBER),
        what: "buffer of one pub/sub subscriber",
        reached: "messages are dropped for that subscriber; drops are counted, and logged once per episode",
        metric: "kubemq_subscribers_waiting_bytes",
        test: "stalled_subscriber_has_a_bounded_buffer_and_others_lose_nothing",
    },
    Limit {
        value: Configured(&keys::SUBSCRIBERS),
        what: "buffers of all pub/sub subscribers together",
        reached: "each subscriber may still use its equal share",
        metric: "kubemq_buffer_used{buffer=\"subscribers_bytes\"}",
        test: "each_inbox_keeps_a_fraction_of_an_exhausted_budget",
    },
    Limit {
        value: Configured(&keys::PENDING_REQUESTS),
        what: "commands and queries waiting for a response",
        reached: "the next request is rejected",
        metric: "kubemq_buffer_used{buffer=\"requests_pending\"}",
        test: "requests_beyond_the_pending_limit_are_rejected",
    },
    Limit {
        value: Configured(&keys::QUERY_CACHE),
        what: "memory for cached query responses",
        reached: "the least recently used responses are evicted",
        metric: "kubemq_buffer_used{buffer=\"query_cache_bytes\"}",
        test: "the_least_recently_used_response_is_evicted",
    },
    Limit {
        value: Configured(&keys::QUERY_CACHE_MAX_TTL),
        what: "time that a query response is cached, in seconds",
        reached: "the response expires, regardless of the TTL in the query",
        metric: "kubemq_query_cache_entries",
        test: "a_cached_response_expires_at_the_configured_age",
    },
    Limit {
        value: Fixed(Count(node::routes::ROUTES_PER_GENERATION as u64)),
        what: "cached routes from channels to their subscribers, in each of two cache generations",
        reached: "unused routes are evicted and looked up again when needed",
        metric: "kubemq_buffer_used{buffer=\"routes\"}",
        test: "the_route_cache_is_bounded_and_keeps_routes_in_use",
    },
    Limit {
        value: Fixed(Count(node::routes::MAX_CACHED_SUBJECT_BYTES as u64)),
        what: "bytes in the name of a channel whose route is cached",
        reached: "the route is looked up for every message",
        metric: "none: applies to a single name",
        test: "the_route_cache_is_bounded_and_keeps_routes_in_use",
    },
    Limit {
        value: Fixed(Count(node::pubsub_counters::MAX_NAMED_CHANNELS as u64)),
        what: "pub/sub channels of each kind that have their own counters",
        reached: "the rest share one set of counters",
        metric: "kubemq_buffer_used{buffer=\"counted_channels\"}",
        test: "names_are_bounded_and_nothing_is_lost",
    },
    Limit {
        value: Fixed(Count(node::pubsub_counters::MAX_NAME_BYTES as u64)),
        what: "bytes in the name of a pub/sub channel that has its own counters",
        reached: "the channel is counted under `_other`",
        metric: "none: `_other` holds the combined counts",
        test: "names_are_bounded_and_nothing_is_lost",
    },
    Limit {
        value: Configured(&keys::CLIENT_LABELS),
        what: "clients that have their own metric label, counted once per channel and direction",
        reached: "the rest are summed under `_other`",
        metric: "kubemq_buffer_used{buffer=\"client_labels\"}",
        test: "client_labels_beyond_the_limit_are_aggregated",
    },
    Limit {
        value: Fixed(Count(node::traffic::MAX_CHANNELS as u64)),
        what: "channels of each kind and direction that have their own traffic counters",
        reached: "the rest are summed under `_other`",
        metric: "kubemq_channels",
        test: "channels_beyond_the_limit_share_a_row",
    },
    Limit {
        value: Fixed(Count(node::traffic::MAX_LABEL_BYTES as u64)),
        what: "bytes in the name of a channel or client that has its own traffic counters",
        reached: "its traffic is counted under `_other`",
        metric: "none: `_other` holds the combined counts",
        test: "clients_beyond_the_limit_share_a_row",
    },
    Limit {
        value: Fixed(Count(kubemq_wire::metrics::MAX_LABELED_CHANNELS as u64)),
        what: "channels of each kind that have their own metric label",
        reached: "the rest are summed under `_other`",
        metric: "kubemq_channels",
        test: "channels_beyond_the_label_limit_are_summed",
    },
    Limit {
        value: Fixed(Bytes(node::management::MAX_FILTER_REGEX_BYTES as u64)),
        what: "compiled size of a channel filter's regular expression",
        reached: "the filter is matched as literal text",
        metric: "none: applies to a single request",
        test: "filters_match_substrings_regexes_and_wildcards",
    },
];
