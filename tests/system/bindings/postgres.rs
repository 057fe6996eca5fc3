//! Guarantee: a message leaves its queue only after the target has confirmed it. The broker and the database are killed
//! alternately while messages flow from a queue into PostgreSQL. In the end every message is in the database, and
//! exactly once if its id is a unique key.
//!
//! `KUBEMQ_KILL_ROUNDS` sets how many times each of the two is killed (default 3), and `KUBEMQ_KILL_MESSAGES` the
//! number of messages (default 6000).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::BindingsFile;
use crate::servers::line::FaultProxy;
use crate::servers::postgres::Postgres;
use kubemq_proto::kubemq::{QueueMessage, QueueMessagesBatchRequest};
use kubemq_runtime::OnFailure;
use kubemq_tests::client::message;
use kubemq_tests::process::Options;
use kubemq_tests::settings::setting;
use kubemq_tests::wait::{WAIT_TIMEOUT, runtime};
use kubemq_tests::{Client, Server, sleep, wait_until};

/// The binding's maximum number of messages in flight. Each kill can duplicate this many.
const CONCURRENCY: usize = 16;
const BATCH: usize = 50;

/// `orders` has one row per message. `arrivals` gets one row per delivery, in the same transaction.
const TABLES: &str = "CREATE TABLE orders (id text PRIMARY KEY, body text); CREATE TABLE arrivals (id text)";

fn binding(connection: &str) -> String {
    format!(
        "bindings:
  - name: orders
    concurrency: {CONCURRENCY}
    order: none
    source: {{kind: kubemq.queue, properties: {{channel: orders}}}}
    target:
      kind: stores.postgres
      properties:
        connection: {connection}
        statement: >
          INSERT INTO orders (id, body) VALUES (:message_id, :body) ON CONFLICT (id) DO NOTHING;
          INSERT INTO arrivals (id) VALUES (:message_id)
"
    )
}

/// Retries a batch until the broker has confirmed all of it.
async fn deliver(address: &str, messages: Vec<QueueMessage>) {
    loop {
        if let Ok(client) = Client::try_connect(address).await {
            let request = QueueMessagesBatchRequest { batch_id: String::new(), messages: messages.clone() };
            match client.api.clone().send_queue_messages_batch(request).await {
                Ok(response) if !response.get_ref().have_errors => return,
                _ => {}
            }
        }
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a real server: tests/services"]
async fn no_message_is_lost_when_broker_and_database_are_killed() {
    let (rounds, count) = (setting::<usize>("KUBEMQ_KILL_ROUNDS", 3), setting::<usize>("KUBEMQ_KILL_MESSAGES", 6000));
    let mut database = Postgres::start(true).await;
    wait_until("tables", Duration::from_secs(30), async || database.query(TABLES)).await;
    let file = BindingsFile::new(&binding(&Postgres::url(database.process.port)));
    let mut server = Server::start_with(file.options()).await;

    let (address, sent) = (server.grpc(), Arc::new(AtomicUsize::new(0)));
    let sender = runtime().tasks.spawn("sender", OnFailure::Log, {
        let sent = sent.clone();
        async move {
            for first in (0..count).step_by(BATCH) {
                let one = |number: usize| QueueMessage {
                    message_id: format!("m{number}"),
                    ..message("orders", format!("order {number}"))
                };
                deliver(&address, (first..count.min(first + BATCH)).map(one).collect()).await;
                sent.store(count.min(first + BATCH), Ordering::Relaxed);
            }
        }
    });
    for round in 1..=rounds {
        // Each kill happens while messages are flowing, and neither waits for full recovery from the other.
        let threshold = count * round / (rounds + 1);
        let threshold_reached = || sent.load(Ordering::Relaxed) >= threshold;
        wait_until("messages", Duration::from_secs(300), async || threshold_reached().then_some(())).await;
        server.kill();
        server.restart().await;
        sleep(Duration::from_millis(100)).await;
        database.process.kill();
        sleep(Duration::from_millis(100)).await;
        database.process.run().await;
        wait_until("the database", Duration::from_secs(60), async || database.query("SELECT 1")).await;
    }
    sender.await.expect("the sender to finish");

    let all = count.to_string();
    let all_arrived = async || (database.query("SELECT count(*) FROM orders")? == all).then_some(());
    wait_until("all messages", Duration::from_secs(300), all_arrived).await;
    let arrivals = database.query("SELECT count(*) FROM arrivals").expect("the database to be running");
    let duplicates = arrivals.parse::<usize>().expect("a number") - count;
    println!("{count} messages, {rounds} kills of each: none lost, {duplicates} duplicates");
    // A batch whose confirmation was lost in a kill is also sent twice.
    assert!(duplicates <= rounds * (2 * CONCURRENCY + BATCH), "{duplicates} messages were duplicated");
}

/// A session that stays open could still deliver a write that waits in the network.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a real server: tests/services"]
async fn binding_ends_the_session_of_its_earlier_run_but_not_that_of_another_broker() {
    let database = Postgres::start(false).await;
    let tables = format!("{TABLES}; ALTER TABLE orders ADD pid int DEFAULT pg_backend_pid()");
    wait_until("tables", WAIT_TIMEOUT, async || database.query(&tables)).await;

    let proxy = FaultProxy::to(database.process.port).await;
    let file = BindingsFile::new(&binding(&Postgres::url(proxy.port)));
    let options = || Options { errors_expected: false, ..file.options() };
    let write = async |server: &Server, id: &str| {
        deliver(&server.grpc(), vec![QueueMessage { message_id: id.to_owned(), ..message("orders", "order") }]).await;
        let written = format!("SELECT id FROM orders WHERE id = '{id}'");
        wait_until("the row", WAIT_TIMEOUT, async || database.query(&written).filter(|found| found == id)).await;
    };

    let other = Server::start_with(options()).await;
    write(&other, "other").await;
    let mut server = Server::start_with(options()).await;
    write(&server, "earlier").await;

    proxy.strand_existing();
    server.kill();
    server.restart().await;
    write(&server, "later").await;

    let open = "SELECT string_agg(id, ' ' ORDER BY id) FROM orders JOIN pg_stat_activity USING (pid)";
    let expected = async || database.query(open).filter(|ids| ids == "later other");
    wait_until("the earlier session to end", WAIT_TIMEOUT, expected).await;
}
