//! Guarantee: the manual's steps secure a new or a running cluster. `sdk::security` plays those that need a provider.

use kubemq_tests::manual::{between, examples};
use kubemq_tests::sdk::skips_without;
use kubemq_tests::walkthrough::{Reader, Step};

const PAGE: &str = include_str!("../../../deploy/examples/secure-cluster.md");

#[tokio::test]
async fn the_walkthrough_secures_three_nodes() {
    if skips_without("openssl") {
        return;
    }

    let mut reader = Reader::new();
    reader.follow(between(PAGE, "## Secure three nodes", "## Single sign-on")).await;

    reader.assert_fails("kubemq queues receive billing.invoices --token @orders.token", "access denied").await;
    reader
        .assert_fails("env -u KUBEMQ_TOKEN kubemq queues receive billing.invoices --client-id invoicing", "token")
        .await;
    reader.assert_fails("kubemq audit --token @orders.token", "admin").await;
    reader.assert_fails("kubemq cluster transfer n2 --token @orders.token", "admin").await;
    for sender in ["orders", "shipping"] {
        reader.run(&format!("kubemq queues send billing.invoices more --token @{sender}.token")).await.unwrap();
        let purge = format!("kubemq queues purge billing.invoices --yes --token @{sender}.token");
        reader.assert_fails(&purge, "access denied").await;
    }

    reader.run("cp orders.token leaked.token").await.unwrap();
    reader.follow(between(PAGE, "## Revoke a client", "To end the example")).await;
    reader.assert_fails("kubemq queues send shop.orders one --token @leaked.token", "password").await;
    reader.run("kubemq queues send shop.orders one --token @orders.token").await.unwrap();
}

#[tokio::test]
async fn a_running_cluster_is_secured_one_node_at_a_time() {
    if skips_without("openssl") {
        return;
    }

    let mut reader = Reader::new();
    reader.follow(between(PAGE, "## Secure three nodes", "Start the nodes. If")).await;

    let open_config = between(examples(PAGE, "yml")[0], "cluster:", "security:");
    reader.take(Step::Append { file: "open.yaml", text: open_config }).await;
    reader.run("for n in 0 1 2; do start $n open.yaml; done").await.unwrap();
    let all_ready = "for n in 0 1 2; do curl -sf localhost:$((8080 + n))/ready > /dev/null; done";
    reader.take(Step::Run { commands: all_ready, output: Some("") }).await;

    reader.run(between(PAGE, "for user in orders", "\n```")).await.unwrap();

    let open_send = "kubemq queues send billing.invoices open --address localhost:50001";
    let receive = "kubemq queues receive billing.invoices --ca tls/ca.pem --token @invoicing.token --raw";
    reader.run(open_send).await.unwrap();

    reader.run("stop 0; start 0 config.yaml; ready 0").await.unwrap();
    reader.take(Step::Run { commands: receive, output: Some("open") }).await;
    reader.run(open_send).await.unwrap();

    for node in [1, 2] {
        reader.run(&format!("stop {node}; start {node} config.yaml; ready {node}")).await.unwrap();
    }
    reader.take(Step::Run { commands: receive, output: Some("open") }).await;
    reader.assert_fails(&format!("{open_send} --ca tls/ca.pem"), "token").await;
}
