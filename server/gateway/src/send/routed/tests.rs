//! Routed messages reach the queues that can take them, in order.

use futures_util::FutureExt as _;
use kubemq_broker::{Cause, Channel, ChannelLimits, Name, Outcome, QuotaName, SetQuota};
use kubemq_formats::Dequeued;
use kubemq_policy::access::{Access, Matching, Policy};
use kubemq_policy::rules::Rule;
use kubemq_storage::fs::MemoryDisk;
use serde_json::{Value, json};

use super::*;
use crate::receive::Take;
use crate::settle::Held;
use crate::testing::{TestNode as Node, start};
use crate::{Caller, Session};

type Queue = (ChannelId, Arc<str>);

/// Starts a node with these queues, each with a rule unless its settings are null.
async fn start_with<const N: usize>(queues: [(&str, Value); N]) -> (Node, [Queue; N]) {
    let node = start(&MemoryDisk::default()).await;
    node.ready().await;

    let rule =
        |(name, settings): &(&str, Value)| Some(Rule::new("queues", name, settings.as_object()?.clone()).unwrap());
    node.gateway().state().rules().set_file_rules(queues.iter().filter_map(rule).collect());

    let mut created = Vec::new();
    for (name, _) in queues {
        let Outcome::Created { channel, .. } =
            commit(&node, Operation::Create { kind: Kind::Queue, channel: Name::new(name).unwrap() }).await
        else {
            panic!("{name} was not created");
        };
        created.push((channel, Arc::from(name)));
    }
    (node, created.try_into().unwrap())
}

async fn commit(node: &Node, operation: Operation) -> Outcome {
    node.replica().proposer().submit(vec![operation.to_bytes()]).await.unwrap()[0]
}

async fn delete(node: &Node, queue: &str) {
    commit(node, Operation::Delete { kind: Kind::Queue, channel: Name::new(queue).unwrap() }).await;
}

async fn set_quota(node: &Node, max_bytes: u64) {
    let limits =
        ChannelLimits { patterns: vec![Name::new(">").unwrap()], max_bytes: Some(max_bytes), max_channels: None };
    let quota = SetQuota { name: QuotaName::new("all").unwrap(), revision: None, document: "{}".into(), limits };

    assert!(matches!(commit(node, Operation::SetQuota(Box::new(quota))).await, Outcome::Written { .. }));
}

fn routed(queues: &[Queue], bytes: usize) -> Routed<'_> {
    let message = Message { client: "c".into(), body: vec![7; bytes].into(), ..Message::default() };

    Routed { message, via: Some("x"), queues, ttl: None, delay: Duration::ZERO, priority: None }
}

async fn store(session: &Session, messages: Vec<Routed<'_>>) -> Vec<Result<RouteReceipt, Error>> {
    let prepared: Vec<_> = messages.into_iter().map(|routed| session.sender().prepare_route(routed).unwrap()).collect();

    session.sender().store_routes(&prepared).await
}

fn receipt(stored: u32, full: u32) -> Result<RouteReceipt, Error> {
    Ok(RouteReceipt { stored, full })
}

async fn take(node: &Node, queue: &str) -> Held {
    let session = node.session();

    session.receiver().take(Take::new(queue, 10, session.after(Duration::ZERO))).await.unwrap()
}

/// Returns the sizes of the bodies in a queue.
async fn sizes(node: &Node, queue: &str) -> Vec<usize> {
    take(node, queue).await.messages::<Dequeued>().unwrap().iter().map(|it| it.message.body.len()).collect()
}

fn read<T>(node: &Node, queue: &str, read: impl FnOnce(&Channel) -> T) -> T {
    node.gateway().state().read_local(|state| read(state.channel(Kind::Queue, queue).unwrap()))
}

fn sent(node: &Node, kind: Kind, name: &str) -> u64 {
    let traffic = node.gateway().traffic().snapshot(|_, _| true);
    let is_own = |(of, side, channel, _): &(_, Side, Box<str>, _)| {
        *of == kind.into() && *side == Side::Send && **channel == *name
    };

    traffic.iter().filter(|(key, _)| is_own(key)).map(|(_, counts)| counts.messages).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_and_full_queues_keep_a_message_from_no_other() {
    let (node, queues) =
        start_with([("gone", Value::Null), ("small", json!({"maxMessages": 1})), ("q", Value::Null)]).await;
    delete(&node, "gone").await;

    let twice = [&queues[..], &queues[..]].concat();
    let results = store(&node.session(), vec![routed(&twice, 0), routed(&[], 1), routed(&queues, 2)]).await;

    assert_eq!(results, [receipt(2, 0), receipt(0, 0), receipt(1, 1)]);
    assert!(node.gateway().state().read_local(|state| state.channel(Kind::Queue, "gone").is_none()));
    assert!(read(&node, "q", |queue| queue.copy(1).is_none()), "a plain queue stores it in a run");
    assert_eq!(sizes(&node, "small").await, [0]);
    assert_eq!(sizes(&node, "q").await, [0, 2]);

    assert_eq!(sent(&node, Kind::Exchange, "x"), 3);
    assert_eq!(["gone", "small", "q"].map(|queue| sent(&node, Kind::Queue, queue)), [0, 1, 2]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_overtakes_a_message_that_a_quota_rejects_and_a_retry_stores_it_once() {
    let (node, queues) = start_with([("a", Value::Null), ("b", Value::Null)]).await;
    set_quota(&node, 1_000).await;
    let session = node.session();
    let prepared = [1, 600, 2].map(|bytes| session.sender().prepare_route(routed(&queues, bytes)).unwrap());

    let results = session.sender().store_routes(&prepared).await;
    assert!(matches!(results[..], [Ok(RouteReceipt { stored: 2, .. }), Err(Error::Quota(_))]), "{results:?}");
    assert_eq!(read(&node, "a", Channel::waiting), 1);

    set_quota(&node, 2_000).await;
    assert_eq!(session.sender().store_routes(&prepared[1..]).await, [receipt(2, 0), receipt(2, 0)]);
    assert_eq!(sizes(&node, "a").await, [1, 600, 2]);
    assert_eq!(sizes(&node, "b").await, [1, 600, 2]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_message_enters_all_its_queues_or_none() {
    let (node, queues) = start_with([("a", Value::Null), ("b", Value::Null)]).await;
    set_quota(&node, 1_000).await;
    let delayed = |bytes| Routed { delay: Duration::from_secs(3_600), ..routed(&queues, bytes) };

    let results = store(&node.session(), vec![delayed(1), delayed(600), routed(&queues, 1)]).await;

    assert!(matches!(results[..], [Ok(RouteReceipt { stored: 2, .. }), Err(Error::Quota(_))]), "{results:?}");
    for queue in ["a", "b"] {
        assert_eq!(read(&node, queue, |queue| (queue.totals().delayed, queue.waiting())), (1, 0));
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_queue_caps_the_ttl_for_itself() {
    let (node, queues) = start_with([("capped", json!({"maxAge": "1h"})), ("q", Value::Null)]).await;
    let hour = Duration::from_secs(3_600);

    store(&node.session(), vec![Routed { ttl: Some(hour * 50_000), ..routed(&queues, 1) }]).await;

    for (queue, ttl) in [("capped", hour), ("q", hour * 50_000)] {
        let held = take(&node, queue).await;
        assert_eq!(Duration::from_nanos(held.deliveries[0].expires_at - held.deliveries[0].time), ttl);
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_needs_a_right_on_its_exchange_or_else_on_its_queues() {
    let (node, [open, closed, reply]) =
        start_with(["open", "closed", "shop.amq.gen-1"].map(|name| (name, Value::Null))).await;
    let policy = r#"[{"ClientID": "c", "Channel": "open|x", "Queues": true, "Exchanges": true, "Send": true}]"#;
    let access = Access::with_policy(Policy::parse(policy, Matching::Whole).unwrap());
    let session = node.gateway().session(Caller { access, ..Caller::default() });
    let error = |via, queues: &[Queue]| session.sender().prepare_route(Routed { via, ..routed(queues, 1) }).err();

    assert_eq!(error(Some("x"), std::slice::from_ref(&closed)), None);
    assert_eq!(error(Some("y"), &[]), Some(Error::AccessDenied));
    assert_eq!(error(None, &[open.clone(), reply]), None);
    assert_eq!(error(None, &[open, closed]), Some(Error::AccessDenied));

    let owner = session.with_own_queue("shop.amq.gen-1");
    assert_eq!(owner.check("c", Kind::Queue, "shop.amq.gen-1", Action::Read), Ok(()));
    assert_eq!(owner.check("c", Kind::Queue, "closed", Action::Read), Err(Error::AccessDenied));
    assert_eq!(session.check("c", Kind::Queue, "shop.amq.gen-1", Action::Read), Err(Error::AccessDenied));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn native_clients_use_a_reserved_queue_but_cannot_create_one() {
    let (node, _) = start_with([("amq.gen-1", Value::Null)]).await;
    let session = node.session();
    let send = async |queue: &str| {
        let message = Message { channel: queue.into(), ..routed(&[], 1).message };
        session.sender().send(message.into()).await.result.err()
    };

    assert_eq!(send("amq.gen-1").await, None);
    assert_eq!(send("amq.orders").await, None);
    assert_eq!(send("amq.gen-2").await, Some(Error::ReservedQueue));
    assert_eq!(
        session.channel_admin().create_channel("c", Kind::Queue, "shop.amq.gen-3").await,
        Err(Error::ReservedQueue)
    );
    assert_eq!(session.settler().destination("c", "shop.amq.gen-3").err(), Some(Error::ReservedQueue));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_message_can_be_received_and_sent_again_by_a_native_client() {
    let (node, queues) = start_with([("q", Value::Null)]).await;
    let mut empty = routed(&queues, 0);
    empty.message.tags = kubemq_proto::amqp::Envelope::default().to_tags();
    store(&node.session(), vec![empty]).await;

    let received = take(&node, "q").await.messages::<Dequeued>().unwrap().remove(0);
    let published = node.session().sender().send(received.message.into()).await;

    assert_eq!(published.result.err(), None);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_message_passes_a_full_quota_and_is_a_dead_letter_only_where_it_stays() {
    let (node, queues) =
        start_with([("from", Value::Null), ("parked", Value::Null), ("retry", json!({"maxAge": "1h"}))]).await;
    store(&node.session(), vec![routed(&queues[..1], 100)]).await;
    set_quota(&node, 1).await;
    let death = Death { cause: Cause::Rejected, attempts: 2 };

    let mut held = take(&node, "from").await;
    let outcomes = held.forward(1, routed(&queues[1..], 5), Some((death, "work"))).unwrap().await.unwrap();
    assert!(matches!(outcomes[..], [Outcome::Routed { stored: 2, .. }]), "{outcomes:?}");
    assert_eq!(read(&node, "from", Channel::waiting), 0);

    let parked = take(&node, "parked").await.deliveries.remove(0);
    assert_eq!((parked.death, parked.rerouted_from.as_deref(), parked.expires_at), (Some(death), Some("work"), 0));
    let retried = take(&node, "retry").await.deliveries.remove(0);
    assert_eq!((retried.death, retried.expires_at - retried.time), (None, 3_600_000_000_000));
    assert_eq!(sizes(&node, "retry").await, [5]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_gone_is_not_forwarded() {
    let (node, queues) = start_with([("from", Value::Null), ("to", Value::Null)]).await;
    store(&node.session(), vec![routed(&queues[..1], 1)]).await;
    let mut held = take(&node, "from").await;
    delete(&node, "from").await;

    let outcomes = held.forward(1, routed(&queues[1..], 1), None).unwrap().await.unwrap();

    assert!(Error::first_of(&outcomes).is_some());
    assert_eq!(read(&node, "to", Channel::waiting), 0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_report_documents_and_deletions() {
    let (node, [(id, _)]) = start_with([("q", Value::Null)]).await;
    let state = node.gateway().state();
    let put = |name: &'static str| Operation::PutDocuments {
        kind: Kind::Queue,
        channel: Name::new("q").unwrap(),
        documents: vec![(name.into(), "x".into())],
    };
    let mut documents = state.watch_documents(id);
    let mut declarations = state.watch_declarations();
    let mut changes = || {
        let deleted = state.deleted(id).now_or_never();
        [documents.changed().now_or_never(), declarations.changed().now_or_never(), deleted].map(|it| it.is_some())
    };

    assert_eq!(changes(), [false; 3]);
    commit(&node, put("b")).await;
    assert_eq!(changes(), [true, true, false]);
    commit(&node, put("c")).await;
    assert_eq!(changes(), [true, false, false]);
    delete(&node, "q").await;
    assert_eq!(changes(), [true; 3]);
    node.stop().await;
}
