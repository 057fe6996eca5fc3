//! The settings that the Helm chart gives to its pods.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use kubemq_tests::api::Api;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Options, Server, wait_until};

use super::start;

#[tokio::test]
async fn the_admin_socket_needs_no_credentials_and_gives_the_port_no_rights() {
    let files = SecurityFiles::create(&[]);
    let path = files.path("admin.sock");
    let setting = format!("api.socket={}", path.display());
    let mut server = Server::start_with(files.options(&[&setting])).await;
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    let second = Server::expect_startup_failure(Options::of(&[&setting])).await;
    assert!(second.output.contains("cannot listen on `api.socket`"), "{second:?}");
    server.kill();
    server.restart().await;

    let address = format!("--management=unix:{}", path.display());
    files.run(&["backup", "save", "saved", &address]);
    assert_eq!(files.run(&["cluster", "resume", &address]), "not on hold");

    let url = format!("https://{}/api/v1/backup", server.http());
    let same_name = format!("Authorization: Bearer {}", files.token("admin-socket"));
    assert_eq!(files.curl(&[&url]).await.0, 401);
    assert_eq!(files.curl(&["--header", &same_name, &url]).await.0, 403);
}

#[tokio::test]
async fn further_connections_to_the_admin_socket_wait() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("admin.sock");
    let _server = start(&[&format!("api.socket={}", path.display())]).await;
    let mut open: Vec<_> = (0..16).map(|_| UnixStream::connect(&path).unwrap()).collect();

    let mut waiting = UnixStream::connect(&path).unwrap();
    let mut status = [0; 12];
    waiting.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    waiting.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    waiting.read_exact(&mut status).unwrap_err();

    open.pop();
    waiting.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    waiting.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
}

#[tokio::test]
async fn a_node_serves_new_connections_during_the_shutdown_delay() {
    let mut server = start(&["shutdown.delaySeconds=600"]).await;
    server.terminate();
    server.wait_for_log("serving until the shutdown delay").await;
    server.fill("orders", &["late"]).await;
    server.kill();

    start(&["shutdown.delaySeconds=1"]).await.stop().await;
}

#[tokio::test]
async fn an_invalid_binding_is_skipped_and_reported_until_it_is_corrected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("bindings.yaml");
    let binding = |name: &str, key: &str| {
        let source = format!("{{kind: queue, properties: {{channel: {name}}}}}");
        format!("- {{name: {name}, source: {source}, target: {{kind: queue, properties: {{{key}: moved}}}}}}\n")
    };
    let write =
        |key: &str| std::fs::write(&path, format!("bindings:\n{}{}", binding("a", key), binding("b", "channel")));
    write("chanel").unwrap();

    let files = format!("connectors.files={}", path.display());
    let skip = "connectors.skipInvalid=true";
    assert!(printed(&kubemq(&["config", "check", "--set", &files, "--set", skip]).await, 1).contains("chanel"));

    let mut options = Options::of(&[&files, skip]);
    options.errors_expected = true;
    let server = Server::start_with(options).await;
    let is_reported = async || Api::of(&server).get("/overview").await.to_string().contains("chanel");
    server.fill("a", &["from a"]).await;
    server.fill("b", &["from b"]).await;
    server.wait_for_queue("moved", &["from b"]).await;
    wait_until("the finding", WAIT_TIMEOUT, async || is_reported().await.then_some(())).await;

    write("channel").unwrap();
    server.wait_for_queue("moved", &["from b", "from a"]).await;
    wait_until("the finding to end", WAIT_TIMEOUT, async || (!is_reported().await).then_some(())).await;
}
