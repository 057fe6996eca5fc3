mod batches;
mod busy_keys;
mod events;
mod external;
mod faults;
mod outages;
mod queue_rules;
mod rate_limit;
mod redriven;
mod retry_after;
mod strict;
mod transform;
mod unordered;
mod waiting;

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::worker::Worker;
use crate::broker::{Pattern, Policy, RpcResponse};
use crate::config::{self, Entry, Tree, ValueResolver};
use crate::dead_letter::{ATTEMPTS_TAG, BINDING_TAG, ORIGIN_TAG, REASON_TAG};
use crate::middleware::Chain;
use crate::registry::ECHO_ONLY;
use crate::testing::{MemoryBroker, bodies};
use crate::{BatchOutcome, Batching, Failure, Message, Request, Response, Target, WaitScope};

type ResponseScript = fn(&str, usize) -> Result<Response, Failure>;

/// A target whose response depends on the message body and the attempt number.
struct ScriptedTarget {
    script: ResponseScript,
    latency: Duration,
    is_available: AtomicBool,
    batching: Batching,
    /// Whether the requests of a batch succeed or fail independently.
    is_unordered: AtomicBool,
    /// The size of each batch that it received.
    batches: Mutex<Vec<usize>>,
    /// The bodies of the requests that it received, and of those that it finished.
    received: Mutex<Vec<String>>,
    done: Mutex<Vec<String>>,
}

#[async_trait]
impl Target for ScriptedTarget {
    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let body = String::from_utf8_lossy(&request.data).into_owned();
        let attempt = {
            let mut received = self.received.lock().unwrap();
            received.push(body.clone());
            received.iter().filter(|other| **other == body).count()
        };
        if !self.is_available.load(Ordering::Relaxed) {
            return Err(Failure::unavailable("gone"));
        }
        tokio::time::sleep(self.latency).await;
        let response = (self.script)(&body, attempt);
        self.done.lock().unwrap().push(body);
        response
    }

    fn batching(&self) -> Batching {
        if self.is_unordered.load(Ordering::Relaxed) { Batching::NONE } else { self.batching }
    }

    fn unordered_batching(&self) -> Batching {
        if self.is_unordered.load(Ordering::Relaxed) { self.batching } else { Batching::NONE }
    }

    async fn execute_unordered(&self, requests: &[Request]) -> Vec<Result<Response, Failure>> {
        self.batches.lock().unwrap().push(requests.len());
        join_all(requests.iter().map(|request| self.execute(request.clone())).collect::<Vec<_>>()).await
    }

    /// Like a statement, a batch succeeds or fails as a whole.
    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        self.batches.lock().unwrap().push(requests.len());
        tokio::time::sleep(self.latency).await;
        let bodies: Vec<String> =
            requests.iter().map(|request| String::from_utf8_lossy(&request.data).into()).collect();
        match bodies.iter().map(|body| (self.script)(body, 0)).collect() {
            Ok(confirmed) if self.is_available.load(Ordering::Relaxed) => {
                self.done.lock().unwrap().extend(bodies);
                BatchOutcome::confirmed(confirmed)
            }
            Ok(_) => BatchOutcome::failed(Failure::unavailable("gone")),
            Err(failure) => BatchOutcome::failed(failure),
        }
    }

    /// The message's tags choose the scope and the host.
    fn wait_scope(&self, request: &Request) -> WaitScope {
        let tags = &request.message.tags;
        match tags.get("scope").map(String::as_str) {
            Some("message") => WaitScope::Message,
            Some("key") => WaitScope::Key,
            Some("host") => WaitScope::Host(tags["host"].clone()),
            _ => WaitScope::Binding,
        }
    }

    async fn probe(&self) -> Result<(), Failure> {
        if self.is_available.load(Ordering::Relaxed) { Ok(()) } else { Err(Failure::unavailable("gone")) }
    }
}

fn section(pairs: &[(&str, &str)]) -> Tree {
    let entry = |(name, value): &(&str, &str)| Entry {
        name: (*name).to_owned(),
        line: 1,
        tree: Tree::Value((*value).to_owned()),
    };
    Tree::Section(pairs.iter().map(entry).collect())
}

/// Returns the worker of a binding that reads channel `in`. A setting named `properties.NAME` is one of its properties.
fn worker(memory: &MemoryBroker, kind: &str, settings: &[(&str, &str)]) -> Arc<Worker> {
    let part = |name: &str, tree| Entry { name: name.to_owned(), line: 1, tree };
    let endpoint = |kind: &str, properties| {
        Tree::Section(vec![part("kind", Tree::Value(kind.to_owned())), part("properties", properties)])
    };
    let Tree::Section(mut entries) = section(settings) else { unreachable!() };
    let properties: Vec<(&str, &str)> =
        settings.iter().filter_map(|(name, value)| Some((name.strip_prefix("properties.")?, *value))).collect();
    entries.retain(|entry| !entry.name.starts_with("properties."));
    entries.push(part("properties", section(&properties)));
    entries.push(part("name", Tree::Value("b".to_owned())));
    entries.push(part("source", endpoint(kind, section(&[("channel", "in")]))));
    entries.push(part("target", endpoint("echo", section(&[]))));
    let resolver = ValueResolver::new(BTreeMap::new(), PathBuf::new());
    let binding = config::read(&Tree::List(vec![Tree::Section(entries)]), &ECHO_ONLY, &resolver).unwrap().remove(0);
    Worker::new(binding, Arc::new(memory.clone()))
}

/// Forwards a worker's source to `target` instead of its own.
fn spawn_forwarding(
    worker: &Arc<Worker>,
    target: Arc<dyn Target>,
    stop: &CancellationToken,
) -> JoinHandle<Result<(), Failure>> {
    let binding = &worker.binding;
    let chain = Arc::new(Chain::new(&binding.name, &binding.properties, Arc::clone(&worker.metrics), target));
    let worker = Arc::clone(worker);
    let stop = stop.clone();
    tokio::spawn(async move { worker.forward(0, &chain, &stop).await })
}

struct Harness {
    memory: MemoryBroker,
    target: Arc<ScriptedTarget>,
    worker: Arc<Worker>,
    stop: CancellationToken,
    task: JoinHandle<Result<(), Failure>>,
}

impl Harness {
    /// Forwards channel `in` to a scripted target, with the given binding settings.
    fn start(kind: &str, settings: &[(&str, &str)], latency: Duration, script: ResponseScript) -> Self {
        Self::with(MemoryBroker::default(), kind, settings, latency, script)
    }

    fn with(
        memory: MemoryBroker,
        kind: &str,
        settings: &[(&str, &str)],
        latency: Duration,
        script: ResponseScript,
    ) -> Self {
        Self::batching(memory, kind, settings, latency, script, Batching::NONE)
    }

    fn batching(
        memory: MemoryBroker,
        kind: &str,
        settings: &[(&str, &str)],
        latency: Duration,
        script: ResponseScript,
        batching: Batching,
    ) -> Self {
        let worker = worker(&memory, kind, settings);
        let target = Arc::new(ScriptedTarget {
            script,
            latency,
            is_available: AtomicBool::new(true),
            batching,
            is_unordered: AtomicBool::new(false),
            batches: Mutex::default(),
            received: Mutex::default(),
            done: Mutex::default(),
        });
        let stop = CancellationToken::new();
        let task = spawn_forwarding(&worker, Arc::clone(&target) as Arc<dyn Target>, &stop);
        Self { memory, target, worker, stop, task }
    }

    fn done(&self) -> Vec<String> {
        self.target.done.lock().unwrap().clone()
    }

    fn received(&self) -> Vec<String> {
        self.target.received.lock().unwrap().clone()
    }

    fn batches(&self) -> Vec<usize> {
        self.target.batches.lock().unwrap().clone()
    }

    fn dead_letters(&self) -> Vec<String> {
        bodies(&self.memory.stored("b.dead-letters"))
    }

    async fn shutdown(self) {
        self.stop.cancel();
        self.task.await.unwrap().unwrap();
    }
}

const NO_LATENCY: Duration = Duration::ZERO;
const SECOND: Duration = Duration::from_secs(1);

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

/// Returns a broker whose channel `in` holds these messages.
fn filled(bodies: &[String]) -> MemoryBroker {
    let memory = MemoryBroker::default();
    bodies.iter().for_each(|body| memory.put("in", body, &[]));
    memory
}

fn always_ok(_: &str, _: usize) -> Result<Response, Failure> {
    Ok(Response::done())
}

#[tokio::test(start_paused = true)]
async fn message_stays_queued_until_the_target_confirms() {
    let harness = Harness::start("queue", &[], SECOND, always_ok);
    harness.memory.put("in", "a", &[]);
    tokio::time::sleep(SECOND / 2).await;
    assert_eq!((harness.memory.stored("in").len(), harness.done().len()), (1, 0));
    harness.memory.wait_for_count("in", 0).await;
    assert_eq!(harness.done(), ["a"]);
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn message_is_dead_lettered_with_its_error_at_the_retry_limit() {
    let harness = Harness::start("queue", &[("max_receive_count", "3")], NO_LATENCY, |body, _| match body {
        "never" => Err(Failure::retryable("no such table")),
        _ => Ok(Response::done()),
    });
    harness.memory.put("in", "never", &[("kind", "x")]);
    harness.memory.put("in", "after", &[]);
    let dead = harness.memory.wait_for_count("b.dead-letters", 1).await;
    let tags = &dead[0].tags;
    assert!(tags[REASON_TAG].contains("no such table"), "{tags:?}");
    assert_eq!([&tags[ATTEMPTS_TAG], &tags[ORIGIN_TAG], &tags[BINDING_TAG], &tags["kind"]], ["3", "in", "b", "x"]);
    harness.memory.wait_for_count("in", 0).await;
    assert_eq!(harness.done(), ["never", "never", "never", "after"], "order is kept despite the failures");
    assert_eq!(harness.worker.metrics.stats().dead_letters, 1);
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn own_dead_letter_queue_wins_and_permanent_failures_are_not_retried() {
    let harness =
        Harness::start("queue", &[("dead_letter_queue", "ours")], NO_LATENCY, |_, _| Err(Failure::permanent("no")));
    let message = Message { channel: "in".into(), body: "a".into(), ..Message::default() };
    let policy = Policy { max_receive_count: 7, dead_letter_queue: "own".into(), ..Policy::default() };
    harness.memory.store(message, &policy);
    harness.memory.put("in", "b", &[]);
    assert_eq!(bodies(&harness.memory.wait_for_count("own", 1).await), ["a"]);
    assert_eq!(bodies(&harness.memory.wait_for_count("ours", 1).await), ["b"]);
    assert_eq!(harness.done(), ["a", "b"]);
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn on_error_blocks_requeues_or_skips() {
    let never: ResponseScript = |body, _| match body {
        "never" => Err(Failure::permanent("no")),
        _ => Ok(Response::done()),
    };
    for (on_error, remain, passes) in
        [("block", vec!["never", "after"], false), ("requeue", vec!["never"], true), ("skip", vec![], true)]
    {
        let harness = Harness::start("queue", &[("on_error", on_error), ("max_receive_count", "2")], NO_LATENCY, never);
        harness.memory.put("in", "never", &[]);
        harness.memory.put("in", "after", &[]);
        tokio::time::sleep(600 * SECOND).await;
        assert_eq!(bodies(&harness.memory.stored("in")), remain, "{on_error}");
        let done = harness.done();
        assert_eq!(done.contains(&"after".to_owned()), passes, "{on_error}");
        let tries = done.iter().filter(|body| *body == "never").count();
        assert!(if on_error == "skip" { tries == 1 } else { (10..60).contains(&tries) }, "{on_error}: {tries}");
        assert!(harness.memory.stored("b.dead-letters").is_empty());
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn events_can_be_dead_lettered() {
    let harness =
        Harness::start("events", &[("on_error", "dead_letter")], NO_LATENCY, |_, _| Err(Failure::retryable("no")));
    tokio::time::sleep(SECOND).await;
    let event = Message { channel: "in".into(), body: "a".into(), ..Message::default() };
    crate::Broker::send(&harness.memory, Pattern::Events, event, &Policy::default()).await.unwrap();
    let dead = harness.memory.wait_for_count("b.dead-letters", 1).await;
    assert_eq!((bodies(&dead), dead[0].tags[ORIGIN_TAG].as_str()), (vec!["a".into()], "in"));
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn message_stays_queued_until_its_dead_letter_is_stored() {
    let harness = Harness::start("queue", &[], NO_LATENCY, |_, _| Err(Failure::permanent("no")));
    harness.memory.set_full(true);
    harness.memory.put("in", "a", &[]);
    tokio::time::sleep(60 * SECOND).await;
    assert_eq!(harness.memory.stored("in").len(), 1);
    harness.memory.set_full(false);
    harness.memory.wait_for_count("b.dead-letters", 1).await;
    harness.memory.wait_for_count("in", 0).await;
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn target_outage_does_not_count_against_retry_limits() {
    let harness = Harness::start("queue", &[("max_receive_count", "1")], NO_LATENCY, always_ok);
    harness.target.is_available.store(false, Ordering::Relaxed);
    for body in ["a", "b", "c"] {
        harness.memory.put("in", body, &[]);
    }
    tokio::time::sleep(3600 * SECOND).await;
    assert_eq!(harness.memory.stored("in").len(), 3);
    assert_eq!(*harness.target.received.lock().unwrap(), ["a"], "the target gets probes, not messages");
    assert_eq!(harness.worker.state.current().1, "retrying a message (id ): All attempts fail:\n#1: gone");
    harness.target.is_available.store(true, Ordering::Relaxed);
    harness.memory.wait_for_count("in", 0).await;
    assert_eq!(harness.done(), ["a", "b", "c"]);
    assert!(harness.memory.stored("b.dead-letters").is_empty());
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn key_order_is_kept_without_blocking_other_keys() {
    let settings = [("order", "key:customer"), ("concurrency", "4")];
    let harness = Harness::start("queue", &settings, SECOND / 10, |body, attempt| match (body, attempt) {
        ("a1", 1) => Err(Failure::retryable("once")),
        _ => Ok(Response::done()),
    });
    for body in ["a1", "a2", "b1", "b2", "a3"] {
        harness.memory.put("in", body, &[("customer", &body[..1])]);
    }
    harness.memory.wait_for_count("in", 0).await;
    let done = harness.done();
    let of = |key: &str| done.iter().filter(|body| body.starts_with(key)).cloned().collect::<Vec<_>>();
    assert_eq!(
        (of("a"), of("b")),
        (["a1", "a1", "a2", "a3"].map(str::to_owned).into(), ["b1", "b2"].map(str::to_owned).into())
    );
    assert!(done.iter().position(|body| body == "b2") < done.iter().position(|body| body == "a2"), "{done:?}");
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn in_flight_messages_match_the_concurrency_limit() {
    let begin = Instant::now();
    let harness = Harness::start("queue", &[("concurrency", "10")], SECOND, always_ok);
    for number in 0..100 {
        harness.memory.put("in", &number.to_string(), &[]);
    }
    harness.memory.wait_for_count("in", 0).await;
    let elapsed = begin.elapsed();
    assert!((10 * SECOND..12 * SECOND).contains(&elapsed), "{elapsed:?}");
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn stop_finishes_in_flight_messages_and_leaves_the_rest() {
    let harness = Harness::start("queue", &[], SECOND, always_ok);
    for body in ["a", "b", "c"] {
        harness.memory.put("in", body, &[]);
    }
    tokio::time::sleep(SECOND / 2).await;
    let memory = harness.memory.clone();
    harness.shutdown().await;
    assert_eq!(bodies(&memory.stored("in")), ["b", "c"]);
    let again = Harness::with(memory, "queue", &[], NO_LATENCY, always_ok);
    again.memory.wait_for_count("in", 0).await;
    assert_eq!(again.done(), ["b", "c"]);
    again.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn target_panic_affects_only_its_message() {
    let harness = Harness::start("queue", &[("max_receive_count", "1")], NO_LATENCY, |body, _| match body {
        "bad" => panic!("scripted panic"),
        _ => Ok(Response::done()),
    });
    harness.memory.put("in", "bad", &[]);
    harness.memory.put("in", "good", &[]);
    harness.memory.wait_for_count("in", 0).await;
    assert_eq!(
        (bodies(&harness.memory.stored("b.dead-letters")), harness.done()),
        (vec!["bad".into()], vec!["good".into()])
    );
    harness.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn requester_gets_the_response_of_the_target() {
    let script: ResponseScript = |body, _| match body {
        "no" => Err(Failure::retryable("not now")),
        _ => Ok(Response::with_data(&b"x"[..])),
    };
    let harness = Harness::start("query", &[], NO_LATENCY, script);
    let body_of = |response: &RpcResponse| String::from_utf8_lossy(&response.body).into_owned();
    let response = harness.memory.call(Pattern::Queries, "in", "yes").await;
    assert_eq!(body_of(&response), r#"{"metadata":{},"data":"eA==","is_error":false,"error":""}"#);
    let response = harness.memory.call(Pattern::Queries, "in", "no").await;
    assert!(
        response.executed
            && body_of(&response).contains(r##""is_error":true,"error":"All attempts fail:\n#1: not now""##)
    );
    harness.shutdown().await;
    let harness = Harness::start("command", &[], NO_LATENCY, script);
    assert_eq!(
        harness.memory.call(Pattern::Commands, "in", "yes").await,
        RpcResponse { executed: true, ..RpcResponse::default() }
    );
    let response = harness.memory.call(Pattern::Commands, "in", "no").await;
    assert_eq!((response.executed, response.error.as_str()), (false, "All attempts fail:\n#1: not now"));
    harness.shutdown().await;
}
