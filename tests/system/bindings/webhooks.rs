//! Guarantee: a tenant whose server asks for a wait, or that has a long backlog, holds up no other tenant's webhooks.
#![expect(clippy::disallowed_types, reason = "the service runs outside the broker and uses real sockets")]

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kubemq_proto::kubemq::QueueMessage;
use kubemq_runtime::OnFailure;
use kubemq_runtime::task::AbortOnDrop;
use kubemq_tests::api::Api;
use kubemq_tests::client::message;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::process::free_port;
use kubemq_tests::wait::{WAIT_TIMEOUT, runtime};
use kubemq_tests::{Client, Server, wait_until};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::{BindingsFile, bind, endpoint, wait_for_bodies};
use crate::delivery::job_queues::set_rule;

/// An HTTP service that asks for a wait after the body `limited`, never responds to `slow`, fails on those that start with
/// `broken`, and accepts any other.
struct Service {
    port: u16,
    bodies: Arc<Mutex<Vec<String>>>,
    _accepting: AbortOnDrop<()>,
}

impl Service {
    fn start() -> Self {
        let (socket, port) = free_port();
        let listener = socket.listen(64).unwrap();
        let bodies = Arc::default();

        let received = Arc::clone(&bodies);
        let accepting = runtime().tasks.spawn("service", OnFailure::Log, async move {
            let mut unanswered = Vec::new();
            while let Ok((client, _)) = listener.accept().await {
                let mut client = BufReader::new(client);
                if matches!(serve(&mut client, &received).await, Ok(false)) {
                    unanswered.push(client);
                }
            }
        });
        Self { port, bodies, _accepting: accepting.abort_on_drop() }
    }

    fn bodies(&self) -> Vec<String> {
        self.bodies.lock().clone()
    }

    async fn wait_for(&self, body: &str) {
        wait_until(body, WAIT_TIMEOUT, async || self.bodies().iter().any(|other| other == body).then_some(())).await;
    }

    fn webhook(&self, tenant: &str, body: &str) -> QueueMessage {
        let tags = [("tenant".to_owned(), tenant.to_owned()), ("port".to_owned(), self.port.to_string())].into();
        QueueMessage { tags, ..message("hooks", body.to_owned()) }
    }
}

/// Reads one request, and returns whether it has responded.
async fn serve(client: &mut BufReader<TcpStream>, bodies: &Mutex<Vec<String>>) -> io::Result<bool> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && client.read_line(&mut head).await? > 0 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());

    let mut body = String::new();
    client.take(length.unwrap_or(0)).read_to_string(&mut body).await?;
    if head.starts_with("POST") {
        bodies.lock().push(body.clone());
    }

    let status = match body.as_str() {
        "slow" => return Ok(false),
        "limited" => "429 Too Many Requests\r\nretry-after: 3600",
        body if body.starts_with("broken") => "500 Internal Server Error",
        _ => "200 OK",
    };
    client.write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n").as_bytes()).await?;
    Ok(true)
}

async fn bind_hooks(api: &Api, order: &str, properties: Value) {
    let target = json!({"kind": "http", "properties": properties});
    bind(api, "b", json!({"source": endpoint("queue", "hooks"), "target": target, "order": order})).await;
}

async fn wait_until_covered(api: &Api, covered: &str) {
    let reason = format!("a wait of 3600 s, which covers {covered}");
    let shows_it = |binding: &Value| {
        binding["status"]["state"] == "waiting" && binding["status"]["error"].to_string().contains(&reason)
    };
    api.get_when("/bindings/b", shows_it).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_after_covers_one_host_until_its_message_is_skipped() {
    let limited = Service::start();
    let healthy = Service::start();
    let hosts = format!("http://127.0.0.1:{},http://127.0.0.1:{}", limited.port, healthy.port);
    let properties = json!({"url": "http://127.0.0.1:{tags.port}/hook", "allowed_hosts": hosts});
    let target = json!({"kind": "http", "properties": properties});
    let binding = json!({"name": "b", "source": endpoint("queue", "hooks"), "target": target, "order": "key:tenant"});
    let file = BindingsFile::new(&json!({"bindings": [binding]}).to_string());

    let server = Server::start_with(file.options()).await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    client.fill_with([limited.webhook("ann", "limited")]).await;
    wait_until_covered(&api, &format!("the messages to http://127.0.0.1:{}", limited.port)).await;
    client.fill_with([limited.webhook("bob", "same host"), healthy.webhook("cat", "other host")]).await;
    healthy.wait_for("other host").await;
    wait_for_bodies(&api, "hooks", &["limited", "same host"]).await;
    assert_eq!(limited.bodies(), ["limited"]);

    api.ok("POST", "/bindings/b/skip", &Value::Null).await;
    limited.wait_for("same host").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_setting_retry_after_chooses_what_waits_on_one_host() {
    for (scope, order, covered, waiting) in [
        (None, "none", "all messages", &["limited", "same key", "other key"][..]),
        (Some("all"), "none", "all messages", &["limited", "same key", "other key"]),
        (Some("key"), "key:tenant", "the messages of one key", &["limited", "same key"]),
        (Some("message"), "none", "one message", &["limited"]),
    ] {
        let server = Server::start().await;
        let api = Api::of(&server);
        let client = Client::connect(&server.grpc()).await;
        let service = Service::start();
        let mut properties = json!({"url": format!("http://127.0.0.1:{}/hook", service.port)});
        if let Some(scope) = scope {
            properties["retry_after"] = scope.into();
        }
        bind_hooks(&api, order, properties).await;

        client.fill_with([service.webhook("ann", "limited")]).await;
        wait_until_covered(&api, covered).await;
        client.fill_with([service.webhook("ann", "same key"), service.webhook("bob", "other key")]).await;
        wait_for_bodies(&api, "hooks", waiting).await;

        api.ok("POST", "/bindings/b/skip", &Value::Null).await;
        wait_for_bodies(&api, "hooks", &[]).await;
        wait_for_bodies(&api, "b.dead-letters", &["limited"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_for_a_key_follows_the_rule_of_the_queue() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    let service = Service::start();
    api.ok("PUT", "/rules/queues/hooks", &json!({"spec": {"orderBy": "tags.tenant"}})).await;
    let url = format!("http://127.0.0.1:{}/hook", service.port);
    bind_hooks(&api, "none", json!({"url": url, "retry_after": "key"})).await;

    client.fill_with([service.webhook("ann", "limited")]).await;
    wait_until_covered(&api, "the messages of one key").await;
    client.fill_with([service.webhook("ann", "same key"), service.webhook("bob", "other key")]).await;

    service.wait_for("other key").await;
    assert_eq!(service.bodies(), ["limited", "other key"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_tenant_holds_up_no_other_and_a_purge_reaches_its_backlog() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    let service = Service::start();
    let url = format!("http://127.0.0.1:{}/hook", service.port);
    bind_hooks(&api, "key:tenant", json!({"url": url, "timeout_seconds": 3600})).await;

    client.fill_with([service.webhook("busy", "slow")]).await;
    client.fill_with((0..3000).map(|_| service.webhook("busy", "backlog"))).await;
    client.fill_with([service.webhook("ann", "quiet")]).await;
    service.wait_for("quiet").await;

    api.ok("POST", "/channels/queues/hooks/purge", &Value::Null).await;
    wait_for_bodies(&api, "hooks", &[]).await;
    assert!(!service.bodies().contains(&"backlog".to_owned()));
}

/// Starts a binding on a queue with `fairBy`, and makes the key `ann` wait.
async fn start_waiting_key(server: &Server, service: &Service, order: &str) {
    let api = Api::of(server);
    api.ok("PUT", "/rules/queues/hooks", &json!({"spec": {"fairBy": "tags.tenant"}})).await;
    let url = format!("http://127.0.0.1:{}/hook", service.port);
    bind_hooks(&api, order, json!({"url": url, "retry_after": "key"})).await;

    Client::connect(&server.grpc()).await.fill_with([service.webhook("ann", "limited")]).await;
    wait_until_covered(&api, "the messages of one key").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_wait_of_a_key_outlasts_a_crash() {
    for order in ["none", "key:tenant"] {
        let mut server = Server::start().await;
        let service = Service::start();
        start_waiting_key(&server, &service, order).await;

        // This is acknowledged after the wait, so the wait is committed too.
        Client::connect(&server.grpc()).await.fill_with([service.webhook("bob", "before")]).await;
        wait_for_bodies(&Api::of(&server), "hooks", &["limited"]).await;
        server.kill();
        server.restart().await;

        let client = Client::connect(&server.grpc()).await;
        client.fill_with([service.webhook("ann", "same key"), service.webhook("bob", "after")]).await;
        wait_for_bodies(&Api::of(&server), "hooks", &["limited", "same key"]).await;
        assert_eq!(service.bodies(), ["limited", "before", "after"], "{order}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_restart_a_binding_shows_that_its_queue_still_waits() {
    let mut server = Server::start().await;
    let service = Service::start();
    let url = format!("http://127.0.0.1:{}/hook", service.port);
    bind_hooks(&Api::of(&server), "none", json!({"url": url, "retry_after": "all"})).await;
    let client = Client::connect(&server.grpc()).await;
    client.fill_with([service.webhook("ann", "limited")]).await;
    wait_until_covered(&Api::of(&server), "all messages").await;

    // This is acknowledged after the wait, so the wait is committed too.
    client.fill_with([service.webhook("bob", "later")]).await;
    server.kill();
    server.restart().await;

    let api = Api::of(&server);
    let binding =
        api.get_when("/bindings/b", |it| it["status"]["error"].to_string().contains("queue is postponed")).await;
    assert_eq!(binding["status"]["state"], "waiting");

    api.ok("POST", "/channels/queues/hooks/purge", &Value::Null).await;
    server.manage(&["queues", "resume", "hooks"]).await;
    api.get_when("/bindings/b", |binding| binding["status"]["state"] == "running").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_skip_ends_the_wait_in_the_queue() {
    let server = Server::start().await;
    let service = Service::start();
    start_waiting_key(&server, &service, "none").await;
    Client::connect(&server.grpc()).await.fill_with([service.webhook("ann", "same key")]).await;

    Api::of(&server).ok("POST", "/bindings/b/skip", &Value::Null).await;
    service.wait_for("same key").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_that_ends_in_the_queue_ends_in_the_binding() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let service = Service::start();
    start_waiting_key(&server, &service, "none").await;

    // The wait of a key ends with its last message.
    api.ok("POST", "/channels/queues/hooks/purge", &Value::Null).await;
    Client::connect(&server.grpc()).await.fill_with([service.webhook("ann", "same key")]).await;
    service.wait_for("same key").await;
}

/// Returns a binding that leaves `order` at its default.
fn default_binding(service: &Service, retry_after: &str) -> Value {
    let properties = json!({"url": format!("http://127.0.0.1:{}/hook", service.port), "retry_after": retry_after});

    json!({"source": endpoint("queue", "hooks"), "target": {"kind": "http", "properties": properties}})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binding_fetches_from_a_fair_queue_only_what_can_start() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    let service = Service::start();
    api.ok("PUT", "/rules/queues/hooks", &json!({"spec": {"fairBy": "tags.tenant"}})).await;
    client.fill_with(["slow", "flood", "flood"].map(|body| service.webhook("busy", body))).await;

    bind(&api, "b", default_binding(&service, "all")).await;
    service.wait_for("slow").await;

    assert_eq!(api.ok("GET", "/channels/queues/hooks", &Value::Null).await["inFlight"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_a_narrow_wait_holds_up_only_its_key() {
    for (scope, covered) in [("key", "the messages of one key"), ("message", "one message")] {
        let server = Server::start().await;
        let api = Api::of(&server);
        let client = Client::connect(&server.grpc()).await;
        let service = Service::start();
        api.ok("PUT", "/rules/queues/hooks", &json!({"spec": {"fairBy": "tags.tenant"}})).await;
        bind(&api, "b", default_binding(&service, scope)).await;

        client.fill_with([service.webhook("ann", "limited"), service.webhook("ann", "same key")]).await;
        wait_until_covered(&api, covered).await;
        client.fill_with([service.webhook("bob", "other key")]).await;

        service.wait_for("other key").await;
        assert_eq!(service.bodies(), ["limited", "other key"], "{scope}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_narrow_wait_in_strict_order_is_rejected_or_shown() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let service = Service::start();

    let mut strict = default_binding(&service, "key");
    strict["order"] = "strict".into();
    let rejection = api.call("PUT", "/bindings/b", &json!({"spec": strict})).await.json().to_string();
    assert!(rejection.contains("every wait holds up all messages"), "{rejection}");

    // A queue without keys is read in strict order.
    bind(&api, "b", default_binding(&service, "key")).await;
    Client::connect(&server.grpc()).await.fill_with([service.webhook("ann", "limited")]).await;
    wait_until_covered(&api, "the messages of one key and holds up all others").await;
}

/// Sends webhooks that fail, and checks that the calls are `interval` apart until each was tried four times.
async fn assert_retries_are_paced(server: &Server, service: &Service, count: usize, interval: Duration) {
    let bodies: Vec<String> = (0..count).map(|number| format!("broken {number}")).collect();
    let began = runtime().clock.now();
    Client::connect(&server.grpc()).await.fill_with(bodies.iter().map(|body| service.webhook("ann", body))).await;

    let calls = wait_until("four attempts at each webhook", WAIT_TIMEOUT, async || {
        let calls = service.bodies();
        let is_done = bodies.iter().all(|body| calls.iter().filter(|call| *call == body).count() >= 4);
        is_done.then_some(u32::try_from(calls.len()).unwrap())
    })
    .await;

    let elapsed = runtime().clock.now().since(began);
    assert!(elapsed >= interval * (calls - 1), "{calls} calls in {elapsed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_retries_of_a_binding_keep_to_the_rate_of_their_key() {
    let server = Server::start().await;
    let service = Service::start();
    set_rule([&server], "hooks", &json!({"fairBy": "tags.tenant", "maxDeliveryRatePerKey": "40/m"})).await;
    bind(&Api::of(&server), "b", default_binding(&service, "all")).await;

    assert_retries_are_paced(&server, &service, 1, Duration::from_millis(1450)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_attempts_on_all_nodes_share_the_rate_of_their_queue() {
    let cluster = Cluster::start().await;
    let service = Service::start();
    set_rule(&cluster.nodes, "hooks", &json!({"maxDeliveryRate": "10/s"})).await;

    let mut binding = default_binding(&service, "message");
    binding["order"] = "none".into();
    binding["properties"] = json!({"retry_attempts": 4, "retry_delay_milliseconds": 0});
    bind(&Api::of(&cluster.nodes[0]), "b", binding).await;

    assert_retries_are_paced(&cluster.nodes[0], &service, 3, Duration::from_millis(95)).await;
}
