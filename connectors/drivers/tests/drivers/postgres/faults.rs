//! Faults of the set-up, and a list of servers.

use kubemq_connectors::Fault;
use kubemq_drivers::targets::sql::POSTGRES;
use serde_json::json;
use sqlx::{Connection as _, Executor as _, PgConnection};

use super::{exec, prepared, properties, query};
use crate::compliance::faults::{self, Case};
use crate::compliance::{connect, connected, extended, message};
use crate::servers::free_port;
use crate::servers::line::FaultProxy;
use crate::servers::pgbouncer::PgBouncer;
use crate::servers::postgres::Postgres;

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn set_up_faults_cost_no_message() {
    let schema = "create table t (n serial, id text, text text); create role app login password 'app';
        grant select, insert on t to app; grant usage on sequence t_n_seq to app";
    let (server, admin) = prepared(schema).await;
    let url = format!("postgres://app:app@127.0.0.1:{}/postgres", server.process.port);
    let table = vec![("connection", url), ("table", "t".to_owned())];
    for (case, break_it, repair) in [
        (Case::Denied, "revoke usage on sequence t_n_seq from app", "grant usage on sequence t_n_seq to app"),
        (Case::Denied, "alter table t enable row level security", "alter table t disable row level security"),
        (Case::Missing, "alter table t rename to gone", "alter table gone rename to t"),
        (Case::Full, "select setval('t_n_seq', 2147483647)", "select setval('t_n_seq', 1)"),
    ] {
        let set_fault = async |is_on| exec(&*admin, if is_on { break_it } else { repair }).await;
        faults::waits(&POSTGRES, &table, case, set_fault).await;

        assert_eq!(query(&*admin, "select count(*) as n from t").await, json!([{"n": 6}]));
        exec(&*admin, "truncate t").await;
    }
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn row_lock_is_never_the_fault_of_a_message() {
    let (server, admin) = prepared("create table t (n int); insert into t values (0)").await;
    let pooler = PgBouncer::start(&server, "").await;
    let mut holder = PgConnection::connect(&Postgres::url(server.process.port)).await.unwrap();

    for port in [server.process.port, pooler.process.port] {
        let settings = [("statement", "update t set n = n + 1"), ("timeout_seconds", "10")];
        let target = connected(&POSTGRES, &extended(properties(port), &settings)).await;

        holder.execute(sqlx::raw_sql("begin; select * from t for update")).await.unwrap();
        let failure = target.execute(message("m", b"")).await.unwrap_err();
        assert_eq!(failure.fault(), Fault::Availability, "{failure}");
        assert!(failure.to_string().contains("holds the lock"), "{failure}");

        holder.execute(sqlx::raw_sql("commit")).await.unwrap();
        target.execute(message("m", b"")).await.unwrap();
    }
    assert_eq!(query(&*admin, "select n from t").await, json!([{"n": 2}]));
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn message_is_blamed_only_if_it_could_have_been_right() {
    let tables = "create table t (id int, required int not null, words tsvector, during tsrange);
        create table parted (id int) partition by list (id)";
    let (server, _admin) = prepared(tables).await;
    let fault = async |settings: &[(&'static str, &str)], body: &str| {
        let target = connected(&POSTGRES, &extended(properties(server.process.port), settings)).await;
        target.execute(message("m", body.as_bytes())).await.unwrap_err().fault()
    };
    let id = r#"{"id":1}"#;
    let table = connected(&POSTGRES, &extended(properties(server.process.port), &[("table", "t")])).await;
    assert_eq!(table.execute(message("m", id.as_bytes())).await.unwrap_err().fault(), Fault::Unknown);
    table.execute(message("m", br#"{"id":2.0,"required":1}"#)).await.unwrap();
    assert_eq!(table.execute(message("m", id.as_bytes())).await.unwrap_err().fault(), Fault::Message);
    let during = r#"{"required":1,"during":"[2026-01-01T10:00:00+02:00,)"}"#;
    assert_eq!(fault(&[("table", "t")], during).await, Fault::Message);
    assert_eq!(fault(&[("table", "t")], r#"{"required":1,"words":"'open"}"#).await, Fault::Message);
    assert_eq!(fault(&[("table", "t"), ("columns", r#"{"id":"body.id"}"#)], id).await, Fault::Unknown);
    assert_eq!(fault(&[("statement", "insert into t (id) values (:body.id)")], id).await, Fault::Unknown);
    assert_eq!(fault(&[("statement", "insert into t values (:body.id, 'x')")], id).await, Fault::Setup);
    assert_eq!(fault(&[("table", "parted")], id).await, Fault::Setup);
    assert_eq!(fault(&[("table", "parted")], r#"{"id":null}"#).await, Fault::Unknown);
    let wrong = vec![("connection", format!("{}2", Postgres::url(server.process.port)))];
    assert_eq!(connect(&POSTGRES, &wrong).await.unwrap().probe().await.unwrap_err().fault(), Fault::Setup);
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn first_writable_server_of_a_list_is_used() {
    let (read_only, _) = prepared("alter database postgres set default_transaction_read_only = on").await;
    let (primary, admin) = prepared("create table t (id int)").await;
    let connection = format!(
        "host=127.0.0.1,127.0.0.1,127.0.0.1 port={},{},{} user=postgres password={} target_session_attrs=read-write",
        free_port(),
        read_only.process.port,
        primary.process.port,
        Postgres::PASSWORD
    );
    let target = connected(&POSTGRES, &vec![("connection", connection), ("table", "t".to_owned())]).await;
    target.execute(message("m", br#"{"id":1}"#)).await.unwrap();
    assert_eq!(query(&*admin, "select * from t").await, json!([{"id": 1}]));
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn missing_partition_is_never_the_fault_of_a_message() {
    let tables = "create table t (id int) partition by range (id);
        create table low partition of t for values from (0) to (10)";
    let (server, admin) = prepared(tables).await;
    let target = connected(&POSTGRES, &extended(properties(server.process.port), &[("table", "t")])).await;

    let add_partition = exec(&*admin, "create table high partition of t default");
    crate::sql::waits_at_the_row_without_a_partition(&*target, add_partition).await;
    assert_eq!(query(&*admin, "select count(*) as n from t").await, json!([{"n": 5}]));
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn late_write_has_no_effect() {
    let server = Postgres::start(false).await;
    let proxy = FaultProxy::to(server.process.port).await;
    let target = connected(&POSTGRES, &properties(proxy.port)).await;

    let sessions = "select pid from pg_stat_activity where backend_type = 'client backend'";
    crate::sql::late_write_has_no_effect(&*target, &proxy, sessions).await;
}
