//! Status reports on bindings, for operators and the management API.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use super::state::Phase;
use super::worker::Worker;
use super::{Engine, Running};
use crate::binding::{SourceType, TargetType};
use crate::broker::Pattern;
use crate::middleware::metrics::BindingStats;
use crate::request::failure_to_json;
use crate::{Binding, Message, Request};

/// A binding's configuration summary, state and stats.
#[derive(Clone, Debug)]
pub struct Status {
    /// Its name.
    pub name: String,
    /// Its current phase.
    pub phase: Phase,
    /// Why it is not forwarding messages, or why it gave up on the last one; otherwise empty.
    pub error: String,
    /// How many different messages the target has rejected since it last accepted one.
    pub rejected_in_a_row: u64,
    /// The kind of its sources.
    pub source: &'static str,
    /// The kind of its targets.
    pub target: &'static str,
    /// The metric family that it is reported under: `targets`, `sources` or `bridges`.
    pub family: &'static str,
    /// Its counters.
    pub stats: BindingStats,
    /// The queue that it consumes, if any.
    pub queue: Option<String>,
    /// With `keep_offsets`: how many offsets remain to be copied, if that is known.
    pub lag: Option<u64>,
    dead_letter_queue: String,
    stuck_topics: Vec<String>,
    pending_topics: Vec<String>,
    missed_offsets: u64,
    is_port_in_use: bool,
    is_blocked: bool,
    sources: Vec<BTreeMap<String, String>>,
    targets: Vec<BTreeMap<String, String>>,
}

impl Status {
    /// Returns the status of a binding that the engine was never given, because its definition is invalid.
    #[must_use]
    pub fn invalid(name: String) -> Self {
        Self {
            name,
            phase: Phase::Invalid,
            error: String::new(),
            rejected_in_a_row: 0,
            source: "",
            target: "",
            family: "targets",
            stats: BindingStats::default(),
            queue: None,
            lag: None,
            dead_letter_queue: String::new(),
            stuck_topics: Vec::new(),
            pending_topics: Vec::new(),
            missed_offsets: 0,
            is_port_in_use: false,
            is_blocked: false,
            sources: Vec::new(),
            targets: Vec::new(),
        }
    }
}

impl Engine {
    /// Returns the status of all bindings, sorted by name.
    #[must_use]
    pub fn status(&self) -> Vec<Status> {
        let mut all: Vec<Status> = self.lock().iter().map(|Running { worker, .. }| status(worker)).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    /// Returns the configuration and phase of a binding, if it runs here.
    #[must_use]
    pub fn running(&self, name: &str) -> Option<(Arc<Binding>, Phase)> {
        self.find(name).map(|worker| (Arc::clone(&worker.binding), worker.state.current().0))
    }

    /// Returns the response to `GET /bindings`.
    #[must_use]
    pub fn list(&self) -> Value {
        let one_or_all = |endpoints: Vec<BTreeMap<String, String>>| match <[_; 1]>::try_from(endpoints) {
            Ok([only]) => json!(only),
            Err(endpoints) => json!(endpoints),
        };
        let row = |status: Status| {
            let connection = |endpoints: &[BTreeMap<String, String>]| {
                let of = |name| endpoints.first().and_then(|end| end.get(name)).map_or("", String::as_str);
                format!("{}/{}", of("address"), of("channel"))
            };
            json!({
                "binding": status.name,
                "ready": status.phase == Phase::Running,
                "state": status.phase.name(),
                "error": status.error,
                "rejected_in_a_row": status.rejected_in_a_row,
                "port_in_use": status.is_port_in_use,
                "blocked": status.is_blocked,
                "dead_letter_queue": status.dead_letter_queue,
                "source_type": status.source,
                "source_connection": connection(&status.sources),
                "source_config": one_or_all(status.sources),
                "target_type": status.target,
                "target_config": one_or_all(status.targets),
            })
        };
        self.status().into_iter().map(row).collect()
    }

    /// Returns the response to `GET /bindings/stats`.
    #[must_use]
    pub fn stats(&self) -> Value {
        let row =
            |Status { name, source, target, stats, lag, stuck_topics, pending_topics, missed_offsets, .. }: Status| {
                let mut row = json!({
                    "binding": name,
                    "source_kind": source,
                    "target_kind": target,
                    "request_count": stats.requests.0,
                    "request_volume": stats.requests.1,
                    "response_count": stats.responses.0,
                    "response_volume": stats.responses.1,
                    "errors_count": stats.errors,
                    "retries_count": stats.retries,
                    "dead_letters_count": stats.dead_letters,
                    "dropped_count": stats.dropped,
                    "in_flight": stats.in_flight,
                });
                if let Some(lag) = lag {
                    row["lag"] = lag.into();
                    row["stuck_topics"] = stuck_topics.into();
                    row["pending_topics"] = pending_topics.into();
                }
                if missed_offsets > 0 {
                    row["missed_offsets"] = missed_offsets.into();
                }
                row
            };
        self.status().into_iter().map(row).collect()
    }

    /// Executes a request directly on a binding's target, bypassing its source, and returns the response to
    /// `POST /bindings/request`. Errors are reported inside the response.
    pub fn request<'a>(&'a self, name: &'a str, payload: &'a [u8]) -> BoxFuture<'a, Value> {
        Box::pin(self.execute_request(name, payload))
    }

    async fn execute_request(&self, name: &str, payload: &[u8]) -> Value {
        let Some(worker) = self.find(name) else { return error_response(&format!("no such binding, {name}")) };
        if crate::keep_offsets::is_set(&worker.binding) {
            return error_response(&format!("binding {name} has `keep_offsets`, and takes only its source's records"));
        }
        let Some(chain) = worker.chain() else {
            // The reason can quote a message that this caller may not read.
            let (phase, _) = worker.state.current();
            return error_response(&format!("binding {name} is {}: see its status for the reason", phase.name()));
        };
        let message = Message { body: payload.to_vec().into(), is_awaited: true, ..Message::default() };
        let request = match Request::parse(message) {
            Ok(request) => request,
            Err(failure) => return error_response(&format!("error during parsing request: {failure}")),
        };
        match chain.execute(request).await {
            Err(failure) => error_response(&format!("error during executing request: {failure}")),
            Ok(response) => {
                let data = response.data.unwrap_or_default();
                let data = match serde_json::from_slice(&data) {
                    Ok(json @ Value::Object(_)) => json,
                    _ => String::from_utf8_lossy(&data).into(),
                };
                json!({"metadata": response.metadata, "data": data, "is_error": false, "error": ""})
            }
        }
    }
}

/// Returns a response to `POST /bindings/request` that reports an error.
#[must_use]
pub fn error_response(error: &str) -> Value {
    serde_json::from_slice(&failure_to_json(error)).unwrap_or_default()
}

fn status(worker: &Worker) -> Status {
    let binding = &worker.binding;
    let (phase, error) = worker.state.current();
    let progress = worker.state.progress();
    let source = binding.sources.first();
    let target = binding.targets.first();
    let family_of = |channel: bool| if channel { "bridges" } else { "sources" };
    let queue = source.filter(|end| matches!(end.kind, SourceType::Channel(Pattern::Queue)));
    Status {
        name: binding.name.to_string(),
        phase,
        error,
        rejected_in_a_row: worker.state.rejected_in_a_row(),
        source: source.map_or("", |end| end.kind.about().name),
        target: target.map_or("", |end| end.kind.about().name),
        family: match target.map(|end| end.kind) {
            Some(TargetType::External(_)) | None => "targets",
            Some(TargetType::Channel(_)) => {
                family_of(source.is_some_and(|end| matches!(end.kind, SourceType::Channel(_))))
            }
        },
        lag: progress.as_ref().map(|progress| progress.lag),
        pending_topics: progress.as_ref().map(|progress| progress.pending_topics.clone()).unwrap_or_default(),
        stuck_topics: progress.map(|progress| progress.stuck_topics).unwrap_or_default(),
        missed_offsets: worker.state.missed_offsets(),
        is_port_in_use: worker.state.is_port_in_use(),
        dead_letter_queue: binding.dead_letter_queue.clone(),
        is_blocked: worker.state.skips.has_blocker(&worker.state.held),
        stats: worker.metrics.stats(),
        queue: queue.map(|end| end.values.text("channel").to_owned()),
        sources: binding.sources.iter().map(|end| end.masked.clone()).collect(),
        targets: binding.targets.iter().map(|end| end.masked.clone()).collect(),
    }
}
