//! `stores.postgres` and the other kinds that use its protocol, against PostgreSQL.

mod faults;
mod fence;
mod values;

use std::time::Duration;

use futures_util::future::join_all;
use kubemq_connectors::{FailureClass, Progress, Target};
use kubemq_drivers::targets::sql::{COCKROACHDB, CRATE, POSTGRES};
use serde_json::{Value, json};

use crate::compliance;
use crate::compliance::binding::{self, RunningBinding, Store};
use crate::compliance::{Properties, Subject, TlsProperties, connected, extended, message, request};
use crate::servers::certificates::Certificates;
use crate::servers::pgbouncer::PgBouncer;
use crate::servers::postgres::Postgres;
use crate::servers::{folder, free_port};
use crate::sql::{item_text, rows};

fn properties(port: u16) -> Properties {
    vec![("connection", Postgres::url(port))]
}

fn with(port: u16, statement: &str) -> Properties {
    extended(properties(port), &[("statement", statement)])
}

async fn query(target: &dyn Target, sql: &str) -> Value {
    crate::sql::run(target, "query", sql).await
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn all_kinds_pass_the_compliance_suite() {
    let server = Postgres::start(false).await;
    for kind in [&POSTGRES, &COCKROACHDB, &CRATE] {
        compliance::all(&Subject {
            kind,
            server: server.process.port,
            properties,
            bad_credentials: Some(|port| {
                vec![("connection", format!("postgres://postgres:wrong-password@127.0.0.1:{port}"))]
            }),
            prepare: vec![request(
                &[("method", "exec")],
                b"drop table if exists t; create table t (id int primary key, data text)",
            )],
            write: |bytes| {
                use base64::Engine as _;
                let text = base64::engine::general_purpose::STANDARD.encode(bytes);
                let sql =
                    format!("insert into t values (1, '{text}') on conflict (id) do update set data = excluded.data");
                request(&[("method", "exec")], sql.as_bytes())
            },
            read: Some(|| request(&[("method", "query")], b"select decode(data, 'base64') as data from t")),
            bytes: |response| {
                use base64::Engine as _;
                let text = rows(response)[0]["data"].as_str().expect("there is a row").to_owned();
                base64::engine::general_purpose::STANDARD.decode(text).expect("bytes are base64")
            },
            rejected: request(&[("method", "query")], b"select * from missing"),
        })
        .await;
    }
    let url = |mode: &str| format!("{}?sslmode={mode}", Postgres::url(server.process.port));
    let trusting =
        vec![("connection", Postgres::url(server.process.port)), ("ca_cert", server.certificates.ca.clone())];
    let untrusting = vec![("connection", url("verify-full"))];
    compliance::certificates_are_checked(&POSTGRES, &TlsProperties { trusting, untrusting }).await;

    let requiring = |ca: &str| vec![("connection", url("require")), ("ca_cert", ca.to_owned())];
    let other = Certificates::new(folder().path());
    let encrypted = TlsProperties { trusting: requiring(&server.certificates.ca), untrusting: requiring(&other.ca) };
    compliance::certificates_are_checked(&POSTGRES, &encrypted).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn column_values_are_converted_without_loss() {
    let server = Postgres::start(false).await;
    let target = connected(&POSTGRES, &properties(server.process.port)).await;
    for (sql, expected) in [
        ("9223372036854775807", "9223372036854775807"),
        ("(-32768)::int2", "-32768"),
        ("true", "true"),
        ("null", "null"),
        ("123456789012345678901234567890.1200::numeric", "\"123456789012345678901234567890.1200\""),
        ("-0.00012::numeric", "\"-0.00012\""),
        ("10000::numeric", "\"10000\""),
        ("'NaN'::numeric", "\"NaN\""),
        ("0.1::float8", "0.1"),
        ("'infinity'::float4", "\"inf\""),
        ("1.5::float4", "1.5"),
        (r#"'{"a": 12345678901234567890.10}'::json"#, r#"{"a": 12345678901234567890.10}"#),
        (r#"'{"a":[1,null]}'::jsonb"#, r#"{"a": [1, null]}"#),
        ("timestamp '2020-01-02 03:04:05.678'", "\"2020-01-02T03:04:05.678Z\""),
        ("timestamptz '1999-12-31 23:59:59-01'", "\"2000-01-01T00:59:59Z\""),
        ("date '1969-07-20'", "\"1969-07-20T00:00:00Z\""),
        ("'infinity'::timestamp", "\"infinity\""),
        ("time '03:04:05'", "\"0000-01-01T03:04:05Z\""),
        ("timetz '03:04:05+05:30'", "\"0000-01-01T03:04:05+05:30\""),
        ("interval '14 months 3 days 04:05:06.7'", "\"1 year 2 mons 3 days 04:05:06.7\""),
        ("'\\x00ff'::bytea", "\"AP8=\""),
        ("'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11'::uuid", "\"a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11\""),
        ("array[1,null,3]", "[1,null,3]"),
        ("array[array['a','\"'],array['c','d']]", r#"[["a","\""],["c","d"]]"#),
        ("'{}'::int[]", "[]"),
        ("'10.0.0.0/8'::cidr", "\"10.0.0.0/8\""),
        ("'::1'::inet", "\"::1\""),
        ("'x'::char(3)", "\"x  \""),
    ] {
        let response = target.execute(request(&[("method", "query")], format!("select {sql} as v").as_bytes())).await;
        let response = response.unwrap_or_else(|failure| panic!("{sql}: {failure}"));
        assert_eq!(response.data.unwrap(), format!("[{{\"v\":{expected}}}]"), "{sql}");
    }
    let point = target.execute(request(&[("method", "query")], b"select point(1,2) as p")).await.unwrap_err();
    assert!(point.to_string().contains("`p` has the type POINT"), "{point}");
    assert_eq!(query(&*target, "select 1 as a where false").await, Value::Null);
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn operations_match_kubemq_and_accept_parameters() {
    let server = Postgres::start(false).await;
    let target = connected(&POSTGRES, &properties(server.process.port)).await;
    let run = async |metadata: &[(&str, &str)], sql: &str| target.execute(request(metadata, sql.as_bytes())).await;
    run(
        &[("method", "exec")],
        "create table p (id bigint, title varchar(40)); insert into p values (1, 'a;b'), (2, null);",
    )
    .await
    .unwrap();
    assert_eq!(
        query(&*target, "select * from p order by id;").await,
        json!([{"id":1,"title":"a;b"},{"id":2,"title":null}])
    );
    for level in ["", "read_uncommitted", "read_committed", "repeatable_read", "serializable"] {
        run(&[("method", "transaction"), ("isolation_level", level)], "delete from p where id = 9; select 1")
            .await
            .unwrap();
    }
    let broken = run(&[("method", "transaction")], "delete from p; bad statement").await.unwrap_err();
    assert!(broken.to_string().starts_with("error on statement 1: "), "{broken}");
    assert_eq!(query(&*target, "select count(*) as n from p").await, json!([{"n":2}]));
    run(&[("method", "exec")], "delete from p where id = 2; bad statement").await.unwrap_err();
    assert_eq!(query(&*target, "select count(*) as n from p").await, json!([{"n":1}]));
    // A transaction or setting that one request leaves open must not affect later requests.
    run(&[("method", "exec")], "begin; delete from p; set search_path = nowhere").await.unwrap();
    run(&[("method", "exec")], "begin; delete from p; bad statement").await.unwrap_err();
    assert_eq!(query(&*target, "select count(*) as n from p").await, json!([{"n":1}]));
    for method in ["query", "exec", "transaction"] {
        let empty = run(&[("method", method)], " ;").await.unwrap_err();
        assert_eq!(
            (empty.class(), empty.to_string().contains("statement found")),
            (FailureClass::Permanent, true),
            "{empty}"
        );
    }

    let text = r#"it's "; drop table p; --"#;
    let parameters = json!({"id": 3, "title": text}).to_string();
    let insert = "insert into p values (:id, :title)";
    let inserted = run(&[("method", "exec"), ("parameters", &parameters)], insert).await.unwrap();
    assert_eq!(inserted.metadata["rows_affected"], "1");
    let select = "select title from p where id = :id and title = :title";
    let found = run(&[("method", "query"), ("parameters", &parameters)], select).await.unwrap();
    assert_eq!(rows(&found), json!([{"title": text}]));
    let missing = run(&[("method", "query"), ("parameters", "{}")], select).await.unwrap_err();
    assert_eq!(missing.to_string(), "`parameters` has no `id`, which the statement uses");
    let wrong = json!({"id": "three", "title": null}).to_string();
    assert_eq!(
        run(&[("method", "exec"), ("parameters", &wrong)], insert).await.unwrap_err().class(),
        FailureClass::Permanent
    );
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn configured_statement_runs_for_each_message() {
    let server = Postgres::start(false).await;
    let port = server.process.port;
    let requests = connected(&POSTGRES, &properties(port)).await;
    let create = "create type mood as enum ('good', 'bad');
        create table orders (id text primary key, body jsonb, raw bytea, total numeric(10,2), at timestamptz, sizes int[],
            feels mood, region text, place bigint)";
    requests.execute(request(&[("method", "exec")], create.as_bytes())).await.unwrap();
    let insert =
        "INSERT INTO orders VALUES (:message_id, :body, :body, :body.total, :body.at, :body.sizes, :body.feels,
        :tags.region, :sequence) ON CONFLICT (id) DO NOTHING";
    let target = connected(&POSTGRES, &with(port, insert)).await;
    let body = br#"{"total":12.5,"at":"2020-01-02T03:04:05Z","sizes":[1,null],"feels":"good"}"#;
    let first = target.execute(message("m1", body)).await.unwrap();
    assert_eq!((first.metadata["rows_affected"].as_str(), first.data), ("1", None));
    let again = target.execute(message("m1", body)).await.unwrap();
    assert_eq!(again.metadata["rows_affected"], "0");
    let kept = query(&*requests, "select total, at, sizes, feels, region, place, body->'total' as t from orders").await;
    assert_eq!(
        kept,
        json!([{"total":"12.50","at":"2020-01-02T03:04:05Z","sizes":[1,null],"feels":"good","region":"eu","place":7,"t":12.5}])
    );
    let nonsense = target.execute(message("m2", br#"{"total":"much"}"#)).await.unwrap_err();
    assert_eq!(nonsense.class(), FailureClass::Permanent, "{nonsense}");

    let selecting = connected(&POSTGRES, &with(port, "SELECT raw FROM orders WHERE id = :body")).await;
    assert!(rows(&selecting.execute(message("m3", b"m1")).await.unwrap())[0]["raw"].is_string());
    let two = "INSERT INTO orders (id) VALUES (:message_id); INSERT INTO orders (id) VALUES (:body)";
    let both = connected(&POSTGRES, &with(port, two)).await;
    let half = both.execute(message("m4", b"m1")).await.unwrap_err();
    assert_eq!(half.class(), FailureClass::Retryable, "{half}");
    assert_eq!(query(&*requests, "select count(*) as n from orders").await, json!([{"n":1}]));
}

/// Starts a server with some tables, and returns it with a target for requests.
async fn prepared(tables: &str) -> (Postgres, Box<dyn Target>) {
    let server = Postgres::start(false).await;
    let requests = connected(&POSTGRES, &properties(server.process.port)).await;
    exec(&*requests, tables).await;
    (server, requests)
}

async fn exec(target: &dyn Target, sql: &str) {
    target.execute(request(&[("method", "exec")], sql.as_bytes())).await.expect(sql);
}

async fn wait_for_rows(target: &dyn Target, sql: &str, expected: Value) {
    for _ in 0..600 {
        if query(target, sql).await == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(query(target, sql).await, expected, "{sql}");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn table_passes_the_binding_suite() {
    let (server, requests) =
        prepared("create table items (id text primary key, text text check (text <> 'bad'))").await;
    let store = Store {
        kind: &POSTGRES,
        server: server.process.port,
        properties: |port| extended(properties(port), &[("table", "items"), ("key", "id")]),
        rejected: Some(r#"{"id":"x","text":"bad"}"#),
    };
    let read = async |id: &str| item_text(&*requests, id).await;
    let rename = |is_gone| {
        let sql = if is_gone { "alter table items rename to gone" } else { "alter table gone rename to items" };
        server.query(sql).unwrap();
    };
    binding::all(&store, read, Some(&rename)).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn table_maps_fields_to_columns() {
    let tables = r#"create table t (id int primary key, "Total" numeric, doc jsonb, raw bytea,
            sizes int[], note text default 'none');
        create table mapped (id text primary key, body jsonb, region text)"#;
    let (server, requests) = prepared(tables).await;
    let base = || properties(server.process.port);
    let target =
        connected(&POSTGRES, &extended(base(), &[("table", "public.t"), ("key", "id"), ("ignore_fields", "unknown")]))
            .await;
    let bodies = [
        r#"{"id":1,"total":25000000000000000001.10,"doc":"5","raw":"a","sizes":[1,null],"unknown":0}"#,
        r#"{"id":2,"total":null,"doc":{"n":1.10},"raw":null,"sizes":[]}"#,
        r#"{"id":1,"note":"kept"}"#,
    ];
    let outcome = target.execute_batch(&bodies.map(|body| message("m", body.as_bytes()))).await;
    assert_eq!((outcome.confirmed.len(), outcome.failure), (3, None));
    assert_eq!(
        query(&*requests, r#"select "Total", doc::text, raw, sizes, note from t order by id"#).await,
        json!([
            {"Total": "25000000000000000001.10", "doc": "\"5\"", "raw": "YQ==", "sizes": [1, null], "note": "kept"},
            {"Total": null, "doc": "{\"n\": 1.10}", "raw": null, "sizes": [], "note": "none"},
        ])
    );
    let many: Vec<String> = (10..410).map(|id| json!({"id": id}).to_string()).collect();
    let binding = RunningBinding::start(&POSTGRES, &extended(base(), &[("table", "t")]), &many).await;
    binding.drained().await;
    let transactions = "select count(*) as rows, count(distinct xmin::text) as transactions from t where id >= 10";
    assert_eq!(query(&*requests, transactions).await, json!([{"rows": 400, "transactions": 1}]));

    let columns = r#"{"id": "message_id", "body": "body", "region": "tags.region"}"#;
    let settings = [("table", "mapped"), ("columns", columns), ("key", "id"), ("on_conflict", "ignore")];
    let target = connected(&POSTGRES, &extended(base(), &settings)).await;
    assert_eq!(target.execute_batch(&[message("m1", b"[1]"), message("m1", b"[2]")]).await.confirmed.len(), 2);
    assert_eq!(query(&*requests, "select * from mapped").await, json!([{"id": "m1", "body": [1], "region": "eu"}]));
}

/// A large batch is sent in slices.
#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn table_writes_a_large_batch_in_order_and_as_a_whole() {
    let (server, requests) = prepared("create table t (n serial, id int primary key, raw bytea, doc jsonb)").await;
    let settings = extended(properties(server.process.port), &[("table", "t"), ("key", "id")]);
    let target = connected(&POSTGRES, &settings).await;
    let row = |id: Value, bytes: usize| {
        message("m", json!({"id": id, "raw": "x".repeat(bytes), "doc": {"id": id}}).to_string().as_bytes())
    };
    let check = "select count(*) as rows, count(distinct xmin::text) as transactions, sum(length(raw)) as bytes \
                 from t where n = id and doc->>'id' = id::text";
    // The second batch leaves its last slice empty.
    for (ids, bytes) in [(1..=499, 1000), (500..=504, 50_000)] {
        let batch: Vec<_> = ids.map(|id| row(id.into(), bytes)).collect();
        assert_eq!(target.execute_batch(&batch).await.confirmed.len(), batch.len());
    }
    let expected = json!([{"rows": 504, "transactions": 2, "bytes": 749_000}]);
    assert_eq!(query(&*requests, check).await, expected);
    let bad_at_end: Vec<_> = (1..400).map(Value::from).chain(["text".into()]).map(|id| row(id, 999)).collect();
    let outcome = target.execute_batch(&bad_at_end).await;
    assert!(outcome.confirmed.is_empty() && outcome.failure.is_some(), "{outcome:?}");
    assert_eq!(query(&*requests, check).await, expected);
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn table_fills_a_new_column_at_once_and_skips_an_ignored_field() {
    let table = "create table t (id int primary key, twice int generated always as (id * 2) stored)";
    let (server, requests) = prepared(table).await;
    let settings =
        extended(properties(server.process.port), &[("table", "t"), ("key", "id"), ("ignore_fields", "twice")]);
    let target = connected(&POSTGRES, &settings).await;
    target.execute(message("m1", br#"{"id":1,"twice":7}"#)).await.unwrap();
    exec(&*requests, "alter table t add added int").await;
    target.execute(message("m2", br#"{"id":1,"added":5}"#)).await.unwrap();
    assert_eq!(query(&*requests, "select * from t").await, json!([{"id": 1, "twice": 2, "added": 5}]));
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn field_without_a_column_waits_for_it() {
    let (server, requests) = prepared("create table t (id int primary key)").await;
    crate::sql::field_waits_for_its_column(&POSTGRES, properties(server.process.port), &*requests).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn statement_keeps_values_and_follows_its_table() {
    let (server, requests) = prepared("create table t (n int, amount numeric, doc jsonb, at timestamp)").await;
    let insert = "INSERT INTO t VALUES (:body.n, :body.amount, :body.doc, :body.at)";
    let target = connected(&POSTGRES, &with(server.process.port, insert)).await;
    target.execute(message("m1", br#"{"amount":1.234567890123456789,"doc":"true"}"#)).await.unwrap();
    let expected = json!([{"amount": "1.234567890123456789", "doc": "true"}]);
    assert_eq!(query(&*requests, "select amount, doc from t").await, expected);
    exec(&*requests, "alter table t alter n type bigint").await;
    target.execute(message("m2", br#"{"n":3000000000}"#)).await.unwrap();
    // No error reveals this change.
    exec(&*requests, "alter table t alter at type timestamptz; truncate t").await;
    tokio::time::sleep(Duration::from_millis(1100)).await;
    target.execute(message("m3", br#"{"at":"2024-06-01T12:00:00+09:00"}"#)).await.unwrap();
    assert_eq!(query(&*requests, "select at from t").await, json!([{"at": "2024-06-01T03:00:00Z"}]));
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn statement_that_timed_out_never_takes_effect() {
    let (server, requests) = prepared("create table account (balance int); insert into account values (0)").await;
    let pooler = PgBouncer::start(&server, "").await;
    for port in [server.process.port, pooler.process.port] {
        let slow = "UPDATE account SET balance = balance + 100 FROM pg_sleep(20)";
        let target = connected(&POSTGRES, &extended(with(port, slow), &[("timeout_seconds", "1")])).await;
        let failure = target.execute(message("m1", b"")).await.unwrap_err();
        assert!(failure.is_ambiguous() && failure.to_string().contains("57014"), "{failure}");
        let running = "select count(*) as n from pg_stat_activity where wait_event = 'PgSleep'";
        assert_eq!(query(&*requests, running).await, json!([{"n": 0}]));
    }
    assert_eq!(query(&*requests, "select * from account").await, json!([{"balance": 0}]));
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn retry_does_not_repeat_statements() {
    let (_server, requests) = prepared("create table a (n int)").await;
    let script = request(&[("method", "exec")], b"insert into a values (1); insert into b values (2)");
    let mut progress = Progress::default();
    for _ in 0..2 {
        assert_eq!(requests.resume(script.clone(), &mut progress).await.unwrap_err().class(), FailureClass::Retryable);
    }
    exec(&*requests, "create table b (n int)").await;
    requests.resume(script, &mut progress).await.unwrap();
    assert_eq!(query(&*requests, "select * from a union all select * from b").await, json!([{"n": 1}, {"n": 2}]));
    // These depend on their session, so they can be repeated only until one has taken effect.
    for (sql, class) in [
        ("set work_mem = '8MB'; begin; insert into a values (3); insert into c values (4)", FailureClass::Retryable),
        ("set work_mem = '8MB'; insert into a values (3); insert into c values (4)", FailureClass::Permanent),
    ] {
        let failure = requests.execute(request(&[("method", "exec")], sql.as_bytes())).await.unwrap_err();
        assert_eq!(failure.class(), class, "{failure}");
    }
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn bindings_behind_pgbouncer_do_not_mix() {
    let (server, requests) =
        prepared("create table a (v text); create table b (v text); create table c (v text)").await;
    for settings in ["", "ignore_startup_parameters = extra_float_digits"] {
        exec(&*requests, "truncate a, b, c").await;
        let pooler = PgBouncer::start(&server, settings).await;
        let port = pooler.process.port;
        let targets = [
            ("a", connected(&POSTGRES, &with(port, "INSERT INTO a VALUES (:body.v)")).await),
            ("b", connected(&POSTGRES, &with(port, "INSERT INTO b VALUES (:body.v); SELECT 1")).await),
            ("c", connected(&POSTGRES, &extended(properties(port), &[("table", "c")])).await),
        ];
        let writes = (0..30).map(|number| {
            let (name, target) = &targets[number % 3];
            target.execute(message("m", json!({"v": name}).to_string().as_bytes()))
        });
        join_all(writes).await.into_iter().for_each(|result| drop(result.unwrap()));
        for (name, _) in &targets {
            let sql = format!("select v, count(*) as n from {name} group by v");
            assert_eq!(query(&*requests, &sql).await, json!([{"v": name, "n": 10}]), "{settings}");
        }
        let pooled = connected(&POSTGRES, &properties(port)).await;
        exec(&*pooled, "vacuum a; begin; delete from a; rollback").await;
        let left = "select current_setting('statement_timeout') as timeout, count(*) as n from a";
        assert_eq!(query(&*pooled, left).await, json!([{"timeout": "30s", "n": 10}]));
    }
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn connections_are_shared_reused_and_replaced() {
    let tables = "create table t (pid int);
        create procedure note() language sql as $$ insert into t select pg_backend_pid() from pg_sleep(0.02) $$";
    let (server, requests) = prepared(tables).await;
    let port = server.process.port;
    let target = connected(&POSTGRES, &extended(with(port, "CALL note()"), &[("max_open_connections", "2")])).await;
    join_all((0..12).map(|_| target.execute(message("m", b""))))
        .await
        .into_iter()
        .for_each(|result| drop(result.unwrap()));
    assert_eq!(query(&*requests, "select count(distinct pid) <= 2 as few from t").await, json!([{"few": true}]));

    let url = format!("{}?application_name=brief", Postgres::url(port));
    let _brief =
        connected(&POSTGRES, &vec![("connection", url), ("connection_max_lifetime_seconds", "1".into())]).await;
    wait_for_rows(&*requests, "select pid from pg_stat_activity where application_name = 'brief'", Value::Null).await;
}

#[tokio::test]
async fn connection_error_names_the_address_and_the_cause() {
    let port = free_port();
    let failure =
        compliance::connect(&POSTGRES, &properties(port)).await.unwrap().probe().await.unwrap_err().to_string();
    assert!(failure.contains(&format!("127.0.0.1:{port}")) && failure.contains("refused"), "{failure}");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn tombstones_delete() {
    let tables = "create table items (id varchar(50) primary key, text text);
        create table pairs (shop varchar(5), number int, primary key (shop, number))";
    let (server, _) = prepared(tables).await;
    compliance::tombstones::delete_rows(&POSTGRES, properties(server.process.port)).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn an_update_of_no_row_is_counted() {
    let server = Postgres::start(false).await;
    let target = compliance::connected(&POSTGRES, &properties(server.process.port)).await;
    target.execute(request(&[("method", "exec")], b"create table t as select 1 as id, 0 as n")).await.unwrap();

    let updating = with(server.process.port, "update t set n = 1 where id = :body.id");
    let bodies = [1, 1, 2].map(|id| format!(r#"{{"id": {id}}}"#));
    let running = compliance::binding::RunningBinding::start(&POSTGRES, &updating, &bodies).await;
    running.drained().await;

    assert_eq!((running.status().stats.unapplied_writes, running.dead_letters().len()), (1, 0));
    running.stop().await;
}
