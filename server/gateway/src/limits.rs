//! The fixed limits of the gateway, for the list of limits in the manual. Each is defined where it is used.
#![expect(missing_docs, reason = "each constant is documented where it is defined")]

pub mod access {
    pub use crate::caller::SETTLEMENT_GRACE_PERIOD;
}

pub mod clients {
    pub use crate::sockets::MAX_CLIENTS_PER_CONNECTION;
}

pub mod lag {
    pub use crate::inspect::lag::MAX_REPORTED_SUBSCRIBERS;
}

pub mod leases {
    pub use crate::receive::receipts::MAX_REASON_BYTES;
}

pub mod member {
    pub use crate::events::departures::{DEPARTURE_TTL, MAX_DEPARTURES};
    pub use crate::events::subscription::sent_events::{MAX_SENT_RUNS, MAX_UNREAD_AGE};
}

pub mod publishing {
    pub use crate::send::publishing::{MAX_PENDING_BYTES, MAX_PENDING_REQUESTS};
}

pub mod pubsub_counters {
    pub use crate::pubsub::counters::{MAX_NAME_BYTES, MAX_NAMED_CHANNELS};
}

pub mod quotas {
    pub use crate::client_limits::rates::{MAX_DELAYED_BYTES, MAX_METERED_CLIENTS, SEND_BURST};
    pub use crate::client_limits::streams::MAX_STREAM_WAIT;
    pub use crate::client_limits::throttled::MAX_THROTTLED_CLIENTS;
}

pub mod remote_events {
    pub use crate::events::remote_events::MAX_BUFFERED_EVENTS;
}

pub mod responders {
    pub use crate::pubsub::remote::RESPONDER_TIMEOUT;
}

pub mod routes {
    pub use crate::pubsub::routes::{MAX_CACHED_SUBJECT_BYTES, ROUTES_PER_GENERATION};
}

pub mod routing {
    pub use crate::send::producer::fan_out::MAX_STAGED_COPY_BYTES;
}

pub mod subscription {
    pub use crate::events::subscription::{FETCH_BYTES, FETCH_EVENTS};
}

pub mod take {
    pub use crate::receive::batching::DEFAULT_MAX_LATENESS;
    pub use crate::receive::take::FAILOVER_GRACE_PERIOD;
}

pub mod traces {
    pub use crate::traces::MAX_SPAN_TEXT_BYTES;
}

pub mod transactions {
    pub use crate::receive::batching::MAX_LATE_QUEUES;
    pub use crate::settle::closes::MAX_CLOSED_MESSAGES;
    pub use crate::settle::transactions::{MAX_REMEMBERED, MAX_REMEMBERED_TIMEOUTS};
}
