//! The commands that use the management port.

use kubemq_tests::shell::program;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Options, Server, shell, wait_until};

#[tokio::test]
async fn the_grpc_port_is_not_mistaken_for_the_management_port() {
    let server = Server::start().await;
    let address = server.grpc();
    for [noun, verb] in [["bindings", "list"], ["cluster", "status"]] {
        let output = shell::run(&server, &[noun, verb, "--management", &address], "").await;
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("is a gRPC port"), "{output:?}");
    }
}

#[tokio::test]
async fn the_address_flag_selects_the_broker() {
    let binding = "[{name: named, source: {kind: queue, properties: {channel: q}}, target: {kind: echo}}]";
    let (named, other) =
        tokio::join!(Server::start_with(Options::of(&[&format!("KUBEMQ_BINDINGS={binding}")])), Server::start());
    for address in [named.grpc(), named.http()] {
        wait_until("the binding to be listed", WAIT_TIMEOUT, async || {
            let mut command = program();
            command.args(["bindings", "list", "--address", &address]).env("KUBEMQ_MANAGEMENT", other.http());
            let child = command.spawn().unwrap();
            let output = shell::finish(child, "").await;
            assert!(output.status.success(), "{output:?}");
            String::from_utf8_lossy(&output.stdout).contains("named").then_some(())
        })
        .await;
    }
}

/// The command must not fall back to the default port, where another broker may listen.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_management_port_that_cannot_be_reached_is_reported() {
    let named = Server::start_with(Options::of(&["api.bindAddress=127.0.0.2"])).await;
    let port = named.http().rsplit_once(':').unwrap().1.to_owned();
    let output = shell::run(&named, &["bindings", "list"], "").await;
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && message.contains(&format!("it announces port {port}")), "{output:?}");
}
