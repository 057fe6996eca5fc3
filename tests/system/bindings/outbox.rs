//! Guarantee: every committed row of an outbox table becomes a message, and always with the same id. The broker and the
//! database are killed alternately while several writers commit out of order.
//!
//! `KUBEMQ_KILL_ROUNDS` sets how many times each of the two is killed (default 3), and `KUBEMQ_OUTBOX_ROWS` the number
//! of rows (default 100,000).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_tests::settings::setting;
use kubemq_tests::{Client, Server, wait_until};

use super::BindingsFile;
use crate::servers::postgres::Postgres;

const WRITERS: usize = 4;
const ROWS_PER_TRANSACTION: usize = 500;
/// The source's maximum number of rows in flight. Each kill can duplicate this many.
const BATCH: usize = 500;
const TIMEOUT: Duration = Duration::from_secs(600);

const TABLES: &str =
    "CREATE TABLE orders (n int PRIMARY KEY); CREATE TABLE outbox (id bigserial PRIMARY KEY, body text)";

/// Commits one writer's share. A transaction that is repeated after a kill adds no second row for an order. Each writer
/// holds its transactions open for another time, so they commit out of the order of their ids.
#[expect(clippy::disallowed_methods, reason = "this test runs outside the simulation")]
fn write(port: u16, writer: usize, count: usize) {
    for first in (0..count).step_by(ROWS_PER_TRANSACTION).skip(writer).step_by(WRITERS) {
        let last = count.min(first + ROWS_PER_TRANSACTION) - 1;
        let transaction = format!(
            "WITH new AS \
             (INSERT INTO orders SELECT generate_series({first}, {last}) ON CONFLICT DO NOTHING RETURNING n) \
             INSERT INTO outbox (body) SELECT n FROM new; NOTIFY outbox; SELECT pg_sleep(0.{writer})"
        );
        let is_committed = (0..3000).any(|attempt| {
            std::thread::sleep(Duration::from_millis(if attempt == 0 { 0 } else { 100 }));
            Postgres::query_at(port, &transaction).is_some()
        });
        assert!(is_committed, "the database did not come back");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a real server: tests/services"]
#[expect(clippy::disallowed_methods, reason = "this test runs outside the simulation")]
async fn no_row_is_lost_when_broker_and_database_are_killed() {
    let (rounds, count) = (setting::<usize>("KUBEMQ_KILL_ROUNDS", 3), setting::<usize>("KUBEMQ_OUTBOX_ROWS", 100_000));
    let mut database = Postgres::start(true).await;
    let port = database.process.port;
    wait_until("tables", TIMEOUT, async || database.query(TABLES)).await;
    let binding = format!(
        "bindings:
  - name: outbox
    source:
      kind: stores.postgres
      properties: {{connection: '{}', table: outbox, body_column: body, notify_channel: outbox, batch_size: {BATCH}}}
    target: {{kind: kubemq.queue, properties: {{channel: orders}}}}
",
        Postgres::url(port)
    );
    let file = BindingsFile::new(&binding);
    let mut server = Server::start_with(file.options()).await;

    let writers: Vec<_> = (0..WRITERS).map(|writer| std::thread::spawn(move || write(port, writer, count))).collect();
    let relayed = async |rows: usize| {
        let query = "SELECT (SELECT count(*) FROM orders) - (SELECT count(*) FROM outbox)";
        let has_reached = async || (Postgres::query_at(port, query)?.parse::<usize>().ok()? >= rows).then_some(());
        wait_until("rows to be relayed", TIMEOUT, has_reached).await;
    };
    let step = count / (2 * rounds + 1);
    for round in 0..rounds {
        relayed(step * (2 * round + 1)).await;
        server.kill();
        server.restart().await;
        relayed(step * (2 * round + 2)).await;
        database.process.kill();
        database.process.run().await;
    }
    relayed(count).await;
    writers.into_iter().for_each(|writer| writer.join().expect("the writer to finish"));

    let client = Client::connect(&server.grpc()).await;
    let (mut ids, mut received) = (BTreeMap::new(), 0);
    loop {
        let messages = client.receive("orders", 1000, 5).await.messages;
        if messages.is_empty() {
            break;
        }
        received += messages.len();
        for message in messages {
            let id = ids.entry(message.body).or_insert_with(|| message.message_id.clone());
            assert_eq!(*id, message.message_id, "a duplicate has the id of the first message");
        }
    }
    assert_eq!((ids.len(), ids.values().collect::<BTreeSet<_>>().len()), (count, count), "rows and distinct ids");
    println!("{count} rows, {rounds} kills of each: none lost, {} duplicates", received - count);
    assert!(received - count <= 2 * rounds * BATCH, "{} messages were duplicated", received - count);
}
