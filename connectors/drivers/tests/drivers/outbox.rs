//! `stores.postgres` as a source. The system tests kill the broker and the database.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use kubemq_connectors::{FailureClass, Response, Sink};
use kubemq_drivers::sources::postgres::KIND;
use sqlx::{Connection as _, Executor as _, PgConnection};
use tokio::sync::Barrier;
use tokio_util::sync::CancellationToken;

use crate::brokers::{self, RunningSource};
use crate::compliance::{Properties, extended};
use crate::kinds;
use crate::servers::line::FaultProxy;
use crate::servers::postgres::Postgres;

fn outbox(port: u16, more: &[(&'static str, &str)]) -> Properties {
    extended(vec![("connection", Postgres::url(port)), ("table", "outbox".into())], more)
}

/// Waits until a query returns a value.
async fn wait_for(server: &Postgres, query: &str, expected: &str) {
    for _ in 0..600 {
        if server.query(query).as_deref() == Some(expected) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("{query} returns {:?}, not {expected}", server.query(query));
}

async fn start(columns: &str) -> Postgres {
    let server = Postgres::start(false).await;
    wait_for(&server, &format!("CREATE TABLE outbox (id bigserial PRIMARY KEY, {columns})"), "").await;
    server
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn rows_arrive_as_they_are_and_are_marked() {
    let server = start("body bytea, tags jsonb, topic text, total numeric, sent_at timestamptz").await;
    let port = server.process.port;
    let columns =
        [("body_column", "body"), ("tags_column", "tags"), ("channel_column", "topic"), ("sent_column", "sent_at")];
    let notified = [("notify_channel", "outbox"), ("poll_interval_seconds", "3600")];
    let mut source = RunningSource::open(&KIND, &extended(outbox(port, &columns), &notified)).await;
    source.assert_no_item().await;
    server.query(
        r#"INSERT INTO outbox (body, tags, topic) VALUES ('\x00ff', '{"a": "b", "n": 1.50}', 'eu'); NOTIFY outbox"#,
    );
    let item = source.next().await;
    assert_eq!(
        (&item.data[..], item.channel.as_str(), item.id.as_deref()),
        (&[0, 255][..], "eu", Some("postgres:outbox:1"))
    );
    assert_eq!(item.tags[..2], [("a".to_owned(), "b".to_owned()), ("n".to_owned(), "1.50".to_owned())]);
    assert!(brokers::ordering_key(&KIND, &outbox(port, &[]), &item).await.is_some());
    wait_for(&server, "SELECT count(sent_at) FROM outbox", "1").await;
    source.assert_no_item().await;
    source.stop().await;

    server.query("TRUNCATE outbox; INSERT INTO outbox (total) VALUES (12345678901234567890.10)");
    let mut source = RunningSource::open(&KIND, &outbox(port, &[])).await;
    let row = r#"{"id":2,"body":null,"tags":null,"topic":null,"total":12345678901234567890.10,"sent_at":null}"#;
    assert_eq!(source.next().await.data, row);
    source.stop().await;

    server.query("CREATE USER reader PASSWORD 'p'; GRANT SELECT ON outbox TO reader");
    let reader = format!("postgres://reader:p@127.0.0.1:{port}/postgres");
    let failure = kinds::source(KIND.about.name, &[("connection", &reader), ("table", "outbox")]).await.err().unwrap();
    assert!(failure.class() == FailureClass::Unavailable && failure.to_string().contains("42501"), "{failure}");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn no_row_is_missed_or_deleted_before_it_is_stored() {
    let server = start("body text").await;
    let proxy = FaultProxy::to(server.process.port).await;
    let insert = |values: &str| server.query(&format!("INSERT INTO outbox (body) {values}")).unwrap();
    let properties =
        outbox(proxy.port, &[("body_column", "body"), ("notify_channel", "outbox"), ("timeout_seconds", "2")]);
    let mut source = RunningSource::open(&KIND, &properties).await;

    let mut slow = PgConnection::connect(&Postgres::url(server.process.port)).await.unwrap();
    slow.execute(sqlx::raw_sql("BEGIN; INSERT INTO outbox (body) VALUES ('late')")).await.unwrap();
    insert("SELECT generate_series(1, 2000)");
    assert_eq!(source.receive_until("2000").await, (1..=2000).map(|number| number.to_string()).collect::<Vec<_>>());
    slow.execute(sqlx::raw_sql("COMMIT")).await.unwrap();
    assert_eq!(source.next().await.id.unwrap(), "postgres:outbox:1");

    source.set_accepting(false);
    insert("VALUES ('a'), ('b'), ('c')");
    tokio::time::sleep(Duration::from_secs(2)).await;
    wait_for(&server, "SELECT count(*) FROM outbox", "3").await;
    source.set_accepting(true);
    assert_eq!(source.receive_until("c").await, ["a", "b", "c"]);

    source.set_holding(true);
    insert("VALUES ('old'), ('other')");
    assert_eq!(source.next().await.data, "old");
    server.query("UPDATE outbox SET body = 'new' WHERE body = 'old'");
    source.set_holding(false);
    source.receive_until("new").await;

    for (body, fault) in
        [("closed", FaultProxy::close_existing as fn(&FaultProxy)), ("half-open", FaultProxy::strand_existing)]
    {
        fault(&proxy);
        insert(&format!("VALUES ('{body}')"));
        source.receive_until(body).await;
    }
    wait_for(&server, "SELECT count(*) FROM outbox", "0").await;
    source.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn a_row_without_a_body_is_not_an_empty_message() {
    let server = start("body text").await;
    server.query("INSERT INTO outbox (body) VALUES (NULL)");
    let mut source = RunningSource::open(&KIND, &outbox(server.process.port, &[("body_column", "body")])).await;
    let item = source.next().await;
    assert_eq!((item.metadata.as_str(), item.data.len()), ("{}", 0));
    source.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn a_target_that_collects_gets_all_pending_rows_at_once() {
    let server = start("body text").await;
    server.query("INSERT INTO outbox (body) VALUES ('a'), ('b'), ('c')");
    let url = Postgres::url(server.process.port);
    let mut source = kinds::source(KIND.about.name, &[("connection", &url), ("table", "outbox")]).await.unwrap();
    let batch = Arc::new(Barrier::new(3));
    let sink = Sink::new(move |_| {
        let batch = Arc::clone(&batch);
        async move {
            batch.wait().await;
            Ok(Response::done())
        }
        .boxed()
    });
    tokio::select! {
        result = source.run(sink.with_collecting(true), CancellationToken::new()) => panic!("{result:?}"),
        () = wait_for(&server, "SELECT count(*) FROM outbox", "0") => {}
    }
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn order_column_orders_rows_with_random_ids() {
    let server = start("key uuid DEFAULT gen_random_uuid(), body text").await;
    server.query("INSERT INTO outbox (body) SELECT generate_series(1, 50)").unwrap();

    let columns = [("id_column", "key"), ("order_column", "id"), ("body_column", "body")];
    let mut source = RunningSource::open(&KIND, &outbox(server.process.port, &columns)).await;

    assert_eq!(source.receive_until("50").await, (1..=50).map(|number| number.to_string()).collect::<Vec<_>>());
    source.stop().await;
}
