//! Exports the node's spans to an OpenTelemetry collector.
//!
//! Spans wait in one bounded queue, and one task sends them in batches. A slow or absent collector therefore costs
//! spans, which are counted, and never delays a message. The SDK's own batch processor does not expose those counts.

mod conventions;
mod otlp;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kubemq_gateway::stream::Stop;
use kubemq_gateway::traces::{Span, SpanSink};
use kubemq_runtime::sync::mpsc;
use kubemq_runtime::{Clock, OnFailure, Random, Runtime, Task};
use kubemq_status::LogLimiter;
use opentelemetry_sdk::trace::SpanExporter;

pub use self::otlp::{Protocol, TraceOptions};

/// The max number of spans that wait for export.
pub const MAX_QUEUED_SPANS: usize = 16 * 1024;
/// The max number of spans in one request to the collector.
const MAX_BATCH_SPANS: usize = 512;
/// How long a batch that is not full waits for more spans.
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// The time for one request to the collector, with its retries.
pub(crate) const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping node tries to export its last spans.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// What became of the node's spans.
#[derive(Debug, Default)]
pub struct SpanCounters {
    /// The collector accepted them.
    pub exported: AtomicU64,
    /// They were dropped because the queue was full.
    pub queue_full: AtomicU64,
    /// They were dropped because the collector did not accept them in time.
    pub export_failed: AtomicU64,
}

/// A running export of spans.
pub struct Traces {
    queue: Arc<SpanQueue>,
    stop: Stop,
    task: Task<()>,
    clock: Clock,
}

struct SpanQueue {
    spans: mpsc::Sender<Box<Span>>,
    counters: Arc<SpanCounters>,
}

impl SpanSink for SpanQueue {
    fn record(&self, span: Box<Span>) {
        if self.spans.try_send(span).is_err() {
            self.counters.queue_full.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Traces {
    /// Starts exporting for the node with this name. A failure is logged, because the broker must run without traces.
    pub fn start(options: &TraceOptions, node: &str, counters: Arc<SpanCounters>, runtime: &Runtime) -> Option<Self> {
        let endpoint = options.endpoint.as_str();
        match otlp::exporter(options, conventions::resource(&options.service_name, node)) {
            Ok(exporter) => {
                tracing::info!(endpoint, protocol = ?options.protocol, "exporting traces");
                Some(Self::export_to(exporter, counters, runtime))
            }
            Err(error) => {
                let error = kubemq_runtime::chain(&error);
                tracing::error!(endpoint, %error, "tracing is off; correct the telemetry settings and restart");
                None
            }
        }
    }

    fn export_to(exporter: impl SpanExporter + 'static, counters: Arc<SpanCounters>, runtime: &Runtime) -> Self {
        let (spans, queued) = mpsc::channel(MAX_QUEUED_SPANS);
        let stop = Stop::new();
        let clock = runtime.clock.clone();
        let export = Export {
            exporter,
            counters: Arc::clone(&counters),
            clock: clock.clone(),
            span_ids: runtime.random.branch("span ids"),
            warnings: LogLimiter::default(),
        };
        let task = runtime.tasks.spawn("traces", OnFailure::Log, Box::pin(export.run(queued, stop.clone())));
        Self { queue: Arc::new(SpanQueue { spans, counters }), stop, task, clock }
    }

    /// Returns the sink for the node's spans.
    pub fn sink(&self) -> Arc<dyn SpanSink> {
        Arc::clone(&self.queue) as _
    }

    /// Exports the queued spans, for no longer than `time_left`.
    pub async fn flush(mut self, time_left: Duration) {
        self.stop.raise();
        if self.clock.timeout(time_left.min(FLUSH_TIMEOUT), &mut self.task).await.is_err() {
            self.task.abort();
            tracing::warn!("the collector did not accept the last spans before shutdown; they are dropped");
        }
    }
}

/// The state of the task that empties the queue.
struct Export<E> {
    exporter: E,
    counters: Arc<SpanCounters>,
    clock: Clock,
    span_ids: Random,
    warnings: LogLimiter,
}

impl<E: SpanExporter> Export<E> {
    /// Runs until `stop` is raised and the queue is empty.
    async fn run(self, mut queued: mpsc::Receiver<Box<Span>>, stop: Stop) {
        let mut batch = Vec::new();
        let mut reported_overflow = 0;
        loop {
            tokio::select! {
                biased;
                count = queued.recv_many(&mut batch, MAX_BATCH_SPANS) => if count == 0 { return },
                () = stop.raised() => return,
            }
            if batch.len() < MAX_BATCH_SPANS {
                self.clock.timeout(BATCH_DELAY, stop.raised()).await.ok();
                let space = MAX_BATCH_SPANS - batch.len();
                batch.extend(std::iter::from_fn(|| queued.try_recv().ok()).take(space));
            }
            self.export(batch.drain(..).map(|span| conventions::span_data(*span, &self.span_ids)).collect()).await;

            let overflow = self.counters.queue_full.load(Ordering::Relaxed);
            if overflow > reported_overflow && self.warnings.admit(self.clock.now(), "overflow").is_some() {
                let spans = overflow - std::mem::replace(&mut reported_overflow, overflow);
                tracing::warn!(spans, "spans were dropped because the collector is too slow; sample fewer traces");
            }
        }
    }

    async fn export(&self, spans: Vec<opentelemetry_sdk::trace::SpanData>) {
        let count = spans.len() as u64;
        let error = match self.clock.timeout(EXPORT_TIMEOUT, self.exporter.export(spans)).await {
            Ok(Ok(())) => {
                self.counters.exported.fetch_add(count, Ordering::Relaxed);
                return;
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {} s", EXPORT_TIMEOUT.as_secs()),
        };
        self.counters.export_failed.fetch_add(count, Ordering::Relaxed);
        if let Some(requests) = self.warnings.admit(self.clock.now(), "failure") {
            tracing::warn!(
                requests,
                error,
                "cannot export spans, so they are dropped; check the collector, telemetry.exporter.endpoint and \
                 telemetry.exporter.protocol"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use kubemq_gateway::traces::{Operation, TraceContext};
    use kubemq_runtime::UnixNanos;
    use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
    use opentelemetry_sdk::trace::SpanData;

    use super::*;

    /// Rejects the first batch.
    #[derive(Debug, Default)]
    struct Collector(AtomicU64);

    impl SpanExporter for Collector {
        async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
            assert!(batch.len() <= MAX_BATCH_SPANS);
            let is_first = self.0.fetch_add(1, Ordering::Relaxed) == 0;
            if is_first { Err(OTelSdkError::InternalFailure("rejected".to_owned())) } else { Ok(()) }
        }
    }

    fn span() -> Box<Span> {
        Box::new(Span {
            parent: TraceContext { trace_id: 1, span_id: 2, is_sampled: true, state: String::new() },
            operation: Operation::Send,
            start: UnixNanos(1),
            end: UnixNanos(2),
            kind: None,
            channel: "orders".to_owned(),
            message_id: String::new(),
            client: String::new(),
            group: String::new(),
            binding: String::new(),
            delivery_count: None,
            waited: None,
            outcome: None,
            error: None,
        })
    }

    #[tokio::test]
    async fn spans_beyond_the_queue_and_failed_exports_are_dropped_and_counted() {
        let counters = Arc::<SpanCounters>::default();
        let traces = Traces::export_to(Collector::default(), Arc::clone(&counters), &Runtime::real());
        // The runtime has one thread, so nothing is exported during this loop.
        (0..MAX_QUEUED_SPANS + 7).for_each(|_| traces.sink().record(span()));
        traces.stop.raise();
        traces.task.await.unwrap();
        let SpanCounters { exported, queue_full, export_failed } = &*counters;
        let counts = [exported, queue_full, export_failed].map(|count| count.load(Ordering::Relaxed));
        assert_eq!(counts, [MAX_QUEUED_SPANS - MAX_BATCH_SPANS, 7, MAX_BATCH_SPANS].map(|count| count as u64));
    }
}
