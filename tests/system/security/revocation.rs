//! Guarantee: a client that is revoked or disconnected loses its connections on every node, and its messages return.

use kubemq_proto::downstream::UNCOUNTED_CLOSE;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{Event, QueueMessage, QueuesDownstreamRequestType};
use kubemq_tests::api::Api;
use kubemq_tests::client::{
    CLIENT_ID, Downstream, Duplex, message, receive_counts, receive_request, sequences, settle,
};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::pubsub::subscribe;
use kubemq_tests::rest::{Rest, RestWebSocket};
use kubemq_tests::secured::with_token;
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout};
use kubemq_tests::{Client, Options, Server, get};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

const PASSWORD: &str = "a-long-password";
const ADMIN: &str = "admin:a-long-password";
const USER: &str = "C:a-long-password";
const USER_PATH: &str = "/users/C";

fn with_environment(variables: &[(&str, &str)]) -> Options {
    let environment = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Options { environment, ..Options::default() }
}

/// Opens a connection that holds the next message of a queue, and returns its stream and transaction.
async fn hold(server: &Server, queue: &str, is_uncounted: bool) -> (Downstream, String) {
    let (requests, receiver) = mpsc::channel(8);
    let mut client = Client::connect(&server.grpc()).await;
    let responses = client.api.queues_downstream(with_token(USER, ReceiverStream::new(receiver))).await.unwrap();
    let mut stream: Downstream = Duplex::new(requests, responses.into_inner());

    let mut request = get(queue, 1, 50_000);
    if is_uncounted {
        request.metadata.insert(UNCOUNTED_CLOSE.to_owned(), "true".to_owned());
    }
    let response = stream.get(request).await;
    assert_eq!(response.messages.len(), 1, "{response:?}");

    (stream, response.transaction_id)
}

async fn assert_breaks(stream: &mut Downstream) {
    let status = stream.final_status().await;
    assert!(![Code::Ok, Code::DeadlineExceeded].contains(&status.code()), "{status}");
}

async fn hold_over_rest(server: &Server, queue: &str) -> RestWebSocket {
    let mut socket = Rest::new(server.rest()).open(&format!("/queue/stream?access_token={USER}")).await.unwrap();
    let receive = json!({
        "ClientID": CLIENT_ID, "StreamRequestTypeData": 1, "Channel": queue,
        "VisibilitySeconds": 600, "WaitTimeSeconds": 50,
    });

    socket.send(receive).await;
    assert!(socket.next().await["Message"].is_object());
    socket
}

async fn fill_as_admin(server: &Server, queue: &str, count: usize) {
    let mut client = Client::connect(&server.grpc()).await;
    for _ in 0..count {
        let request = with_token(ADMIN, QueueMessage { client_id: "admin".to_owned(), ..message(queue, "job") });
        assert_eq!(client.api.send_queue_message(request).await.unwrap().into_inner().error, "");
    }
}

async fn take_as_admin(server: &Server, queue: &str, count: usize) -> Vec<QueueMessage> {
    let mut client = Client::connect(&server.grpc()).await;
    let mut request = receive_request(queue, 1, 50);
    request.client_id = "admin".to_owned();

    let mut messages = Vec::new();
    for _ in 0..count {
        let response = client.api.receive_queue_messages(with_token(ADMIN, request.clone())).await.unwrap();
        messages.extend(response.into_inner().messages);
    }
    messages
}

fn user(kind: &str, pattern: &str, rights: &[&str], password: &str) -> Value {
    json!({"spec": {"grants": [{"kind": kind, "pattern": pattern, "rights": rights}]}, "password": password})
}

async fn start_with_users() -> (Cluster, Api) {
    let options = with_environment(&[
        ("AUTHENTICATION_ENABLE", "true"),
        ("AUTHENTICATION_USERS", "true"),
        ("AUTHENTICATION_ADMIN_PASSWORD", PASSWORD),
    ]);
    let cluster = Cluster::start_with(&options).await;

    let admin = Api::of(&cluster.nodes[0]).with_header("authorization", ADMIN);
    (cluster, admin)
}

#[tokio::test]
async fn every_revocation_returns_the_messages_from_every_node() {
    let (mut cluster, admin) = start_with_users().await;
    let nodes = &cluster.nodes;
    let disconnect = json!({"clientId": CLIENT_ID});

    for (queue, method, path, body) in [
        ("disconnect", "POST", "/clients/disconnect", disconnect.clone()),
        ("grant", "PUT", USER_PATH, user("queues", "other", &["read"], PASSWORD)),
        ("password", "PUT", USER_PATH, user("queues", ">", &["read", "send"], "another-password")),
        ("deletion", "DELETE", USER_PATH, Value::Null),
    ] {
        admin.ok("PUT", USER_PATH, &user("queues", queue, &["read"], PASSWORD)).await;
        fill_as_admin(&nodes[0], queue, 3).await;
        let (mut counted, transaction) = hold(&nodes[0], queue, false).await;
        let (mut uncounted, _) = hold(&nodes[1], queue, true).await;
        let mut socket = hold_over_rest(&nodes[2], queue).await;

        // More rights close nothing.
        admin.ok("PUT", USER_PATH, &user("queues", ">", &["read", "send"], PASSWORD)).await;
        assert_eq!(counted.active_offsets(&transaction).await, [1]);

        let response = admin.ok(method, path, &body).await;
        if body == disconnect {
            assert_eq!(response, json!({"connections": 3, "unreachableNodes": []}));
        }

        let returned = take_as_admin(&nodes[0], queue, 3).await;
        assert_eq!(receive_counts(&returned), [1, 1, 1], "{queue}");
        assert_eq!(sequences(&returned).into_iter().max(), Some(3), "none has moved to the tail");
        assert_breaks(&mut counted).await;
        assert_breaks(&mut uncounted).await;
        socket.assert_breaks().await;
    }
    assert_eq!(admin.get("/audit?search=client.disconnect").await["items"][0]["target"], "clients/C");

    cluster.nodes[2].kill();
    let response = admin.ok("POST", "/clients/disconnect", &disconnect).await;
    assert_eq!(response["unreachableNodes"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn grants_count_for_the_subscribers_and_jobs_of_other_nodes() {
    let (cluster, admin) = start_with_users().await;
    admin.ok("PUT", USER_PATH, &user("events", "shop.*", &["read"], PASSWORD)).await;

    let mut subscriber = Client::connect(&cluster.nodes[1].grpc()).await;
    let subscription = |pattern: &str| with_token(USER, subscribe(SubscribeType::Events, pattern, "group"));
    let denied = match subscriber.api.subscribe_to_events(subscription("shop.>")).await {
        Ok(response) => timeout(WAIT_TIMEOUT, response.into_inner().message()).await.unwrap().unwrap_err(),
        Err(status) => status,
    };
    assert_eq!(denied.code(), Code::PermissionDenied);

    let mut events = subscriber.api.subscribe_to_events(subscription("shop.*")).await.unwrap().into_inner();
    let event =
        Event { client_id: "admin".to_owned(), channel: "shop.a".to_owned(), body: "x".into(), ..Event::default() };
    Client::connect(&cluster.nodes[0].grpc()).await.api.send_event(with_token(ADMIN, event)).await.unwrap();
    assert_eq!(timeout(WAIT_TIMEOUT, events.message()).await.unwrap().unwrap().unwrap().channel, "shop.a");

    // Without a policy, only the creator's grants can stop this job.
    admin.ok("PUT", USER_PATH, &user("queues", "*", &["read", "write"], PASSWORD)).await;
    fill_as_admin(&cluster.nodes[0], "from", 100).await;
    let creator = Api::of(&cluster.nodes[1]).with_header("authorization", USER);
    let job = creator.ok("POST", "/jobs", &json!({"action": "move", "channel": "from", "to": "to", "rate": 1})).await;
    assert_eq!(take_as_admin(&cluster.nodes[0], "to", 1).await.len(), 1);

    admin.ok("DELETE", USER_PATH, &Value::Null).await;
    admin.get_when(&format!("/jobs/{}", job["id"].as_str().unwrap()), |job| job["state"] == "failed").await;
}

#[tokio::test]
async fn a_new_policy_disconnects_only_on_request_but_always_ends_an_exemption() {
    for disconnects in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let policy = directory.path().join("policy.json");
        let allow = |channels: &str| {
            let records = json!([
                {"ClientID": "admin", "Channel": ".*", "Queues": true, "Read": true, "Send": true},
                {"ClientID": CLIENT_ID, "Channel": channels, "Queues": true, "Read": true},
            ]);
            std::fs::write(&policy, records.to_string()).unwrap();
        };

        allow(".*");
        let options = with_environment(&[
            ("AUTHORIZATION_ENABLE", "true"),
            ("AUTHORIZATION_FILE_PATH", policy.to_str().unwrap()),
            ("AUTHORIZATION_DISCONNECT_REVOKED", &disconnects.to_string()),
        ]);
        let server = Server::start_with(options).await;
        Api::of(&server).ok("PUT", "/rules/queues/timed.%2A", &json!({"spec": {"processingTimeout": "1s"}})).await;
        for queue in ["timed.kept", "timed.lost", "lost"] {
            fill_as_admin(&server, queue, 1).await;
        }

        let (mut kept, kept_transaction) = hold(&server, "timed.kept", true).await;
        let _exempt = hold(&server, "timed.lost", true).await;
        let (mut lost, lost_transaction) = hold(&server, "lost", false).await;
        allow("timed.kept");

        assert_eq!(take_as_admin(&server, "timed.lost", 1).await.len(), 1);
        assert_eq!(kept.active_offsets(&kept_transaction).await, [1]);
        if disconnects {
            assert_breaks(&mut lost).await;
        } else {
            assert_eq!(lost.active_offsets(&lost_transaction).await, [1]);
            lost.send(settle(QueuesDownstreamRequestType::NAckAll, &lost_transaction)).await;
        }
        assert_eq!(receive_counts(&take_as_admin(&server, "lost", 1).await), [if disconnects { 1 } else { 2 }]);
    }
}
