//! The server as an operator sees it: one ready line, one process per directory, rejection of misspelled configuration,
//! and graceful shutdown on SIGTERM.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{Empty, QueueMessage, QueuesDownstreamRequest, SendQueueMessageResult};
use kubemq_runtime::OnFailure;
use kubemq_tests::client::{bodies, legacy_receive, message, receive_counts, receive_request};
use kubemq_tests::http::http_get;
use kubemq_tests::process::binary;
use kubemq_tests::pubsub::{executed, request};
use kubemq_tests::raw::unary_with_delayed_body;
use kubemq_tests::wait::{WAIT_TIMEOUT, runtime, timeout};
use kubemq_tests::{Client, Options, Server, connected, get, wait_until};
use prost::Message as _;
use tokio::sync::oneshot;
use tonic::{Code, Status};

/// A server must exit within this time after SIGTERM.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::test]
async fn one_ready_line_lists_the_addresses() {
    let server = Server::start().await;
    let log = server.log();
    let ready: Vec<&str> = log.lines().filter(|line| line.contains("\"message\":\"ready\"")).collect();
    assert_eq!(ready.len(), 1, "{log}");
    let line = server.ready().unwrap();
    for key in ["version", "grpc", "rest", "http", "data", "durability"] {
        assert!(line[key].as_str().is_some_and(|value| !value.is_empty()), "no {key} in {line}");
    }
    assert_eq!(line["durability"], "group");
    assert!(log.lines().filter(|line| !line.starts_with("---")).count() <= 4, "quiet by default: {log}");
    Client::connect(&server.grpc()).await;
}

#[tokio::test]
async fn systemd_is_notified_when_ready() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let socket = tokio::net::UnixDatagram::bind(&path).unwrap();
    let environment = BTreeMap::from([("NOTIFY_SOCKET".to_owned(), path.display().to_string())]);
    let _server = Server::start_with(Options { environment, ..Options::default() }).await;
    let mut notification = [0; 64];
    let length = timeout(WAIT_TIMEOUT, socket.recv(&mut notification)).await.unwrap().unwrap();
    assert_eq!(std::str::from_utf8(&notification[..length]).unwrap().trim_end(), "READY=1\nSTATUS=ready");
}

#[tokio::test(flavor = "multi_thread")]
async fn systemd_is_not_blocked_by_a_node_that_waits_for_its_peers() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let socket = tokio::net::UnixDatagram::bind(&path).unwrap();
    let mut cluster = kubemq_tests::cluster::Cluster::prepare(|_| Options::default());
    cluster.nodes[0].options().environment.insert("NOTIFY_SOCKET".to_owned(), path.display().to_string());
    let next = async || {
        let mut notification = [0; 1024];
        let length = timeout(WAIT_TIMEOUT, socket.recv(&mut notification)).await.unwrap().unwrap();
        String::from_utf8_lossy(&notification[..length]).into_owned()
    };
    cluster.nodes[0].launch();
    assert!(next().await.starts_with("READY=1\nSTATUS=not ready: "));
    cluster.nodes[1..].iter_mut().for_each(Server::launch);
    assert!(next().await.contains("STATUS=ready"));
}

#[tokio::test]
async fn public_listener_without_authentication_logs_a_warning() {
    for (address, is_warned) in [("0.0.0.0", true), ("127.0.0.1", false)] {
        let server = Server::start_with(Options::of(&[&format!("grpc.bindAddress={address}")])).await;
        assert_eq!(server.log().contains("neither TLS nor authentication"), is_warned, "{address}: {}", server.log());
    }
}

#[tokio::test]
async fn health_readiness_and_metrics_are_served() {
    let (server, client) = connected().await;
    client.fill("metrics", ["1"]).await;
    assert_eq!(http_get(&server.http(), "/health").unwrap().0, 200);
    let (status, body) = http_get(&server.http(), "/ready").unwrap();
    assert_eq!(status, 200);
    let state: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!((state["is_healthy"].as_bool(), state["is_ready"].as_bool()), (Some(true), Some(true)));
    let (status, body) = http_get(&server.http(), "/metrics").unwrap();
    assert_eq!(status, 200);
    assert!(body.lines().any(|line| line.starts_with("# TYPE kubemq_")), "{body}");
    assert_eq!(http_get(&server.http(), "/no/such/path").unwrap().0, 404);
}

#[tokio::test]
async fn a_directory_has_one_process() {
    let server = Server::start().await;
    let failure = Server::expect_startup_failure(Options { data: Some(server.data()), ..Options::default() }).await;
    assert_eq!(failure.status.code(), Some(1), "{}", failure.output);
    let directory = server.data().display().to_string();
    assert!(failure.output.contains(&directory), "the error does not name the directory: {}", failure.output);
    assert!(!failure.output.contains("panicked"), "{}", failure.output);
    let client = Client::connect(&server.grpc()).await;
    client.fill("undisturbed", ["1"]).await;
}

#[tokio::test]
async fn port_in_use_error_names_the_port() {
    let (server, _client) = connected().await;
    let options = Options { grpc_port: Some(server.grpc_port()), ..Options::default() };
    let failure = Server::expect_startup_failure(options).await;
    assert_eq!(failure.status.code(), Some(1), "{}", failure.output);
    assert!(failure.output.contains(&server.grpc_port().to_string()), "{}", failure.output);
}

#[tokio::test]
async fn unknown_format_error_names_the_version() {
    let mut server = Server::start().await;
    server.terminate();
    server.wait_exit(SHUTDOWN_TIMEOUT).await;
    let version = format_file(&server.data());
    let known = std::fs::read_to_string(&version).unwrap();
    let unknown = known.replace("format ", "format 9");
    assert_ne!(known, unknown);
    std::fs::write(&version, &unknown).unwrap();
    let failure = Server::expect_startup_failure(Options { data: Some(server.data()), ..Options::default() }).await;
    assert_eq!(failure.status.code(), Some(1), "{}", failure.output);
    let number: String = unknown.chars().filter(char::is_ascii_digit).collect();
    assert!(failure.output.contains(&number), "the error does not name the version: {}", failure.output);
    assert_eq!(std::fs::read_to_string(&version).unwrap(), unknown, "a rejected directory must not be modified");
    std::fs::write(&version, known).unwrap();
    server.restart().await;
}

/// Finds the file in the data directory that holds the format version.
fn format_file(data: &Path) -> PathBuf {
    let names = ["format", "FORMAT", "version", "VERSION"];
    let found = names.iter().map(|name| data.join(name)).find(|path| path.is_file());
    found.unwrap_or_else(|| {
        let files: Vec<_> = std::fs::read_dir(data).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
        unreachable!("no format version in {files:?}")
    })
}

async fn startup_error_for(text: &str) -> String {
    let directory = tempfile::tempdir().unwrap_or_else(|error| unreachable!("{error}"));
    let path = directory.path().join("config.yaml");
    std::fs::write(&path, text).unwrap_or_else(|error| unreachable!("{error}"));
    let arguments = vec!["--config".to_owned(), path.display().to_string()];
    let failure = Server::expect_startup_failure(Options { arguments, ..Options::default() }).await;
    assert_eq!(failure.status.code(), Some(1), "{}", failure.output);
    failure.output
}

#[tokio::test]
async fn misspelled_key_is_rejected_with_a_suggestion() {
    let output = startup_error_for("queue:\n  maxNumberOfMesages: 10\n").await;
    let plain: String = output.to_lowercase().chars().filter(char::is_ascii_alphanumeric).collect();
    assert!(plain.contains("maxnumberofmesages"), "the error does not name the key: {output}");
    assert!(plain.contains("maxnumberofmessages"), "the error does not suggest the closest key: {output}");
}

#[tokio::test]
async fn out_of_range_errors_name_the_key() {
    let output = startup_error_for("queue:\n  maxDelaySeconds: -7\n").await;
    assert!(output.contains("maxDelaySeconds"), "the error does not name the key: {output}");
    let output = startup_error_for("queue:\n  maxNumberOfMessages: many\n  maxDelaySeconds: -7\n").await;
    let both = output.contains("maxNumberOfMessages") && output.contains("maxDelaySeconds");
    assert!(both, "only one of the two errors is reported: {output}");
}

#[tokio::test]
async fn file_limit_applies_and_the_environment_overrides_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("config.yaml");
    std::fs::write(&path, "queue:\n  maxNumberOfMessages: 10\n").unwrap();
    let arguments = vec!["--config".to_owned(), path.display().to_string()];
    let variable = ("QUEUE_MAX_NUMBER_OF_MESSAGES".to_owned(), "20".to_owned());
    for (environment, allowed) in [(BTreeMap::new(), 10), (BTreeMap::from([variable]), 20)] {
        let server =
            Server::start_with(Options { arguments: arguments.clone(), environment, ..Options::default() }).await;
        let client = Client::connect(&server.grpc()).await;
        assert!(!client.receive("limits", allowed, 1).await.is_error);
        assert!(client.receive("limits", allowed + 1, 1).await.is_error);
    }
}

#[test]
fn configuration_is_checked_without_starting() {
    let directory = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str], text: &str| {
        std::fs::write(directory.path().join("mine.yaml"), text).unwrap();
        let mut command = Command::new(binary());
        let output = command.args(arguments).current_dir(directory.path()).env_clear().output().unwrap();
        let printed = [output.stdout, output.stderr].map(|printed| String::from_utf8(printed).unwrap());
        (output.status.code(), printed.concat())
    };
    let good = "store: {storePath: mine}\ngrpc: {bindAddress: 127.0.0.1}\n";
    let (code, printed) = run(&["config", "check", "mine.yaml"], good);
    let findings: Vec<&str> = printed.lines().filter(|line| !line.starts_with("upgrade from ")).collect();
    assert_eq!((code, findings), (Some(0), vec!["mine.yaml is valid"]));
    let (code, printed) = run(&["config", "check", "mine.yaml"], "grpc: {prot: 1}\napi: {port: 70000}\nAPI: {}\n");
    assert_eq!((code, printed.lines().count()), (Some(1), 3), "{printed}");
    for part in
        ["did you mean `grpc.port`?", "port 70000 is invalid", "`API` in mine.yaml: is given twice, in lines 2 and 3"]
    {
        assert!(printed.contains(part), "{part}: {printed}");
    }
    assert_eq!(run(&["config", "check", "one.yaml", "two.yaml"], good).0, Some(2));
    let (code, printed) = run(&["doctor", "--config", "mine.yaml"], good);
    let data = directory.path().canonicalize().unwrap().join("mine");
    assert!(code == Some(0) && printed.contains(&data.display().to_string()), "{printed}");
}

#[tokio::test]
async fn configuration_is_printed_with_origins() {
    let mut command = Command::new(binary());
    command.args(["config", "print"]).env_clear().env("QUEUE_MAX_NUMBER_OF_MESSAGES", "33");
    let directory = tempfile::tempdir().unwrap();
    command.current_dir(directory.path());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout).to_lowercase();
    let line = text.lines().find(|line| line.contains("maxnumberofmessages")).unwrap_or_else(|| unreachable!("{text}"));
    assert!(line.contains("33") && line.contains("env"), "{line}");
    assert!(text.lines().any(|line| line.contains("50000") && line.contains("default")), "{text}");
}

#[tokio::test]
async fn sigterm_aborts_streams_with_a_message_and_exits_with_zero() {
    let mut server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    client.fill("held", ["1", "2", "3"]).await;
    client.fill("held-old", ["1"]).await;
    let (mut holding, mut waiting, mut upstream, mut legacy) =
        (client.downstream().await, client.downstream().await, client.upstream().await, client.stream().await);
    holding.hold("held", 2).await;
    waiting.send(get("never", 1, 3_600_000)).await;
    assert!(legacy.round_trip(legacy_receive("held-old", 600, 5)).await.message.is_some());
    let mut idle = client.stream().await;
    idle.send(legacy_receive("never", 600, 3600)).await;
    server.terminate();
    let aborted = |stream_name: &str, status: Status| {
        assert_eq!(status.code(), Code::Aborted, "{stream_name}: {status}");
        assert_ne!(status.message(), "", "{stream_name}");
    };
    aborted("downstream with a transaction", holding.final_status().await);
    aborted("downstream with a waiting get", waiting.final_status().await);
    aborted("upstream", upstream.final_status().await);
    aborted("legacy stream with a message", legacy.final_status().await);
    aborted("legacy stream with a waiting receive", idle.final_status().await);
    let status = server.wait_exit(SHUTDOWN_TIMEOUT).await;
    assert_eq!(status.code(), Some(0), "{}", server.log());
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    let received = client.take("held", 3).await;
    assert_eq!((bodies(&received), receive_counts(&received)), (vec!["1".into(), "2".into(), "3".into()], vec![1; 3]));
    assert_eq!(client.take("held-old", 1).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigterm_under_load_finishes_calls_in_progress() {
    const CONNECTIONS: usize = 8;
    const SENDERS: usize = 32;
    let mut server = Server::start().await;
    let tasks = runtime().tasks;
    let mut senders = Vec::new();
    for connection in 0..CONNECTIONS {
        let client = Client::connect(&server.grpc()).await;
        senders.extend((0..SENDERS).map(|sender| {
            let mut api = client.api.clone();
            tasks.spawn("sender", OnFailure::Log, async move {
                let mut acknowledged = Vec::new();
                loop {
                    let body = format!("{connection}-{sender}-{}", acknowledged.len());
                    match api.send_queue_message(message("load", body.clone())).await {
                        Ok(result) => assert_eq!(result.into_inner().error, ""),
                        // The server never started this call, which the comparison with the stored messages verifies.
                        Err(_) => return acknowledged,
                    }
                    acknowledged.push(body);
                }
            })
        }));
    }
    let client = Client::connect(&server.grpc()).await;
    wait_until("some messages", WAIT_TIMEOUT, async || (client.queues_info("load").await.sent > 200).then_some(()))
        .await;
    server.terminate();
    let status = server.wait_exit(SHUTDOWN_TIMEOUT).await;
    assert_eq!(status.code(), Some(0), "{}", server.log());
    let mut acknowledged = Vec::new();
    for sender in senders {
        acknowledged.extend(timeout(WAIT_TIMEOUT, sender).await.unwrap().unwrap());
    }
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    let mut stored = Vec::new();
    loop {
        let response = client.receive("load", 1024, 1).await;
        if response.messages.is_empty() {
            break;
        }
        stored.extend(bodies(&response.messages));
    }
    acknowledged.sort_unstable();
    stored.sort_unstable();
    let summary = format!("{} acknowledged, {} stored", acknowledged.len(), stored.len());
    assert!(acknowledged == stored, "{summary}");
}

/// Waits until the node reports that it is not ready. It must keep responding until then.
async fn wait_until_stopping(server: &Server) {
    wait_until("readiness to end", SHUTDOWN_TIMEOUT, async || {
        let (status, _) = http_get(&server.http(), "/ready").expect("a response until the node has stopped");
        (status == 500).then_some(())
    })
    .await;
}

/// Receives from `auto` with auto-ack until the server exits, in one of three modes: many Gets on one stream, one
/// half-closed stream per Get, or unary calls. Returns the bodies and counts them in `taken`.
async fn receive_auto_acked(client: Client, mode: usize, taken: Arc<AtomicUsize>) -> Vec<String> {
    let request = || QueuesDownstreamRequest { auto_ack: true, ..get("auto", 3, 1000) };
    let mut received = Vec::new();
    let mut keep = |messages: &[QueueMessage]| {
        taken.fetch_add(messages.len(), Ordering::Relaxed);
        received.extend(bodies(messages));
    };
    match mode % 3 {
        0 => {
            let mut stream = client.downstream().await;
            for _ in 0..16 {
                stream.send(request()).await;
            }
            while let Ok(Some(response)) = stream.next_within(WAIT_TIMEOUT).await {
                keep(&response.messages);
                stream.try_send(request()).await;
            }
        }
        1 => {
            while let Ok(mut stream) = client.try_downstream().await {
                stream.try_send(request()).await;
                stream.half_close();
                while let Ok(Some(response)) = stream.next_within(WAIT_TIMEOUT).await {
                    keep(&response.messages);
                }
            }
        }
        _ => {
            while let Ok(response) = client.api.clone().receive_queue_messages(receive_request("auto", 3, 1)).await {
                keep(&response.into_inner().messages);
            }
        }
    }
    received
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigterm_loses_no_auto_acked_message() {
    const SENT: usize = 60_000;
    let mut server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    let mut sent: Vec<String> = (0..SENT).map(|number| format!("{number:05}")).collect();
    client.fill("auto", sent.iter().cloned()).await;
    let taken = Arc::new(AtomicUsize::new(0));
    let mut receivers = Vec::new();
    for mode in 0..9 {
        let client = Client::connect(&server.grpc()).await;
        let receiving = receive_auto_acked(client, mode, Arc::clone(&taken));
        receivers.push(runtime().tasks.spawn("receiver", OnFailure::Log, receiving));
    }
    wait_until("some messages", WAIT_TIMEOUT, async || (taken.load(Ordering::Relaxed) > 1000).then_some(())).await;
    server.terminate();
    assert_eq!(server.wait_exit(SHUTDOWN_TIMEOUT).await.code(), Some(0), "{}", server.log());
    let mut seen = Vec::new();
    for receiver in receivers {
        seen.extend(timeout(WAIT_TIMEOUT, receiver).await.unwrap().unwrap());
    }
    let received = seen.len();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    loop {
        let response = client.receive("auto", 1024, 1).await;
        if response.messages.is_empty() {
            break;
        }
        seen.extend(bodies(&response.messages));
    }
    assert!(received < SENT, "the server stopped too late");
    seen.sort_unstable();
    sent.retain(|body| seen.binary_search(body).is_err());
    assert_eq!(sent, [""; 0], "these messages were lost; {received} were received before the shutdown");
    assert_eq!(seen.len(), SENT, "no message may be delivered twice");
}

/// Stops a server with the given function while a call is in progress, and checks that the call completes first.
async fn assert_shutdown_waits_for_call(stop: fn(&Server)) {
    let mut server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    let (send, message_receiver) = oneshot::channel();
    let sending = unary_with_delayed_body(client.channel(), "/kubemq.kubemq/SendQueueMessage", async {
        message_receiver.await.expect("a message")
    });
    let stopping = async {
        // The call has started once a later call on the same connection has its response.
        client.api.clone().ping(Empty {}).await.expect("a response");
        stop(&server);
        wait_until_stopping(&server).await;
        send.send(message("late", "1").encode_to_vec().into()).expect("the call to be waiting");
    };
    let (sent, ()) = tokio::join!(sending, stopping);
    assert_eq!(SendQueueMessageResult::decode(sent.expect("a response")).expect("a result").error, "");
    assert_eq!(server.wait_exit(SHUTDOWN_TIMEOUT).await.code(), Some(0), "{}", server.log());
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    assert_eq!(bodies(&client.take("late", 1).await), ["1"]);
}

#[tokio::test]
async fn sigterm_waits_for_a_call_that_has_begun() {
    assert_shutdown_waits_for_call(Server::terminate).await;
}

#[tokio::test]
async fn two_sigterms_in_quick_succession_count_as_one() {
    assert_shutdown_waits_for_call(|server| {
        let twice = "kill -TERM $0 && sleep 0.1 && kill -TERM $0";
        let result = Command::new("sh").args(["-c", twice, &server.id().to_string()]).status();
        assert!(result.is_ok_and(|status| status.success()));
    })
    .await;
}

#[tokio::test]
async fn sigterm_turns_readiness_off_and_waits_only_for_responses() {
    let mut server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    let mut subscription = client.requests(SubscribeType::Commands, "stop", "").await;
    let command = || request(RequestType::Command, "stop", "b", 60_000);
    let requesting = client.send_request(command());
    let stopping = async {
        let stopped = async {
            let request = subscription.next().await;
            server.terminate();
            wait_until_stopping(&server).await;
            request
        };
        // Waiting polls are ended while the node is still running.
        let (waited, request) = tokio::join!(client.receive("never", 1, 3600), stopped);
        assert!(waited.is_error && waited.messages.is_empty(), "{waited:?}");
        let rejected = client.send_request(command()).await.unwrap_err();
        assert_eq!(rejected.code(), Code::Unavailable, "{rejected}");
        assert!(
            subscription.try_next().now_or_never().is_none(),
            "a responder with a pending request must stay connected"
        );
        client.send_response(executed(&request)).await.unwrap();
        assert_eq!(subscription.try_next().await.unwrap_err().code(), Code::Aborted);
    };
    let (response, ()) = tokio::join!(requesting, stopping);
    assert!(response.unwrap().executed);
    assert_eq!(server.wait_exit(SHUTDOWN_TIMEOUT).await.code(), Some(0), "{}", server.log());
}

#[tokio::test]
async fn sigterm_during_startup_stops_the_server() {
    let mut server = Server::start_without_waiting(Options::default());
    // The server installs its signal handlers before it listens.
    wait_until("the port", WAIT_TIMEOUT, async || TcpStream::connect(server.grpc()).ok()).await;
    server.terminate();
    assert_eq!(server.wait_exit(SHUTDOWN_TIMEOUT).await.code(), Some(0), "{}", server.log());
    server.restart().await;
}
