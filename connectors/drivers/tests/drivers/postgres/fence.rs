//! The sessions of a binding's former owner.

use kubemq_drivers::targets::sql::POSTGRES;
use serde_json::json;

use super::{prepared, properties, query};
use crate::compliance::{extended, message, owned, retry_while_unavailable};
use crate::servers::line::FaultProxy;
use crate::servers::pgbouncer::PgBouncer;

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn new_owner_ends_only_the_sessions_of_the_former_one() {
    let schema = "create table t (n int); insert into t values (0);
        create role app login password 'app'; grant select, update on t to app";
    let (server, admin) = prepared(schema).await;

    let as_app = |port| vec![("connection", format!("postgres://app:app@127.0.0.1:{port}/postgres"))];
    let sessions = "select pid from pg_stat_activity where usename = 'app'";
    crate::sql::former_owner_is_fenced(&POSTGRES, server.process.port, as_app, &*admin, sessions).await;
}

/// The pooler has one server session, which the former owner's transaction holds until the server ends it.
#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn behind_a_pooler_the_transaction_of_a_former_owner_times_out() {
    let (server, admin) = prepared("create table t (id int primary key, n int)").await;
    let pooler = PgBouncer::start(&server, "").await;
    let proxy = FaultProxy::to(pooler.process.port).await;
    let table = |port| {
        let mut properties = extended(properties(port), &[("table", "t"), ("key", "id"), ("timeout_seconds", "2")]);
        properties[0].1.push_str("?sslmode=disable");
        properties
    };
    let version = |n: u32| message("m", json!({"id": 1, "n": n}).to_string().as_bytes());

    let former = owned(&POSTGRES, &table(proxy.port), "cluster/orders").await;
    retry_while_unavailable(async || former.execute(version(1)).await).await;
    let mut commits = proxy.intercept(b"COMMIT");
    let _late = tokio::spawn(async move { former.execute(version(4)).await });
    commits.recv().await.unwrap();

    let next = owned(&POSTGRES, &table(pooler.process.port), "cluster/orders").await;
    retry_while_unavailable(async || next.execute(version(40)).await).await;
    assert_eq!(query(&*admin, "select n from t").await, json!([{"n": 40}]));

    let locks = query(&*admin, "select count(*) as n from pg_locks where locktype = 'advisory'").await;
    assert_eq!(locks, json!([{"n": 0}]), "a shared session is never marked");
}
