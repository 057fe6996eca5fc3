//! The spans of deliveries and settlements.
//!
//! Delivered messages are already encoded, so the fields that a span needs are decoded again, without the body.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::Kind;
use kubemq_formats::Subscriber;
use kubemq_proto::frame::Frame;
use kubemq_runtime::UnixNanos;
use prost::Message as _;

use super::{ActiveSpan, Operation, Span, TraceContext, Tracer, Traces, bounded};
use crate::Delivery;

/// The traced fields of a `QueueMessage`.
#[derive(prost::Message)]
struct QueueHeaders {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(btree_map = "string, string", tag = "6")]
    tags: BTreeMap<String, String>,
}

/// The traced fields of an `EventReceive`.
#[derive(prost::Message)]
struct EventHeaders {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(string, tag = "2")]
    channel: String,
    #[prost(int64, tag = "5")]
    stored_at: i64,
    #[prost(btree_map = "string, string", tag = "7")]
    tags: BTreeMap<String, String>,
}

/// The traced fields of a `Request`.
#[derive(prost::Message)]
struct RequestHeaders {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(string, tag = "4")]
    channel: String,
    #[prost(bytes = "bytes", tag = "11")]
    span: Bytes,
    #[prost(btree_map = "string, string", tag = "12")]
    tags: BTreeMap<String, String>,
}

/// The open `settle` spans of a transaction, by sequence. Those that are dropped end with the outcome `release`.
#[derive(Default)]
pub(crate) struct HeldSpans(BTreeMap<u64, ActiveSpan>);

impl HeldSpans {
    /// Records a `receive` span, and starts a `settle` span, for each traced message that `client` has taken.
    pub(crate) fn begin(tracer: &Tracer, queue: &str, deliveries: &[Delivery], client: &str, now: UnixNanos) -> Self {
        let spans = deliveries.iter().filter_map(|delivery| {
            let QueueHeaders { id, tags } = QueueHeaders::decode(&*delivery.message).ok()?;
            let span = tracer.span(TraceContext::from_tags(&tags)?, Operation::Receive, queue, &id)?;
            let delivery_count = Some(delivery.receive_count);
            let span = Span { kind: Some(Kind::Queue), client: bounded(client), delivery_count, ..span };
            let waited = Some(Duration::from_nanos(now.0.saturating_sub(delivery.time)));
            tracer.sink.record(Box::new(Span { waited, ..span.clone() }));
            let settle = Span { operation: Operation::Settle, outcome: Some("release"), ..span };
            Some((delivery.sequence, tracer.start(settle)))
        });
        Self(spans.collect())
    }

    /// Ends the spans of these messages, if they are still open.
    #[inline]
    pub(crate) fn settle(&mut self, sequences: &[u64], outcome: &'static str) {
        if self.0.is_empty() {
            return;
        }
        for span in sequences.iter().filter_map(|sequence| self.0.remove(sequence)) {
            span.finish_with(|span| span.outcome = Some(outcome));
        }
    }
}

/// Records the `receive` spans of one subscription.
pub(crate) struct SubscriptionTracer {
    tracer: Tracer,
    kind: Kind,
    client: String,
    group: String,
}

impl Traces {
    /// Returns the tracer for a new subscription, if tracing is on.
    pub(crate) fn trace_subscription(&self, kind: Kind, subscriber: &Subscriber) -> Option<Box<SubscriptionTracer>> {
        let tracer = self.tracer()?.clone();
        let client = bounded(&subscriber.client);
        let group = bounded(&subscriber.group);
        Some(Box::new(SubscriptionTracer { tracer, kind, client, group }))
    }
}

impl SubscriptionTracer {
    /// Records the delivery of a message, if it is traced.
    pub(crate) fn delivered(&self, frame: &Frame) {
        if let Some(span) = self.span(frame) {
            let client = self.client.clone();
            let group = self.group.clone();
            self.tracer.sink.record(Box::new(Span { kind: Some(self.kind), client, group, ..span }));
        }
    }

    fn span(&self, frame: &Frame) -> Option<Span> {
        let bytes = frame.clone().into_buf();
        if matches!(self.kind, Kind::Commands | Kind::Queries) {
            let RequestHeaders { id, channel, span, tags } = RequestHeaders::decode(bytes).ok()?;
            return self.tracer.span(TraceContext::from_request(&tags, &span)?, Operation::Receive, &channel, &id);
        }
        let EventHeaders { id, channel, stored_at, tags } = EventHeaders::decode(bytes).ok()?;
        let span = self.tracer.span(TraceContext::from_tags(&tags)?, Operation::Receive, &channel, &id)?;
        let stored_at = u64::try_from(stored_at).ok().filter(|_| self.kind == Kind::EventsStore);
        let waited = stored_at.map(|stored_at| Duration::from_nanos(span.start.0.saturating_sub(stored_at)));
        Some(Span { waited, ..span })
    }
}
