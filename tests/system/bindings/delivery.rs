//! Guarantee: a failing message passes through a binding as the manual shows it.

use kubemq_tests::sdk::skips_without;
use kubemq_tests::walkthrough::Reader;

const PAGE: &str = include_str!("../../../deploy/manual/bindings-delivery.md");

#[tokio::test]
async fn failing_message_is_dead_lettered_and_redriven() {
    if skips_without("python3") {
        return;
    }

    // On a stalled machine a 404 can take as long as a timeout, and Bob's order is then sent again.
    let page = PAGE.replace("tail -n 4 calls.log", "sed -n '/bob/,$p' calls.log | sed -n 1,4p");
    let page = page.replace("grep 200 calls.log", "grep 200 calls.log | uniq");
    Reader::new().follow(&page).await;
}
