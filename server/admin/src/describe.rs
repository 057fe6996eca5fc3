//! The API's terms for kinds of channels, findings and counts.

use kubemq_api::{ChannelKind, Finding, FindingCode, Restriction, Severity};
pub(crate) use kubemq_api_codec::fields::api_kind;
use kubemq_broker::Kind;
use kubemq_gateway::inspect;
use kubemq_schema::quantities::grouped;

/// Converts the API's kind of channel to the broker's.
pub(crate) fn broker_kind(kind: ChannelKind) -> Kind {
    match kind {
        ChannelKind::Queues => Kind::Queue,
        ChannelKind::EventsStore => Kind::EventsStore,
        ChannelKind::Events => Kind::Events,
        ChannelKind::Commands => Kind::Commands,
        ChannelKind::Queries => Kind::Queries,
        ChannelKind::Exchanges => Kind::Exchange,
    }
}

pub(crate) fn finding(code: FindingCode, severity: Severity, summary: String, advice: &str) -> Finding {
    Finding { code, severity, summary, advice: advice.to_owned(), subject: None, kind: None, omitted: None }
}

/// Formats a count with its noun, such as "12,000 messages".
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", grouped(count), if count == 1 { "" } else { "s" })
}

pub(crate) fn api_restriction(restriction: inspect::Restriction) -> Restriction {
    match restriction {
        inspect::Restriction::KeyPause => Restriction::KeyPause,
        inspect::Restriction::KeyWait(_) => Restriction::KeyWait,
        inspect::Restriction::QueueWait(_) => Restriction::QueueWait,
        inspect::Restriction::QueuePause => Restriction::QueuePause,
        inspect::Restriction::MaxInFlightPerKey => Restriction::MaxInFlightPerKey,
        inspect::Restriction::MaxInFlight => Restriction::MaxInFlight,
        inspect::Restriction::MaxDeliveryRatePerKey => Restriction::MaxDeliveryRatePerKey,
        inspect::Restriction::MaxDeliveryRate => Restriction::MaxDeliveryRate,
    }
}
