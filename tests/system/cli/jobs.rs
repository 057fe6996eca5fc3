//! The commands that browse, run jobs, move offsets and read the audit trail.

use kubemq_proto::kubemq::QueueMessage;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::shell::{finish, program, run};
use kubemq_tests::stored::from_first;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, connected, message, wait_until};
use serde_json::Value;

use super::operations::column;

/// Returns a message as a binding leaves it in the queue `dead`.
fn dead_letter(body: &str, region: &str) -> QueueMessage {
    let tags = [("x-source", "orders"), ("x-error", "no\u{1b}[2J"), ("region", region)];
    QueueMessage {
        tags: tags.map(|(name, value)| (name.into(), value.into())).into(),
        ..message("dead", body.to_owned())
    }
}

#[tokio::test]
async fn dead_letters_are_found_counted_redriven_and_audited() {
    let (server, client) = connected().await;
    // A tag names an origin only if that queue exists.
    client.manage("create-channel", &[("channel_type", "queues"), ("channel", "orders")]).await.unwrap();
    let large = "x".repeat(5000);
    client.fill_with([dead_letter("a\n\u{1b}[0m", "eu"), dead_letter("b", "us"), dead_letter(&large, "eu")]).await;
    client.fill("dead", (0..150).map(|number| number.to_string())).await;
    let kubemq = async |line: &str| run(&server, &line.split(' ').collect::<Vec<_>>(), "").await;
    assert_eq!(column(&kubemq("queues browse dead --tag region=eu").await, "/sequence"), [1, 3]);
    assert_eq!(
        column(&kubemq("queues browse dead --from 3 --messages 120").await, "/sequence"),
        Vec::from_iter(3..123)
    );
    assert_eq!(printed(&kubemq("queues browse dead --sequence 3 --raw").await, 0), large);
    printed(&kubemq("queues browse dead --text nowhere").await, 3);
    let table = server.manage(&["queues", "browse", "dead", "--messages", "1"]).await;
    assert!(table.contains("orders  no\\u001b[2J  a\\n\\u001b[0m\n") && !table.contains('\u{1b}'), "{table}");

    assert_eq!(column(&kubemq("queues redrive dead --dry-run").await, "/count"), [3]);
    let redriven = kubemq("queues redrive dead --tag region=us --yes").await;
    assert_eq!(column(&redriven, "/done"), [1]);
    assert!(printed(&redriven, 0).contains("This will redrive 1 of the 153 messages in 'dead' to its origin"));
    server.wait_for_queue("orders", &["b"]).await;
    printed(&kubemq("queues redrive dead --tag region=us").await, 3);
    assert_eq!(column(&kubemq("queues remove dead --sequence 1,3").await, "/done"), [2]);
    let slow = column(&kubemq("queues move dead parked --rate 1 --detach").await, "/id").remove(0);
    assert_eq!(column(&kubemq(&format!("jobs cancel {}", slow.as_str().unwrap())).await, "/state"), ["canceled"]);
    printed(&kubemq(&format!("jobs watch {}", slow.as_str().unwrap())).await, 1);
    assert_eq!(column(&kubemq("jobs").await, "/spec/action"), ["move", "delete", "redrive"]);
    assert_eq!(column(&kubemq("audit --search job. --limit 2").await, "/action"), ["job.cancel", "job.start"]);
}

#[tokio::test]
async fn an_offset_is_reset_after_its_effect_is_shown() {
    let (server, client) = connected().await;
    client.store("prices", 0..5).await;
    let mut subscription = client.read(from_first("prices", "shop")).await;
    subscription.sequences(5).await;
    let kubemq = async |line: &str| run(&server, &line.split(' ').collect::<Vec<_>>(), "").await;
    let lag_is = async |lag: u64| {
        let has_lag = async || (column(&kubemq("subscribers list prices").await, "/lag") == [lag]).then_some(());
        wait_until("the offset", WAIT_TIMEOUT, has_lag).await;
    };
    lag_is(0).await;
    assert_eq!(column(&kubemq("subscribers reset prices --client shop --to first --dry-run").await, "/after/lag"), [5]);
    let reset = printed(&kubemq("subscribers reset prices --client shop --to 4 --yes").await, 0);
    assert!(reset.contains("from sequence 5 to 3, so it will receive 2 events again"), "{reset}");
    lag_is(2).await;
    assert_eq!(column(&kubemq("events_store browse prices --reverse -m 1").await, "/sequence"), [5]);
    printed(&kubemq("subscribers delete prices --client shop --yes").await, 0);
    assert_eq!(column(&kubemq("subscribers list prices").await, "/name"), [Value::Null; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_followed_through_the_death_of_its_node() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let survivor = Client::connect(&cluster.nodes[(leader + 1) % 3].grpc()).await;
    survivor.fill("from", (0..400).map(|number| number.to_string())).await;
    let addresses = [leader, (leader + 1) % 3].map(|node| cluster.nodes[node].grpc()).join(",");
    let flags = ["--address", &addresses, "--output", "json"];
    let mut command = program();
    command.args(["queues", "move", "from", "to", "--rate", "100"]).args(flags);
    let following = command.spawn().unwrap();
    let jobs = async || column(&kubemq(&[&["jobs"][..], &flags].concat()).await, "/done");
    // The job starts before the command gets the response with its id, so the first step is too early for the kill.
    let has_run_for_a_second = async || jobs().await.pop().filter(|done| done.as_u64() >= Some(100));
    wait_until("some progress", WAIT_TIMEOUT, has_run_for_a_second).await;
    cluster.nodes[leader].kill();
    assert_eq!(column(&finish(following, "").await, "/done"), [400]);
}
