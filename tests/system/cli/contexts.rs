//! Contexts, brokers with several addresses, and the client id of a token.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Output};

use base64::Engine as _;
use kubemq_tests::operator::printed;
use kubemq_tests::process::free_port;
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::shell::{finish, lines, program};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, wait_until};

/// Starts a command whose only variables are `HOME` and the given ones.
fn spawn(home: &Path, variables: &[(&str, &str)], line: &str) -> Child {
    let mut command = program();
    command.args(line.split(' ')).env_clear().env("HOME", home).envs(variables.iter().copied());
    command.spawn().unwrap()
}

async fn run(home: &Path, line: &str) -> Output {
    finish(spawn(home, &[], line), "").await
}

#[tokio::test]
async fn a_context_gives_every_command_its_addresses_and_credentials() {
    let (files, home, (_reserved, closed)) = (SecurityFiles::create(&[]), tempfile::tempdir().unwrap(), free_port());
    let (server, home, token) = (Server::start_with(files.options(&[])).await, home.path(), files.token("shop"));
    let (address, ca) = (server.grpc(), files.path("ca.pem").display().to_string());
    let set = format!("context set prod --address 127.0.0.1:{closed},{address} --ca {ca}");
    printed(&run(home, &set).await, 0);
    printed(&run(home, "queues send orders a --context prod").await, 1);
    printed(&run(home, &format!("context set prod --token {token}")).await, 0);
    printed(&run(home, "queues send orders a --context prod").await, 0);
    printed(&run(home, "context use prod").await, 0);
    for line in ["queues list", "bindings list", "top --interval 0.1", "bench events --messages 10"] {
        printed(&run(home, line).await, 0);
    }

    let listed = printed(&run(home, "context list --output json").await, 0);
    assert!(listed.contains(r#""current":true"#) && !listed.contains(&token), "{listed}");
    let mode = std::fs::metadata(home.join(".config/kubemq/contexts.json")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    // Another address does not get the context's token.
    printed(&run(home, &format!("queues send orders a --address {address} --ca {ca}")).await, 1);
    let variables = [("KUBEMQ_ADDRESS", &*address), ("KUBEMQ_CA", &*ca)];
    printed(&finish(spawn(home, &variables, "queues send orders a"), "").await, 1);
    printed(&finish(spawn(home, &variables, "queues send orders a --context prod"), "").await, 0);
    printed(&run(home, "context delete prod").await, 0);
    assert!(printed(&run(home, "ping --context prod").await, 2).contains("there is no context `prod`"));
}

#[tokio::test]
async fn a_subscriber_moves_to_the_next_address() {
    let ((mut first, second), home) = (tokio::join!(Server::start(), Server::start()), tempfile::tempdir().unwrap());
    let line = format!("events receive news --messages 1 --output json --address {},{}", first.grpc(), second.grpc());
    let mut child = spawn(home.path(), &[], &line);
    // On a busy machine the second address may respond first.
    let subscribers = || first.metric("kubemq_clients_count") + second.metric("kubemq_clients_count");
    wait_until("the subscription", WAIT_TIMEOUT, async || (subscribers() > 0.0).then_some(())).await;
    first.kill();
    let client = Client::connect(&second.grpc()).await;
    wait_until("an event to arrive", WAIT_TIMEOUT, async || {
        client.publish("news", ["moved"]).await;
        child.try_wait().unwrap()
    })
    .await;
    assert_eq!(lines(&finish(child, "").await)[0]["body_string"], "moved");
}

#[tokio::test]
async fn a_subscriber_leaves_a_node_that_stops_responding() {
    let ((first, second), home) = (tokio::join!(Server::start(), Server::start()), tempfile::tempdir().unwrap());
    let line = format!("events receive news --messages 2 --output json --address {},{}", first.grpc(), second.grpc());
    let mut child = spawn(home.path(), &[], &line);
    let (used, spare) = wait_until("the subscription", WAIT_TIMEOUT, async || {
        [(&first, &second), (&second, &first)].into_iter().find(|pair| pair.0.metric("kubemq_clients_count") > 0.0)
    })
    .await;
    // The subscriber must have its response before the freeze, because a first attempt is not retried.
    Client::connect(&used.grpc()).await.publish("news", ["before"]).await;
    let client = Client::connect(&spare.grpc()).await;
    let moved = wait_until("an event to arrive", WAIT_TIMEOUT * 3, async || {
        client.publish("news", ["moved"]).await;
        child.try_wait().unwrap()
    });
    tokio::select! {
        biased;
        _ = moved => {}
        () = used.freeze(WAIT_TIMEOUT * 4) => {}
    }
    assert_eq!(lines(&finish(child, "").await).last().unwrap()["body_string"], "moved");
}

#[tokio::test]
async fn the_client_id_comes_from_the_brokers_identity_claim() {
    let (files, home) = (SecurityFiles::create(&[]), tempfile::tempdir().unwrap());
    let server = Server::start_with(files.options(&["authentication.identityClaim=email"])).await;
    // A token as an identity provider issues it, without the claim `ClientID`.
    let encode = |bytes: &[u8]| base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes);
    let signed = format!("{}.{}", encode(br#"{"alg":"HS256"}"#), encode(br#"{"email":"ann","exp":4000000000}"#));
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, files.read("token.key").trim().as_bytes());
    let token = format!("{signed}.{}", encode(ring::hmac::sign(&key, signed.as_bytes()).as_ref()));
    let flags = format!("--address {} --ca {} --token {token}", server.grpc(), files.path("ca.pem").display());
    let sent = printed(&run(home.path(), &format!("queues send orders a {flags}")).await, 0);
    assert!(sent.contains(r#""client_id": "ann""#), "{sent}");
}
