//! Auto-acknowledged messages either reach the client or stay in their queue, and an offset never passes a rejected event.

use std::time::Duration;

use futures_util::future::join_all;
use kubemq_proto::kubemq::kubemq_client::KubemqClient;
use kubemq_proto::kubemq::{QueuesDownstreamRequest, QueuesDownstreamResponse as Response, Subscribe};
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, get, receive_request};
use kubemq_tests::raw::PythonStream;
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::{Client, Server, connected, raw, sleep};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

/// Larger than the default receive limit of gRPC libraries.
const LARGE: usize = 5_000_000;

#[tokio::test]
async fn deadline_equal_to_the_wait_time_loses_no_messages() {
    let (_server, client) = connected().await;
    let once = async |client: &Client, number: u32| {
        let channel = format!("deadline-{number}");
        client.fill(&channel, ["1", "2", "3"]).await;
        // Request more messages than the queue has, so that the call waits.
        let mut request = Request::new(receive_request(&channel, 10, 2));
        request.set_timeout(Duration::from_secs(2));
        let received = client.api.clone().receive_queue_messages(request).await;
        let received = received.map_or(0, |response| response.into_inner().messages.len());
        received + client.receive(&channel, 3, 1).await.messages.len()
    };
    let rounds = join_all((0..8).map(|number| once(&client, number))).await;
    assert_eq!(rounds, [3; 8]);
}

#[tokio::test]
async fn oversized_message_stays_queued_and_later_ones_are_delivered() {
    let (server, client) = connected().await;
    client.fill("unary", [vec![7; LARGE], b"small".to_vec()]).await;
    let small = tonic_client(&server).await;
    let receive =
        async |mut from: KubemqClient<Channel>| from.receive_queue_messages(receive_request("unary", 1, 1)).await;
    assert!(receive(small.clone()).await.is_err(), "the library must reject the oversized response");
    let (mut received, mut errors) = (Vec::new(), Vec::new());
    for _ in 0..4 {
        let response = receive(small.clone()).await.unwrap().into_inner();
        assert!(
            response.messages.is_empty() || !response.is_error,
            "SDKs drop messages that arrive together with an error"
        );
        received.extend(bodies(&response.messages));
        errors.extend(response.is_error.then_some(response.error));
    }
    // The small message is not settled, so it may be delivered more than once.
    assert!(!received.is_empty() && received.iter().all(|body| body == "small"), "{}", received.len());
    assert!(
        errors.len() == 1 && errors[0].starts_with("message 1 has 5000"),
        "the error must be reported once: {errors:?}"
    );
    // A client that raised its limit does not announce that, and still receives the message.
    let raised = tonic_client(&server).await.max_decoding_message_size(2 * LARGE);
    let response = receive(raised).await.unwrap().into_inner();
    assert_eq!(response.messages[0].body.len(), LARGE);
    client.assert_empty("unary").await;
}

#[tokio::test]
async fn stream_reset_for_an_oversized_message_loses_nothing() {
    let (server, client) = connected().await;
    for auto_ack in [false, true] {
        let channel = format!("stream-{auto_ack}");
        client.fill(&channel, [vec![7; LARGE], b"small".to_vec()]).await;
        let next = async || {
            let request = QueuesDownstreamRequest { auto_ack, client_id: channel.clone(), ..get(&channel, 1, 2000) };
            let (address, request) = (server.grpc(), request.encode_to_vec());
            raw::stream_like_python(&address, "/kubemq.kubemq/QueuesDownstream", &request, 4 << 20).await
        };
        assert_eq!(next().await, None, "the library must reject the oversized response");
        // The client reconnects for the next request.
        let response = Response::decode(next().await.expect("a small response")).unwrap();
        assert_eq!(bodies(&response.messages), ["small"]);
        let left = client.take(&channel, if auto_ack { 1 } else { 2 }).await;
        assert_eq!(left.iter().map(|message| message.body.len()).max(), Some(LARGE));
    }
}

/// Returns a client with tonic's defaults, like the Rust SDK's: it sends tonic's user agent and reads at most 4 MB.
pub(crate) async fn tonic_client(server: &Server) -> KubemqClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{}", server.grpc())).unwrap();
    KubemqClient::new(endpoint.connect().await.unwrap())
}

/// Opens a stream, sends one request, and closes the stream after the response or the error.
async fn request_once(mut from: KubemqClient<Channel>, request: QueuesDownstreamRequest) -> Result<Response, Status> {
    let (requests, receiver) = mpsc::channel(1);
    requests.send(request).await.unwrap();
    let mut responses = from.queues_downstream(ReceiverStream::new(receiver)).await?.into_inner();
    responses.message().await.map(Option::unwrap)
}

#[tokio::test]
async fn stream_cancelled_for_an_oversized_message_loses_nothing() {
    let (server, client) = connected().await;
    for auto_ack in [false, true] {
        let channel = format!("cancelled-{auto_ack}");
        client.fill(&channel, [vec![7; LARGE], b"small".to_vec()]).await;
        let small = tonic_client(&server).await;
        let next = || request_once(small.clone(), QueuesDownstreamRequest { auto_ack, ..get(&channel, 1, 2000) });
        assert!(next().await.is_err(), "the library must reject the oversized response");
        // The error is reported once the large message is released, which may be after the small one has arrived.
        let (mut received, mut errors) = (Vec::new(), String::new());
        while received.is_empty() || errors.is_empty() {
            let response = next().await.unwrap();
            received.extend(bodies(&response.messages));
            errors.push_str(&response.error);
        }
        assert!(received.iter().all(|body| body == "small"), "{}", received.len());
        assert!(errors.starts_with("message 1 has 5000") && errors.contains("max_receive_message_size"), "{errors}");
        let left = client.take(&channel, if auto_ack { 1 } else { 2 }).await;
        assert_eq!(left.iter().map(|message| message.body.len()).max(), Some(LARGE));
    }
}

#[tokio::test]
async fn client_that_restarts_after_each_oversized_message_makes_progress() {
    let (server, client) = connected().await;
    client.fill("restarts", [vec![7; LARGE], b"small".to_vec()]).await;
    let request = QueuesDownstreamRequest { client_id: "restarts".to_owned(), ..get("restarts", 1, 2000) };
    let mut received = Vec::new();
    for _ in 0..4 {
        let response = request_once(tonic_client(&server).await, request.clone()).await;
        received.extend(response.map_or_else(|_| Vec::new(), |response| bodies(&response.messages)));
    }
    // The small message is not settled, so it may be delivered more than once.
    assert!(!received.is_empty() && received.iter().all(|body| body == "small"), "{}", received.len());
}

#[tokio::test]
async fn disconnect_after_reading_a_large_response_is_not_a_rejection() {
    let (server, client) = connected().await;
    client.fill("read", [vec![7; LARGE], vec![7; LARGE], b"small".to_vec()]).await;
    let raised = tonic_client(&server).await.max_decoding_message_size(2 * LARGE);
    // Use a unique client id: the server would remember rejections by other clients with the same id.
    for expected in [LARGE, LARGE, 5] {
        let client_id = "reads".to_owned();
        let request = QueuesDownstreamRequest { auto_ack: true, client_id, ..get("read", 1, 2000) };
        assert_eq!(request_once(raised.clone(), request).await.unwrap().messages[0].body.len(), expected);
    }
    client.assert_empty("read").await;
}

#[tokio::test]
async fn a_slow_rejection_loses_no_auto_acked_message() {
    let (server, client) = connected().await;
    client.fill("slow", [vec![7; LARGE]]).await;
    let request = QueuesDownstreamRequest { auto_ack: true, ..get("slow", 1, 60_000) }.encode_to_vec();
    let mut stream = PythonStream::open(&server.grpc(), "/kubemq.kubemq/QueuesDownstream", &request).await;
    assert!(stream.next().await.len() > LARGE);

    // The application is busy for longer than a broker that trusts a timer would wait.
    sleep(Duration::from_secs(2)).await;
    stream.reject().await;

    assert_eq!(client.take("slow", 1).await[0].body.len(), LARGE);
}

#[tokio::test]
async fn an_offset_passes_a_large_event_only_once_its_client_has_accepted_it() {
    let (server, client) = connected().await;
    for bytes in [10, LARGE, 10, 10] {
        assert!(client.store_event(stored("orders", vec![7; bytes])).await.sent);
    }
    let api = Api::of(&server);
    let wait_for = async |sequence: u64, members: u64| {
        let has_offset = |list: &serde_json::Value| {
            list["items"][0]["sequence"] == sequence && list["items"][0]["members"] == members
        };
        api.get_when("/channels/events_store/orders/subscribers", has_offset).await;
    };
    let subscribe = async |events: usize| {
        let request = Subscribe { group: "billing".into(), ..from_first("orders", "c") }.encode_to_vec();
        let mut stream = PythonStream::open(&server.grpc(), "/kubemq.kubemq/SubscribeToEvents", &request).await;
        for _ in 0..events {
            stream.next().await;
        }
        stream
    };

    let rejecting = subscribe(4).await;
    wait_for(1, 1).await;
    rejecting.reject().await;
    wait_for(1, 0).await;

    let mut accepting = subscribe(3).await;
    accepting.accept();
    wait_for(4, 1).await;
}
