//! Leadership moves away and back repeatedly while clients use every gRPC stream of a node. No stream may end, no
//! acknowledged message may be lost, stored events must stay in order, and all streams must keep working afterwards.
//!
//! Two nodes run in this process and transfer leadership to each other. The clients connect to the first one. Here a
//! follower cannot handle writes, so its streams wait until it is the leader again.
//!
//! `KUBEMQ_SOAK_ELECTIONS=2000 cargo test -p kubemq-server --test in_process leadership_changes` runs for longer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kubemq_access::Phase;
use kubemq_node::{Formation, Node, NodeResources, Options};
use kubemq_proto::kubemq::kubemq_client::KubemqClient;
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::{EventsStoreType, SubscribeType};
use kubemq_proto::kubemq::{
    Event, QueueMessage, QueuesDownstreamRequest, QueuesDownstreamRequestType, QueuesUpstreamRequest,
    ReceiveQueueMessagesRequest, Request, Response, StreamQueueMessagesRequest, StreamRequestType, Subscribe,
};
use kubemq_proto::strings::Rejection;
use kubemq_raft::Member;
use kubemq_raft::memory_network::MemoryNetwork;
use kubemq_runtime::sync::watch;
use kubemq_runtime::{OnFailure, Runtime};
use kubemq_storage::fs::MemoryDisk;
use kubemq_storage::index::{IndexWriter, MemoryIndex, OpenOutcome};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

type Api = KubemqClient<Channel>;

/// The timeout for anything in this test, unless more elections are requested.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The number of leadership changes.
const ELECTIONS: u64 = 30;
/// How long a transfer may take before it is retried.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);
/// Longer than the interval of the health checks. If they find node 1 without a leader for 5 s, its receives fail.
const LONG_TERM: Duration = Duration::from_millis(700);

async fn start(id: u64, network: &MemoryNetwork) -> Node {
    let runtime = Runtime::real();
    let members = (1..=2).map(|id| (id, Member { address: format!("memory:{id}") })).collect();
    let raft = kubemq_raft::Options {
        heartbeat_interval: Duration::from_millis(30),
        election_timeout_min: Duration::from_millis(150),
        election_timeout_max: Duration::from_millis(250),
        ..kubemq_raft::Options::new(id)
    };
    let options = Options {
        id: Some(id),
        formation: Formation::Bootstrap(members),
        raft,
        index_goal_bytes: 0,
        ..Options::new("/data")
    };
    let index = IndexWriter::start(|| Ok((MemoryIndex::default(), OpenOutcome::Fresh)), &runtime);
    let peers = network.peers(id, runtime.clone());
    let resources = NodeResources { runtime: runtime.clone(), disk: Arc::new(MemoryDisk::default()), peers, index };
    let mut opened = Node::open(options, resources).await.unwrap();
    kubemq_port_kubemq::api::attach(&mut opened);
    let node = opened.start().await.unwrap();
    network.join(id, node.raft().clone(), runtime);
    node
}

async fn connect(address: &str) -> Api {
    KubemqClient::new(Endpoint::from_shared(address.to_owned()).unwrap().connect().await.unwrap())
}

/// Moves leadership back and forth, ending with node 1 as the leader.
async fn move_leadership(nodes: [&Node; 2], runtime: &Runtime, times: u64) {
    let timeout = timeout_for(times);
    let moved = runtime.clock.timeout(timeout, try_to_move_leadership(nodes, runtime, times)).await;
    assert!(moved.is_ok(), "after {timeout:?}: {:#?}", nodes.map(|node| node.raft().status()));
}

/// Waits until node 1 serves, which on this network requires it to be the leader. The other node may be elected in the
/// meantime.
async fn wait_until_first_is_ready(nodes: [&Node; 2], runtime: &Runtime) {
    loop {
        move_leadership(nodes, runtime, 0).await;
        if runtime.clock.timeout(Duration::from_secs(2), nodes[0].ready()).await.is_ok() {
            return;
        }
    }
}

/// Returns the timeout for the given number of elections.
fn timeout_for(elections: u64) -> Duration {
    TIMEOUT * u32::try_from(elections.div_ceil(ELECTIONS).max(1)).unwrap()
}

async fn try_to_move_leadership(nodes: [&Node; 2], runtime: &Runtime, times: u64) {
    let clock = &runtime.clock;
    let from = nodes[0].raft().status().term;
    let mut long_term_due = clock.now();

    loop {
        let [first, second] = nodes.map(|node| node.raft().status());
        if first.term >= from + times && first.is_leader() {
            return;
        }
        let (from, to) = if first.is_leader() { (nodes[0], nodes[1]) } else { (nodes[1], nodes[0]) };
        if first.is_leader() || second.is_leader() {
            from.raft().transfer_leader(to.id()).await.unwrap();
        }
        // A failed transfer is retried, but only after it has had time to complete.
        let mut status = to.raft().watch();
        clock.timeout(TRANSFER_TIMEOUT, status.wait_for(|status| status.is_leader())).await.ok();
        // Long enough for waiting operations to complete between transfers.
        clock.sleep(Duration::from_millis(if to.id() == 1 { 100 } else { 20 })).await;

        if clock.now() >= long_term_due && nodes[0].raft().status().is_leader() {
            wait_until_caught_up(nodes[0], runtime).await;
            clock.sleep(LONG_TERM).await;
            long_term_due = clock.now() + LONG_TERM;
        }
    }
}

/// Waits until a new leader serves, or has lost leadership. On a busy machine its backlog outlasts a term of fixed length.
async fn wait_until_caught_up(leader: &Node, runtime: &Runtime) {
    while leader.raft().status().is_leader() {
        if runtime.clock.timeout(TRANSFER_TIMEOUT, leader.ready()).await.is_ok() {
            return;
        }
    }
}

/// A shared flag that tells the clients to stop.
#[derive(Clone, Default)]
struct StopFlag(Arc<AtomicBool>);

impl StopFlag {
    fn is_running(&self) -> bool {
        !self.0.load(Ordering::Relaxed)
    }

    fn stop(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Fails on any error except an unknown outcome.
fn check_error(error: &str) {
    assert_eq!(error, Rejection::PublishTimeout.to_string(), "the only allowed error is an unknown outcome");
}

async fn next<T>(stream: &mut tonic::Streaming<T>, what: &str) -> T {
    let runtime = Runtime::real();
    let next = runtime.clock.timeout(TIMEOUT, stream.message()).await;
    let next = next.unwrap_or_else(|_| panic!("nothing arrived on {what}"));
    next.unwrap_or_else(|status| panic!("{what} failed: {status}")).unwrap_or_else(|| panic!("{what} ended"))
}

/// Sends messages on one stream until told to stop, and then one more. Returns those that were acknowledged.
async fn upstream(mut api: Api, stop_flag: StopFlag) -> BTreeSet<u64> {
    let (sender, receiver) = mpsc::channel(64);
    let mut responses = api.queues_upstream(ReceiverStream::new(receiver)).await.unwrap().into_inner();
    let sending = async {
        let mut number = 0;
        loop {
            let last = !stop_flag.is_running();
            number += 1;
            let message = QueueMessage {
                client_id: "up".into(),
                channel: "q".into(),
                body: number.to_string().into(),
                ..QueueMessage::default()
            };
            let request = QueuesUpstreamRequest { request_id: number.to_string(), messages: vec![message] };
            sender.send(request).await.unwrap();
            if last {
                return number;
            }
            tokio::task::yield_now().await;
        }
    };
    let mut acknowledged = BTreeSet::new();
    let mut sending = std::pin::pin!(sending);
    let mut last = None;
    let mut seen = 0;
    while last != Some(seen) {
        tokio::select! {
            biased;
            number = &mut sending, if last.is_none() => last = Some(number),
            response = next(&mut responses, "the upstream") => {
                seen += 1;
                assert_eq!(response.ref_request_id, seen.to_string(), "responses arrive in order");
                match response.results[0].error.as_str() {
                    "" => drop(acknowledged.insert(seen)),
                    error => check_error(error),
                }
            }
        }
    }
    assert!(acknowledged.contains(&seen), "the stream still works afterwards");
    acknowledged
}

/// Receives and settles messages on one stream until it has seen the expected set, which is supplied at the end.
async fn downstream(mut api: Api, wanted: watch::Receiver<Option<BTreeSet<u64>>>) {
    let (sender, receiver) = mpsc::channel(4);
    let mut responses = api.queues_downstream(ReceiverStream::new(receiver)).await.unwrap().into_inner();
    let mut received = BTreeSet::new();
    let request = |kind: QueuesDownstreamRequestType, transaction: &str| QueuesDownstreamRequest {
        request_id: "r".into(),
        client_id: "down".into(),
        request_type_data: kind.into(),
        channel: "q".into(),
        max_items: 16,
        wait_timeout: 1000,
        ref_transaction_id: transaction.into(),
        ..QueuesDownstreamRequest::default()
    };
    loop {
        if let Some(wanted) = &*wanted.borrow()
            && wanted.is_subset(&received)
        {
            return;
        }
        sender.send(request(QueuesDownstreamRequestType::Get, "")).await.unwrap();
        let response = loop {
            let response = next(&mut responses, "the downstream").await;
            if response.request_type_data == i32::from(QueuesDownstreamRequestType::Get) {
                break response;
            }
            // A settlement had an unknown outcome, so its messages may be redelivered.
            assert!(response.is_error);
        };
        // A Get that timed out while the other node was the leader is empty, not an error.
        assert!(!response.is_error, "{}", response.error);
        received.extend(response.messages.iter().map(|message| number(&message.body)));
        if !response.messages.is_empty() {
            sender.send(request(QueuesDownstreamRequestType::AckAll, &response.transaction_id)).await.unwrap();
        }
    }
}

/// Sends messages, and receives and settles each on a legacy stream. Runs until told to stop and all acknowledged
/// messages have been received.
async fn legacy_streams(mut api: Api, stop_flag: StopFlag) {
    let mut acknowledged = BTreeSet::new();
    let mut received = BTreeSet::new();
    let request = |kind: StreamRequestType, sequence: u64| StreamQueueMessagesRequest {
        request_id: "r".into(),
        client_id: "old".into(),
        stream_request_type_data: kind.into(),
        channel: "old".into(),
        visibility_seconds: 60,
        wait_time_seconds: 1,
        ref_sequence: sequence,
        ..StreamQueueMessagesRequest::default()
    };
    for sent in 1.. {
        if !send_next(&mut api, "old", sent, &stop_flag, &mut acknowledged, &received).await {
            return;
        }
        let (sender, receiver) = mpsc::channel(2);
        let mut responses = api.stream_queue_message(ReceiverStream::new(receiver)).await.unwrap().into_inner();
        sender.send(request(StreamRequestType::ReceiveMessage, 0)).await.unwrap();
        let response = next(&mut responses, "the legacy stream").await;
        let Some(message) = response.message else {
            // The wait timed out while the other node was the leader.
            assert_eq!(response.error, Rejection::WaitExpired.to_string());
            continue;
        };
        received.insert(number(&message.body));
        let sequence = message.attributes.unwrap().sequence;
        sender.send(request(StreamRequestType::AckMessage, sequence)).await.unwrap();
        // If the outcome is unknown, the message may be redelivered.
        next(&mut responses, "the legacy stream").await;
    }
}

/// Sends the next message unless told to stop, and records whether it was acknowledged. Returns false once stopped and
/// all acknowledged messages have been received.
async fn send_next(
    api: &mut Api,
    channel: &str,
    sent: u64,
    stop_flag: &StopFlag,
    acknowledged: &mut BTreeSet<u64>,
    received: &BTreeSet<u64>,
) -> bool {
    if stop_flag.is_running() {
        let client_id = channel.into();
        let channel = channel.into();
        let body = sent.to_string().into();
        let message = QueueMessage { client_id, channel, body, ..QueueMessage::default() };
        match api.send_queue_message(message).await.unwrap().into_inner().error.as_str() {
            "" => drop(acknowledged.insert(sent)),
            error => check_error(error),
        }
        return true;
    }
    let is_over = acknowledged.is_subset(received);
    assert!(!is_over || acknowledged.len() > 1);
    !is_over
}

/// Sends messages and receives them with auto-ack, alternating between a Get and a unary call. Runs until told to stop
/// and all acknowledged messages have been received.
async fn auto_acked(mut api: Api, stop_flag: StopFlag) {
    let (sender, receiver) = mpsc::channel(1);
    let mut responses = api.queues_downstream(ReceiverStream::new(receiver)).await.unwrap().into_inner();
    let mut acknowledged = BTreeSet::new();
    let mut received = BTreeSet::new();
    for sent in 1.. {
        if !send_next(&mut api, "auto", sent, &stop_flag, &mut acknowledged, &received).await {
            return;
        }
        let messages = if sent % 2 == 0 {
            let get = QueuesDownstreamRequest {
                client_id: "auto".into(),
                request_type_data: QueuesDownstreamRequestType::Get.into(),
                channel: "auto".into(),
                max_items: 16,
                wait_timeout: 1000,
                auto_ack: true,
                ..QueuesDownstreamRequest::default()
            };
            sender.send(get).await.unwrap();
            let response = next(&mut responses, "the auto-ack stream").await;
            assert!(!response.is_error, "{}", response.error);
            response.messages
        } else {
            let receive = ReceiveQueueMessagesRequest {
                client_id: "auto".into(),
                channel: "auto".into(),
                max_number_of_messages: 16,
                wait_time_seconds: 1,
                ..ReceiveQueueMessagesRequest::default()
            };
            let response = api.receive_queue_messages(receive).await.unwrap().into_inner();
            assert!(!response.is_error, "{}", response.error);
            response.messages
        };
        received.extend(messages.iter().map(|message| number(&message.body)));
    }
}

/// Repeatedly peeks, and receives from an empty queue, until told to stop. Neither may return an error.
async fn polls(mut api: Api, stop_flag: StopFlag) {
    while stop_flag.is_running() {
        let request = ReceiveQueueMessagesRequest {
            request_id: "r".into(),
            client_id: "poll".into(),
            channel: "old".into(),
            max_number_of_messages: 1,
            wait_time_seconds: 1,
            is_peak: true,
        };
        let peeked = api.receive_queue_messages(request.clone()).await.unwrap().into_inner();
        assert!(!peeked.is_error, "{}", peeked.error);
        let nothing = ReceiveQueueMessagesRequest { channel: "nothing".into(), is_peak: false, ..request };
        let received = api.receive_queue_messages(nothing).await.unwrap().into_inner();
        assert!(!received.is_error && received.messages.is_empty(), "{}", received.error);
    }
}

fn number(body: &[u8]) -> u64 {
    std::str::from_utf8(body).unwrap().parse().unwrap()
}

/// Sends alternating stored and pub/sub events on one stream until told to stop, ending with a stored one. Returns the
/// number sent and those that were stored.
async fn events(mut api: Api, stop_flag: StopFlag) -> (u64, BTreeSet<u64>) {
    let (sender, receiver) = mpsc::channel(64);
    let mut results = api.send_events_stream(ReceiverStream::new(receiver)).await.unwrap().into_inner();
    let sending = async {
        let mut number = 0;
        loop {
            let last = !stop_flag.is_running() && number % 2 == 0;
            number += 1;
            let event = Event {
                event_id: number.to_string(),
                client_id: "e".into(),
                channel: "e".into(),
                body: number.to_string().into(),
                store: number % 2 == 1,
                ..Event::default()
            };
            sender.send(event).await.unwrap();
            if last {
                return number;
            }
            tokio::task::yield_now().await;
        }
    };
    let mut stored = BTreeSet::new();
    let mut sending = std::pin::pin!(sending);
    let mut last = None;
    let mut expected = 1;
    while last.is_none_or(|last| expected <= last) {
        tokio::select! {
            biased;
            number = &mut sending, if last.is_none() => last = Some(number),
            result = next(&mut results, "the stream of events") => {
                assert_eq!(result.event_id, expected.to_string(), "results of stored events arrive in order");
                if result.sent {
                    stored.insert(expected);
                } else {
                    check_error(&result.error);
                }
                expected += 2;
            }
        }
    }
    let last = last.unwrap();
    assert!(stored.contains(&last), "the stream still works afterwards");
    (last, stored)
}

fn subscription(kind: SubscribeType, channel: &str) -> Subscribe {
    Subscribe {
        subscribe_type_data: kind.into(),
        client_id: "s".into(),
        channel: channel.into(),
        events_store_type_data: match kind {
            SubscribeType::EventsStore => EventsStoreType::StartFromFirst.into(),
            _ => 0,
        },
        ..Subscribe::default()
    }
}

/// Responds to requests of one kind until it is dropped.
async fn respond(mut api: Api, kind: SubscribeType, subscribed: mpsc::Sender<()>) {
    let mut requests = api.subscribe_to_requests(subscription(kind, "r")).await.unwrap().into_inner();
    subscribed.send(()).await.unwrap();
    // No timeout here: there may be no requests for a long time while the other clients catch up. Only the end of the
    // stream is an error.
    loop {
        let request = requests.message().await.unwrap().unwrap();
        let response = Response {
            client_id: "s".into(),
            request_id: request.request_id,
            reply_channel: request.reply_channel,
            executed: true,
            ..Response::default()
        };
        api.send_response(response).await.unwrap();
    }
}

/// Sends requests of one kind sequentially until told to stop, and then one more. Each must get a response.
async fn request(mut api: Api, kind: RequestType, stop_flag: StopFlag) {
    for number in 0.. {
        let last = !stop_flag.is_running();
        let request = Request {
            request_id: number.to_string(),
            request_type_data: kind.into(),
            client_id: "r".into(),
            channel: "r".into(),
            body: "x".into(),
            timeout: 60_000,
            ..Request::default()
        };
        let response = api.send_request(request).await.unwrap().into_inner();
        assert!(response.executed && response.request_id == number.to_string());
        if last {
            return;
        }
    }
}

/// Reads all pub/sub events in order, up to the last one, whose number is supplied at the end.
async fn read_pubsub(mut api: Api, subscribed: mpsc::Sender<()>, mut last: watch::Receiver<Option<u64>>) {
    let subscription = subscription(SubscribeType::Events, "e");
    let mut events = api.subscribe_to_events(subscription).await.unwrap().into_inner();
    subscribed.send(()).await.unwrap();
    let mut expected = 2;
    while last.borrow().is_none_or(|last| expected < last) {
        let event = tokio::select! {
            biased;
            Ok(()) = last.changed() => continue,
            event = next(&mut events, "the subscription to events") => event,
        };
        assert_eq!(number(&event.body), expected, "pub/sub events need no leader");
        expected += 2;
    }
}

/// Reads stored events in order and without duplicates, until it has seen the expected set, which is supplied at the
/// end.
async fn read_stored(mut api: Api, mut wanted: watch::Receiver<Option<BTreeSet<u64>>>) {
    let subscription = subscription(SubscribeType::EventsStore, "e");
    let mut events = api.subscribe_to_events(subscription).await.unwrap().into_inner();
    let mut read: BTreeMap<u64, u64> = BTreeMap::new();
    let mut before = (0, 0);
    while !wanted.borrow().as_ref().is_some_and(|wanted| wanted.iter().all(|number| read.contains_key(number))) {
        let event = tokio::select! {
            biased;
            Ok(()) = wanted.changed() => continue,
            event = next(&mut events, "the subscription to stored events") => event,
        };
        let this = (event.sequence, number(&event.body));
        assert!(this.0 == before.0 + 1 && this.1 > before.1, "{this:?} after {before:?}: they were sent in this order");
        read.insert(this.1, this.0);
        before = this;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_survive_leadership_changes() {
    let runtime = Runtime::real();
    let network = MemoryNetwork::new();
    let first = start(1, &network).await;
    let second = start(2, &network).await;
    first.raft().elect();
    let (phase, phases) = watch::channel(Phase::Serving(first.gateway().clone()));
    runtime
        .clock
        .timeout(TIMEOUT, wait_until_first_is_ready([&first, &second], &runtime))
        .await
        .expect("timed out waiting for node 1");
    let (_serving, address) = crate::serve_grpc(&runtime, phases);
    let elections = std::env::var("KUBEMQ_SOAK_ELECTIONS").map_or(ELECTIONS, |times| times.parse().expect("a number"));

    let stop_flag = StopFlag::default();
    let (all_messages, messages) = watch::channel(None);
    let (all_stored, stored) = watch::channel(None);
    let (last_event, last) = watch::channel(None);
    let (subscribed, mut is_subscribed) = mpsc::channel(1);
    let spawn =
        |name, work: futures_util::future::BoxFuture<'static, ()>| runtime.tasks.spawn(name, OnFailure::StopNode, work);
    let mut responders = Vec::new();
    let mut consumers = vec![spawn("live", Box::pin(read_pubsub(connect(&address).await, subscribed.clone(), last)))];
    is_subscribed.recv().await.unwrap();
    consumers.push(spawn("stored", Box::pin(read_stored(connect(&address).await, stored))));
    consumers.push(spawn("downstream", Box::pin(downstream(connect(&address).await, messages))));
    let mut requesters = vec![
        spawn("old", Box::pin(legacy_streams(connect(&address).await, stop_flag.clone()))),
        spawn("settled", Box::pin(auto_acked(connect(&address).await, stop_flag.clone()))),
        spawn("polls", Box::pin(polls(connect(&address).await, stop_flag.clone()))),
    ];
    for (subscribe_type, kind) in
        [(SubscribeType::Commands, RequestType::Command), (SubscribeType::Queries, RequestType::Query)]
    {
        let respond = respond(connect(&address).await, subscribe_type, subscribed.clone());
        responders.push(spawn("responder", Box::pin(respond)).abort_on_drop());
        // A request sent before its responder has subscribed would time out.
        is_subscribed.recv().await.unwrap();
        requesters.push(spawn("requester", Box::pin(request(connect(&address).await, kind, stop_flag.clone()))));
    }
    let sent = {
        let up = connect(&address).await;
        let down = connect(&address).await;
        let upstream_flag = stop_flag.clone();
        let events_flag = stop_flag.clone();
        async move { tokio::join!(upstream(up, upstream_flag), events(down, events_flag)) }
    };
    let moving = async {
        move_leadership([&first, &second], &runtime, elections).await;
        stop_flag.stop();
    };
    let worked = async {
        let ((messages, (last, events)), ()) = tokio::join!(sent, moving);
        println!("{} messages and {} stored events of {last} acknowledged", messages.len(), events.len());
        assert!(messages.len() > 1 && events.len() > 1);
        all_messages.send(Some(messages));
        all_stored.send(Some(events));
        last_event.send(Some(last));
        for task in consumers.into_iter().chain(requesters) {
            task.await.expect("none of the clients failed");
        }
    };
    tokio::select! {
        biased;
        task = runtime.tasks.failure() => panic!("the client {task} failed"),
        worked = runtime.clock.timeout(2 * timeout_for(elections), worked) => worked.expect("the test timed out"),
    }
    drop(responders);
    phase.send(Phase::Stopping(first.gateway().clone()));
    first.stop().await;
    second.stop().await;
}
