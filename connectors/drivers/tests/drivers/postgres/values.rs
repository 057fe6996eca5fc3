//! Values that PostgreSQL would change or reject if they were passed on as they are.

use kubemq_connectors::{FailureClass, Fault};
use kubemq_drivers::targets::sql::POSTGRES;
use serde_json::json;

use super::{exec, prepared, properties, query};
use crate::compliance::{connected, extended, message};
use crate::servers::postgres::Postgres;

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn offsets_and_json_elements_keep_their_meaning() {
    let tables = "create domain moment as timestamp;
        create table t (at timestamp, own moment, ats timestamp[], docs jsonb[], day date, hour time)";
    let (server, admin) = prepared(tables).await;
    let statement = "insert into t values (:body.at, :body.own, :body.ats, :body.docs, :body.day, :body.hour)";
    let tokyo = "2024-06-01T12:00:00+09:00";
    let utc = "2024-06-01T03:00:00Z";
    let docs = json!(["5", "red", 5, [1], {"a": "\""}]);
    let body = json!({"at": tokyo, "own": tokyo, "ats": [tokyo, "2024-06-01 03:00"], "docs": docs}).to_string();
    for mode in [("table", "t"), ("statement", statement)] {
        exec(&*admin, "truncate t").await;
        let target = connected(&POSTGRES, &extended(properties(server.process.port), &[mode])).await;
        target.execute(message("m", body.as_bytes())).await.unwrap();
        for changed in [r#"{"day":200115}"#, r#"{"hour":"12:00:00+09:00"}"#] {
            let failure = target.execute(message("m", changed.as_bytes())).await.unwrap_err();
            assert_eq!(failure.class(), FailureClass::Permanent, "{failure}");
        }
        let failure = target.execute(message("m", br#"{"day":1}"#)).await.unwrap_err();
        assert!(failure.to_string().contains("day`: a number is not a date"), "{failure}");

        let stored = query(&*admin, "select at, own, ats, docs from t").await;
        assert_eq!(stored, json!([{"at": utc, "own": utc, "ats": [utc, utc], "docs": docs}]));
    }
    let url = format!("{}?timezone=Asia/Tokyo", Postgres::url(server.process.port));
    let zoned = connected(&POSTGRES, &vec![("connection", url)]).await;
    let local = query(&*zoned, "select extract(hour from timestamptz '2024-06-01 03:00Z')::int as h, 1 as h").await;
    assert_eq!(local, json!([{"h_1": 12, "h": 1}]));
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn identity_is_written_only_as_the_key_and_no_value_is_dropped() {
    let (server, admin) =
        prepared("create table t (id int generated always as identity primary key, sku text unique, n int)").await;
    let keyed_by = |key| extended(properties(server.process.port), &[("table", "t"), ("key", key)]);
    let by_sku = connected(&POSTGRES, &keyed_by("sku")).await;
    for (body, fault) in [
        (r#"{"id":50,"sku":"a"}"#, Fault::Setup),
        (r#"{"sku":"a","n":1,"N":0}"#, Fault::Message),
        (r#"{"x":0}"#, Fault::Message),
    ] {
        assert_eq!(by_sku.execute(message("m", body.as_bytes())).await.unwrap_err().fault(), fault, "{body}");
    }
    let ignoring = connected(&POSTGRES, &extended(keyed_by("sku"), &[("ignore_fields", "id")])).await;
    ignoring.execute(message("m", br#"{"id":50,"sku":"a","n":1}"#)).await.unwrap();
    by_sku.execute(message("m", br#"{"id":null,"sku":"a","n":2}"#)).await.unwrap();

    let target = connected(&POSTGRES, &keyed_by("id")).await;
    for body in [r#"{"id":70,"n":3}"#, r#"{"id":70,"n":4}"#, r#"{"n":5}"#] {
        target.execute(message("m", body.as_bytes())).await.unwrap();
    }
    let stored = query(&*admin, "select id >= 50 as own, n from t order by n").await;
    assert_eq!(stored, json!([{"own": false, "n": 2}, {"own": true, "n": 4}, {"own": false, "n": 5}]));
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn multiranges_are_written_by_a_table_and_by_a_statement() {
    let tables = "create domain slots as int4multirange; create type plan as (free slots); create table t (
        id int, code char(2), doc jsonb, own slots, many int4multirange[], plan plan, local tsmultirange)";
    let (server, admin) = prepared(tables).await;
    let row = json!({"id": 1, "code": "AT", "doc": "a", "own": "{[1,3)}", "many": ["{[4,5),[7,8)}"], "plan": "({})"});
    let statement =
        "insert into t values (:body.id, :body.code, :body.doc, :body.own, :body.many, :body.plan, :body.local)";

    for setting in [("table", "t"), ("statement", statement)] {
        let target = connected(&POSTGRES, &extended(properties(server.process.port), &[setting])).await;
        target.execute(message("m", row.to_string().as_bytes())).await.unwrap();

        for changed in [r#"{"code":"AUT"}"#, r#"{"local":"{[2025-01-27 10:00+02,)}"}"#] {
            assert_eq!(target.execute(message("m", changed.as_bytes())).await.unwrap_err().fault(), Fault::Message);
        }
    }

    let stored = json!({"code": "AT", "doc": "a", "own": "{[1,3)}", "first": "{[4,5),[7,8)}", "plan": "({})"});
    let found = query(&*admin, "select code, doc, own::text, many[1]::text as first, plan::text from t").await;
    assert_eq!(found, json!([stored, stored]));
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn no_cast_cuts_or_pads_a_value() {
    let types = "create domain country as char(2); create domain member as country; create domain mask as bit(3);
        create domain codes as varchar(2)[]; create type pair as (a country, b int);
        create type shift as range (subtype = timestamp)";
    let (server, admin) = prepared(types).await;

    for (column_type, fitting, changed) in [
        ("country", "AT", "AUT"),
        ("member", "AT", "AUT"),
        ("country[]", "{AT}", "{AUT}"),
        ("codes", "{AT}", "{AUT}"),
        ("pair", "(AT,1)", "(AUT,1)"),
        ("mask", "101", "1"),
        ("name", "a", &"a".repeat(64)),
        (r#""char""#, "a", "ab"),
        ("shift", "empty", "[2026-01-01T10:00+02:00,)"),
    ] {
        exec(&*admin, &format!("drop table if exists t; create table t (v {column_type})")).await;
        for mode in [("table", "t"), ("statement", "insert into t values (:body.v)")] {
            let target = connected(&POSTGRES, &extended(properties(server.process.port), &[mode])).await;
            let write =
                async |value: &str| target.execute(message("m", json!({"v": value}).to_string().as_bytes())).await;

            write(fitting).await.expect(column_type);
            assert_eq!(write(changed).await.expect_err(column_type).class(), FailureClass::Permanent, "{column_type}");
        }
        assert_eq!(query(&*admin, "select distinct v::text from t").await, json!([{"v": fitting}]));
    }

    exec(&*admin, "create table waits (wait interval)").await;
    let target = connected(&POSTGRES, &extended(properties(server.process.port), &[("table", "waits")])).await;
    target.execute(message("m", br#"{"wait":90}"#)).await.unwrap();
    assert_eq!(query(&*admin, "select wait::text from waits").await, json!([{"wait": "00:01:30"}]));
}
