//! The manual's page on security, on three nodes with unchanged clients and a real OpenID Connect provider.

use std::time::Duration;

use kubemq_tests::manual::between;
use kubemq_tests::sdk::{directory, install, skips_without};
use kubemq_tests::wait::{WAIT_TIMEOUT, sleep};
use kubemq_tests::wait_until;
use kubemq_tests::walkthrough::{Reader, Step};

const PAGE: &str = include_str!("../../../deploy/examples/secure-cluster.md");

/// Replaces the page's five minutes, so that the worker outlasts its first token.
const TOKEN_LIFETIME: Duration = Duration::from_secs(10);
/// How long the broker accepts a token after its expiry.
const CLOCK_SKEW: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the page, changed to use the pinned packages and short-lived tokens.
fn page() -> String {
    let line_with = |text| PAGE.lines().find(|line| line.contains(text)).unwrap();

    PAGE.replace(line_with("npm install"), &format!("ln -s {}/node_modules .", install("provider").display()))
        .replace(line_with("pip install"), &format!("PATH={}/bin:$PATH", install("python").display()))
        .replace("ClientCredentials: 300", &format!("ClientCredentials: {}", TOKEN_LIFETIME.as_secs()))
}

/// Waits until the broker rejects every token that the provider has issued so far.
async fn wait_for_expiry(reader: &mut Reader) {
    let fetch = between(PAGE, "curl -sf --cacert tls/ca.pem -u reports", "\n```");
    reader.run(fetch).await.unwrap();

    wait_until("the token to expire", TOKEN_LIFETIME + CLOCK_SKEW + WAIT_TIMEOUT, async || {
        sleep(POLL_INTERVAL).await;
        let error = reader.run("kubemq queues list --token @reports.token").await.err()?;
        error.contains("expired").then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs Node and the Python SDK: run `tests/run sdk`"]
async fn the_page_works_with_a_real_provider() {
    if ["python3", "npm", "openssl"].into_iter().any(skips_without) {
        return;
    }

    let page = page();
    let mut reader = Reader::new();
    reader.follow(between(&page, "## Secure three nodes", "## Renew a token")).await;

    let other_team = "kubemq queues receive shop.orders --token @reports.token";
    reader.assert_fails(other_team, "access denied").await;
    reader.assert_fails(&format!("{other_team} --client-id orders"), "access denied").await;

    reader.follow(between(&page, "## Renew a token", "## Revoke a client")).await;
    wait_for_expiry(&mut reader).await;
    reader.run("kubemq queues send billing.invoices 'invoice 4' --token @orders.token").await.unwrap();
    reader.take(Step::Run { commands: "cat worker.log", output: Some("invoice 3\ninvoice 4") }).await;

    reader.follow(between(&page, "## Revoke a client", "## Secure a running cluster")).await;
}

/// Writes the settings of Kafka's Java client, which uses the other SCRAM mechanism than the page.
const JAVA_PROPERTIES: &str = r#"cat > java.properties <<END
security.protocol=SASL_SSL
ssl.truststore.type=PEM
ssl.truststore.location=tls/ca.pem
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
username="orders" password="$(cut -d: -f2 orders.token)";
END"#;

#[tokio::test]
#[ignore = "needs Go, Python and Java: run `tests/run sdk`"]
async fn the_users_of_the_page_work_with_four_clients() {
    if ["go", "python3", "java", "mvn", "openssl"].into_iter().any(skips_without) {
        return;
    }

    let sources = directory().display().to_string();
    let go = format!("{}/secured localhost:50001", install("go1").display());
    let python = format!("{}/bin/python -B {sources}/python/secured.py localhost:50002", install("python").display());
    let librdkafka = format!(
        "{}/bin/python -B {sources}/kafka/python/produce.py orders.properties",
        install("kafka/python").display()
    );
    let java = format!(
        "{sources}/kafka/java/tool {} consumer.ConsoleConsumer --bootstrap-server localhost:9193 \
         --command-config java.properties --from-beginning --max-messages 1 --topic",
        install("kafka/java").display()
    );

    let mut reader = Reader::new();
    reader.follow(between(PAGE, "## Secure three nodes", "## Tokens and a policy")).await;
    reader.run(JAVA_PROPERTIES).await.unwrap();
    reader.run("admin=$KUBEMQ_TOKEN; KUBEMQ_TOKEN=$(cat orders.token)").await.unwrap();

    for sdk in [&go, &python] {
        assert_eq!(reader.run(&format!("{sdk} orders shop.orders")).await.unwrap(), "one espresso\n");
        reader.assert_fails(&format!("{sdk} orders billing.refunds"), "access denied").await;
    }

    reader.run(&format!("{librdkafka} shop.sales espresso")).await.unwrap();
    reader.assert_fails(&format!("{librdkafka} billing.sales espresso"), "TOPIC_AUTHORIZATION_FAILED").await;
    let consumed = reader.run(&format!("{java} shop.sales")).await.unwrap();
    assert!(consumed.lines().any(|line| line == "espresso"), "{consumed}");

    reader.run("kubemq users password orders --token $admin").await.unwrap();
    reader.assert_fails(&format!("{go} orders shop.orders"), "password").await;
    reader.assert_fails(&format!("{librdkafka} shop.sales espresso"), "password").await;

    // This SDK gives the same text for every failure of its stream.
    reader.assert_fails(&format!("{python} orders shop.orders"), "Disconnected from server").await;
}
