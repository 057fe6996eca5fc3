//! Guarantee: a client id is free within an identity. It gives no right, offset or name of another identity, and
//! replicas that share one lose no event to each other.

use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::{EventsStoreType, SubscribeType};
use kubemq_proto::kubemq::{
    Event, EventReceive, QueueMessage, Request, Response, StreamQueueMessagesRequest, StreamRequestType, Subscribe,
};
use kubemq_tests::client::{Duplex, LegacyStream, legacy_receive, legacy_request};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::pubsub::{event, executed, request, subscribe};
use kubemq_tests::secured::with_token;
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout};
use kubemq_tests::{Client, Server, connected_with, message};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::users::{ADMIN, api_as, with_users};
use crate::kafka::security::{token, with_policy};

const SHOP: &str = "shop:a-long-password";
const EVE: &str = "eve:a-long-password";
const SUBSCRIBERS: &str = "/channels/events_store/prices/subscribers";

/// Creates the users `shop` and `eve`, who may read and write everywhere.
async fn create_users(server: &Server) {
    let grants = ["queues", "events_store", "commands"]
        .map(|kind| json!({"kind": kind, "pattern": ">", "rights": ["read", "write"]}));

    for name in ["shop", "eve"] {
        let user = json!({"spec": {"grants": grants}, "password": "a-long-password"});
        api_as(server, ADMIN).ok("PUT", &format!("/users/{name}"), &user).await;
    }
}

async fn store(server: &Server, count: usize) {
    let mut client = Client::connect(&server.grpc()).await;
    for _ in 0..count {
        let stored = Event { store: true, ..event("prices", "x") };
        assert!(client.api.send_event(with_token(ADMIN, stored)).await.unwrap().into_inner().sent);
    }
}

async fn next<T>(stream: &mut Streaming<T>) -> T {
    timeout(WAIT_TIMEOUT, stream.message()).await.unwrap().unwrap().unwrap()
}

/// A subscription to `prices` from the first event. Its connection stays open after it, so that it ends cleanly.
struct Replica(Streaming<EventReceive>);

impl Replica {
    async fn start(client: &mut Client, token: &str, client_id: &str) -> Self {
        let request = Subscribe {
            client_id: client_id.to_owned(),
            events_store_type_data: EventsStoreType::StartFromFirst.into(),
            ..subscribe(SubscribeType::EventsStore, "prices", "")
        };

        Self(client.api.subscribe_to_events(with_token(token, request)).await.unwrap().into_inner())
    }

    async fn expect(&mut self, sequences: std::ops::RangeInclusive<u64>) {
        for sequence in sequences {
            assert_eq!(next(&mut self.0).await.sequence, sequence);
        }
    }
}

/// Waits until an offset has this lag and this number of subscriptions.
async fn wait_for_offset(server: &Server, name: &str, lag: u64, members: u64) {
    let is_reached = |item: &Value| item["name"] == name && item["lag"] == lag && item["members"] == members;

    api_as(server, ADMIN).get_when(SUBSCRIBERS, |page| page["items"].as_array().unwrap().iter().any(is_reached)).await;
}

#[tokio::test]
async fn each_client_id_has_its_own_offset_within_its_identity() {
    let server = Server::start_with(with_users()).await;
    create_users(&server).await;
    let mut client = Client::connect(&server.grpc()).await;
    let clients = [(SHOP, "shop", "shop"), (SHOP, "pod.1", "pod.1 (shop)")];

    store(&server, 2).await;
    for (token, client_id, name) in clients {
        let mut replica = Replica::start(&mut client, token, client_id).await;
        replica.expect(1..=2).await;
        wait_for_offset(&server, name, 0, 1).await;
        drop(replica);
        wait_for_offset(&server, name, 0, 0).await;
    }

    store(&server, 1).await;
    for client_id in ["shop", "pod.1", "pod.1 (shop)"] {
        let mut impostor = Replica::start(&mut client, EVE, client_id).await;
        impostor.expect(1..=3).await;
        wait_for_offset(&server, &format!("{client_id} (eve)"), 0, 1).await;
    }

    let reset = async |token: &str, name: &str| {
        let path = format!("{SUBSCRIBERS}/client/{}", name.replace(' ', "%20"));
        api_as(&server, token).call("PUT", &path, &json!({"to": "last", "dryRun": true})).await.status
    };
    for (_, _, name) in clients {
        assert_eq!([reset(EVE, name).await, reset(SHOP, name).await, reset(ADMIN, name).await], [403, 200, 200]);
    }

    for (token, client_id, _) in clients {
        Replica::start(&mut client, token, client_id).await.expect(3..=3).await;
    }
}

#[tokio::test]
async fn replicas_with_one_client_id_get_the_events_of_their_restart_on_every_node() {
    let cluster = Cluster::start_with(&with_users()).await;
    let [first, second, third] = &cluster.nodes[..] else { unreachable!() };
    create_users(first).await;
    let connect = async |node: &Server| Client::connect(&node.grpc()).await;

    let mut steady = Replica::start(&mut connect(first).await, SHOP, "shop").await;
    let mut client = connect(first).await;
    let mut restarted = Replica::start(&mut client, SHOP, "shop").await;

    // It moves from the steady one's node to another, between two others, and back.
    for (last, node) in (1..).step_by(2).zip([second, third, first]) {
        store(first, 1).await;
        steady.expect(last..=last).await;
        restarted.expect(last..=last).await;
        drop(restarted);
        wait_for_offset(node, "shop", 0, 1).await;

        store(first, 1).await;
        steady.expect(last + 1..=last + 1).await;
        wait_for_offset(node, "shop", 0, 1).await;

        client = connect(node).await;
        restarted = Replica::start(&mut client, SHOP, "shop").await;
        // Its last event arrives again if the node could not confirm it in time.
        let mut sequence = next(&mut restarted.0).await.sequence;
        if sequence == last {
            sequence = next(&mut restarted.0).await.sequence;
        }
        assert_eq!(sequence, last + 1);
    }
}

#[tokio::test]
async fn a_made_up_client_id_works_and_never_appears_as_the_sender() {
    let server = Server::start_with(with_users()).await;
    create_users(&server).await;
    let mut eve = Client::connect(&server.grpc()).await;
    let mut shop = Client::connect(&server.grpc()).await;

    let sent = QueueMessage { client_id: "shop".to_owned(), ..message("jobs", "x") };
    assert_eq!(eve.api.send_queue_message(with_token(EVE, sent)).await.unwrap().into_inner().error, "");

    let (requests, receiver) = mpsc::channel(8);
    let responses = shop.api.stream_queue_message(with_token(SHOP, ReceiverStream::new(receiver))).await.unwrap();
    let mut stream: LegacyStream = Duplex::new(requests, responses.into_inner());
    let receive = StreamQueueMessagesRequest { client_id: "celery-1f".to_owned(), ..legacy_receive("jobs", 600, 50) };
    let sender = stream.round_trip(receive).await.message.unwrap().client_id;
    assert_eq!(sender, "eve");

    let listed = api_as(&server, ADMIN).get("/clients").await;
    let names: Vec<_> = listed["items"].as_array().unwrap().iter().map(|it| [&it["clientId"], &it["name"]]).collect();
    assert_eq!(json!(names), json!([["celery-1f (shop)", "shop"], ["shop (eve)", "eve"]]));

    // The SDK for JavaScript repeats the sender's client id here.
    let resend = legacy_request(StreamRequestType::ResendMessage, "later");
    assert_eq!(stream.round_trip(StreamQueueMessagesRequest { client_id: sender, ..resend }).await.error, "");

    // A correction can have any content, so it is from the user that makes it.
    let correction =
        api_as(&server, SHOP).call("POST", "/channels/queues/later/messages/1/correct", &json!({"body": "y"})).await;
    assert_eq!(correction.status, 200, "{correction:?}");
    assert_eq!(api_as(&server, ADMIN).get("/channels/queues/later/messages/2").await["clientId"], "shop");

    let responder = with_token(SHOP, subscribe(SubscribeType::Commands, "charge", ""));
    let mut commands = shop.api.subscribe_to_requests(responder).await.unwrap().into_inner();
    let command = Request { client_id: "admin".to_owned(), ..request(RequestType::Command, "charge", "x", 50_000) };
    let respond = async {
        let received = next(&mut commands).await;
        assert_eq!(received.client_id, "eve");

        let response = Response { client_id: "admin".to_owned(), ..executed(&received) };
        shop.api.send_response(with_token(SHOP, response)).await.unwrap();
    };
    let (response, ()) = tokio::join!(eve.api.send_request(with_token(EVE, command)), respond);
    assert_eq!(response.unwrap().into_inner().client_id, "shop");

    for (name, connections) in [("celery-1f", 0), ("shop (eve)", 1), ("shop", 1)] {
        let result = api_as(&server, ADMIN).call("POST", "/clients/disconnect", &json!({"clientId": name})).await;
        let closed = serde_json::from_str::<Value>(&result.text).unwrap()["connections"].as_u64();
        assert_eq!(closed.unwrap_or(0), connections, "{name}: {result:?}");
    }
}

#[tokio::test]
async fn a_wildcard_subscription_has_the_rights_of_its_token_whatever_its_client_id() {
    let policy = r#"[
        {"ClientID": "boss", "Channel": ".*", "Events": true, "Read": true, "Write": true},
        {"ClientID": "eve", "Channel": "news\\.(\\*|public)", "Events": true, "Read": true}
    ]"#;
    let (_server, mut client) = connected_with(with_policy(policy, &[])).await;

    let request = Subscribe { client_id: "boss".to_owned(), ..subscribe(SubscribeType::Events, "news.*", "") };
    let mut events =
        client.api.subscribe_to_events(with_token(&token("eve", 600), request)).await.unwrap().into_inner();
    for channel in ["news.secret", "news.public"] {
        client.api.send_event(with_token(&token("boss", 600), event(channel, "x"))).await.unwrap();
    }

    assert_eq!(next(&mut events).await.channel, "news.public");
}
