//! Compares this broker with Redis Streams, NATS JetStream, RabbitMQ and Kafka, as one node and as three.
//!
//! In each round every broker runs all workloads once in each of its setups. [`external`] measures the
//! other brokers, and [`report`] and [`chart`] present the results.

mod chart;
mod external;
mod report;
mod worker;

use anyhow::Context as _;
use kubemq_cli::output;
use kubemq_load::Mode;
use kubemq_runtime::Runtime;

use crate::cluster::Cluster;
use crate::go_clients;
use crate::machine::conditions;
use crate::process::Server;
use crate::table::{Plan, medians};
use crate::workload::{Sample, Workload, workload};

/// The page that shows the results, and the chart next to it.
const PAGE_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/manual/performance.md");
const CHART_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/manual/performance.svg");

/// What a row measures.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    Publish,
    /// Publish, receive and acknowledge at the same time.
    EndToEnd,
    /// The same with each broker's usual Go client.
    GoClients,
    /// Receive and acknowledge one message at a time from a filled queue.
    Worker,
}

/// One row of the tables.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Row {
    name: &'static str,
    nodes: u8,
    work: Work,
    in_flight: u64,
    channels: usize,
    /// Messages per second of a row that measures latency instead of a rate.
    rate: Option<u16>,
}

const fn row(name: &'static str, work: Work, in_flight: u64) -> Row {
    Row { name, nodes: 1, work, in_flight, channels: 1, rate: None }
}

const ONE_SENDER: Row = row("One synchronous sender", Work::Publish, 1);
const END_TO_END: Row = row("Publish + receive + ack, 1024 in flight", Work::EndToEnd, 1024);
const PUBLISH: Row = row("Publish, 1024 in flight", Work::Publish, 1024);
/// Latencies count from when a message was due, so a stall counts for all the messages that it delays.
const FIXED_RATE: Row = Row { name: "Publish, 1,000 a second", rate: Some(1000), ..PUBLISH };

/// The rows in the order in which they run. Those that leave a large backlog come last.
const ROWS: [Row; 11] = [
    ONE_SENDER,
    FIXED_RATE,
    row("One worker, one message at a time", Work::Worker, 1024),
    END_TO_END,
    Row { name: "Publish + receive + ack, 16 channels", channels: 16, ..END_TO_END },
    row("Publish + receive + ack, 1024 in flight, Go clients", Work::GoClients, 1024),
    PUBLISH,
    Row { nodes: 3, ..ONE_SENDER },
    Row { nodes: 3, ..FIXED_RATE },
    Row { nodes: 3, ..END_TO_END },
    Row { nodes: 3, ..PUBLISH },
];

/// A broker with one durability setting.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Broker {
    name: &'static str,
    /// The name that `kubemq-peers` and `install` use, or `None` for this broker.
    system: Option<&'static str>,
    /// Whether it flushes a message to disk before it acknowledges it.
    flushes: bool,
}

const OWN: Broker = Broker { name: "This broker", system: None, flushes: true };
const REDIS: Broker = Broker { name: "Redis Streams", system: Some("redis"), flushes: true };
const NATS: Broker = Broker { name: "NATS JetStream", system: Some("nats"), flushes: true };
const RABBITMQ: Broker = Broker { name: "RabbitMQ", system: Some("rabbitmq"), flushes: true };
const KAFKA: Broker = Broker { name: "Kafka", system: Some("kafka"), flushes: true };

/// The columns. RabbitMQ's quorum queues always flush.
const BROKERS: [Broker; 9] = [
    OWN,
    REDIS,
    NATS,
    RABBITMQ,
    KAFKA,
    Broker { flushes: false, ..OWN },
    Broker { flushes: false, ..REDIS },
    Broker { flushes: false, ..NATS },
    Broker { flushes: false, ..KAFKA },
];

/// One measurement, or the reason why it failed.
type Outcome = Result<Sample, String>;

/// The measurements of a run, in the order of the rounds.
struct Results {
    rows: Vec<Row>,
    outcomes: Vec<(Row, Broker, Outcome)>,
}

impl Results {
    /// Returns the rows that measure a rate.
    fn rate_rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| row.rate.is_none())
    }

    fn rounds(&self, row: Row, broker: Broker) -> impl Iterator<Item = &Outcome> {
        self.outcomes.iter().filter(move |found| (found.0, found.1) == (row, broker)).map(|found| &found.2)
    }

    /// Returns the medians of the rounds that succeeded, if any did.
    fn median(&self, row: Row, broker: Broker) -> Option<Sample> {
        let samples: Vec<Sample> = self.rounds(row, broker).flatten().copied().collect();
        (!samples.is_empty()).then(|| medians(&samples))
    }
}

/// Returns the brokers that flush, or those that do not. This broker is the first.
fn brokers(flushes: bool) -> impl Iterator<Item = Broker> {
    BROKERS.into_iter().filter(move |broker| broker.flushes == flushes)
}

/// A broker with one durability setting and number of nodes, and the rows that it runs.
struct Setup {
    broker: Broker,
    rows: Vec<Row>,
    peer: Option<external::Peer>,
}

impl Setup {
    /// Returns `None` if no row applies. Latencies are compared only with flushing.
    fn new(broker: Broker, rows: &[Row]) -> Option<Self> {
        let rows: Vec<Row> = rows.iter().copied().filter(|row| broker.flushes || row.rate.is_none()).collect();
        (!rows.is_empty()).then_some(Self { broker, rows, peer: None })
    }

    async fn run_round(
        &mut self,
        installed: &external::Installed,
        go: &go_clients::Program,
        plan: &Plan<'_>,
        runtime: &Runtime,
    ) -> anyhow::Result<Vec<Outcome>> {
        let Some(system) = self.broker.system else {
            return measure_own(self.broker.flushes, &self.rows, go, plan, runtime).await;
        };
        let mut peer = match self.peer.take() {
            Some(peer) => peer,
            None => installed.start(system, self.broker.flushes, &self.rows, Some(&go.path()), plan)?,
        };
        // After a failure, the next round starts a new one.
        let outcomes = peer.run_round()?;
        self.peer = Some(peer);
        Ok(outcomes)
    }
}

/// Measures every broker and prints the tables. With `write`, also puts them and the chart into the manual.
pub(crate) async fn run(plan: &Plan<'_>, write: bool, runtime: &Runtime) -> anyhow::Result<()> {
    let installed = external::Installed::find()?;
    let go = go_clients::Program::build()?;
    let mut conditions = conditions(plan.directory, plan.broker);
    conditions.extend(installed.versions());
    let rows: Vec<Row> = ROWS.into_iter().filter(|row| report::title(*row).contains(plan.only)).collect();
    anyhow::ensure!(!rows.is_empty(), "no row's name contains {:?}", plan.only);
    let mut setups: Vec<Vec<Setup>> = (rows.chunk_by(|one, other| one.nodes == other.nodes))
        .map(|rows| BROKERS.into_iter().filter_map(|broker| Setup::new(broker, rows)).collect())
        .collect();
    let mut outcomes = Vec::new();
    for round in 1..=plan.rounds {
        for same_nodes in &mut setups {
            for setup in &mut *same_nodes {
                output::note(format_args!("round {round}: {}", report::setup(setup.broker, setup.rows[0].nodes)));
                let measured = Box::pin(setup.run_round(&installed, &go, plan, runtime)).await;
                let measured = measured.unwrap_or_else(|error| vec![Err(format!("{error:#}")); setup.rows.len()]);
                outcomes.extend(setup.rows.iter().zip(measured).map(|(row, outcome)| (*row, setup.broker, outcome)));
            }
            // No broker should always run first, or always after the same one.
            same_nodes.reverse();
        }
    }
    let results = Results { rows, outcomes };
    let tables = report::render(&results, &conditions, plan);
    output::line(&tables)?;
    if write {
        let page = std::fs::read_to_string(PAGE_PATH).with_context(|| format!("could not read {PAGE_PATH}"))?;
        for (path, text) in [(PAGE_PATH, report::insert(&page, &tables)?), (CHART_PATH, chart::render(&results))] {
            std::fs::write(path, text).with_context(|| format!("could not write {path}"))?;
        }
    }
    Ok(())
}

/// Returns the rate at which a RabbitMQ quorum queue publishes, delivers and acknowledges with 1024 messages in flight.
pub(crate) fn quorum_queue_rate(plan: &Plan<'_>) -> anyhow::Result<f64> {
    let rows = vec![END_TO_END; plan.rounds];
    let outcomes = external::Installed::find()?.start("rabbitmq", true, &rows, None, plan)?.run_round()?;
    Ok(medians(&outcomes.into_iter().collect::<Result<Vec<_>, _>>().map_err(anyhow::Error::msg)?).rate)
}

/// Starts this broker and runs `rows`, which all have the same number of nodes.
async fn measure_own(
    flushes: bool,
    rows: &[Row],
    go: &go_clients::Program,
    plan: &Plan<'_>,
    runtime: &Runtime,
) -> anyhow::Result<Vec<Outcome>> {
    let durability = if flushes { "group" } else { "interval" };
    let (nodes, leader) = if rows[0].nodes == 1 {
        (vec![Server::broker(plan.broker, plan.directory, durability, &runtime.clock)?], 0)
    } else {
        let cluster = Cluster::start(plan, durability, runtime).await?;
        let [leader, ..] = cluster.leader_first()?;
        (cluster.nodes, leader)
    };
    let mut outcomes = Vec::new();
    for row in rows {
        let load = |mode| {
            // Use several connections where the consumers on a single one would block each other.
            let connections = if row.channels > 1 { 4 } else { 1 };
            Workload { channels: row.channels, connections, rate: row.rate, ..workload(row.name, mode, row.in_flight) }
        };
        let server = &nodes[leader];
        let measured = match row.work {
            Work::Publish => load(Mode::Upstream).measure(server, plan.directory, plan.times, runtime).await,
            Work::EndToEnd => load(Mode::EndToEnd).measure(server, plan.directory, plan.times, runtime).await,
            Work::GoClients => go.measure(server, plan.times),
            Work::Worker => worker::measure(server, plan.times, &runtime.clock).await,
        };
        outcomes.push(measured.map_err(|error| format!("{error:#}")));
    }
    Ok(outcomes)
}
