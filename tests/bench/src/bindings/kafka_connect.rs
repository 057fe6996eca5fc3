//! Compares Kafka Connect, which writes a topic to PostgreSQL, with one binding that does the same and with two that
//! have a queue in between. All read the same JSON records, and write with one connection and up to 500 rows at a time.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kubemq_runtime::{Clock, Runtime};
use kubemq_tests::http::http_get;
use kubemq_tests::process::free_port;
use kubemq_tests::rest::Rest;
use serde_json::json;
use sqlx::postgres::PgConnectOptions;
use tempfile::TempDir;

use super::postgres::Table;
use super::sources::{QUEUE_TARGET, filled_topic};
use super::{BODY_BYTES, BindingsBroker, Plan, binding, median_round, rate_row};

const START_TIMEOUT: Duration = Duration::from_secs(180);

/// Returns the rows of the results.
pub(super) async fn compare(
    plan: &Plan<'_>,
    brokers: &str,
    url: &str,
    class_path: &str,
    runtime: &Runtime,
) -> anyhow::Result<String> {
    let messages = plan.systems.messages;
    let clock = &runtime.clock;
    let body = json!({"id": "1", "body": "x".repeat(BODY_BYTES - r#"{"id":"1","body":""}"#.len())}).to_string();
    let (topic, from_kafka) = filled_topic(brokers, &body, messages, clock).await?;
    let worker = Worker::start(plan, brokers, class_path, clock).await?;
    // This run lets the JVM compile its code.
    worker.copy_rate(&topic, url, messages, clock).await?;
    let round = async |bindings: &str, path: &str| {
        let mut table = Table::empty(url).await?;
        let broker = BindingsBroker::start(plan, clock)?;
        broker.bind(&bindings.replace("consumer_group: ", &format!("consumer_group: g{}_", clock.wall().0)))?;
        let with = table.fill_rate(messages, clock).await?;
        drop(broker);
        let without = worker.copy_rate(&topic, url, messages, clock).await?;
        let work = format!("{path} → `stores.postgres`, `table`; without: Kafka Connect with a minimal JDBC sink");
        Ok(rate_row(&work, with, without))
    };
    let table_target = format!("{{kind: stores.postgres, properties: {{connection: {url:?}, table: kubemq_bench}}}}");
    let direct = from_kafka.replace(QUEUE_TARGET, &table_target);
    let to_table = binding("in", "queue", "stores.postgres", &[("connection", url), ("table", "kubemq_bench")], "");
    let through_queue = from_kafka + &to_table;
    let direct_row = median_round(plan, async || round(&direct, "`messaging.kafka`").await).await?;
    let queue_row = median_round(plan, async || round(&through_queue, "`messaging.kafka` → queue").await).await?;
    Ok(direct_row + &queue_row)
}

/// A standalone worker of Kafka Connect, which is killed when dropped.
struct Worker {
    child: Child,
    address: String,
    _directory: TempDir,
}

impl Worker {
    async fn start(plan: &Plan<'_>, brokers: &str, class_path: &str, clock: &Clock) -> anyhow::Result<Self> {
        let (directory, (_reserved_port, port)) = (TempDir::new_in(plan.directory)?, free_port());
        let address = format!("127.0.0.1:{port}");
        let settings = format!(
            "bootstrap.servers={brokers}\n\
             listeners=http://{address}\n\
             key.converter=org.apache.kafka.connect.storage.StringConverter\n\
             value.converter=org.apache.kafka.connect.json.JsonConverter\n\
             value.converter.schemas.enable=false\n\
             offset.storage.file.filename=offsets\n\
             plugin.discovery=service_load\n"
        );
        std::fs::write(directory.path().join("worker.properties"), settings)?;
        let mut command = Command::new("java");
        command.args(["-cp", class_path, "org.apache.kafka.connect.cli.ConnectStandalone", "worker.properties"]);
        command.current_dir(directory.path()).stdin(Stdio::null()).stdout(std::io::stderr());
        let child = command.spawn().context("could not start java")?;
        let (mut worker, begin) = (Self { child, address, _directory: directory }, clock.now());
        while !matches!(http_get(&worker.address, "/health"), Ok((200, _))) {
            ensure!(worker.child.try_wait()?.is_none(), "Kafka Connect exited at its start");
            ensure!(clock.now().since(begin) < START_TIMEOUT, "Kafka Connect did not start in time");
            clock.sleep(Duration::from_millis(200)).await;
        }
        Ok(worker)
    }

    /// Copies a topic into the table with a new connector, and returns the rows per second.
    async fn copy_rate(&self, topic: &str, url: &str, messages: usize, clock: &Clock) -> anyhow::Result<f64> {
        let (mut table, database) = (Table::empty(url).await?, url.parse::<PgConnectOptions>()?);
        let (host, port, name) =
            (database.get_host(), database.get_port(), database.get_database().unwrap_or_default());
        let user = database.get_username();
        let config = json!({
            "connector.class": "TableSink",
            "topics": topic,
            "connection.url": format!("jdbc:postgresql://{host}:{port}/{name}?user={user}&reWriteBatchedInserts=true"),
        });
        let (rest, path) = (Rest::new(&*self.address), format!("/connectors/c{}", clock.wall().0));
        let headers = [("Content-Type", "application/json")];
        let created = rest.call("PUT", &format!("{path}/config"), &headers, &config.to_string()).await;
        ensure!(created.status == 201, "Kafka Connect rejected the connector: {created:?}");
        let rate = table.fill_rate(messages, clock).await;
        rest.call("DELETE", &path, &[], "").await;
        rate
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if self.child.kill().is_ok() {
            self.child.wait().ok();
        }
    }
}
