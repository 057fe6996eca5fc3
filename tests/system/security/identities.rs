//! Guarantee: the names that identity providers issue work like any other, and a look at a stream with a service's
//! credentials leaves its offset alone.

use std::process::Output;

use kubemq_tests::cluster::Cluster;
use kubemq_tests::operator::printed;
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::shell::{self, lines};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Options, Server, wait_until};
use serde_json::{Value, json};

use crate::kafka::security::{token, with_policy};

const NAMES: [&str; 4] = ["system:serviceaccount:shop:orders", "auth0|17", "spiffe://shop/orders", "zoë@shop.example"];
const POLICY: &str = r#"[{
    "ClientID": "billing|system:.*|auth0\\|17|spiffe://shop/.*|zoë@.*",
    "Channel": "sales", "EventsStore": true, "Queues": true, "Read": true, "Write": true
}]"#;

fn options() -> Options {
    with_policy(POLICY, &["api.admins=admin", "authentication.requireClientId=true"])
}

async fn run(server: &Server, client: &str, line: &str) -> Output {
    let line = format!("{line} --token {}", token(client, 3600));

    shell::run(server, &line.split(' ').collect::<Vec<_>>(), "").await
}

/// Runs a command that must succeed, and returns one field of each line.
async fn column(server: &Server, client: &str, line: &str, field: &str) -> Vec<Value> {
    let output = run(server, client, line).await;
    printed(&output, 0);

    lines(&output).iter().map(|line| line[field].clone()).collect()
}

/// Returns the body of the next event of `sales`.
async fn receive(server: &Server, client: &str, flags: &str) -> Value {
    column(server, client, &format!("es receive sales -m 1 -t 60 {flags}"), "body_string").await.remove(0)
}

async fn store(server: &Server, bodies: &[&str]) {
    for body in bodies {
        printed(&run(server, "billing", &format!("es send sales {body}")).await, 0);
    }
}

#[tokio::test]
async fn a_providers_name_has_an_offset_that_can_be_listed_reset_and_audited() {
    let server = Server::start_with(options()).await;
    store(&server, &["a", "b", "c"]).await;

    for name in NAMES {
        let flags = format!("--start-first --client-id {name}");
        assert_eq!(receive(&server, name, &flags).await, "a");
        assert_eq!(column(&server, name, "subscribers list sales", "name").await, [name]);

        printed(&run(&server, name, &format!("subscribers reset sales --client {name} --to 3 --yes")).await, 0);
        assert_eq!(receive(&server, name, &flags).await, "c");

        printed(&run(&server, name, &format!("subscribers delete sales --client {name} --yes")).await, 0);
        assert!(column(&server, "admin", "audit", "actor").await.contains(&json!(name)));
    }
}

#[tokio::test]
async fn a_providers_name_reads_in_a_group_on_every_node() {
    let cluster = Cluster::start_with(&options()).await;
    store(&cluster.nodes[0], &["a"]).await;

    for (node, name) in cluster.nodes.iter().zip(NAMES) {
        assert_eq!(receive(node, name, &format!("--start-first --client-id {name} --group {name}")).await, "a");
        assert_eq!(receive(node, name, &format!("--start-first --group {name}-2")).await, "a");
    }
}

#[tokio::test]
async fn a_look_with_a_services_token_leaves_its_offset_alone() {
    let server = Server::start_with(options()).await;
    printed(&run(&server, "billing", "es receive sales --client-id billing -t 0.1").await, 3);
    store(&server, &["a", "b"]).await;

    assert_eq!(receive(&server, "billing", "--start-last").await, "b");
    assert_eq!(receive(&server, "billing", "--start-first").await, "a");

    assert_eq!(column(&server, "billing", "subscribers list sales", "lag").await, [2]);
    assert_eq!(receive(&server, "billing", "--client-id billing").await, "a");
}

#[tokio::test]
async fn a_one_off_id_gives_neither_a_permission_nor_the_offset_of_another_client() {
    let server = Server::start_with(options()).await;
    store(&server, &["a", "b"]).await;

    assert_eq!(receive(&server, "billing", "--client-id once-1 --start-last").await, "b");
    assert_eq!(receive(&server, "auth0|17", "--client-id once-1 --start-first").await, "a");

    let denied = printed(&run(&server, "other", "es receive sales --start-first -m 1").await, 1);
    assert!(denied.contains("access denied"), "{denied}");
    printed(&run(&server, "other", "es receive sales --start-first -m 1 --client-id billing").await, 1);
}

#[tokio::test]
async fn an_admin_lists_the_channels_that_the_policy_hides() {
    let server = Server::start_with(options()).await;
    store(&server, &["a"]).await;
    printed(&run(&server, "billing", "queues send sales a").await, 0);

    for line in ["channels list", "queues list", "es list"] {
        assert!(printed(&run(&server, "admin", line).await, 0).contains("sales"), "{line}");
        assert!(!printed(&run(&server, "other", line).await, 0).contains("sales"), "{line}");
    }

    for line in ["queues attach all", "es attach all"] {
        assert!(printed(&run(&server, "admin", line).await, 3).contains("skipping 'sales'"), "{line}");
    }
    printed(&run(&server, "admin", "queues receive sales").await, 1);
}

#[tokio::test]
async fn a_command_takes_its_client_id_from_a_certificate() {
    let files = SecurityFiles::create(&["ann.lee"]);
    let server = Server::start_with(files.options(&["authentication.enable=false"])).await;
    let [ca, cert, key] = ["ca.pem", "ann.lee.pem", "ann.lee.key"].map(|name| files.path(name).display().to_string());
    let flags = ["--ca", &ca, "--cert", &cert, "--key", &key];
    let run = async |words: &[&str]| printed(&shell::run(&server, &[words, &flags].concat(), "").await, 0);

    run(&["queues", "send", "q", "a"]).await;

    let received = run(&["queues", "receive", "q", "--wait-timeout", "50"]).await;
    assert!(received.contains("ann.lee"), "{received}");
}

#[tokio::test]
async fn a_bridge_reads_stored_events_under_a_providers_name() {
    let remote = Server::start_with(options()).await;
    let bridge = |queue: &str, group: &str| {
        let source = json!({
            "address": remote.grpc(), "channel": "sales", "group": group,
            "client_id": "auth0|17", "auth_token": token("auth0|17", 3600),
        });
        json!({
            "name": queue,
            "source": {"kind": "kubemq.events-store", "properties": source},
            "target": {"kind": "kubemq.queue", "properties": {"channel": queue}},
        })
    };
    let bindings = json!([bridge("alone", ""), bridge("shared", "bridges")]);
    let local = Server::start_with(Options::of(&[&format!("KUBEMQ_BINDINGS={bindings}")])).await;

    for queue in ["alone", "shared"] {
        wait_until("an event to cross the bridge", WAIT_TIMEOUT, async || {
            store(&remote, &["a"]).await;
            shell::run(&local, &["queues", "peek", queue], "").await.status.success().then_some(())
        })
        .await;
    }
}
