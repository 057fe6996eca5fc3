//! The part of the compliance suite that runs a whole binding from a queue, for targets that store each message under
//! its `body.id`.
//!
//! Each outage lasts `KUBEMQ_OUTAGE_SECONDS`, by default 2.

use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::engine::{Phase, Status};
use kubemq_connectors::{Engine, TargetKind, config};
use kubemq_schema::{Resolver, file};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::Properties;
use crate::servers::line::FaultProxy;
use crate::testing::{MemoryBroker, bodies};

/// How long to wait for something that must happen.
const EXPECT_TIMEOUT: Duration = Duration::from_secs(120);

/// Ids that would be syntax in a path, a URL, SQL, a bulk request or a text protocol.
pub const HOSTILE_IDS: &[&str] = &[
    "..",
    "..\n",
    "../canary",
    "can\tary",
    "canary\r\n",
    "a/b?c#d",
    "%2e%2e",
    "*",
    "_all",
    "a,b",
    "a\\b",
    "\0",
    "ä {x}",
    "'); DELETE FROM items; --",
    "x 0 0 1\r\nx\r\ndelete canary",
    "\"}}\n{\"delete\":{\"_id\":\"canary\"}}",
];

/// What this part of the suite needs to know about a kind.
pub struct Store {
    pub kind: &'static TargetKind,
    /// The port of a real server.
    pub server: u16,
    /// Returns the properties for connecting to a port and storing each message under its id.
    pub properties: fn(u16) -> Properties,
    /// A message with a valid id that the server rejects; `None` if it takes any body.
    pub rejected: Option<&'static str>,
}

/// A binding from the queue `in` that gives up on a message at its first failure.
pub struct RunningBinding {
    pub memory: MemoryBroker,
    engine: Engine,
}

impl RunningBinding {
    pub async fn start(kind: &TargetKind, properties: &Properties, messages: &[String]) -> Self {
        let properties: serde_json::Map<_, _> =
            properties.iter().map(|(name, value)| ((*name).to_owned(), Value::from(value.as_str()))).collect();
        let text = json!({"bindings": [{
            "name": "test",
            "max_receive_count": 1,
            "source": {"kind": "kubemq.queue", "properties": {"channel": "in"}},
            "target": {"kind": kind.about.name, "properties": properties},
        }]});
        let tree = file::parse(&text.to_string(), Path::new("bindings.yaml")).expect("the file is valid");
        let file = config::read_file(&tree, &kubemq_drivers::REGISTRY, &Resolver::default(), |_| false)
            .expect("the binding is valid");
        let memory = MemoryBroker::default();
        messages.iter().for_each(|body| memory.put("in", body, &[]));
        let engine = Engine::new(Arc::new(memory.clone()));
        engine.apply(file.bindings).await;
        Self { memory, engine }
    }

    pub async fn wait_for(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + EXPECT_TIMEOUT;
        while !condition(self) {
            assert!(Instant::now() < deadline, "timed out waiting for {what}: {}", self.engine.list());
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Waits for an empty queue. A long row of bad messages makes the binding wait, so it skips those as an operator would.
    pub async fn drained(&self) {
        self.wait_for("an empty queue", |binding| {
            if binding.status().error.contains("messages in a row were rejected") {
                drop(binding.engine.skip("test", None, NonZeroU32::MIN));
            }
            binding.memory.stored("in").is_empty()
        })
        .await;
    }

    pub fn dead_letters(&self) -> Vec<String> {
        bodies(&self.memory.stored("test.dead-letters"))
    }

    pub fn status(&self) -> Status {
        self.engine.status().remove(0)
    }

    fn phase(&self) -> Phase {
        self.status().phase
    }

    /// Sends messages while `fault` holds. They must wait, with the reason on display, and arrive once it is over.
    pub async fn survives(&self, name: &str, fault: impl Fn(bool)) {
        let before = self.dead_letters();
        fault(true);
        (0..3).for_each(|number| self.memory.put("in", &body(name, number), &[]));
        self.wait_for("the binding to wait", |binding| binding.phase() == Phase::Waiting).await;
        outage().await;
        assert_eq!(
            (self.phase(), self.memory.stored("in").len()),
            (Phase::Waiting, 3),
            "{name}: {}",
            self.engine.list()
        );
        fault(false);
        self.drained().await;
        assert_eq!((self.phase(), self.dead_letters()), (Phase::Running, before), "{name}");
    }

    pub async fn stop(self) {
        self.engine.stop(EXPECT_TIMEOUT).await;
    }
}

/// Waits for as long as an outage lasts.
pub async fn outage() {
    let seconds = std::env::var("KUBEMQ_OUTAGE_SECONDS").map_or(2, |text| text.parse().expect("a number"));
    sleep(Duration::from_secs(seconds)).await;
}

/// Returns a message. Its `text` has a version, and characters that need escaping in most places.
pub fn body(id: &str, version: usize) -> String {
    json!({"id": id, "text": text(version)}).to_string()
}

fn text(version: usize) -> String {
    format!("{version} 'ä\"\\\n{{}},")
}

/// Extracts the `text` of a stored body.
pub fn text_of(body: &[u8]) -> Option<String> {
    Some(serde_json::from_slice::<Value>(body).ok()?["text"].as_str()?.to_owned())
}

/// Runs this part of the suite. `read` returns the `text` that is stored for an id. `degrade` makes the server reject
/// writes while it still responds, or ends that.
pub async fn all(store: &Store, read: impl AsyncFn(&str) -> Option<String>, degrade: Option<&dyn Fn(bool)>) {
    let properties = (store.properties)(store.server);
    only_bad_messages_fail_and_order_is_kept(store.kind, &properties, store.rejected, &read).await;
    message_text_never_becomes_syntax(store.kind, &properties, &read).await;

    let proxy = FaultProxy::to(store.server).await;
    let mut properties = (store.properties)(proxy.port);
    properties.push(("timeout_seconds", "1".into()));
    let binding = RunningBinding::start(store.kind, &properties, &[body("first", 0)]).await;
    binding.drained().await;
    binding.survives("down", |is_down| if is_down { proxy.break_connections() } else { proxy.open() }).await;
    binding.survives("silent", |is_silent| if is_silent { proxy.silence() } else { proxy.open() }).await;
    if let Some(degrade) = degrade {
        binding.survives("degraded", degrade).await;
        assert_eq!(read("degraded").await, Some(text(2)));
    }
    assert_eq!([read("down").await, read("silent").await], [Some(text(2)), Some(text(2))]);
    binding.stop().await;
}

pub async fn only_bad_messages_fail_and_order_is_kept(
    kind: &TargetKind,
    properties: &Properties,
    rejected: Option<&str>,
    read: &impl AsyncFn(&str) -> Option<String>,
) {
    let mut messages: Vec<String> = (0..120).map(|number| body(&format!("id-{}", number % 50), number)).collect();
    let bad: Vec<&str> = ["not JSON", r#"{"text":"no id"}"#].into_iter().chain(rejected).collect();
    for (index, bad) in bad.iter().enumerate() {
        messages.insert(7 + 30 * index, (*bad).to_owned());
    }
    let binding = RunningBinding::start(kind, properties, &messages).await;
    binding.drained().await;
    assert_eq!(binding.dead_letters(), bad);
    for last in 70..120 {
        assert_eq!(read(&format!("id-{}", last % 50)).await, Some(text(last)));
    }
    binding.stop().await;
}

/// Each id is stored as it is or rejected, and never touches another one.
pub async fn message_text_never_becomes_syntax(
    kind: &TargetKind,
    properties: &Properties,
    read: &impl AsyncFn(&str) -> Option<String>,
) {
    let ids = || ["canary"].iter().chain(HOSTILE_IDS).enumerate();
    let messages: Vec<String> = ids().map(|(number, id)| body(id, number)).collect();
    let binding = RunningBinding::start(kind, properties, &messages).await;
    binding.drained().await;
    for (number, id) in ids() {
        if number == 0 || !binding.dead_letters().contains(&messages[number]) {
            assert_eq!(read(id).await, Some(text(number)), "{id:?}");
        }
    }
    binding.stop().await;
}
