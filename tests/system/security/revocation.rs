//! Guarantee: a client that is revoked or disconnected loses its connections on every node, and its messages return.
//! The loss of a right ends only what needed it.

use kubemq_proto::downstream::UNCOUNTED_CLOSE;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{Event, QueueMessage, QueuesDownstreamRequest, QueuesDownstreamRequestType};
use kubemq_tests::api::Api;
use kubemq_tests::client::{
    CLIENT_ID, Downstream, Duplex, message, receive_counts, receive_request, sequences, settle,
};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::pubsub::subscribe;
use kubemq_tests::rest::{Rest, RestWebSocket};
use kubemq_tests::secured::{SecurityFiles, with_token};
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

/// Opens a connection that holds the next message of a queue, and returns its stream and transaction.
async fn hold(server: &Server, queue: &str, is_uncounted: bool) -> (Downstream, String) {
    let mut request = get(queue, 1, 50_000);
    if is_uncounted {
        request.metadata.insert(UNCOUNTED_CLOSE.to_owned(), "true".to_owned());
    }

    hold_with(&mut Client::connect(&server.grpc()).await, USER, request).await
}

async fn hold_with(client: &mut Client, token: &str, request: QueuesDownstreamRequest) -> (Downstream, String) {
    let (requests, receiver) = mpsc::channel(8);
    let responses = client.api.queues_downstream(with_token(token, ReceiverStream::new(receiver))).await.unwrap();
    let mut stream: Downstream = Duplex::new(requests, responses.into_inner());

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
    let options = Options::of(&[
        "AUTHENTICATION_ENABLE=true",
        "AUTHENTICATION_USERS=true",
        &format!("AUTHENTICATION_ADMIN_PASSWORD={PASSWORD}"),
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
    let record = &admin.get("/audit?search=client.disconnect").await["items"][0];
    assert_eq!(json!([record["target"], record["details"]["messages"]]), json!(["clients/C", 3]));

    cluster.nodes[2].kill();
    let response = admin.ok("POST", "/clients/disconnect", &disconnect).await;
    assert_eq!(response["unreachableNodes"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn the_loss_of_a_grant_returns_only_the_messages_of_its_queues() {
    let (cluster, admin) = start_with_users().await;
    let nodes = &cluster.nodes;
    admin.ok("PUT", USER_PATH, &user("queues", ">", &["read", "send"], PASSWORD)).await;
    fill_as_admin(&nodes[0], "kept", 3).await;
    fill_as_admin(&nodes[0], "lost", 3).await;

    let (mut stream, kept) = hold(&nodes[0], "kept", false).await;
    let lost = stream.hold("lost", 1).await.0;
    let _uncounted = hold(&nodes[1], "lost", true).await;
    let mut kept_socket = hold_over_rest(&nodes[2], "kept").await;
    let mut lost_socket = hold_over_rest(&nodes[2], "lost").await;

    admin.ok("PUT", USER_PATH, &user("queues", "kept", &["read"], PASSWORD)).await;
    let returned = take_as_admin(&nodes[0], "lost", 3).await;
    assert_eq!(receive_counts(&returned), [1, 1, 1]);
    assert_eq!(sequences(&returned).into_iter().max(), Some(3), "none has moved to the tail");
    assert!(lost_socket.next().await["Error"].as_str().unwrap().contains("access denied"));

    // An error in response to this ack would make some SDKs close the stream.
    stream.send(settle(QueuesDownstreamRequestType::AckAll, &lost)).await;
    assert_eq!(stream.active_offsets(&kept).await, [1]);
    assert!(stream.get(get("lost", 1, 0)).await.error.contains("access denied"));
    kept_socket.send(json!({"ClientID": CLIENT_ID, "StreamRequestTypeData": 2, "RefSequence": 2})).await;
    assert_ne!(kept_socket.next().await["IsError"], true);
    assert_eq!(sequences(&take_as_admin(&nodes[0], "kept", 1).await), [3]);
}

#[tokio::test]
async fn a_grant_that_moves_to_another_group_in_a_large_apply_returns_no_message() {
    let (cluster, admin) = start_with_users().await;
    let reads = json!({"grants": [{"kind": "queues", "pattern": "jobs", "rights": ["read"]}]});
    let item = |kind: &str, name: &str, spec: &Value| json!({"type": kind, "name": name, "spec": spec});
    admin.ok("PUT", "/user-groups/a", &json!({"spec": reads})).await;
    admin.ok("PUT", USER_PATH, &json!({"spec": {"groups": ["a"]}, "password": PASSWORD})).await;
    fill_as_admin(&cluster.nodes[0], "jobs", 2).await;
    let (mut stream, transaction) = hold(&cluster.nodes[1], "jobs", false).await;

    let mut items =
        vec![item("group", "a", &json!({})), item("group", "z", &reads), item("user", "C", &json!({"groups": ["z"]}))];
    for number in 0..900 {
        items.extend([item("group", &format!("m{number}"), &reads), item("user", &format!("B{number}"), &json!({}))]);
    }
    admin.ok("POST", "/definitions/apply", &json!({"items": items})).await;

    assert_eq!(sequences(&take_as_admin(&cluster.nodes[0], "jobs", 1).await), [2]);
    assert_eq!(stream.active_offsets(&transaction).await, [1]);
}

#[tokio::test]
async fn retiring_a_password_ends_only_the_connections_that_the_list_shows_with_it() {
    let (cluster, admin) = start_with_users().await;
    let nodes = &cluster.nodes;
    let renewed = "C:another-password";
    admin.ok("PUT", USER_PATH, &user("queues", ">", &["read", "send"], PASSWORD)).await;
    fill_as_admin(&nodes[0], "jobs", 3).await;
    let named = |client_id: &str| QueuesDownstreamRequest { client_id: client_id.to_owned(), ..get("jobs", 1, 50_000) };

    let mut late = Client::connect(&nodes[1].grpc()).await;
    let (mut outdated, outdated_transaction) = hold_with(&mut late, USER, named("late")).await;
    let mut switched = Client::connect(&nodes[2].grpc()).await;
    switched.api.send_queue_message(with_token(USER, message("other", "x"))).await.unwrap();

    let mut rotation = user("queues", ">", &["read", "send"], "another-password");
    rotation["keepPrevious"] = json!(true);
    assert_eq!(admin.ok("PUT", USER_PATH, &rotation).await["hasPreviousPassword"], true);
    let (mut current, transaction) = hold_with(&mut switched, renewed, named("switched")).await;
    // A later call with the new password does not save a stream.
    late.api.send_queue_message(with_token(renewed, message("other", "x"))).await.unwrap();
    assert_eq!(outdated.active_offsets(&outdated_transaction).await, [1]);

    let uses_previous = |page: &Value, name: &str| {
        page["items"]
            .as_array()
            .unwrap()
            .iter()
            .find(|it| it["clientId"] == name)
            .map(|it| it["usesPreviousPassword"] == true)
    };
    let is_listed = |page: &Value| {
        uses_previous(page, "late (C)") == Some(true) && uses_previous(page, "switched (C)") == Some(false)
    };
    admin.get_when("/clients", is_listed).await;

    admin.ok("DELETE", "/users/C/previous-password", &Value::Null).await;
    assert_breaks(&mut outdated).await;
    let returned = take_as_admin(&nodes[0], "jobs", 2).await;
    assert!(receive_counts(&returned) == [1, 1] && sequences(&returned).contains(&1), "{returned:?}");
    assert_eq!(current.active_offsets(&transaction).await, [2]);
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
async fn a_new_policy_takes_back_the_messages_that_a_client_may_no_longer_read() {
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
    let options = Options::of(&["AUTHORIZATION_ENABLE=true", &format!("AUTHORIZATION_FILE_PATH={}", policy.display())]);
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
    assert_eq!(receive_counts(&take_as_admin(&server, "lost", 1).await), [1]);
    assert!(lost.active_offsets(&lost_transaction).await.is_empty());
}

#[tokio::test]
async fn removing_a_token_key_ends_only_the_streams_that_it_opened() {
    let files = SecurityFiles::create(&[]);
    let key_file = files.path("token.key");
    let set_keys = |keys: &[&str]| std::fs::write(&key_file, json!(keys).to_string()).unwrap();
    let [old_key, new_key] = ["old", "new"].map(|name| name.repeat(12));

    set_keys(&[&old_key]);
    let old = files.token(CLIENT_ID);
    set_keys(&[&new_key, &old_key]);
    let new = files.token(CLIENT_ID);
    let options = Options::of(&[
        "AUTHENTICATION_ENABLE=true",
        "AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE=HS256",
        &format!("AUTHENTICATION_JWT_CONFIG_FILE_PATH={}", key_file.display()),
    ]);
    let server = Server::start_with(options).await;

    // This connection has used the old key, but only for calls that have ended.
    let mut renewed = Client::connect(&server.grpc()).await;
    for queue in ["kept", "lost"] {
        renewed.api.send_queue_message(with_token(&old, message(queue, "job"))).await.unwrap();
    }
    let (mut kept, kept_transaction) = hold_with(&mut renewed, &new, get("kept", 1, 50_000)).await;
    let (mut lost, _) = hold_with(&mut Client::connect(&server.grpc()).await, &old, get("lost", 1, 50_000)).await;

    // A later call with the new key does not save a subscription.
    let mut reader = Client::connect(&server.grpc()).await;
    let events = with_token(&old, subscribe(SubscribeType::Events, "news", ""));
    let mut events = reader.api.subscribe_to_events(events).await.unwrap().into_inner();
    reader.api.send_queue_message(with_token(&new, message("other", "job"))).await.unwrap();

    set_keys(&[&new_key]);
    assert_breaks(&mut lost).await;
    timeout(WAIT_TIMEOUT, events.message()).await.unwrap().unwrap_err();
    assert_eq!(kept.active_offsets(&kept_transaction).await, [1]);
    assert_eq!(receive_counts(&kept.hold("lost", 1).await.1), [1]);
}

#[tokio::test]
async fn the_former_setting_for_disconnects_does_not_stop_a_start() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("config.yaml");
    std::fs::write(&file, "authorization: {disconnectRevoked: true}").unwrap();

    let mut options = Options::of(&["AUTHORIZATION_DISCONNECT_REVOKED=true"]);
    options.arguments.push(format!("--config={}", file.display()));
    Server::start_with(options).await.wait_for_log("a revoked client always loses its messages").await;
}
