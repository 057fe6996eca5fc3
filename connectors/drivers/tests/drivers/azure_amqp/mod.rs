//! Service Bus and Event Hubs against a stand-in. `amqp.rs` also runs Service Bus against a real AMQP broker.

mod namespace;

use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::{FailureClass, SourceKind, TargetKind};
use kubemq_drivers::sources;
use kubemq_drivers::targets::azure::{eventhubs, servicebus};

use self::namespace::{KEY, MAX_MESSAGE_BYTES, Namespace};
use crate::brokers::binding::{self, Rejected, Route, Templated};
use crate::brokers::{self, Broker, RunningSource, tagged, wait_for_saved};
use crate::clouds::{call, respond, send_batch};
use crate::compliance::binding::RunningBinding;
use crate::compliance::faults::{self, Case};
use crate::compliance::{self, Properties, Subject, connected, extended, request, subject};
use crate::servers::line::FaultProxy;
use crate::testing::MemoryBroker;

fn entity(port: u16, name: &str, key: &str) -> Properties {
    let login = format!("SharedAccessKeyName=all;SharedAccessKey={key};UseDevelopmentEmulator=true");
    vec![("connection_string", format!("Endpoint=sb://127.0.0.1:{port};{login};EntityPath={name}"))]
}

fn queue(port: u16) -> Properties {
    entity(port, "canary", KEY)
}

fn hub(port: u16) -> Properties {
    entity(port, "clicks", KEY)
}

async fn passes_the_suites(
    target: &'static TargetKind,
    source: &'static SourceKind,
    properties: fn(u16) -> Properties,
) {
    let first = Namespace::start(1).await;
    let second = Namespace::start(1).await;
    let too_large = request(&[], &vec![b'x'; MAX_MESSAGE_BYTES]);
    let subject = subject(target, first.port, properties, |bytes| request(&[], bytes), too_large);
    let subject = Subject { bad_credentials: Some(|port| entity(port, "canary", "wrong-password")), ..subject };
    let rejected = Rejected::Body(MAX_MESSAGE_BYTES);
    let templates = &[Templated::other("partition_key")];
    let route = Route { target, source, server: second.port, to: properties, from: properties, rejected, templates };
    let proxy = FaultProxy::to(second.port).await;
    tokio::join!(Box::pin(compliance::all(&subject)), Box::pin(binding::all(&route, &proxy)));
    assert!(second.state().batches > 0);
}

#[tokio::test]
#[ignore = "waits through outages: tests/services"]
async fn service_bus_passes_the_suites() {
    passes_the_suites(&servicebus::KIND, &sources::servicebus::KIND, queue).await;
}

#[tokio::test]
#[ignore = "waits through outages: tests/services"]
async fn event_hubs_passes_the_suites() {
    passes_the_suites(&eventhubs::KIND, &sources::eventhubs::KIND, hub).await;
}

#[tokio::test]
#[ignore = "waits through outages: tests/services"]
async fn locks_and_tokens_outlast_an_outage_of_the_target() {
    let namespace = Namespace::start(1).await;
    let properties = extended(queue(namespace.port), &[("token_lifetime_seconds", "6")]);
    let target = connected(&servicebus::KIND, &properties).await;
    let mut source = RunningSource::open(&sources::servicebus::KIND, &properties).await;
    source.set_holding(true);
    respond(&*target, r#"send_batch label=news properties={"n":5}"#, r#"["a", "b", "c"]"#).await;
    let item = source.next().await;
    let metadata: serde_json::Value = item.metadata.parse().unwrap();
    assert_eq!((&metadata["label"], &metadata["user_properties"]), (&"news".into(), &r#"{"n":5}"#.into()));
    assert_eq!(item.id.as_deref(), Some("servicebus:canary:1"));
    // Longer than a lock and a token. The other two messages are only prefetched.
    tokio::time::sleep(Duration::from_secs(7)).await;
    assert!(namespace.state().queue.values().map(|queued| queued.deliveries).eq([1, 1, 1]));
    source.set_holding(false);
    target.execute(tagged(b"d", &[])).await.unwrap();
    assert_eq!(source.receive_until("d").await, ["b", "c", "d"]);
    source.stop().await;
    let state = namespace.state();
    assert!(state.queue.is_empty() && state.connections == 2 && state.tokens > 4);
}

#[tokio::test]
#[ignore = "waits through outages: tests/services"]
async fn service_bus_handles_idle_links_throttling_and_large_batches() {
    let namespace = Namespace::start(1).await;
    let target = &servicebus::KIND;
    let source = &sources::servicebus::KIND;
    let properties = queue(namespace.port);
    let broker = Broker { target, target_properties: properties.clone(), source, source_properties: properties };
    brokers::without_a_crash(&broker).await;

    let sender = connected(target, &broker.target_properties).await;
    namespace.state().idle_periods += 1;
    // The detach precedes the response to the probe's second frame.
    sender.probe().await.unwrap();
    let large = "x".repeat(100_000);
    assert_eq!(send_batch(&*sender, &[&large, &large, &large]).await, 2);
    respond(&*sender, "send_batch", &serde_json::json!([large, large, large]).to_string()).await;
    let ids = |state: &namespace::State| {
        let ids = state.queue.values().map(|queued| queued.message.properties.clone().unwrap().message_id);
        ids.collect::<std::collections::BTreeSet<_>>().len()
    };
    // The first two are deliveries of the same stored message.
    let state = |namespace: &Namespace| {
        let state = namespace.state();
        (state.queue.len(), ids(&state))
    };
    assert_eq!(state(&namespace), (5, 4));
    assert_eq!(sender.execute(call("send_batch", "[]")).await.unwrap_err().class(), FailureClass::Permanent);

    let binding = RunningBinding::start(target, &broker.target_properties, &[]).await;
    let throttle = |is_on: bool| namespace.state().rejection = is_on.then_some("com.microsoft:server-busy");
    binding.survives("throttled", throttle).await;
    binding.stop().await;
}

#[tokio::test]
#[ignore = "waits through outages: tests/services"]
async fn event_hub_offsets_survive_restarts() {
    let namespace = Namespace::start(2).await;
    let local = MemoryBroker::default();
    let properties = extended(hub(namespace.port), &[("receive_type", "latest_offset")]);
    let open = async || {
        let local = Arc::new(local.clone());
        RunningSource::with(&sources::eventhubs::KIND, &properties, |settings| settings.local_broker = Some(local))
            .await
    };
    let target = connected(&eventhubs::KIND, &extended(hub(namespace.port), &[("partition_key", "{body}")])).await;
    let send = async |body: &str| drop(target.execute(tagged(body.as_bytes(), &[])).await.unwrap());
    assert_eq!(send_batch(&*target, &["old", "old", "in another partition"]).await, 2);

    // The end is saved before the first event.
    open().await.abort();
    send("a").await;
    let mut source = open().await;
    let item = source.next().await;
    assert_eq!(
        (item.id.as_deref(), item.tag("eventhubs.partition_key")),
        (Some("eventhubs:clicks:1:2"), Some("a".into()))
    );
    wait_for_saved(&local, r#"{"created_at":0,"offsets":{"0":"-1","1":"o2"}}"#).await;

    // An offset does not pass an event that was rejected or is still in flight.
    for body in ["refused once", "bb"] {
        send(body).await;
    }
    source.receive_until("refused once").await;
    source.receive_until("bb").await;
    source.set_holding(true);
    send("c").await;
    source.receive_until("c").await;
    source.abort();
    let mut source = open().await;
    assert!(!source.receive_until("c").await.contains(&"a".to_owned()));
    source.stop().await;

    // A new partition, and a new hub with the same name, are read from their start.
    namespace.state().partitions.push(Vec::new());
    send("ddddd").await;
    let mut source = open().await;
    source.receive_until("ddddd").await;
    source.stop().await;
    {
        let mut state = namespace.state();
        state.partitions = vec![Vec::new()];
        state.created_at = 1;
    }
    send("new").await;
    let mut source = open().await;
    assert_eq!(source.next().await.data, "new");
    source.stop().await;
}

#[tokio::test]
async fn messages_wait_for_an_entity() {
    let waits =
        async |kind: &'static TargetKind, properties: fn(u16) -> Properties, case: Case, condition: &'static str| {
            let namespace = Namespace::start(1).await;
            let set_fault = async |is_on: bool| namespace.state().rejection = is_on.then_some(condition);
            faults::waits(kind, &properties(namespace.port), case, set_fault).await;
        };
    let mut all = Vec::new();
    for (case, condition) in [
        (Case::Denied, "amqp:unauthorized-access"),
        (Case::Missing, "amqp:not-found"),
        (Case::Full, "com.microsoft:entity-disabled"),
    ] {
        all.push(waits(&servicebus::KIND, queue, case, condition));
        all.push(waits(&eventhubs::KIND, hub, case, condition));
    }
    futures_util::future::join_all(all).await;
}

#[tokio::test]
async fn a_send_fails_with_its_connection_and_not_at_its_timeout() {
    let namespace = Namespace::start(1).await;
    let proxy = FaultProxy::to(namespace.port).await;
    let target = connected(&servicebus::KIND, &extended(queue(proxy.port), &[("timeout_seconds", "600")])).await;

    let mut sent = proxy.intercept(b"in flight");
    let disconnect = async {
        sent.recv().await.unwrap();
        proxy.close_existing();
    };
    let sending = tokio::time::timeout(Duration::from_secs(60), target.execute(tagged(b"in flight", &[])));
    let (result, ()) = tokio::join!(sending, disconnect);
    let failure = result.expect("the send ends").unwrap_err();
    assert_eq!(failure.class(), FailureClass::Unavailable, "{failure}");

    target.execute(tagged(b"next", &[])).await.unwrap();
    assert_eq!(namespace.state().queue.len(), 1);
}

#[tokio::test]
async fn events_keep_their_annotations_lists_and_undecodable_bytes() {
    let namespace = Namespace::start(1).await;
    // Each string becomes something of the same length: the list `["a"]`, and a string that is not UTF-8.
    namespace.state().patches =
        vec![(b"\xa1\x04list", b"\xc0\x04\x01\xa1\x01a"), (b"\xa1\x03bad", b"\xa1\x03\xff\xff\xff")];
    let target = connected(&eventhubs::KIND, &hub(namespace.port)).await;
    let several_frames = "x".repeat(100_000);
    for (body, value) in [("small", "list"), (&several_frames, "list"), ("kept", "bad")] {
        target.execute(tagged(body.as_bytes(), &[("labels", value)])).await.unwrap();
    }
    let local = Arc::new(MemoryBroker::default());
    let properties = hub(namespace.port);
    let mut source =
        RunningSource::with(&sources::eventhubs::KIND, &properties, |settings| settings.local_broker = Some(local))
            .await;
    for (body, sequence) in [("small", "0"), (&several_frames, "1")] {
        let item = source.next().await;
        assert!(item.data == body.as_bytes());
        let tags =
            ["h.labels", "type.labels", "a.x-opt-sequence-number"].map(|name| item.tag(&format!("eventhubs.{name}")));
        assert_eq!(tags.map(Option::unwrap_or_default), [r#"["a"]"#, "json", sequence]);
    }
    let item = source.next().await;
    assert!(item.data.ends_with(b"kept") && item.tag("eventhubs.body_type").as_deref() == Some("amqp"), "{item:?}");
    source.stop().await;
}
