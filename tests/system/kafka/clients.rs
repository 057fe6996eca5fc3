//! Guarantee: unmodified Kafka clients work. Their programs are in `tests/sdk/kafka`.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use kafka_protocol::records::Record;
use kubemq_tests::api::Api;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::sdk::{directory, install, skips_without};
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::settings::kill_rounds_and_seed;
use kubemq_tests::wait::{WAIT_TIMEOUT, runtime};
use kubemq_tests::{Options, Server, wait_until};
use serde_json::Value;

use super::connection::Connection;
use super::raw::{Member, batch, configured_topic, record};
use super::{KafkaCluster, address, with_kafka};

const RUN_TIMEOUT_SECONDS: &str = "600";

/// A client, the folder of its program, and the tool that installs it.
#[derive(Clone, Copy)]
pub(super) struct KafkaClient {
    pub(super) name: &'static str,
    runner: &'static str,
    needs: &'static str,
}

macro_rules! clients {
    ($($test:ident: $name:literal in $runner:literal needs $needs:literal,)*) => {
        pub(super) const CLIENTS: &[KafkaClient] = &[$(KafkaClient { name: $name, runner: $runner, needs: $needs },)*];

        $(#[tokio::test]
        #[ignore = "needs a Kafka client: run `tests/run sdk`"]
        async fn $test() {
            works_with_one_node_and_three(KafkaClient { name: $name, runner: $runner, needs: $needs }).await;
        })*
    };
}

clients! {
    confluent_kafka: "confluent-kafka" in "kafka/python" needs "python3",
    kafka_python_3: "kafka-python" in "kafka/python" needs "python3",
    kafka_python_2: "kafka-python-2" in "kafka/python" needs "python3",
    kcat: "kcat" in "kafka/kcat" needs "apt-get",
    kafkajs: "kafkajs" in "kafka/js" needs "npm",
    franz_go: "franz-go" in "kafka/go" needs "go",
    kafka_go: "kafka-go" in "kafka/go" needs "go",
    sarama_1_62: "sarama" in "kafka/go" needs "go",
    sarama_1_45: "sarama-1.45" in "kafka/go" needs "go",
    java_tools: "java-tools" in "kafka/java" needs "mvn",
    kafka_streams: "kafka-streams" in "kafka/java" needs "mvn",
}

fn with_timeout(program: impl AsRef<Path>) -> Command {
    let mut command = Command::new("timeout");
    command.arg(RUN_TIMEOUT_SECONDS).arg(program.as_ref());
    command
}

pub(super) async fn succeed(mut command: Command) -> String {
    let description = format!("{:?}", command.get_args());
    let output = runtime().tasks.spawn_blocking("client", move || command.output().unwrap()).await.unwrap();
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
    assert!(output.status.success(), "{description}: {}\n{stdout}{stderr}", output.status);
    stdout
}

impl KafkaClient {
    pub(super) async fn run(self, bootstrap: &str, environment: &[(&str, &str)]) {
        if !skips_without(self.needs) {
            self.start(bootstrap, self.name, environment).await;
        }
    }

    /// Runs the client's program, and returns its output.
    async fn start(self, bootstrap: &str, topic: &str, environment: &[(&str, &str)]) -> String {
        let mut command = with_timeout(directory().join(self.runner).join("start"));
        command.arg(install(self.runner)).args([self.name, bootstrap, topic]).envs(environment.iter().copied());
        succeed(command).await
    }

    /// Returns the best codec that the client can fetch.
    fn codec(self) -> &'static str {
        match self.name {
            "kafkajs" => "gzip",
            "kafka-python-2" => "lz4",
            _ => "zstd",
        }
    }

    /// The client's group resumes in a gap of a compacted topic, and reads compressed batches that have gaps.
    async fn read_across_gaps(self, KafkaCluster { cluster, addresses, .. }: &KafkaCluster) {
        const TOPIC: &str = "compacted";
        const COMMITTED: i64 = 15;
        let kept: Vec<i64> = (0..1000).filter(|offset| offset % 10 < 2).chain([1999]).collect();
        let value = |offset: i64| format!("value-{offset}.").repeat(20);
        let keyed = |offset: i64| {
            let key = kept.iter().find(|kept| **kept >= offset).unwrap();
            Record { key: Some(key.to_string().into()), ..record(&value(offset)) }
        };

        let mut kafka = Connection::open(&addresses[0]).await;
        let settings =
            [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0"), ("compression.type", self.codec())];
        assert_eq!(kafka.try_create(configured_topic(TOPIC, 1, &settings)).await, 0);
        assert_eq!(kafka.produce(TOPIC, 0, batch((0..2000).map(keyed).collect())).await, Ok(0));
        assert_eq!(kafka.commit(&Member::outside(TOPIC), TOPIC, 0, COMMITTED).await, 0);
        for node in &cluster.nodes {
            Api::of(node).get_when(&format!("/channels/events_store/{TOPIC}"), |it| it["ready"] == kept.len()).await;
        }

        let unread = kept.iter().filter(|offset| **offset >= COMMITTED);
        let expected: Vec<String> = unread.map(|offset| format!("{offset} {}", value(*offset))).collect();
        let output = self.start(&addresses.join(","), TOPIC, &[("KAFKA_PRINT", &expected.len().to_string())]).await;
        assert_eq!(output.lines().collect::<Vec<_>>(), expected);
    }
}

async fn works_with_one_node_and_three(client: KafkaClient) {
    if skips_without(client.needs) {
        return;
    }
    let files = SecurityFiles::create(&[]);
    let server = Server::start_with(with_kafka(files.options(&[]), &[])).await;
    let token = files.token("tester");
    let ca = files.path("ca.pem").display().to_string();
    client.run(&address(&server), &[("KAFKA_USER", "tester"), ("KAFKA_PASSWORD", &token), ("KAFKA_CA", &ca)]).await;
    drop(server);

    let cluster = KafkaCluster::start(&["store.packAfter=1s"]).await;
    client.run(&cluster.addresses.join(","), &[("KAFKA_COMPACTS_SOON", "1")]).await;
    // Streams has restored its state across gaps, and its consumer is that of the Java tools.
    if client.name != "kafka-streams" {
        client.read_across_gaps(&cluster).await;
    }
}

#[tokio::test]
#[ignore = "needs kcat and the Python SDK: run `tests/run sdk`"]
async fn records_pass_between_kcat_and_the_python_sdk() {
    if skips_without("apt-get") || skips_without("python3") {
        return;
    }
    install("kafka/kcat");
    let mut command = with_timeout(install("python").join("bin/python"));
    let KafkaCluster { cluster, addresses, .. } = &KafkaCluster::start(&[]).await;
    command.arg("-B").arg(directory().join("kafka/python/with_native_sdk.py"));
    command.args([&addresses[0], &cluster.nodes[1].grpc(), "orders"]);
    succeed(command).await;
}

/// Returns the command for one of Kafka's tools.
pub(super) fn java_tool(class: &str, bootstrap: &str) -> Command {
    let mut command = Command::new(directory().join("kafka/java/tool"));
    command.arg(install("kafka/java")).args([class, "--bootstrap-server", bootstrap]);
    command
}

/// One of Kafka's verifiable clients, which print a line of JSON for each event.
struct Verifiable {
    process: Child,
    output: PathBuf,
}

impl Verifiable {
    #[expect(clippy::disallowed_types, reason = "the output of another program")]
    fn start(command: &mut Command, output: PathBuf) -> Self {
        Self { process: command.stdout(std::fs::File::create(&output).unwrap()).spawn().unwrap(), output }
    }

    fn events(&self, name: &str) -> Vec<Value> {
        let output = std::fs::read_to_string(&self.output).unwrap();
        let lines = output.lines().filter(|line| line.contains(&format!("\"{name}\"")));
        lines.filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    /// Returns the partition, offset and value of each record in events of this name.
    fn records(&self, name: &str) -> Vec<(u64, u64, u64)> {
        let record = |event: &Value| {
            let value = event["value"].as_str()?.parse().ok()?;
            Some((event["partition"].as_u64()?, event["offset"].as_u64()?, value))
        };
        self.events(name).iter().map(|event| record(event).unwrap()).collect()
    }
}

impl Drop for Verifiable {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

#[tokio::test]
#[ignore = "needs Kafka's tools, and takes minutes: run `tests/run sdk`"]
async fn verifiable_clients_lose_and_repeat_nothing_through_leader_kills() {
    if skips_without("mvn") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let KafkaCluster { cluster, addresses, .. } = &mut KafkaCluster::start(&[]).await;
    let bootstrap = addresses.join(",");
    Connection::open(&addresses[0]).await.create("verified", 4).await;
    let mut command = java_tool("VerifiableConsumer", &bootstrap);
    command.args(["--topic", "verified", "--group-id", "verifier", "--group-protocol", "classic", "--verbose"]);
    let consumer = Verifiable::start(&mut command, folder.path().join("consumer"));
    // The tool turns retries off, which every other producer has on.
    let config = folder.path().join("producer.properties");
    std::fs::write(&config, "enable.idempotence=true\nretries=2147483647\n").unwrap();
    let mut command = java_tool("VerifiableProducer", &bootstrap);
    command
        .args(["--topic", "verified", "--throughput", "200", "--repeating-keys", "50", "--command-config"])
        .arg(config);
    let mut producer = Verifiable::start(&mut command, folder.path().join("producer"));

    let progress = async || {
        let goal = producer.events("producer_send_success").len() + 100;
        let has_progressed = async || {
            kubemq_tests::sleep(WAIT_TIMEOUT / 200).await;
            (consumer.events("record_data").len() >= goal).then_some(())
        };
        wait_until("more records", 2 * WAIT_TIMEOUT, has_progressed).await;
    };
    for _ in 0..kill_rounds_and_seed(20).0 {
        progress().await;
        let leader = cluster.leader().await;
        cluster.nodes[leader].kill();
        cluster.nodes[leader].restart().await;
    }
    progress().await;
    // On this signal the producer waits for its outstanding records.
    assert!(Command::new("kill").arg(producer.process.id().to_string()).status().unwrap().success());
    wait_until("the producer to exit", WAIT_TIMEOUT, async || producer.process.try_wait().unwrap()).await;
    let mut acknowledged = producer.records("producer_send_success");
    let has_all = async || (consumer.events("record_data").len() >= acknowledged.len()).then_some(());
    wait_until("the last records", WAIT_TIMEOUT, has_all).await;

    // Only the record that the signal interrupted may have failed.
    let failed = producer.events("producer_send_error");
    assert!(failed.len() <= 1 && failed.iter().all(|event| event.to_string().contains("close")), "{failed:?}");
    let mut consumed = consumer.records("record_data");
    let mut last_of_partition = BTreeMap::new();
    for &(partition, offset, value) in &consumed {
        let previous = last_of_partition.insert(partition, (offset, value));
        assert_eq!(offset, previous.map_or(0, |(offset, _)| offset + 1), "offsets of partition {partition}");
        assert!(previous.is_none_or(|(_, previous)| previous < value), "{value} is repeated or out of order");
    }
    acknowledged.sort_unstable();
    consumed.sort_unstable();
    assert!(consumed == acknowledged, "{} consumed, {} acknowledged", consumed.len(), acknowledged.len());
    assert_eq!(consumer.events("partitions_assigned").len(), 1, "no failover causes a rebalance");
}

/// Runs `keeps_running.py` through a failover and a restore, with the packages in this folder of its installation.
async fn confluent_kafka_survives_a_failover_and_a_restore(packages: &str) {
    let installed = install("kafka/python");
    let KafkaCluster { cluster, addresses, .. } = &mut KafkaCluster::start(&[]).await;
    let leader = cluster.leader().await;
    Connection::open(&addresses[leader]).await.create("orders", 1).await;

    let mut command = with_timeout(installed.join("bin/python"));
    command.arg("-B").arg(directory().join("kafka/python/keeps_running.py")).args([&addresses.join(","), "orders"]);
    command.env("PYTHONPATH", installed.join(packages)).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut client = command.spawn().unwrap();
    let mut input = client.stdin.take().unwrap();
    let mut output = BufReader::new(client.stdout.take().unwrap()).lines();
    let mut round_trip = |value: &str| {
        writeln!(input, "{value}").unwrap();
        output.next().expect("the client to go on").unwrap()
    };

    assert_eq!(round_trip("first"), "0:first");
    cluster.nodes[leader].kill();
    assert_eq!(round_trip("saved"), "1:saved");

    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup").display().to_string();
    let survivor = cluster.leader().await;
    cluster.nodes[survivor].manage(&["backup", "save", &backup]).await;
    assert_eq!(round_trip("lost"), "2:lost");
    cluster.nodes.iter_mut().filter(|node| node.is_running()).for_each(Server::kill);

    let port = format!("kafka.port={}", addresses[survivor].rsplit(':').next().unwrap());
    let mut restored = Server::prepare(with_kafka(Options::default(), &[&port]));
    printed(&kubemq(&["backup", "restore", &backup, "--data", restored.data().to_str().unwrap()]).await, 0);
    restored.restart().await;
    let read = round_trip("new");

    // The producer is not idempotent, so a copy of that record may follow it.
    let after_gap = Connection::open(&addresses[survivor]).await.fetch("orders", 0, 2).await.unwrap();
    assert!(after_gap[0].offset > 2, "the offset of the lost record is not assigned again");
    assert!(super::raw::values(&after_gap).iter().all(|value| value == "new"));
    assert_eq!(read, format!("{}:new", after_gap[0].offset));

    drop(input);
    assert!(client.wait().unwrap().success());
}

#[tokio::test]
#[ignore = "needs a Kafka client: run `tests/run sdk`"]
async fn confluent_kafka_follows_a_new_leader() {
    if !skips_without("python3") {
        confluent_kafka_survives_a_failover_and_a_restore("").await;
    }
}

/// librdkafka 2.4.0 to 2.6.1 moves a partition only when its leader epoch rises.
#[tokio::test]
#[ignore = "needs a Kafka client: run `tests/run sdk`"]
async fn confluent_kafka_2_6_follows_a_new_leader() {
    if !skips_without("python3") {
        confluent_kafka_survives_a_failover_and_a_restore("old-confluent").await;
    }
}
