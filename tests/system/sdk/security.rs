//! The manual's page on security, on three nodes with a real OpenID Connect provider and the Python SDK.

use std::time::Duration;

use kubemq_tests::manual::between;
use kubemq_tests::sdk::{install, skips_without};
use kubemq_tests::wait::{WAIT_TIMEOUT, sleep};
use kubemq_tests::wait_until;
use kubemq_tests::walkthrough::{Reader, Step};

const PAGE: &str = include_str!("../../../deploy/manual/security.md");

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
