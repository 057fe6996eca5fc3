//! Compares the shortcut with the plain path on random messages, valid and not.

use std::collections::BTreeMap;
use std::sync::Arc;

use kubemq_broker::{Operation, Outcome};
use kubemq_formats::{Message, Partition, Policy};
use kubemq_policy::access::{self, Access, Matching};
use kubemq_policy::routing::Routing;
use kubemq_policy::rules::Rule;
use kubemq_runtime::Random;
use kubemq_status::traffic::Side;
use kubemq_storage::fs::MemoryDisk;
use serde_json::{Value, json};

use super::*;
use crate::send::Published;
use crate::testing::{TestNode as Node, options, start, start_with};
use crate::traces::{Span, SpanSink};
use crate::{Caller, Error, Identity, Role, Session};

const MAX_MESSAGE_BYTES: usize = 2048;
const TRACE_PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// The rules of the queues `ruled.0`, `ruled.1` and so on. The first [`RULES_WITHOUT_TAGS`] read no tag.
fn rules() -> [Value; 13] {
    [
        json!({"maxReceiveCount": 5, "deadLetterQueue": "dead"}),
        json!({"maxReceiveCount": 2000, "maxDelay": "1m"}),
        json!({"uniqueBy": "metadata"}),
        json!({"maxMessages": 5, "maxBytes": 980, "maxAge": "5s"}),
        json!({"maxBytes": 980, "overflow": "drop_oldest"}),
        json!({"dedupBy": "message_id"}),
        json!({"maxMessages": 5, "dedupBy": "tags.key"}),
        json!({"priorityBy": "tags.priority"}),
        json!({"orderBy": "tags.key"}),
        json!({"delayKey": "tags.key"}),
        json!({"deliverAt": "tags.other"}),
        json!({"uniqueBy": "tags.key"}),
        json!({"fairBy": "tags.key", "maxMessagesPerKey": 5}),
    ]
}

const RULES_WITHOUT_TAGS: usize = 6;

/// Returns the first value, or in one of `chances` cases any.
fn mostly<T: Copy>(random: &Random, chances: u64, values: &[T]) -> T {
    values[if random.below(chances) == 0 { random.below(values.len() as u64) as usize } else { 0 }]
}

fn random_record(random: &Random) -> QueueRecord {
    let text = |chances, texts: &[&str]| mostly(random, chances, texts).to_owned();
    let number = |limit: u32| mostly(random, 4, &[0, 1, 1, 7, limit, limit + 1]);
    let long_name = "n".repeat(1000);
    let queues = ["q", "r", "denied", "q;r", "", "a b", "a.*", "a..b", "a.", "é", &long_name];
    let ruled_queue = format!("ruled.{}", random.below(rules().len() as u64));
    // The sizes around the limit show whether both paths count the same bytes.
    let body_bytes = mostly(random, 2, &[10, 0, 930 + random.below(100) as usize]);
    let tags = ["key", "priority", "other"].map(|name| (name.to_owned(), text(2, &["1", "", "x"])));
    let message = Message {
        id: text(3, &["id", ""]),
        client: text(8, &["c", "", "other"]),
        channel: if random.below(3) == 0 { ruled_queue } else { text(2, &queues) },
        metadata: text(2, &["", "m"]),
        body: vec![7; body_bytes].into(),
        tags: tags.into_iter().filter(|_| random.below(2) == 0).collect(),
    };
    let year = 366 * 24 * 3600;
    let policy = Policy {
        expiration_seconds: number(year),
        delay_seconds: number(mostly(random, 2, &[year, 60])),
        max_receive_count: number(mostly(random, 2, &[1024, 2000])),
        dead_letter_queue: text(3, &["", "r", "r", "denied", "a..b", "a b"]),
    };
    let policy = (random.below(3) > 0).then_some(policy);
    let partition =
        Partition { topic: text(3, &["", "t"]), number: mostly(random, 3, &[0, -1]), key: text(3, &["", "k"]) };
    let mut record = QueueRecord::from(Enqueue { message, policy, partition, ignored_bytes: 0 });
    record.attributes = (random.below(3) == 0).then(Default::default);
    if let Some(policy) = record.policy.as_mut().filter(|_| random.below(30) == 0) {
        policy.delay_seconds = -1;
    }
    record
}

/// All that can be observed of a batch.
#[derive(Debug, PartialEq)]
struct Effects {
    operations: Vec<Operation>,
    results: Vec<Published>,
    rejected: u64,
    messages_and_bytes: BTreeMap<String, [u64; 2]>,
}

/// Sends a batch, which `add` fills, as if each operation were stored. Generated ids are replaced by a fixed one.
fn effects(session: &Session, add: impl FnOnce(&mut Producer<'_>)) -> Effects {
    let gateway = session.gateway();
    let rejected = || gateway.counters().rejected().iter().map(|(_, _, count)| count).sum::<u64>();
    let traffic = || {
        let rows = gateway.traffic().snapshot(|_, _| true).into_iter().filter(|((_, side, ..), _)| *side == Side::Send);
        rows.map(|(key, counts)| (format!("{key:?}"), [counts.messages, counts.bytes])).collect::<BTreeMap<_, _>>()
    };
    let rejected_before = rejected();
    let traffic_before = traffic();
    let mut producer = Producer::new(session);
    add(&mut producer);
    let (operations, batch) = producer.take_batch();
    let outcomes = vec![Outcome::Stored { sequence: 1, time: 1 }; operations.len()];
    let mut results = batch.finish(&gateway.0.sending, Ok(outcomes));
    let mut operations: Vec<_> = operations.iter().map(|bytes| Operation::decode(bytes).unwrap()).collect();
    for Published { id, result } in &mut results {
        if let Ok(receipt) = result {
            // The clock offset may change between two batches.
            receipt.expires_at = receipt.expires_at.saturating_sub(std::mem::take(&mut receipt.stored_at));
        }
        if id.len() == 22 {
            operations.iter_mut().for_each(|operation| mask_id(operation, id));
            *id = "generated".to_owned();
        }
    }
    let mut messages_and_bytes = traffic();
    for (row, counts) in &mut messages_and_bytes {
        let before = traffic_before.get(row).copied().unwrap_or_default();
        *counts = [counts[0] - before[0], counts[1] - before[1]];
    }
    messages_and_bytes.retain(|_, counts| *counts != [0, 0]);
    Effects { operations, results, rejected: rejected() - rejected_before, messages_and_bytes }
}

fn mask_id(operation: &mut Operation, id: &str) {
    if let Operation::Publish { message, .. } = operation
        && message.get(2..).is_some_and(|rest| rest.starts_with(id.as_bytes()))
    {
        *message = [&message[..2], &message[2 + id.len()..]].concat().into();
    }
}

async fn node_with_rules_and_routes() -> Node {
    let mut options = options();
    options.routing = Routing::enabled(None);
    options.queue.max_message_bytes = MAX_MESSAGE_BYTES;
    let node = start_with(options, &MemoryDisk::default()).await;
    node.ready().await;
    let rule = |(index, settings): (usize, Value)| {
        Rule::new("queues", &format!("ruled.{index}"), settings.as_object().unwrap().clone()).unwrap()
    };
    node.gateway().state().rules().set_file_rules(rules().into_iter().enumerate().map(rule).collect());
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encoded_message_has_the_effects_of_a_decoded_one() {
    let node = node_with_rules_and_routes().await;
    let policy = r#"[{"ClientID": "c", "Channel": "q|r|ruled.*|a.*", "Queues": true, "Write": true}]"#;
    let access = Access::with_policy(access::Policy::parse(policy, Matching::Whole).unwrap());
    let callers = [
        Caller::default(),
        Caller { access: access.clone(), ..Caller::default() },
        Caller { access, identity: Identity::of("c"), ..Caller::default() },
        Caller { role: Role::ViewOnly, ..Caller::default() },
    ];
    let mut errors = Vec::new();
    let mut shortcuts = 0;
    for seed in 0..2000 {
        let random = Random::from_seed(seed);
        let session = node.gateway().session(mostly(&random, 2, &callers.each_ref()).clone());
        let records: Vec<_> = (0..=random.below(8)).map(|_| random_record(&random)).collect();
        let encoded: Vec<Bytes> = records.iter().map(|record| record.encode_to_vec().into()).collect();
        let request = Bytes::from(encoded.concat());
        let mut rest = &request[..];
        let views: Vec<_> =
            encoded.iter().map(|bytes| MessageView::parse(rest.split_off(..bytes.len()).unwrap()).unwrap()).collect();
        let plain = effects(&session, |producer| producer.enqueue_routed(records.into_iter().map(Enqueue::from)));
        let fast = effects(&session, |producer| producer.enqueue_encoded(&views, &request));
        assert_eq!(fast, plain, "seed {seed}");
        errors.extend(plain.results.into_iter().filter_map(|published| published.result.err()));
        shortcuts +=
            views.iter().filter(|view| Producer::new(&session).try_shortcut(view, &request, &mut None)).count();
    }
    assert!(shortcuts > 2000, "only {shortcuts} messages took the shortcut");
    for error in [
        Error::AccessDenied,
        Error::ViewOnly,
        Error::EmptyClientId,
        Error::QueueName,
        Error::Destination,
        Error::EmptyMessage,
        Error::Expiration,
        Error::Delay,
        Error::ReceiveCount,
        Error::MessageTooLarge,
        Error::LargerThanQueue(980),
    ] {
        assert!(errors.contains(&error), "no message had the error {error:?}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_decoded_only_for_a_rule_that_reads_its_tags() {
    let node = node_with_rules_and_routes().await;
    let session = node.session();
    let stays_encoded = |index: usize, tags: BTreeMap<String, String>| {
        let channel = format!("ruled.{index}");
        let message = Message { client: "c".into(), channel, body: "x".into(), tags, ..Message::default() };
        let bytes = Bytes::from(QueueRecord::from(Enqueue::from(message)).encode_to_vec());
        Producer::new(&session).try_shortcut(&MessageView::parse(&bytes).unwrap(), &bytes, &mut None)
    };

    for (index, rule) in rules().iter().enumerate() {
        assert!(stays_encoded(index, [].into()), "{rule}");
        assert_eq!(stays_encoded(index, [("a".into(), "b".into())].into()), index < RULES_WITHOUT_TAGS, "{rule}");
    }
    node.stop().await;
}

#[derive(Default)]
struct Spans(parking_lot::Mutex<Vec<String>>);

impl SpanSink for Spans {
    fn record(&self, span: Box<Span>) {
        self.0.lock().push(span.message_id);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encoded_message_with_a_trace_context_has_a_span() {
    let node = start(&MemoryDisk::default()).await;
    let spans = Arc::new(Spans::default());
    node.gateway().traces().trace_to(spans.clone());
    let tags = [("traceparent".to_owned(), TRACE_PARENT.to_owned())].into();
    let message = Message {
        id: "m".into(),
        client: "c".into(),
        channel: "q".into(),
        body: "x".into(),
        tags,
        ..Message::default()
    };
    let bytes = Bytes::from(QueueRecord::from(Enqueue::from(message)).encode_to_vec());
    effects(&node.session(), |producer| producer.enqueue_encoded([&MessageView::parse(&bytes).unwrap()], &bytes));
    assert_eq!(*spans.0.lock(), ["m"]);
    node.stop().await;
}
