//! Latency histograms for unary calls, by method, and for requests on streams, by request type. A stream's lifetime is
//! not meaningful and is not recorded, nor are subscription deliveries.

use std::sync::Arc;

use kubemq_gateway::stream::StreamLatencies;
use kubemq_runtime::latency::Latency;
use kubemq_runtime::{Clock, Instant};

/// The unary methods.
const UNARY_METHODS: [&str; 9] = [
    "AckAllQueueMessages",
    "Ping",
    "QueuesInfo",
    "ReceiveQueueMessages",
    "SendEvent",
    "SendQueueMessage",
    "SendQueueMessagesBatch",
    "SendRequest",
    "SendResponse",
];

/// The latencies of one server's calls and stream requests. Clones share state.
#[derive(Clone, Default)]
pub struct Durations {
    calls: Arc<[Latency; UNARY_METHODS.len()]>,
    pub(crate) events: Arc<Latency>,
    pub(crate) upstream: Arc<Latency>,
    pub(crate) downstream: Arc<StreamLatencies>,
    pub(crate) queue_stream: Arc<StreamLatencies>,
}

impl Durations {
    /// Starts timing a call, which is recorded when the guard is dropped. Returns `None` if the method is not tracked.
    pub fn begin(&self, method: &str, clock: &Clock) -> Option<CallTimer> {
        let index = UNARY_METHODS.iter().position(|name| *name == method)?;
        Some(CallTimer { durations: self.clone(), index, clock: clock.clone(), started_at: clock.now() })
    }

    /// Returns each method's histogram, with the request type for streams.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &'static str, &Latency)> {
        let calls = UNARY_METHODS.into_iter().zip(&*self.calls).map(|(method, latency)| (method, "", latency));
        calls.chain([
            ("SendEventsStream", "send", &*self.events),
            ("QueuesUpstream", "send", &*self.upstream),
            ("QueuesDownstream", "get", &self.downstream.gets),
            ("QueuesDownstream", "settle", &self.downstream.settlements),
            ("StreamQueueMessage", "get", &self.queue_stream.gets),
            ("StreamQueueMessage", "settle", &self.queue_stream.settlements),
        ])
    }
}

/// Times a call. The call ends when this is dropped, whatever its outcome.
pub struct CallTimer {
    durations: Durations,
    index: usize,
    clock: Clock,
    started_at: Instant,
}

impl Drop for CallTimer {
    fn drop(&mut self) {
        if let Some(latency) = self.durations.calls.get(self.index) {
            latency.observe(self.clock.now().since(self.started_at));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message as _;

    use super::*;

    #[test]
    fn all_methods_except_subscriptions_are_timed() {
        let files = prost_types::FileDescriptorSet::decode(kubemq_proto::FILE_DESCRIPTOR_SET).unwrap();
        let methods = files.file.iter().flat_map(|file| &file.service).flat_map(|service| &service.method);
        let (streams, calls): (Vec<_>, Vec<_>) = methods
            .filter(|method| method.client_streaming() || !method.server_streaming())
            .partition(|method| method.client_streaming());
        let names = |methods: Vec<&prost_types::MethodDescriptorProto>| -> BTreeSet<String> {
            methods.into_iter().map(|method| method.name().to_owned()).collect()
        };
        let durations = Durations::default();
        let counted = |of_streams: bool| -> BTreeSet<String> {
            let rows = durations.iter().filter(|(_, request, _)| request.is_empty() != of_streams);
            rows.map(|(method, ..)| method.to_owned()).collect()
        };
        assert_eq!(names(calls), counted(false));
        assert_eq!(names(streams), counted(true));
    }
}
