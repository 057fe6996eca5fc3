//! Guarantee: the setups in `deploy/examples` work, and print what their pages show.

use std::path::{Path, PathBuf};

use kubemq_tests::wait::{WAIT_TIMEOUT, wait_until};
use kubemq_tests::walkthrough::Reader;

use crate::servers::installed;
use crate::servers::postgres::Postgres;
use crate::servers::redis::Redis;

fn directory(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/examples").join(name)
}

fn page(name: &str) -> String {
    std::fs::read_to_string(directory(name).join("README.md")).unwrap()
}

async fn follow(name: &str, page: &str) {
    Reader::in_copy_of(&directory(name)).follow(page).await;
}

/// Replaces the page's line that exports `variable`, so that the example reaches only the test's own server.
fn with_export(page: &str, variable: &str, commands: &str) -> String {
    let line = page.lines().find(|line| line.starts_with(&format!("export {variable}="))).unwrap();
    page.replace(line, commands)
}

async fn follow_with_postgres(name: &str) {
    let database = Postgres::start(false).await;
    wait_until("the database", WAIT_TIMEOUT, async || database.query("SELECT 1")).await;
    let setup = format!(
        "export DATABASE_URL={url}\n\
         psql() {{ LD_LIBRARY_PATH={root}/usr/lib/x86_64-linux-gnu {root}/usr/lib/postgresql/15/bin/psql \"$@\"; }}",
        url = Postgres::url(database.process.port),
        root = installed("postgres").display(),
    );
    follow(name, &with_export(&page(name), "DATABASE_URL", &setup)).await;
}

#[test]
fn every_example_has_a_test() {
    let tests = include_str!("examples.rs");
    for entry in std::fs::read_dir(directory("")).unwrap().map(Result::unwrap).filter(|entry| entry.path().is_dir()) {
        let name = entry.file_name().into_string().unwrap();

        // `tests/examples/run` tests the clients, and `sdk::fixtures` the fixtures.
        assert!(name == "clients" || name == "testing" || tests.contains(&format!("(\"{name}\"")), "{name}");
    }
}

#[tokio::test]
async fn webhook() {
    follow("webhook", &page("webhook")).await;
}

#[tokio::test]
async fn archive() {
    follow("archive", &page("archive")).await;
}

#[tokio::test]
async fn bridge() {
    follow("bridge", &page("bridge")).await;
}

/// The tests of the drivers parse all of these files.
#[tokio::test]
async fn from_kubemq() {
    let check = format!("check {}/", directory("from-kubemq").display());
    Reader::new().follow(&page("from-kubemq").replace("check bridges/", &(check + "bridges/"))).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn queue_to_postgres() {
    follow_with_postgres("queue-to-postgres").await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn postgres_outbox() {
    follow_with_postgres("postgres-outbox").await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn redis_cache() {
    let redis = Redis::start().await;
    let setup = format!("export REDIS_URL={}", Redis::url(redis.process.port));
    follow("redis-cache", &with_export(&page("redis-cache"), "REDIS_URL", &setup)).await;
}
