//! The transform `debezium` mirrors a table exactly, or fails. The events are real ones, which `capture` has recorded.

use std::collections::BTreeMap;

use kubemq_connectors::transform::Transform;
use kubemq_connectors::{Failure, FailureClass, Message, Request, Target, TargetKind};
use kubemq_drivers::targets::sql::{MYSQL, POSTGRES};
use serde_json::{Value, json};

use crate::compliance::{Properties, connected, extended};
use crate::servers::mysql::Mysql;
use crate::servers::postgres::Postgres;
use crate::sql::run;

/// Returns the recorded events of a table as a Kafka source delivers them, each with its schemas.
fn events(recording: &str, table: &str) -> Vec<Message> {
    let mut schemas = BTreeMap::new();
    let mut messages = Vec::new();

    for line in recording.lines() {
        let record: Value = serde_json::from_str(line).unwrap();
        let mut part = |name: &'static str| {
            if let Some(schema) = record[name].get("schema") {
                schemas.insert(name, schema.clone());
            }
            json!({"schema": schemas[name], "payload": record[name]["payload"]}).to_string()
        };

        let mut message = Message { tags: [("kafka.key".to_owned(), part("key"))].into(), ..Message::default() };
        if record["value"].is_null() {
            message.tags.insert("kafka.tombstone".to_owned(), "true".to_owned());
        } else {
            message.body = part("value").into();
        }
        if record["topic"].as_str().unwrap().ends_with(table) {
            messages.push(message);
        }
    }
    messages
}

async fn write(target: &dyn Target, program: &str, event: &Message) -> Result<(), Failure> {
    for output in Transform::compile(program).unwrap().run_blocking(event)? {
        target.execute(Request::raw(output)).await?;
    }
    Ok(())
}

/// Writes the events of the table `items` to the table `mirror`.
async fn mirror(kind: &TargetKind, connection: &Properties, recording: &str) {
    let settings = [("table", "mirror"), ("key", "id,day"), ("delete_on_tombstone", "true")];
    let target = connected(kind, &extended(connection.clone(), &settings)).await;

    for event in events(recording, "items") {
        // The manual's way to leave out a column must also work for deletions and tombstones.
        write(&*target, "del(.body | objects | .payload.after.other) | debezium", &event).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn postgres_table_is_mirrored_exactly_or_not_at_all() {
    let server = Postgres::start(false).await;
    let connection = vec![("connection", Postgres::url(server.process.port))];
    let admin = connected(&POSTGRES, &connection).await;
    run(&*admin, "exec", include_str!("postgres.sql")).await;

    let contents =
        async |table: &str| run(&*admin, "query", &format!("select t::text from {table} t order by id")).await;
    for recording in [include_str!("postgres.jsonl"), include_str!("postgres_strings.jsonl")] {
        run(&*admin, "exec", "drop table if exists mirror; create table mirror (like items including all)").await;
        mirror(&POSTGRES, &connection, recording).await;
        assert_eq!(contents("mirror").await, contents("items").await);
    }

    let target = connected(&POSTGRES, &extended(connection, &[("table", "lossy"), ("key", "id")])).await;
    let event = events(include_str!("postgres.jsonl"), "lossy").pop().unwrap();
    for (columns, advice) in [
        ("wait", "interval.handling.mode"),
        ("born", "years 1 to 9999"),
        ("some_bits any_bits", "bit(N)"),
        ("prose photo doc numbers names uuids pairs", "REPLICA IDENTITY FULL"),
    ] {
        for column in columns.split(' ') {
            let program = format!(".body.payload.after |= {{id, {column}}} | debezium");
            let failure = write(&*target, &program, &event).await.expect_err(column);

            let text = failure.to_string();
            assert_eq!(failure.class(), FailureClass::Permanent, "{text}");
            assert!(text.contains(&format!("column `{column}`")) && text.contains(advice), "{text}");
        }
    }
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn mariadb_table_is_mirrored_exactly() {
    let server = Mysql::start().await;
    let connection = vec![("connection", Mysql::address(server.process.port))];
    let admin = connected(&MYSQL, &connection).await;
    run(&*admin, "exec", include_str!("mariadb.sql")).await;

    run(&*admin, "exec", "create table mirror like items").await;
    mirror(&MYSQL, &connection, include_str!("mariadb.jsonl")).await;

    for column in run(&*admin, "query", "show columns from items").await.as_array().unwrap() {
        let name = column["Field"].as_str().unwrap();
        let contents = async |table: &str| {
            run(&*admin, "query", &format!("select hex(cast({name} as binary)) from {table} order by id")).await
        };
        assert_eq!(contents("mirror").await, contents("items").await, "{name}");
    }
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn postgres_stores_json_that_only_looks_typed_as_it_is() {
    let server = Postgres::start(false).await;
    let connection = vec![("connection", Postgres::url(server.process.port))];
    let admin = connected(&POSTGRES, &connection).await;
    run(&*admin, "exec", "create table docs (one jsonb, many jsonb[])").await;

    let row = json!({"one": {"$kubemq.json": "1"}, "many": [{"$kubemq.bytes": "MQ=="}, {"$kubemq.bits": "x"}]});
    let message = Message { body: row.to_string().into(), ..Message::default() };
    for setting in [("table", "docs"), ("statement", "insert into docs values (:body.one, :body.many)")] {
        let target = connected(&POSTGRES, &extended(connection.clone(), &[setting])).await;
        target.execute(Request::raw(message.clone())).await.unwrap();
        write(&*target, "def debezium: .; debezium", &message).await.unwrap();
    }

    let exact = format!("select count(*) from docs where to_jsonb(docs) = '{row}'");
    assert_eq!(run(&*admin, "query", &exact).await, json!([{"count": 4}]));
}

/// Returns an event for a row whose columns are plain strings and integers.
fn plain_event(row: &Value) -> Message {
    let column = |(name, value): (&String, &Value)| json!({"field": name, "type": if value.is_string() { "string" } else { "int32" }});
    let columns: Vec<Value> = row.as_object().unwrap().iter().map(column).collect();
    let schema = json!({"fields": [{"field": "after", "type": "struct", "fields": columns}]});

    let event = json!({"schema": schema, "payload": {"op": "c", "after": row}});
    Message { body: event.to_string().into(), ..Message::default() }
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn mariadb_keeps_a_key_of_zero_and_json_that_arrives_as_text() {
    let server = Mysql::start().await;
    let connection = vec![("connection", Mysql::address(server.process.port))];
    let admin = connected(&MYSQL, &connection).await;
    run(&*admin, "exec", "create table docs (id int auto_increment primary key, doc json)").await;

    for setting in [("table", "docs"), ("statement", "insert into docs values (:body.id, :body.doc)")] {
        let target = connected(&MYSQL, &extended(connection.clone(), &[setting])).await;
        write(&*target, "debezium", &plain_event(&json!({"id": 0, "doc": r#"{"price": 12}"#}))).await.unwrap();

        let stored =
            run(&*admin, "query", "select id, cast(json_value(doc, '$.price') as signed) as n from docs").await;
        assert_eq!(stored, json!([{"id": 0, "n": 12}]), "{setting:?}");
        run(&*admin, "exec", "delete from docs").await;
    }

    let target = connected(&MYSQL, &extended(connection, &[("table", "docs")])).await;
    target.execute(Request::raw(Message { body: r#"{"id":0}"#.into(), ..Message::default() })).await.unwrap();
    assert_eq!(run(&*admin, "query", "select id from docs").await, json!([{"id": 1}]), "only a copy keeps the 0");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn postgres_identity_gets_the_number_of_the_source_or_the_row_fails() {
    let server = Postgres::start(false).await;
    let connection = vec![("connection", Postgres::url(server.process.port))];
    let admin = connected(&POSTGRES, &connection).await;
    run(&*admin, "exec", "create table t (id int primary key, serial int generated always as identity, n int)").await;
    let target = connected(&POSTGRES, &extended(connection, &[("table", "t"), ("key", "id")])).await;

    let same = [json!({"id": 1, "serial": 70}), json!({"id": 1, "serial": 70, "n": 2}), json!({"id": 1, "serial": 70})];
    for row in same {
        write(&*target, "debezium", &plain_event(&row)).await.unwrap();
    }
    for row in [json!({"id": 1, "serial": 71}), json!({"id": 1, "serial": 71, "n": 3})] {
        let failure = write(&*target, "debezium", &plain_event(&row)).await.unwrap_err();
        assert_eq!(failure.class(), FailureClass::Permanent, "{failure}");
        assert!(failure.to_string().contains("`serial` cannot be changed to 71"), "{failure}");
    }
    assert_eq!(run(&*admin, "query", "select serial, n from t").await, json!([{"serial": 70, "n": 2}]));
}

#[test]
fn manual_has_the_settings_without_which_events_lack_values() {
    let manual = include_str!("../../../../../deploy/manual/bindings-sql.md");

    for setting in [
        "enable.time.adjuster=false",
        "event.converting.failure.handling.mode=fail",
        "include.unknown.datatypes=true",
        "skipped.operations=none",
    ] {
        assert!(manual.contains(setting), "{setting}");
    }
}

/// Returns the bodies of an event's outputs, or its error.
fn outcome(event: &Value) -> String {
    let message = Message { body: event.to_string().into(), ..Message::default() };
    match Transform::compile("debezium").unwrap().run_blocking(&message) {
        Ok(outputs) => outputs.iter().map(|output| String::from_utf8_lossy(&output.body)).collect(),
        Err(failure) => failure.to_string(),
    }
}

#[test]
fn values_that_the_recordings_lack_are_converted_or_rejected() {
    let decimal = "org.apache.kafka.connect.data.Decimal";
    for (name, parameters, value, expected) in [
        (decimal, json!({"scale": "-2"}), json!("/w=="), ":-100}"),
        (decimal, json!({"scale": "2"}), json!(1.5), ":1.5}"),
        (decimal, json!({"scale": "2"}), json!("?"), "as base64"),
        (decimal, json!({"scale": "2000000000"}), json!("AQ=="), "allocated more than"),
        ("org.apache.kafka.connect.data.Time", json!({}), json!(86_400_000), r#""24:00:00""#),
        ("io.debezium.time.NanoTime", json!({}), json!(100), r#""00:00:00.0000001""#),
        ("io.debezium.time.NanoTimestamp", json!({}), json!(-100), r#""1969-12-31T23:59:59.9999999""#),
        ("io.debezium.time.Timestamp", json!({}), json!(i64::MAX / 2), "years 1 to 9999"),
        ("io.debezium.data.Bits", json!({"length": "2"}), json!("BA=="), "more than 2 bits"),
        ("io.debezium.data.Json", json!({}), json!(r#"{"$kubemq.bits":"1"}"#), "$kubemq.json"),
        ("com.example.Money", json!({}), json!(1), "column `a`: the type com.example.Money cannot be converted"),
    ] {
        let kind = if value.is_string() { "bytes" } else { "int64" };
        let column = json!({"field": "a", "type": kind, "name": name, "parameters": parameters});
        let schema = json!({"fields": [{"field": "after", "type": "struct", "fields": [column]}]});

        let found = outcome(&json!({"schema": schema, "payload": {"op": "r", "after": {"a": value}}}));
        assert!(found.contains(expected), "{name}: {found}");
    }
}

#[test]
fn only_events_that_change_no_row_are_dropped() {
    assert_eq!(outcome(&json!({"schema": {"name": "io.debezium.connector.common.Heartbeat"}, "payload": {}})), "");
    assert_eq!(outcome(&json!({"schema": {}, "payload": {"op": "m"}})), "");

    assert!(outcome(&json!({"op": "c", "after": {"id": 1}})).contains("schemas.enable"));
    assert!(outcome(&json!({"schema": {}, "payload": {"op": "t"}})).contains("truncated"));
    assert!(outcome(&json!({"schema": {}, "payload": {"id": 1}})).contains("whole envelope"));
}

#[test]
fn map_that_looks_like_a_typed_value_is_rejected() {
    let column = json!({"field": "a", "type": "map", "values": {"type": "string"}});
    let schema = json!({"fields": [{"field": "after", "type": "struct", "fields": [column]}]});
    let payload = json!({"op": "c", "after": {"a": {"$kubemq.json": "b=>c"}}});

    assert!(outcome(&json!({"schema": schema, "payload": payload})).contains("reserved key"));
}
