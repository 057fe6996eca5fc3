//! The names of spans and attributes. They follow OpenTelemetry's conventions for messaging, which are not stable yet,
//! so no other file has them.

use std::time::{Duration, SystemTime};

use kubemq_broker::Kind;
use kubemq_gateway::traces::{Operation, Span};
use kubemq_runtime::{Random, UnixNanos};
use opentelemetry::trace::{SpanContext, SpanKind, Status, TraceFlags};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};

/// The name that the KubeMQ SDKs give the messaging system.
const SYSTEM: &str = "kubemq";

/// Describes this node. `OTEL_RESOURCE_ATTRIBUTES` adds attributes.
pub(super) fn resource(service: &str, node: &str) -> Resource {
    Resource::builder_empty()
        .with_attribute(KeyValue::new("service.instance.id", node.to_owned()))
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_detectors(&[Box::new(TelemetryResourceDetector), Box::new(EnvResourceDetector::new())])
        .with_service_name(service.to_owned())
        .build()
}

/// Converts a span for export, and gives it an id.
pub(super) fn span_data(span: Span, ids: &Random) -> SpanData {
    let (operation, span_kind) = match span.operation {
        Operation::Send => ("send", SpanKind::Server),
        Operation::Receive => ("receive", SpanKind::Server),
        Operation::Settle => ("settle", SpanKind::Server),
        Operation::Process => ("process", SpanKind::Consumer),
    };
    // A message from an external source has no channel yet.
    let name = format!("{operation} {}", if span.channel.is_empty() { &span.binding } else { &span.channel });
    let constants = [
        ("messaging.system", Some(SYSTEM)),
        ("messaging.operation.name", Some(operation)),
        ("messaging.operation.type", Some(operation)),
        ("messaging.kubemq.pattern", span.kind.map(Kind::name)),
        ("messaging.kubemq.outcome", span.outcome),
        ("error.type", span.error),
    ];
    let texts = [
        ("messaging.destination.name", span.channel),
        ("messaging.message.id", span.message_id),
        ("messaging.client.id", span.client),
        ("messaging.consumer.group.name", span.group),
        ("messaging.kubemq.binding", span.binding),
    ];
    let attributes = (constants.into_iter().filter_map(|(key, value)| Some(KeyValue::new(key, value?))))
        .chain(texts.into_iter().filter(|(_, text)| !text.is_empty()).map(|(key, text)| KeyValue::new(key, text)))
        .chain(span.delivery_count.map(|count| KeyValue::new("messaging.kubemq.delivery_count", i64::from(count))))
        .chain(span.waited.map(|waited| KeyValue::new("messaging.kubemq.wait_seconds", waited.as_secs_f64())));
    let trace_id = span.parent.trace_id.into();
    let state = span.parent.state.parse().unwrap_or_default();
    SpanData {
        span_context: SpanContext::new(trace_id, ids.u64().max(1).into(), TraceFlags::SAMPLED, false, state),
        parent_span_id: span.parent.span_id.into(),
        parent_span_is_remote: true,
        span_kind,
        name: name.into(),
        start_time: system_time(span.start),
        end_time: system_time(span.end),
        attributes: attributes.collect(),
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: span.error.map_or(Status::Unset, Status::error),
        instrumentation_scope: InstrumentationScope::builder(SYSTEM).build(),
    }
}

fn system_time(time: UnixNanos) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(time.0)
}
