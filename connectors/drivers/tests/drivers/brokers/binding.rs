//! The part of the compliance suite that runs a whole binding from a queue to another broker, and reads the result with
//! that kind's source.

use kubemq_connectors::broker::Policy;
use kubemq_connectors::{Message, SourceKind, TargetKind};

use super::{RunningSource, deduplicated};
use crate::compliance::binding::{HOSTILE_IDS, RunningBinding, body, outage};
use crate::compliance::{Properties, extended};
use crate::servers::line::FaultProxy;

/// Ids that would be syntax in the protocol or the names of a broker.
const HOSTILE_NAMES: &[&str] = &[
    "canary\0",
    "canary ",
    "x,canary",
    "x,/queue/canary",
    "x\ndestination:/queue/canary",
    "x 1\r\nx\r\nPUB canary",
    "canary?x=1",
    "#",
    ">",
    "+",
    "$JS.API.STREAM.DELETE.CANARY",
];

/// What this part of the suite needs to know about a kind.
pub struct Route<'a> {
    pub target: &'static TargetKind,
    pub source: &'static SourceKind,
    /// The port of a real server that has an empty destination named `canary`.
    pub server: u16,
    /// Return the properties for writing to that destination through a port, and for reading from it.
    pub to: fn(u16) -> Properties,
    pub from: fn(u16) -> Properties,
    pub rejected: Rejected,
    /// Each of the target's properties that takes placeholders.
    pub templates: &'a [Templated],
}

/// What makes the target reject a message.
pub enum Rejected {
    /// A body of this many bytes.
    Body(usize),
    /// A tag with this name and value.
    Tag(&'static str, &'static str),
}

/// A property whose value contains `{body.id}`.
pub struct Templated {
    property: &'static str,
    template: &'static str,
    selects_destination: bool,
}

impl Templated {
    /// A property with which only the id `canary` may reach the destination.
    pub fn destination(property: &'static str, template: &'static str) -> Self {
        Self { property, template, selects_destination: true }
    }

    /// A property that does not affect where a message goes.
    pub fn other(property: &'static str) -> Self {
        Self { property, template: "{body.id}", selects_destination: false }
    }
}

/// Runs this part of the suite. `proxy` leads to the same server.
pub async fn all(route: &Route<'_>, proxy: &FaultProxy) {
    let mut source = RunningSource::open(route.source, &(route.from)(route.server)).await;
    bodies_and_headers_are_preserved(route, &mut source).await;
    only_the_bad_message_fails(route, &mut source).await;
    for templated in route.templates {
        message_text_never_becomes_syntax(route, templated, &mut source).await;
    }
    hostile_tags_do_not_stop_the_binding(route, &mut source).await;
    target_survives_faults(route, proxy, &mut source).await;
    source.stop().await;
    source_survives_faults(route, proxy).await;
}

async fn bodies_and_headers_are_preserved(route: &Route<'_>, source: &mut RunningSource) {
    let binding = RunningBinding::start(route.target, &(route.to)(route.server), &[]).await;
    let headers = [("Mixed-Case", "ä \"a\": b\\n"), ("list", "{x},y"), ("zero", "007")];
    let all_bytes: Vec<u8> = (0..=255).collect();
    for bytes in [Vec::new(), all_bytes.repeat(1024), all_bytes] {
        let tags = headers.map(|(name, value)| (format!("{}.h.{name}", prefix(route)), value.to_owned()));
        let message = Message {
            channel: "in".into(),
            body: bytes.clone().into(),
            tags: tags.iter().cloned().collect(),
            ..Message::default()
        };
        binding.memory.store(message, &Policy::default());
        let item = source.next().await;
        assert!(item.data == bytes, "{} bytes came back changed", bytes.len());
        assert!(tags.iter().all(|tag| item.tags.contains(tag)), "{:?}", item.tags);
    }
    binding.drained().await;
    binding.stop().await;
}

fn prefix(route: &Route<'_>) -> &'static str {
    route.target.about.name.rsplit('.').next().unwrap_or_default()
}

async fn only_the_bad_message_fails(route: &Route<'_>, source: &mut RunningSource) {
    let binding = RunningBinding::start(route.target, &(route.to)(route.server), &[]).await;
    let good: Vec<String> = (0..40).map(|number| body("good", number)).collect();
    let (bad, tags) = match route.rejected {
        Rejected::Body(size) => ("x".repeat(size), Vec::new()),
        Rejected::Tag(name, value) => ("bad".to_owned(), vec![(name, value)]),
    };
    for (number, body) in good.iter().enumerate() {
        if number == 7 {
            binding.memory.put("in", &bad, &tags);
        }
        binding.memory.put("in", body, &[]);
    }
    binding.drained().await;
    assert!(binding.dead_letters() == [bad], "{} dead letters", binding.dead_letters().len());
    assert_eq!(deduplicated(source.receive_until(&good[39]).await), good);
    binding.stop().await;
}

/// No id stops the binding or reaches a destination that it does not name.
async fn message_text_never_becomes_syntax(route: &Route<'_>, templated: &Templated, source: &mut RunningSource) {
    let Templated { property, template, selects_destination } = *templated;
    let ids = HOSTILE_IDS.iter().chain(HOSTILE_NAMES).chain(&["canary"]);
    let messages: Vec<String> = ids.enumerate().map(|(number, id)| body(id, number)).collect();
    let properties = extended((route.to)(route.server), &[(property, template)]);
    let binding = RunningBinding::start(route.target, &properties, &messages).await;
    binding.drained().await;
    let dead_letters = binding.dead_letters();
    let last = &messages[messages.len() - 1];
    assert!(!dead_letters.contains(last), "{property}: the harmless message failed");
    let arrives = |body: &&String| if selects_destination { *body == last } else { !dead_letters.contains(body) };
    let expected: Vec<String> = messages.iter().filter(arrives).cloned().collect();
    assert_eq!(deduplicated(source.receive_until(last).await), expected, "{property}");
    binding.stop().await;
}

/// A message with such text in the name or the value of a tag arrives or fails alone.
async fn hostile_tags_do_not_stop_the_binding(route: &Route<'_>, source: &mut RunningSource) {
    let binding = RunningBinding::start(route.target, &(route.to)(route.server), &[]).await;
    let mut messages = Vec::new();
    for text in HOSTILE_IDS.iter().chain(HOSTILE_NAMES).chain(&["harmless"]).copied() {
        for tag in [("name", text), (text, "value")] {
            messages.push(body("tagged", messages.len()));
            binding.memory.put("in", &messages[messages.len() - 1], &[tag]);
        }
    }
    binding.drained().await;
    let dead_letters = binding.dead_letters();
    let last = messages[messages.len() - 1].clone();
    messages.retain(|body| !dead_letters.contains(body));
    assert_eq!(deduplicated(source.receive_until(&last).await), messages);
    binding.stop().await;
}

/// An outage, a timeout, an idle close and a half-open connection cost no message, and do not change the order.
async fn target_survives_faults(route: &Route<'_>, proxy: &FaultProxy, source: &mut RunningSource) {
    let properties = extended((route.to)(proxy.port), &[("timeout_seconds", "1")]);
    let binding = RunningBinding::start(route.target, &properties, &[body("first", 0)]).await;
    binding.drained().await;
    binding.survives("down", |is_down| if is_down { proxy.break_connections() } else { proxy.open() }).await;
    binding.survives("silent", |is_silent| if is_silent { proxy.silence() } else { proxy.open() }).await;
    let mut expected = vec![body("first", 0)];
    expected.extend(["down", "silent"].iter().flat_map(|name| (0..3).map(|number| body(name, number))));
    for name in ["closed", "half-open"] {
        if name == "closed" {
            proxy.close_existing()
        } else {
            proxy.strand_existing()
        }
        binding.memory.put("in", &body(name, 0), &[]);
        binding.drained().await;
        expected.push(body(name, 0));
    }
    assert_eq!(binding.dead_letters(), [""; 0]);
    assert_eq!(deduplicated(source.receive_until(&body("half-open", 0)).await), expected);
    binding.stop().await;
    proxy.close_existing();
}

/// The source misses nothing that was sent during an outage, on a dead connection or while its own target was down.
async fn source_survives_faults(route: &Route<'_>, proxy: &FaultProxy) {
    let binding = RunningBinding::start(route.target, &(route.to)(route.server), &[]).await;
    let mut source = RunningSource::open(route.source, &(route.from)(proxy.port)).await;
    let send = async |body: &str| {
        binding.memory.put("in", body, &[]);
        binding.drained().await;
    };
    send("first").await;
    source.receive_until("first").await;

    proxy.break_connections();
    send("down").await;
    outage().await;
    proxy.open();
    source.receive_until("down").await;

    proxy.close_existing();
    send("closed").await;
    source.receive_until("closed").await;

    // Heartbeats take up to a minute to show that a connection is half-open.
    if std::env::var_os("KUBEMQ_OUTAGE_SECONDS").is_some() {
        // Let the acknowledgements pass first. If one were stranded, a broker with locks would redeliver its message
        // when the lock expires, which may be during the next step.
        tokio::time::sleep(super::QUIET_PERIOD).await;
        proxy.strand_existing();
        send("half-open").await;
        source.receive_until("half-open").await;
    }

    source.set_holding(true);
    send("held").await;
    source.receive_until("held").await;
    outage().await;
    source.set_holding(false);
    send("last").await;
    assert_eq!(source.receive_until("last").await, ["last"], "a message that is held is not redelivered");
    source.stop().await;
    binding.stop().await;
}
