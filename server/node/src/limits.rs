//! The fixed limits of this crate, by module, for the list of limits in the manual. Each is defined where it is used.
#![expect(missing_docs, reason = "each constant is documented where it is defined")]

pub mod access {
    pub use crate::policy::access::MAX_COMPILED_BYTES;
    pub use crate::session::SETTLEMENT_GRACE_PERIOD;
}

pub mod audit {
    pub use crate::maintenance::retention::MAX_AUDIT_BYTES;
}

pub mod bindings {
    pub use crate::session::bindings::{MAX_STATE_BYTES, MAX_STATE_DOCUMENTS};
}

pub mod clients {
    pub use crate::session::sockets::MAX_CLIENTS_PER_CONNECTION;
    pub use crate::status::clients::MAX_IDLE_CHANNELS;
}

pub mod corruption {
    pub use crate::replication::corruption::MAX_REPORTED;
}

pub mod disk_space {
    pub use crate::replication::disk_space::REJECTION_TTL;
}

pub mod downstream {
    pub use crate::kubemq::downstream::{MAX_OPEN_TRANSACTIONS, MAX_PENDING_GETS, MAX_PENDING_SETTLEMENTS};
}

pub mod entry_times {
    pub use crate::replication::reads::entry_times::MAX_ENTRY_TIMES;
}

pub mod filter {
    pub use crate::policy::filter::{MAX_CONDITIONS, MAX_FILTER_BYTES};
}

pub mod followers {
    pub use crate::links::followers::CLAIM_TIMEOUT;
}

pub mod packs {
    pub use crate::maintenance::packing::{
        MAX_COMPACTION_KEYS, MAX_OBJECT_BYTES, MAX_UNUSED_OBJECTS, MIN_OBJECT_BYTES, MIN_PACK_BYTES,
        MIN_PACKED_RETENTION, SMALL_OBJECT_BYTES, SWEEP_WINDOW_BYTES, UPLOAD_TIMEOUT,
    };
    pub use crate::packs::{MAX_BLOCK_BYTES, MAX_COMPRESSED_BYTES, MAX_PACK_BYTES};
    pub use crate::replication::reads::chunks::{
        DOWNLOAD_WAIT_TIMEOUT, MAX_CHUNK_CACHE_BYTES, MAX_DOWNLOADS, MAX_PENDING_DOWNLOADS, MIN_CHUNK_CACHE_BYTES,
    };
    pub use crate::replication::reads::packs::cache::{MAX_PACK_CACHE_BYTES, MIN_PACK_CACHE_BYTES};
}

pub mod in_flight {
    pub use crate::dispatch::in_flight::MAX_IN_FLIGHT;
}

pub mod kafka {
    pub use crate::coordinator::OFFSETS_INDEX_PERCENT;
    pub use crate::coordinator::groups::{MAX_GROUP_BYTES, MAX_MEMBER_BYTES, MAX_SESSION_TIMEOUT};
    pub use crate::kafka::{MAX_STORED_BATCH_BYTES, MAX_TOTAL_METADATA_BYTES};
    pub use crate::maintenance::retention::PRODUCER_TTL;
    pub use crate::maintenance::transactions::{TRANSACTIONAL_ID_TTL, TRANSACTIONAL_IDS_INDEX_PERCENT};
}

pub mod lag {
    pub use crate::session::inspect::lag::MAX_REPORTED_SUBSCRIBERS;
}

pub mod leadership {
    pub use crate::replication::leadership::LEADER_TIMEOUT;
}

pub mod log_limiter {
    pub use crate::types::log_limiter::MAX_LOG_LINES;
}

pub mod management {
    pub use crate::kubemq::management::MAX_FILTER_REGEX_BYTES;
}

pub mod member {
    pub use crate::dispatch::subscriptions::member::MAX_RECENT_SPANS;
    pub use crate::session::events::departures::{DEPARTURE_TTL, MAX_DEPARTURES};
    pub use crate::session::events::subscription::sent_events::{MAX_SENT_RUNS, MAX_UNREAD_AGE};
}

pub mod outbox {
    pub use crate::replication::outbox::{
        DEEP_WINDOW, LEASE_TIMEOUT, MAX_PENDING_BYTES, MAX_PENDING_OPERATIONS, MAX_UNCONFIRMED_BYTES, WINDOW,
    };
}

pub mod links {
    pub use crate::links::{ANNOUNCEMENT_TIMEOUT, FLUSH_TIMEOUT};
}

pub mod outgoing {
    pub use crate::links::outgoing::{MAX_OFFERED_BYTES, MAX_QUEUED_BYTES, MAX_WAITING_BYTES};
}

pub mod publishing {
    pub use crate::session::send::publishing::{MAX_PENDING_BYTES, MAX_PENDING_REQUESTS};
}

pub mod responders {
    pub use crate::pubsub::remote::RESPONDER_TIMEOUT;
}

pub mod pubsub_counters {
    pub use crate::pubsub::counters::{MAX_NAME_BYTES, MAX_NAMED_CHANNELS};
}

pub mod remote_events {
    pub use crate::session::events::remote_events::MAX_BUFFERED_EVENTS;
}

pub mod response_budget {
    pub use crate::types::response_budget::SMALL_RESPONSE_BYTES;
}

pub mod response_limit {
    pub use crate::session::receive::response_limit::{
        MAX_RECENT_REJECTIONS, MAX_REPORTED_QUEUES, SAFE_RESPONSE_BYTES,
    };
}

pub mod routes {
    pub use crate::pubsub::routes::{MAX_CACHED_SUBJECT_BYTES, ROUTES_PER_GENERATION};
}

pub mod routing {
    pub use crate::policy::routing::{MAX_COPY_BYTES, MAX_DESTINATIONS};
    pub use crate::session::send::producer::fan_out::MAX_STAGED_COPY_BYTES;
}

pub mod quotas {
    pub use crate::policy::quotas::MAX_QUOTA_CLIENTS;
    pub use crate::session::client_limits::rates::{MAX_DELAYED_BYTES, MAX_METERED_CLIENTS, SEND_BURST};
    pub use crate::session::client_limits::streams::MAX_STREAM_WAIT;
    pub use crate::session::client_limits::throttled::MAX_THROTTLED_CLIENTS;
}

pub mod rules {
    pub use crate::dispatch::queue::MAX_SKIPPED_PER_TURN;
    pub use crate::policy::rules::{
        MAX_BACKOFF, MAX_BATCH_WAIT, MAX_CACHED_CHANNELS, MAX_DEDUP_WINDOW, MAX_DELAY, MAX_FILE_RULES_BYTES,
        MAX_PATTERN_BYTES, MAX_PROCESSING_TIMEOUT,
    };
}

pub mod scrub {
    pub use crate::maintenance::repair::scrub::MAX_KNOWN_CORRUPTIONS;
}

pub mod serve {
    pub use crate::node::serve::{LINK_SILENCE_TIMEOUT, MAX_WAITING};
}

pub mod subscription {
    pub use crate::session::events::subscription::{FETCH_BYTES, FETCH_EVENTS};
}

pub mod subscriptions {
    pub use crate::dispatch::subscriptions::{MAX_EVENTS_PER_TURN, MAX_SILENT_CHECKS};
}

pub mod take {
    pub use crate::session::receive::batching::DEFAULT_MAX_LATENESS;
    pub use crate::session::receive::take::FAILOVER_GRACE_PERIOD;
}

pub mod traces {
    pub use crate::session::traces::MAX_SPAN_TEXT_BYTES;
}

pub mod traffic {
    pub use crate::status::traffic::{MAX_CHANNELS, MAX_LABEL_BYTES};
}

pub mod transactions {
    pub use crate::session::receive::batching::MAX_LATE_QUEUES;
    pub use crate::session::settle::closes::MAX_CLOSED_MESSAGES;
    pub use crate::session::settle::transactions::{MAX_REMEMBERED, MAX_REMEMBERED_TIMEOUTS};
}

/// When a node sends its clients away.
pub mod service {
    pub use crate::health::service::{CATCH_UP_TIMEOUT, FAILOVER_TIMEOUT, OUT_OF_SERVICE_TIMEOUT};
}
