//! A client that uses one queue per job hits the channel limit, but only temporarily: idle channels are removed, and
//! channels that are still needed are kept. The test runs over gRPC, with a low limit and a short idle timeout.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use kubemq_access::Phase;
use kubemq_broker::{Kind, Limits, State};
use kubemq_maintenance::retention::Retention;
use kubemq_node::{Node, NodeResources, Options};
use kubemq_proto::kubemq::kubemq_client::KubemqClient;
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::{EventsStoreType, SubscribeType};
use kubemq_proto::kubemq::{
    Event, EventReceive, QueueMessage, QueueMessagePolicy, QueueMessagesBatchRequest, ReceiveQueueMessagesRequest,
    Request, Subscribe,
};
use kubemq_proto::strings::Rejection;
use kubemq_raft::network::NoPeers;
use kubemq_runtime::sync::watch;
use kubemq_runtime::{OnFailure, Runtime};
use kubemq_storage::fs::MemoryDisk;
use kubemq_storage::index::{IndexWriter, MemoryIndex, OpenOutcome};
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

const MAX_CHANNELS: u64 = 40;
/// Long enough for a consumer to return to a queue, even on a busy machine.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for anything in this test.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn start(runtime: &Runtime) -> Node {
    let options = Options {
        retention: Retention { idle: Some(IDLE_TIMEOUT), ..Retention::default() },
        state: Limits { channels: MAX_CHANNELS, ..Limits::default() },
        ..Options::new("/data")
    };
    let index = IndexWriter::start(|| Ok((MemoryIndex::default(), OpenOutcome::Fresh)), runtime);
    let disk = Arc::new(MemoryDisk::default());
    Node::start(options, NodeResources { runtime: runtime.clone(), disk, peers: Arc::new(NoPeers), index })
        .await
        .unwrap()
}

#[derive(Clone)]
struct Client(KubemqClient<Channel>);

impl Client {
    /// Sends a message to each queue. Returns the error for each, which is empty on success.
    async fn send(&mut self, channels: &[String], delay_seconds: i32) -> Vec<String> {
        let message = |channel: &String| QueueMessage {
            client_id: "c".to_owned(),
            channel: channel.clone(),
            body: "x".into(),
            policy: Some(QueueMessagePolicy { delay_seconds, ..QueueMessagePolicy::default() }),
            ..QueueMessage::default()
        };
        let batch =
            QueueMessagesBatchRequest { batch_id: "b".to_owned(), messages: channels.iter().map(message).collect() };
        let sent = self.0.send_queue_messages_batch(batch).await.unwrap().into_inner();
        sent.results.into_iter().map(|result| result.error).collect()
    }

    /// Waits for one message and returns its sequence.
    async fn receive(&mut self, channel: &str) -> u64 {
        let request = ReceiveQueueMessagesRequest {
            client_id: "c".to_owned(),
            channel: channel.to_owned(),
            max_number_of_messages: 1,
            wait_time_seconds: i32::try_from(TIMEOUT.as_secs()).unwrap(),
            ..ReceiveQueueMessagesRequest::default()
        };
        let received = self.0.receive_queue_messages(request).await.unwrap().into_inner();
        received.messages[0].attributes.as_ref().unwrap().sequence
    }

    async fn create(&mut self, channel: &str) {
        let tags = [("channel_type", "queues"), ("channel", channel)];
        let request = Request {
            request_type_data: RequestType::Query.into(),
            client_id: "c".to_owned(),
            channel: "kubemq.cluster.internal.requests".to_owned(),
            metadata: "create-channel".to_owned(),
            timeout: 10_000,
            tags: tags.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            ..Request::default()
        };
        assert!(self.0.send_request(request).await.unwrap().into_inner().executed);
    }

    /// Subscribes to stored events, starting with new ones or from this client's saved offset.
    async fn read(&mut self, channel: &str) -> Streaming<EventReceive> {
        let subscribe = Subscribe {
            subscribe_type_data: SubscribeType::EventsStore.into(),
            client_id: "reader".to_owned(),
            channel: channel.to_owned(),
            events_store_type_data: EventsStoreType::StartNewOnly.into(),
            ..Subscribe::default()
        };
        self.0.subscribe_to_events(subscribe).await.unwrap().into_inner()
    }

    async fn store(&mut self, channel: &str) {
        let event = Event {
            client_id: "c".to_owned(),
            channel: channel.to_owned(),
            body: "x".into(),
            store: true,
            ..Event::default()
        };
        assert!(self.0.send_event(event).await.unwrap().into_inner().sent);
    }
}

/// Returns the names of all channels of a kind, sorted.
async fn names(node: &Node, kind: Kind) -> Vec<String> {
    let names = |state: &State| state.channels(kind).map(|channel| channel.name().to_string()).collect();
    let mut names: Vec<String> = node.gateway().state().read(names).await.unwrap();
    names.sort();
    names
}

async fn run_scenario(node: &Node, runtime: &Runtime, mut client: Client) {
    let accepted = [String::new()];
    client.create("wanted").await;
    assert_eq!(client.send(&["delayed".to_owned()], 3600).await, accepted);
    assert_eq!(client.send(&["full", "polled"].map(str::to_owned), 0).await, [""; 2]);
    assert_eq!(client.receive("polled").await, 1);
    let mut polling = client.clone();
    let poll = runtime.tasks.spawn("poll", OnFailure::Log, async move { polling.receive("polled").await });
    let mut reading = client.read("read").await;
    drop(client.read("left").await);

    // One queue per job, until the channel limit is reached.
    let jobs: Vec<String> = (0..MAX_CHANNELS).map(|job| format!("job-{job}")).collect();
    let errors = client.send(&jobs, 0).await;
    let (done, rejected) = jobs.split_at(usize::try_from(MAX_CHANNELS).unwrap() - 6);
    let too_many = Rejection::TooManyChannels.to_string();
    assert!(
        errors.iter().enumerate().all(|(job, reported)| *reported == if job < done.len() { "" } else { &too_many })
    );
    for job in done {
        assert_eq!(client.receive(job).await, 1);
    }
    while client.send(rejected, 0).await.iter().any(|error| !error.is_empty()) {
        runtime.clock.sleep(Duration::from_millis(50)).await;
    }
    let mut needed = ["delayed", "full", "polled", "wanted"].map(str::to_owned).to_vec();
    needed.extend_from_slice(rejected);
    needed.sort();
    while names(node, Kind::Queue).await != needed {
        runtime.clock.sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(names(node, Kind::EventsStore).await, ["left", "read"]);

    assert_eq!(client.send(&["polled".to_owned()], 0).await, accepted);
    assert_eq!(poll.await.unwrap(), 2, "the queue was not recreated");
    assert_eq!(client.send(&done[..1], 0).await, accepted);
    assert_eq!(client.receive(&done[0]).await, 1, "the queue was recreated");
    for channel in ["read", "left"] {
        client.store(channel).await;
    }
    assert_eq!(reading.message().await.unwrap().unwrap().sequence, 1);
    let back = client.read("left").await.message().await.unwrap().unwrap();
    assert_eq!(back.sequence, 1, "a returning subscriber missed nothing");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_idle_channels_are_removed_to_free_the_limit() {
    let runtime = Runtime::real();
    let node = start(&runtime).await;
    node.ready().await;
    let (phase, phases) = watch::channel(Phase::Serving(node.gateway().clone()));
    let (mut serving, address) = crate::serve_grpc(&runtime, phases);
    let client = KubemqClient::new(Endpoint::from_shared(address).unwrap().connect().await.unwrap());
    runtime.clock.timeout(TIMEOUT, run_scenario(&node, &runtime, Client(client))).await.expect("the test timed out");
    phase.send(Phase::Stopping(node.gateway().clone()));
    serving.closed().await;
    assert!(runtime.tasks.failure().now_or_never().is_none());
    node.stop().await;
}
