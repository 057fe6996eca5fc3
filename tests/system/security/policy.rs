//! Guarantee: the policy in effect decides what a caller sees and receives, also on streams that are already open.

use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{QueueMessage, Subscribe};
use kubemq_tests::client::{CLIENT_ID, message};
use kubemq_tests::pubsub::subscribe;
use kubemq_tests::rest::Rest;
use kubemq_tests::secured::{SecurityFiles, with_token};
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout};
use kubemq_tests::{Client, Options, Server, get, wait_until};
use serde_json::json;
use tonic::Code;

const DENIED: &str = "Error 412: access denied to resource";

#[tokio::test]
async fn open_streams_and_bindings_lose_access_with_a_new_policy() {
    let directory = tempfile::tempdir().unwrap();
    let [policy, bindings] = ["policy.json", "bindings.yaml"].map(|name| directory.path().join(name));
    let write_policy = |may_read: bool| {
        let rule =
            json!({"ClientID": ".*", "Channel": ".*", "Queues": true, "Events": true, "Write": true, "Read": may_read});
        std::fs::write(&policy, json!([rule]).to_string()).unwrap();
    };
    write_policy(true);
    let binding = json!({"name": "work", "source": {"kind": "kubemq.queue", "properties": {"channel": "jobs"}}, "target": {"kind": "echo"}});
    std::fs::write(&bindings, json!({"bindings": [binding]}).to_string()).unwrap();
    let arguments = vec!["--bindings".to_owned(), bindings.display().to_string()];
    let options = Options {
        arguments,
        errors_expected: true,
        ..Options::of(&["AUTHORIZATION_ENABLE=true", &format!("AUTHORIZATION_FILE_PATH={}", policy.display())])
    };
    let server = Server::start_with(options).await;
    let (client, rest) = (Client::connect(&server.grpc()).await, Rest::new(server.rest()));
    let subscription: Subscribe = subscribe(SubscribeType::Events, "news", "");
    let mut events = client.api.clone().subscribe_to_events(subscription).await.unwrap().into_inner();
    let mut socket = rest.open("/subscribe/events?subscribe_type=events&client_id=a&channel=news").await.unwrap();
    let mut downstream = client.downstream().await;
    downstream.send(get("q", 1, 600_000)).await;
    let polls = async |count| (server.metric("kubemq_queue_polls") == count).then_some(());
    wait_until("the client and the binding to wait", WAIT_TIMEOUT, async || polls(2.0).await).await;

    write_policy(false);
    assert_eq!(timeout(WAIT_TIMEOUT, events.message()).await.unwrap().unwrap_err().code(), Code::PermissionDenied);
    assert!(socket.next().await["message"].as_str().unwrap().contains(DENIED));
    assert_eq!(socket.try_next().await, Err(1008));
    assert_eq!(downstream.next().await.error, DENIED);
    wait_until("the binding to stop waiting", WAIT_TIMEOUT, async || polls(0.0).await).await;
    let is_denial = |line: &str| ["access denied", CLIENT_ID, "news", "Read"].iter().all(|part| line.contains(part));
    wait_until("the denial in the log", WAIT_TIMEOUT, async || server.log().lines().any(is_denial).then_some(())).await;
}

#[tokio::test]
async fn metrics_and_bindings_show_only_what_the_policy_allows() {
    let files = SecurityFiles::create(&[]);
    let names = ["orders", "payroll"];
    let rules = names.map(|name| json!({"ClientID": name, "Channel": name, "Queues": true, "Write": true}));
    std::fs::write(files.path("policy.json"), json!(rules).to_string()).unwrap();
    let bindings = names.map(|name| {
        let source = json!({"kind": "kubemq.queue", "properties": {"channel": name}});
        json!({"name": format!("{name}-echo"), "source": source, "target": {"kind": "echo"}})
    });
    std::fs::write(files.path("bindings.yaml"), json!({"bindings": bindings}).to_string()).unwrap();
    let policy = format!("authorization.filePath={}", files.path("policy.json").display());
    for is_open in [false, true] {
        let open = format!("metrics.open={is_open}");
        let mut options = files.options(&["authorization.enable=true", &policy, "api.admins=root", &open]);
        options.arguments.extend(["--bindings".to_owned(), files.path("bindings.yaml").display().to_string()]);
        let server = Server::start_with(Options { errors_expected: true, ..options }).await;
        let mut api = files.connect(&server, None).await.unwrap().api.clone();
        for name in names {
            let sent = QueueMessage { client_id: name.into(), ..message(name, "1") };
            assert_eq!(
                api.send_queue_message(with_token(&files.token(name), sent)).await.unwrap().into_inner().error,
                ""
            );
        }
        let shown = async |client: &str, path: &str| {
            let header = format!("Authorization: Bearer {}", files.token(client));
            let (_, text) = files.curl(&["--header", &header, &format!("https://{}{path}", server.http())]).await;
            names.map(|name| text.contains(name))
        };
        wait_until("the bindings", WAIT_TIMEOUT, async || {
            (shown("root", "/bindings").await == [true; 2]).then_some(())
        })
        .await;
        for path in ["/metrics", "/bindings", "/bindings/stats"] {
            let is_public = is_open && path == "/metrics";
            assert_eq!(shown("root", path).await, [true, true], "{path}");
            assert_eq!(shown("orders", path).await, [true, is_public], "{path}");
            assert_eq!(shown("other", path).await, [is_public, is_public], "{path}");
        }
    }
}
