use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};

use kubemq_gateway::Caller;
use kubemq_gateway::stream::Stop;
use kubemq_node::Node;
use kubemq_node::testing::{options, start_on, start_with, until};
use kubemq_policy::rules::Rule;
use kubemq_proto::kubemq::{QueueMessage, QueueMessagePolicy, QueueMessagesBatchRequest};
use kubemq_replica::LEADER_RETRY_BACKOFF;
use kubemq_runtime::Runtime;
use kubemq_storage::fs::faulty::{Call, Fault, FaultyDisk, Operation};
use kubemq_storage::fs::{Disk, MemoryDisk};
use tokio_stream::wrappers::ReceiverStream;

use super::*;
use crate::api::KubemqApi as _;

/// The timeout of every wait in these tests.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

fn decode((framed, _): (Framed, MemoryReservation)) -> Response {
    framed.decode().unwrap().remove(0)
}

/// Returns a disk whose syncs have `fault` while `is_slow` is set.
fn disk_with(fault: Fault, runtime: &Runtime, is_slow: &Arc<AtomicBool>) -> Arc<dyn Disk> {
    let is_slow = Arc::clone(is_slow);
    let decide = move |call: &Call<'_>| match call.operation {
        Operation::Sync if is_slow.load(Ordering::Relaxed) => fault,
        _ => Fault::None,
    };
    Arc::new(FaultyDisk::new(Arc::new(MemoryDisk::default()), runtime.clock.clone(), decide))
}

/// Returns a disk whose syncs take five seconds while `is_slow` is set.
fn slow_disk(runtime: &Runtime, is_slow: &Arc<AtomicBool>) -> Arc<dyn Disk> {
    disk_with(Fault::Delay(Duration::from_secs(5)), runtime, is_slow)
}

#[tokio::test(flavor = "multi_thread")]
async fn reading_stops_at_the_limit_of_pending_settlements() {
    let runtime = Runtime::real();
    let is_slow = Arc::new(AtomicBool::new(false));
    let node = start_on(options(), disk_with(Fault::Hang, &runtime, &is_slow)).await;
    let session = node.session();
    let count = MAX_PENDING_SETTLEMENTS + 100;
    let message =
        QueueMessage { client_id: "c".to_owned(), channel: "q".to_owned(), body: "x".into(), ..Default::default() };
    let batch = QueueMessagesBatchRequest { batch_id: "b".to_owned(), messages: vec![message; count] };
    assert!(!session.kubemq().send_batch(batch).await.unwrap().unwrap().have_errors);

    let (requests, receiver) = mpsc::channel(count);
    let (responses, mut received) = mpsc::channel(1);
    let request = |kind: Type| QueuesDownstreamRequest {
        client_id: "c".to_owned(),
        request_type_data: kind.into(),
        channel: "q".to_owned(),
        max_items: i32::try_from(count).unwrap(),
        ..QueuesDownstreamRequest::default()
    };
    let settle = async {
        requests.send(Ok::<_, Infallible>(request(Type::Get))).await.unwrap();
        let held = decode(received.recv().await.unwrap());
        assert_eq!(held.messages.len(), count);
        is_slow.store(true, Ordering::Relaxed);
        for sequence in 1..=count {
            let sequence_range = vec![i64::try_from(sequence).unwrap()];
            let ref_transaction_id = held.transaction_id.clone();
            let ack = QueuesDownstreamRequest { ref_transaction_id, sequence_range, ..request(Type::AckRange) };
            requests.try_send(Ok(ack)).unwrap();
        }

        let count_read = || count - (requests.max_capacity() - requests.capacity());
        let reaches_limit = async {
            while count_read() < MAX_PENDING_SETTLEMENTS {
                runtime.clock.sleep(LEADER_RETRY_BACKOFF).await;
            }
        };
        runtime.clock.timeout(TEST_TIMEOUT, reaches_limit).await.unwrap();

        // Give the stream time to read past the limit.
        runtime.clock.sleep(50 * LEADER_RETRY_BACKOFF).await;
        let read = count_read();

        is_slow.store(false, Ordering::Relaxed);
        drop(requests);
        read
    };
    let served = serve(&session, ClientProfile::default(), ReceiverStream::new(receiver), responses, Arc::default());
    let (served, read) = tokio::join!(served, settle);
    assert_eq!((served, read), (Ok(Ended::Finished), MAX_PENDING_SETTLEMENTS));
    assert_eq!(get(&node, "q", 1).await, [0; 0], "all acks were applied");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_get_of_a_fair_queue_takes_its_turn_only_after_earlier_acks() {
    let runtime = Runtime::real();
    let is_slow = Arc::new(AtomicBool::new(false));
    let node = start_on(options(), slow_disk(&runtime, &is_slow)).await;
    fill(&node, "q", &[1, 2]).await;
    let spec = serde_json::from_str(r#"{"fairBy": "tags.tenant"}"#).unwrap();
    node.gateway().state().rules().set_file_rules(vec![Rule::new("queues", "q", spec).unwrap()]);

    let (requests, receiver) = mpsc::channel(4);
    let (responses, mut received) = mpsc::channel(1);
    let request = |kind: Type, transaction: &str| {
        Ok::<_, Infallible>(QueuesDownstreamRequest {
            client_id: "c".to_owned(),
            request_type_data: kind.into(),
            channel: "q".to_owned(),
            max_items: 1,
            wait_timeout: 60_000,
            ref_transaction_id: transaction.to_owned(),
            ..QueuesDownstreamRequest::default()
        })
    };

    let consume = async {
        requests.send(request(Type::Get, "")).await.unwrap();
        let first = decode(received.recv().await.unwrap());

        is_slow.store(true, Ordering::Relaxed);
        requests.send(request(Type::AckAll, &first.transaction_id)).await.unwrap();
        requests.send(request(Type::Get, "")).await.unwrap();
        let are_both_in_flight = || node.gateway().state().view(|view| view.in_flight().0) == 2;
        let second = tokio::select! {
            biased;
            () = until(&node, are_both_in_flight) => panic!("the Get took its turn before the ack was applied"),
            response = received.recv() => decode(response.unwrap()),
        };

        assert_eq!(second.messages[0].body.len(), 2);
        is_slow.store(false, Ordering::Relaxed);
        drop(requests);
    };

    let session = node.session();
    let served = serve(&session, ClientProfile::default(), ReceiverStream::new(receiver), responses, Arc::default());
    assert_eq!(tokio::join!(served, consume).0, Ok(Ended::Finished));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_get_runs_concurrently_with_earlier_acks_and_responds_after_them() {
    let runtime = Runtime::real();
    let is_slow = Arc::new(AtomicBool::new(false));
    let node = start_on(options(), slow_disk(&runtime, &is_slow)).await;
    fill(&node, "q", &[1, 2]).await;
    let (requests, receiver) = mpsc::channel(4);
    let (responses, mut received) = mpsc::channel(1);
    let request = |kind: Type, transaction: &str| {
        Ok::<_, Infallible>(QueuesDownstreamRequest {
            client_id: "c".to_owned(),
            request_type_data: kind.into(),
            channel: "q".to_owned(),
            max_items: 1,
            wait_timeout: 60_000,
            ref_transaction_id: transaction.to_owned(),
            ..QueuesDownstreamRequest::default()
        })
    };
    // Returns the transaction and the size of the next message.
    let mut taken = async || {
        let response = decode(runtime.clock.timeout(TEST_TIMEOUT, received.recv()).await.unwrap().unwrap());
        (response.transaction_id, response.messages[0].body.len())
    };
    let applied = || node.gateway().state().read_local(kubemq_broker::State::entry);
    let consume = async {
        let requests = requests;
        let send = async |kind, transaction: &str| requests.send(request(kind, transaction)).await.unwrap();
        send(Type::Get, "").await;
        let (transaction, first) = taken().await;
        assert_eq!(first, 1);
        is_slow.store(true, Ordering::Relaxed);
        let before = applied();
        send(Type::AckAll, &transaction).await;
        send(Type::Get, "").await;
        let is_taken = async {
            while node.gateway().state().view(|view| view.in_flight().0) < 2 {
                runtime.clock.sleep(LEADER_RETRY_BACKOFF).await;
            }
        };
        runtime.clock.timeout(TEST_TIMEOUT, is_taken).await.unwrap();
        assert_eq!(applied(), before, "the ack is not on disk yet");
        let (transaction, second) = taken().await;
        assert_eq!(second, 2);
        assert!(applied() > before, "the response implies that the ack is applied");
        is_slow.store(false, Ordering::Relaxed);
        send(Type::NAckAll, &transaction).await;
        send(Type::Get, "").await;
        let (transaction, again) = taken().await;
        assert_eq!(again, 2, "a Get after a nack finds the message");
        send(Type::AckAll, &transaction).await;
    };
    let session = node.session();
    let served = serve(&session, ClientProfile::default(), ReceiverStream::new(receiver), responses, Arc::default());
    // The stream ends with the consumer.
    let (served, ()) = tokio::join!(served, consume);
    assert_eq!(served, Ok(Ended::Finished));
    node.stop().await;
}

/// The ways in which a stream ends.
#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Stop,
    RequestError,
    HalfClose,
    LostLeader,
}

/// Ends a stream while one message is being auto-acked and another Get is waiting.
async fn ends_while_settling(end: End) {
    let runtime = Runtime::real();
    let is_slow = Arc::new(AtomicBool::new(false));
    let node = start_on(options(), slow_disk(&runtime, &is_slow)).await;
    fill(&node, "q", &[1]).await;
    is_slow.store(true, Ordering::Relaxed);
    let (requests, receiver) = mpsc::channel(4);
    let (responses, mut received) = mpsc::channel(1);
    let may_wait = end == End::Stop || end == End::RequestError;
    for (channel, wait_timeout) in [("q", 0), ("empty", if may_wait { 3_600_000 } else { 0 })] {
        let request = QueuesDownstreamRequest {
            client_id: "c".to_owned(),
            request_type_data: Type::Get.into(),
            channel: channel.to_owned(),
            max_items: 1,
            wait_timeout,
            auto_ack: true,
            ..QueuesDownstreamRequest::default()
        };
        requests.send(Ok(request)).await.unwrap();
    }
    let stop = Stop::new();
    let ending = async {
        // Wait until the ack has left the outbox. If it were still queued, a leader change would certainly discard it.
        let is_in_flight = || {
            let [(waiting, _), _] = node.gateway().outbox_usage();
            waiting == 0 && node.gateway().proposer().outbox().idle().now_or_never().is_none()
        };
        while !is_in_flight() {
            runtime.clock.sleep(LEADER_RETRY_BACKOFF).await;
        }
        match end {
            End::Stop => stop.raise(),
            End::RequestError => requests.send(Err("malformed")).await.unwrap(),
            End::HalfClose => {}
            End::LostLeader => node.gateway().leadership().depose(),
        }
        // A node that shuts down does not wait for the client to end the stream.
        (end == End::Stop).then_some(requests)
    };
    let received = async {
        let mut responses = Vec::new();
        while let Some(response) = received.recv().await {
            responses.push(decode(response).messages.len());
        }
        responses.sort_unstable();
        responses
    };
    let session = node.gateway().session(Caller { stop: stop.clone(), ..Caller::default() });
    let served = serve(&session, ClientProfile::default(), ReceiverStream::new(receiver), responses, Arc::default());
    let all = Box::pin(async { tokio::join!(served, ending, received) });
    let ended = runtime.clock.timeout(TEST_TIMEOUT, all).await;
    let (served, _requests, received) = ended.unwrap();
    let expected = match end {
        End::Stop => Ok(Ended::Stopped),
        End::RequestError => Err("malformed"),
        End::HalfClose | End::LostLeader => Ok(Ended::Finished),
    };
    assert_eq!(served, expected, "{end:?}");
    assert_eq!(received, if may_wait { vec![1] } else { vec![0, 1] }, "{end:?}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn auto_acked_messages_are_sent_however_the_stream_ends() {
    let ends = [End::Stop, End::RequestError, End::HalfClose, End::LostLeader];
    futures_util::future::join_all(ends.map(ends_while_settling)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_the_node_ends_does_not_count_as_a_close() {
    let node = start_with(options(), &MemoryDisk::default()).await;
    let policy = QueueMessagePolicy { max_receive_count: 1, max_receive_queue: "dead".into(), ..Default::default() };
    let message = QueueMessage {
        client_id: "c".to_owned(),
        channel: "q".to_owned(),
        body: "x".into(),
        policy: Some(policy),
        ..Default::default()
    };
    assert!(!node.session().kubemq().send(message).await.unwrap().is_error);

    for _ in 0..5 {
        let request = QueuesDownstreamRequest {
            client_id: "c".to_owned(),
            request_type_data: Type::Get.into(),
            channel: "q".to_owned(),
            max_items: 1,
            wait_timeout: 60_000,
            ..QueuesDownstreamRequest::default()
        };
        let requests =
            futures_util::stream::iter([Ok::<_, Infallible>(request)]).chain(futures_util::stream::pending());
        let (sender, mut responses) = mpsc::channel(1);
        let stop = Stop::new();
        let session = node.gateway().session(Caller { stop: stop.clone(), ..Caller::default() });

        // The client is gone before the stream notices the stop.
        let consume = async move {
            assert_eq!(decode(responses.recv().await.unwrap()).messages.len(), 1);
            stop.raise();
            drop(responses);
        };
        let (served, ()) =
            tokio::join!(serve(&session, ClientProfile::default(), requests, sender, Arc::default()), consume);
        assert_eq!(served, Ok(Ended::Disconnected));
    }

    node.stop().await;
}

async fn fill(node: &Node, channel: &str, sizes: &[usize]) {
    for size in sizes {
        let client_id = "c".to_owned();
        let channel = channel.to_owned();
        let body = vec![7; *size].into();
        let message = QueueMessage { client_id, channel, body, ..QueueMessage::default() };
        assert!(!node.session().kubemq().send(message).await.unwrap().is_error);
    }
}

/// Returns the sizes of the messages that a Get returns on a new stream, once they are back in their queue.
async fn get(node: &Node, channel: &str, max_items: i32) -> Vec<usize> {
    let request = QueuesDownstreamRequest {
        client_id: "c".to_owned(),
        request_type_data: Type::Get.into(),
        channel: channel.to_owned(),
        max_items,
        ..QueuesDownstreamRequest::default()
    };
    let requests = futures_util::stream::iter([Ok::<_, Infallible>(request)]);
    let (sender, mut responses) = mpsc::channel(1);
    let served = serve(&node.session(), ClientProfile::default(), requests, sender, Arc::default()).await;
    assert_eq!(served, Ok(Ended::Finished));
    until(node, || node.gateway().state().view(|view| view.in_flight().0) == 0).await;
    decode(responses.recv().await.unwrap()).messages.iter().map(|message| message.body.len()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_is_limited_by_the_default_count_and_by_size() {
    let mut small_responses = options();
    small_responses.queue.max_response_bytes = 10_000;
    // The extra 64 KiB are for the overhead of a response.
    let mut small_messages = options();
    small_messages.queue.max_message_bytes = 64 * 1024 + 10_000;
    for mut options in [small_responses, small_messages] {
        options.queue.default_max_items = 3;
        let node = start_with(options, &MemoryDisk::default()).await;
        fill(&node, "small", &[1; 5]).await;
        assert_eq!(get(&node, "small", 0).await, [1; 3]);
        assert_eq!(get(&node, "small", 5).await, [1; 5], "an explicit count overrides the default");
        fill(&node, "large", &[4_000; 4]).await;
        assert_eq!(get(&node, "large", 4).await, [4_000; 2]);
        fill(&node, "huge", &[20_000, 1]).await;
        assert_eq!(get(&node, "huge", 2).await, [20_000], "at least one message is delivered");
        node.stop().await;
    }
}
