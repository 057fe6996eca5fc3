//! Guarantee: a failing message passes through a binding as the manual shows it.

use kubemq_tests::sdk::skips_without;
use kubemq_tests::walkthrough::Reader;

const PAGE: &str = include_str!("../../../deploy/manual/bindings-delivery.md");

#[tokio::test]
async fn failing_message_is_skipped_and_redriven() {
    if skips_without("python3") {
        return;
    }

    Reader::new().follow(PAGE).await;
}
