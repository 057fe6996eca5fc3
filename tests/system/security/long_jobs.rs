//! Guarantee: a job that outlasts its token can still be settled, and its stream gets no new message.

use kubemq_proto::kubemq::{
    QueuesDownstreamRequest, QueuesDownstreamRequestType as Type, StreamQueueMessagesRequest, StreamRequestType,
};
use kubemq_tests::client::{
    CLIENT_ID, Downstream, Duplex, bodies, legacy_receive, legacy_request, message, receive_request, settle, unique,
};
use kubemq_tests::rest::Rest;
use kubemq_tests::secured::with_token;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, connected_with, get};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::kafka::security::{token, with_policy};

const POLICY: &str = r#"[{"ClientID": "C", "Channel": "jobs.*|done", "Queues": true, "Read": true, "Write": true}]"#;
const EXPIRED: &str = "Error 421: authentication verification failed, token is expired";

struct Broker {
    server: Server,
    client: Client,
    valid_token: String,
}

impl Broker {
    async fn start() -> Self {
        let (server, client) = connected_with(with_policy(POLICY, &[])).await;

        Self { server, client, valid_token: token(CLIENT_ID, 3600) }
    }

    /// Calls `take` with a short-lived token and a queue that holds "1", "2" and "3". Returns its result and the queue
    /// once the token has expired. If it expires before `take` has succeeded, a longer one is tried.
    async fn hold_past_expiry<T>(&self, take: impl AsyncFn(&str, &str) -> Option<T>) -> (T, String) {
        for seconds in [3, 10, 40] {
            let queue = unique("jobs");
            for body in ["1", "2", "3"] {
                let request = with_token(&self.valid_token, message(&queue, body));
                self.client.api.clone().send_queue_message(request).await.unwrap();
            }

            let token = token(CLIENT_ID, seconds);
            let Some(held) = take(&token, &queue).await else { continue };

            if let Some(mut idle) = self.downstream(&token).await {
                assert_eq!(idle.final_status().await.code(), Code::Unauthenticated);
            }
            return (held, queue);
        }
        panic!("no token lasted until the message arrived");
    }

    async fn downstream(&self, token: &str) -> Option<Downstream> {
        let (requests, receiver) = mpsc::channel(8);
        let request = with_token(token, ReceiverStream::new(receiver));
        let responses = self.client.api.clone().queues_downstream(request).await.ok()?;

        Some(Duplex::new(requests, responses.into_inner()))
    }

    /// Opens a stream with `count` transactions of one message each.
    async fn transactions(&self, token: &str, queue: &str, count: usize) -> Option<(Downstream, Vec<String>)> {
        let mut stream = self.downstream(token).await?;
        let mut ids = Vec::new();
        for _ in 0..count {
            stream.try_send(get(queue, 1, 50_000)).await;
            let response = stream.next_within(WAIT_TIMEOUT).await.ok()?.filter(|it| !it.is_error)?;
            ids.push(response.transaction_id);
        }
        Some((stream, ids))
    }

    async fn next_body(&self, queue: &str) -> String {
        let request = with_token(&self.valid_token, receive_request(queue, 1, 30));
        let response = self.client.api.clone().receive_queue_messages(request).await.unwrap();

        bodies(&response.into_inner().messages).concat()
    }
}

#[tokio::test]
async fn an_expired_stream_settles_its_transactions_and_gets_no_more() {
    let broker = Broker::start().await;
    let take = async |token: &str, queue: &str| broker.transactions(token, queue, 2).await;
    let ((mut stream, ids), queue) = broker.hold_past_expiry(take).await;
    let requeue =
        |to: &str| QueuesDownstreamRequest { re_queue_channel: to.into(), ..settle(Type::ReQueueAll, &ids[1]) };

    assert_eq!(stream.get(get("jobs-none", 1, 50_000)).await.error, EXPIRED);
    assert_eq!(stream.get(get(&queue, 1, 0)).await.error, EXPIRED);
    assert_eq!(stream.round_trip(requeue("payroll")).await.error, "Error 412: access denied to resource");

    stream.send(settle(Type::AckAll, &ids[0])).await;
    stream.send(requeue("done")).await;

    assert_eq!(stream.final_status().await.code(), Code::Unauthenticated);
    assert_eq!(broker.next_body(&queue).await, "3");
    assert_eq!(broker.next_body("done").await, "2");
}

#[tokio::test]
async fn a_renewed_stream_settles_for_an_expired_one_but_not_the_reverse() {
    let broker = Broker::start().await;
    let take = async |token: &str, queue: &str| broker.transactions(token, queue, 1).await;
    let ((mut expired, old_ids), queue) = broker.hold_past_expiry(take).await;
    assert_eq!(expired.get(get("jobs-none", 1, 50_000)).await.error, EXPIRED);
    let (renewed, new_ids) = take(&broker.valid_token, &queue).await.unwrap();

    assert_eq!(expired.round_trip(settle(Type::AckAll, &new_ids[0])).await.error, EXPIRED);
    renewed.send(settle(Type::AckAll, &old_ids[0])).await;

    assert_eq!(expired.final_status().await.code(), Code::Unauthenticated);
    assert_eq!(broker.next_body(&queue).await, "3");
}

#[tokio::test]
async fn a_single_message_stream_resends_after_its_token_has_expired() {
    let broker = Broker::start().await;
    let take = async |token: &str, queue: &str| {
        let (requests, receiver) = mpsc::channel::<StreamQueueMessagesRequest>(8);
        let request = with_token(token, ReceiverStream::new(receiver));
        let responses = broker.client.api.clone().stream_queue_message(request).await.ok()?;
        let mut stream = Duplex::new(requests, responses.into_inner());

        stream.try_send(legacy_receive(queue, 600, 50)).await;
        stream.next_within(WAIT_TIMEOUT).await.ok()??.message.map(|_| stream)
    };
    let (mut stream, queue) = broker.hold_past_expiry(take).await;

    assert!(stream.round_trip(legacy_receive(&queue, 600, 50)).await.is_error);
    assert_eq!(stream.round_trip(legacy_request(StreamRequestType::ResendMessage, "done")).await.error, "");

    assert_eq!(broker.next_body(&queue).await, "2");
    assert_eq!(broker.next_body("done").await, "1");
}

#[tokio::test]
async fn a_web_socket_outlasts_its_token_only_with_a_message() {
    let broker = Broker::start().await;
    let rest = Rest::new(broker.server.rest());
    let take = async |token: &str, queue: &str| {
        let path = format!("/queue/stream?access_token={token}");
        let mut busy = rest.open(&path).await.ok()?;
        let idle = rest.open(&path).await.ok()?;

        let receive = json!({
            "ClientID": "C", "StreamRequestTypeData": 1, "Channel": queue,
            "VisibilitySeconds": 600, "WaitTimeSeconds": 50,
        });
        busy.send(receive).await;
        busy.try_next().await.ok()?["Message"].is_object().then_some((busy, idle))
    };
    let ((mut busy, mut idle), queue) = broker.hold_past_expiry(take).await;
    assert_eq!(idle.try_next().await, Err(1008));

    busy.send(json!({"ClientID": "C", "StreamRequestTypeData": 2, "RefSequence": 1})).await;

    assert_eq!(busy.next().await["IsError"], Value::Null);
    assert_eq!(broker.next_body(&queue).await, "2");
}
