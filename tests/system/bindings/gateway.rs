//! Guarantee: the API gateway pattern works as the manual shows it.

use std::process::Command;

use kubemq_tests::manual::examples;
use kubemq_tests::operator::printed;
use kubemq_tests::process::free_port;
use kubemq_tests::wait::runtime;
use kubemq_tests::{Options, Server};
use serde_json::Value;

use crate::servers::nginx::Nginx;

const PAGE: &str = include_str!("../../../deploy/manual/gateway.md");

/// Runs shell commands in a directory, and returns all that they printed.
async fn run(commands: String, directory: &std::path::Path) -> String {
    let mut command = Command::new("bash");
    command.args(["-euc", &commands.replace("curl ", "curl -sS ")]).current_dir(directory).env("no_proxy", "*");
    printed(&runtime().tasks.spawn_blocking("example", move || command.output().unwrap()).await.unwrap(), 0)
}

/// Returns a shell block of the page with the test's addresses.
fn block(number: usize, server: &Server, source_port: u16) -> String {
    let block = examples(PAGE, "sh")[number].replace("localhost:8083", "127.0.0.1:8083");
    let block = block.replace(":8083", &format!(":{source_port}"));
    block.replace("localhost:8080", &server.http()).replace("localhost:9090", &server.rest())
}

fn assert_three_calls_worked(output: &str) {
    let responses: Vec<Value> = serde_json::Deserializer::from_str(output).into_iter().map_while(Result::ok).collect();
    let [binding, receipt, received] = &responses[..] else { panic!("{output}") };
    assert_eq!(binding["status"]["state"], "running", "{output}");
    let message = &received["data"]["Messages"][0];
    assert_eq!(message["Body"], "SGVsbG8sIFdvcmxkIQ==", "{output}");
    assert_eq!(message["MessageID"], receipt["message_id"], "{output}");
}

#[tokio::test]
async fn a_binding_checks_the_host_the_key_and_the_rate() {
    let (directory, (_reserved, port)) = (tempfile::tempdir().unwrap(), free_port());
    let directory = directory.path();
    run(examples(PAGE, "sh")[0].lines().next().unwrap().to_owned(), directory).await;
    let options = Options::of(&[&format!("connectors.secretsDir={}/secrets", directory.display())]);
    let server = Server::start_with(options).await;
    assert_three_calls_worked(&run(block(1, &server, port), directory).await);

    let statuses = async |host: &str, key: &str, count: usize| {
        let urls = format!("-o /dev/null 127.0.0.1:{port} ").repeat(count);
        run(format!("curl -w '%{{http_code}} ' -H 'Host: {host}' -H 'X-Api-Key: {key}' -d x {urls}"), directory).await
    };
    assert_eq!(statuses("other.example", "my-api-key", 1).await, "404 ");
    assert_eq!(statuses("hello.example", "secret:hello-key", 1).await, "401 ");
    let burst = statuses("HELLO.example:443", "my-api-key", 50).await;
    assert!(burst.starts_with("202 ") && burst.contains("429"), "{burst}");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn nginx_forwards_to_a_binding() {
    let (server, directory, (_reserved, port)) = (Server::start().await, tempfile::tempdir().unwrap(), free_port());
    let site = examples(PAGE, "nginx")[0].replace(":8083", &format!(":{port}"));
    let nginx = Nginx::start(|own| site.replace("listen 8000", &format!("listen 127.0.0.1:{own}"))).await;
    let calls = block(2, &server, port).replace("localhost:8000", &format!("127.0.0.1:{}", nginx.process.port));
    assert_three_calls_worked(&run(calls, directory.path()).await);
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn nginx_serves_the_dashboard_at_a_sub_path() {
    let server = Server::start().await;
    kubemq_tests::Client::connect(&server.grpc()).await.fill("shop/orders", ["a"]).await;
    let page = include_str!("../../../deploy/manual/dashboard.md");
    let site = examples(page, "nginx")[0].replace("127.0.0.1:8080", &server.http());
    let nginx = Nginx::start(|own| site.replace("listen 8000", &format!("listen 127.0.0.1:{own}"))).await;
    let origin = format!("http://127.0.0.1:{}", nginx.process.port);
    let calls = format!(
        "for path in '' app.js api/v1/channels/queues/shop%2Forders 'api/v1/channels?limit=1'; do \
         curl -s -o /dev/null -w '%{{http_code}} ' -H 'Origin: {origin}' \"{origin}/broker/$path\"; done"
    );
    assert_eq!(run(calls, tempfile::tempdir().unwrap().path()).await.trim(), "200 200 200 200");
}
