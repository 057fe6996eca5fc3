//! Items from external sources.

use super::*;
use crate::describe::KindInfo;
use crate::engine::external::{Intake, forward};
use crate::{Binding, FailureClass, Item, ItemRules, OnError, Sink, Source, SourceKind};

const KIND: SourceKind = SourceKind {
    about: KindInfo { name: "messaging.test", ..crate::echo::KIND.about },
    on_error: &[OnError::Block],
    open: |_| unreachable!(),
};

/// The class of each item's failure, if it had one.
type Outcomes = Vec<Option<FailureClass>>;

/// Delivers all of its items at once.
struct Burst(Vec<String>, Arc<Mutex<Outcomes>>, ItemRules);

#[async_trait]
impl Source for Burst {
    fn item_rules(&self) -> ItemRules {
        self.2
    }

    async fn run(&mut self, sink: Sink, _: CancellationToken) -> Result<(), Failure> {
        let mut deliveries = Vec::new();
        for body in &self.0 {
            let id = Some(format!("id-{body}"));
            let tags = vec![("key".to_owned(), body[..1].to_owned())];
            deliveries.push(sink.deliver(Item { data: body.clone().into(), id, tags, ..Item::default() }));
        }
        let results = join_all(deliveries).await;
        *self.1.lock().unwrap() = results.iter().map(|result| result.as_ref().err().map(Failure::class)).collect();
        Ok(())
    }
}

/// A body starts with its key, or with `-` if it has none. A tombstone ends with `!`.
const KEYED: ItemRules = ItemRules {
    ordering_key: Some(|item| Some(item.tags[0].1.clone()).filter(|key| key != "-")),
    is_tombstone: Some(|item| item.data.ends_with(b"!")),
};

pub(super) async fn deliver(harness: &Harness, on_error: OnError, bodies: &[&str]) -> Outcomes {
    deliver_with(harness, on_error, bodies, ItemRules::default(), false).await
}

fn intake(harness: &Harness, on_error: OnError, is_target_local: bool) -> Intake {
    let worker = &harness.worker;
    let target = Arc::clone(&harness.target) as Arc<dyn Target>;
    let binding = Arc::new(Binding { on_error, ..(*worker.binding).clone() });
    let metrics = Arc::clone(&worker.metrics);
    let state = Arc::clone(&worker.state);
    let chain = Arc::new(Chain::new(&binding.name, &binding.properties, Arc::clone(&metrics), target));
    let broker = Arc::new(harness.memory.clone());
    let stop = harness.stop.clone();
    Intake { binding, kind: &KIND, index: 0, window: None, chain, metrics, state, broker, stop, is_target_local }
}

pub(super) async fn deliver_with(
    harness: &Harness,
    on_error: OnError,
    bodies: &[&str],
    rules: ItemRules,
    is_target_local: bool,
) -> Outcomes {
    let outcomes = Arc::default();
    let source = Burst(bodies.iter().map(|body| (*body).to_owned()).collect(), Arc::clone(&outcomes), rules);
    forward(Box::new(source), intake(harness, on_error, is_target_local)).await.unwrap();
    outcomes.lock().unwrap().clone()
}

#[tokio::test(start_paused = true)]
async fn rejected_item_follows_on_error() {
    let retryable: ResponseScript = |_, _| Err(Failure::retryable("no"));
    let permanent: ResponseScript = |_, _| Err(Failure::permanent("no"));
    for (on_error, script, attempts, outcome, dead_letters) in [
        (OnError::Block, retryable, 1, Some(FailureClass::Retryable), 0),
        (OnError::Requeue, permanent, 1, Some(FailureClass::Permanent), 0),
        (OnError::Skip, retryable, 3, None, 0),
        (OnError::DeadLetter, retryable, 3, None, 1),
        (OnError::DeadLetter, permanent, 1, None, 1),
    ] {
        let harness = Harness::start("queue", &[("max_receive_count", "3")], NO_LATENCY, script);
        assert_eq!(deliver(&harness, on_error, &["a"]).await, [outcome], "{on_error:?}");
        let dead = harness.memory.stored("b.dead-letters");
        assert_eq!((harness.done().len(), dead.len()), (attempts, dead_letters), "{on_error:?}");
        assert!(dead.iter().all(|dead| dead.id == "id-a" && dead.tags[ORIGIN_TAG] == "messaging.test"), "{dead:?}");
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn items_are_held_during_an_outage_and_resume_in_order() {
    for on_error in [OnError::Block, OnError::Requeue, OnError::Skip, OnError::DeadLetter] {
        let harness = Harness::start("queue", &[("max_receive_count", "1")], NO_LATENCY, always_ok);
        harness.target.is_available.store(false, Ordering::Relaxed);
        let (outcomes, ()) = tokio::join!(deliver(&harness, on_error, &["a", "b", "c"]), async {
            tokio::time::sleep(600 * SECOND).await;
            harness.target.is_available.store(true, Ordering::Relaxed);
        });
        assert_eq!((outcomes, harness.done().concat()), (vec![None; 3], "abc".to_owned()), "{on_error:?}");
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn held_items_return_to_their_source_when_the_binding_stops() {
    let harness = Harness::start("queue", &[], NO_LATENCY, |_, _| Err(Failure::unavailable("gone")));
    let (outcomes, ()) = tokio::join!(deliver(&harness, OnError::Skip, &["a", "b"]), async {
        tokio::time::sleep(60 * SECOND).await;
        harness.stop.cancel();
    });
    assert_eq!(outcomes, [Some(FailureClass::Unavailable); 2]);
}

#[tokio::test(start_paused = true)]
async fn order_holds_across_a_retry() {
    let script: ResponseScript = |body, attempt| match (body, attempt) {
        ("a1", 1) => Err(Failure::retryable("once")),
        _ => Ok(Response::done()),
    };
    for (order, expected) in [("strict", "a1 a1 a2 b1"), ("key:key", "a1 b1 a1 a2")] {
        let harness = Harness::start("queue", &[("order", order)], SECOND / 10, script);
        assert_eq!(deliver(&harness, OnError::Block, &["a1", "a2", "b1"]).await, [None; 3]);
        assert_eq!(harness.received().join(" "), expected);
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn items_keep_the_order_of_their_key_by_default() {
    let bodies = ["a1", "a2", "b1", "-1", "-2"];
    for (settings, is_target_local, expected) in [
        (&[][..], false, "a1 b1 -1 -2 a2"),
        (&[("concurrency", "8")], false, "a1 b1 -1 -2 a2"),
        (&[("order", "none")], false, "a1 a2 b1 -1 -2"),
        (&[], true, "a1 a2 b1 -1 -2"),
    ] {
        let harness = Harness::start("queue", settings, SECOND, always_ok);
        assert_eq!(deliver_with(&harness, OnError::Block, &bodies, KEYED, is_target_local).await, [None; 5]);
        assert_eq!(harness.received().join(" "), expected, "{settings:?}");
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn items_form_unordered_batches_only_if_they_have_no_order() {
    let script: ResponseScript =
        |body, _| if body == "a2" { Err(Failure::permanent("no")) } else { Ok(Response::done()) };
    let memory = MemoryBroker::default;
    let bodies = ["a1", "a2", "b1", "a3"];
    for (is_target_local, batches, expected) in [(true, &[4][..], "a1 a2 b1 a3 a2"), (false, &[], "a1 b1 a2 a3")] {
        let harness = Harness::batching(memory(), "queue", &[], SECOND, script, Batching::WAITING);
        harness.target.is_unordered.store(true, Ordering::Relaxed);
        assert_eq!(deliver_with(&harness, OnError::DeadLetter, &bodies, KEYED, is_target_local).await, [None; 4]);
        assert_eq!(harness.batches(), batches);
        assert_eq!((harness.received().join(" "), harness.dead_letters()), (expected.to_owned(), vec!["a2".into()]));
        harness.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_tombstone_becomes_a_dead_letter_instead_of_blocking() {
    let script: ResponseScript =
        |body, _| if body.ends_with('!') { Err(Failure::permanent("not JSON")) } else { Ok(Response::done()) };
    for settings in [&[][..], &[("order", "none")]] {
        let harness = Harness::start("queue", settings, NO_LATENCY, script);
        let delivered = deliver_with(&harness, OnError::Block, &["a1", "a!", "a2"], KEYED, false);
        assert_eq!(tokio::time::timeout(600 * SECOND, delivered).await.unwrap(), [None; 3]);
        assert_eq!(harness.dead_letters(), ["a!"]);
        harness.shutdown().await;
    }
}

#[test]
fn item_without_an_id_gets_a_unique_one() {
    let id = |id| crate::engine::external::request(Item { id, ..Item::default() }).message.id.clone();
    assert_ne!(id(None), id(None));
    assert_ne!(id(Some(String::new())), "");
    assert_eq!(id(Some("own".to_owned())), "own");
}

/// Reports that it cannot read, and a second later ends with a permanent failure.
struct Broken;

#[async_trait]
impl Source for Broken {
    async fn run(&mut self, sink: Sink, _: CancellationToken) -> Result<(), Failure> {
        sink.report_failure(&Failure::setup("no such topic"));
        tokio::time::sleep(SECOND).await;
        Err(Failure::permanent("rejected"))
    }
}

#[tokio::test(start_paused = true)]
async fn source_that_cannot_read_is_waiting_and_is_reopened() {
    let harness = Harness::start("queue", &[], NO_LATENCY, always_ok);
    let (ended, ()) = tokio::join!(forward(Box::new(Broken), intake(&harness, OnError::Block, false)), async {
        tokio::time::sleep(SECOND / 2).await;
        assert_eq!(harness.worker.state.current(), (crate::engine::Phase::Waiting, "no such topic".to_owned()));
    });
    assert_eq!(ended.unwrap_err().class(), FailureClass::Retryable);
}

#[test]
fn larger_default_window_of_a_kind_is_only_for_targets_with_batches() {
    const FIELDS: &[crate::Field] = &[crate::Field::number("max_inflight", 1, 10_000, "").default("256")];
    let kind = SourceKind { about: KindInfo { fields: FIELDS, batch_window: Some(2048), ..KIND.about }, ..KIND };
    for (set, batching, expected) in
        [(None, Batching::WAITING, 2048), (Some("5"), Batching::WAITING, 5), (None, Batching::NONE, 256)]
    {
        let mut values = crate::Values::check(&[FIELDS], set.map(|value| ("max_inflight", value))).unwrap();
        assert_eq!(crate::engine::external::fit_window(&kind, &mut values, batching), Some(expected));
    }
}

#[test]
fn default_window_holds_a_whole_batch_of_a_collecting_target() {
    const FIELDS: &[crate::Field] = &[crate::Field::number("max_inflight", 1, 10_000, "").default("256")];
    let kind = SourceKind { about: KindInfo { fields: FIELDS, ..KIND.about }, ..KIND };
    let collecting = Batching { max_messages: 10_000, max_age: SECOND, ..Batching::WAITING };
    for (set, batching, expected) in
        [(None, collecting, 10_000), (Some("5"), collecting, 5), (None, Batching::WAITING, 256)]
    {
        let mut values = crate::Values::check(&[FIELDS], set.map(|value| ("max_inflight", value))).unwrap();
        assert_eq!(crate::engine::external::fit_window(&kind, &mut values, batching), Some(expected));
        assert_eq!(values.count("max_inflight"), expected);
    }
}

#[test]
fn window_may_have_another_name() {
    const FIELDS: &[crate::Field] =
        &[crate::Field::number("batch_size", 1, 10_000, "").aliases(&["max_inflight"]).default("500")];
    let kind = SourceKind { about: KindInfo { fields: FIELDS, ..KIND.about }, ..KIND };
    let collecting = Batching { max_messages: 10_000, max_age: SECOND, ..Batching::WAITING };
    let mut values = crate::Values::check(&[FIELDS], None::<(&str, &str)>).unwrap();
    assert_eq!(crate::engine::external::fit_window(&kind, &mut values, collecting), Some(10_000));
    assert_eq!(values.count("batch_size"), 10_000);
}

#[tokio::test(start_paused = true)]
async fn source_without_a_window_does_not_wait_for_a_batch_that_it_cannot_fill() {
    let collecting = Batching { max_messages: 10_000, max_age: 60 * SECOND, ..Batching::WAITING };
    let harness = Harness::batching(MemoryBroker::default(), "queue", &[], NO_LATENCY, always_ok, collecting);
    let start = Instant::now();
    assert_eq!(deliver(&harness, OnError::Block, &["a", "b", "c"]).await, [None; 3]);
    assert!(start.elapsed() < SECOND);
    assert_eq!(harness.batches(), [3]);
    harness.shutdown().await;
}
