//! The scenario in which AMQP clients use any node while the leader keeps changing, and a quota comes and goes.
//!
//! Clients exchange real frames with the port. Publishers send to the exchange `orders`, which fills two `COPIES` that
//! nobody consumes, and the queue `WORK`. What its consumers reject waits in `RETRY`, and then dies again into both
//! `FAILED` queues. `tenants` own exclusive queues.

mod final_checks;
mod model;
mod tenants;
mod traffic;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use kubemq_access::{Admission, ConnectionInfo, Phase, Security};
use kubemq_amqp_client::{Connection, Error, Login, Table, table};
use kubemq_broker::{ChannelLimits, Name, Operation, QuotaName, SetQuota};
use kubemq_listener::ingest::IngestBudget;
use kubemq_port_amqp::{AmqpPort, ConnectionSettings, Server};
use kubemq_runtime::sync::watch;
use kubemq_runtime::{Clock, OnFailure, Runtime};
use parking_lot::Mutex;

use self::model::Model;
use super::clients::Client;
use super::{Nodes, Scenario, run_workload};
use crate::cluster::CONVERGENCE_TIMEOUT;
use crate::faults::{FaultKind, FaultPlan, end_faults, inject_faults};
use crate::run::{PlantedBug, RunConfig, RunReport};

const ORDERS: &str = "orders";
const COPIES: [&str; 2] = ["copy-a", "copy-b"];
const WORK: &str = "work";
const RETRY: &str = "retry";
const FAILURES: &str = "failures";
const FAILED: [&str; 2] = ["failed-a", "failed-b"];

/// What a connection's stream holds in each direction.
const SOCKET_BYTES: usize = 256 << 10;
/// The reply code after which a client connects again.
const CONNECTION_FORCED: u16 = 320;
/// Long enough for the leader to give a node up.
const LONG_PARTITION: Duration = Duration::from_secs(15);

/// Returns the AMQP server of a node that has started. Its clients are sent away during outages, as in the real program.
pub(super) fn server(port: &AmqpPort, runtime: &Runtime) -> Option<Arc<Server>> {
    let amqp = port.amqp()?;
    let (phase, phases) = watch::channel(Phase::Serving(amqp.gateway().clone()));
    let admission = Admission::new(runtime.clone(), Security::disabled(runtime), IngestBudget::default(), phases);

    let admitting = Arc::clone(&admission).run(Duration::ZERO);
    drop(runtime.tasks.spawn("admission", OnFailure::StopNode, async move {
        admitting.await;
        drop(phase);
    }));

    let settings = ConnectionSettings { virtual_hosts: Vec::new(), max_message_bytes: 1 << 20 };
    Some(Server::new(amqp, admission, settings))
}

/// A client of the scenario.
#[derive(Clone)]
struct AmqpClient {
    client: Client,
    model: Arc<Mutex<Model>>,
    /// A request that takes longer fails the run. It outlasts the faults.
    timeout: Duration,
}

impl AmqpClient {
    fn clock(&self) -> Clock {
        let cluster = &self.client.scenario.cluster;

        cluster.world().runtime_clock(cluster.harness())
    }

    fn has_bug(&self, planted_bug: PlantedBug) -> bool {
        self.client.scenario.planted_bug == planted_bug
    }

    /// Connects to any node that lets it in.
    async fn connect(&self) -> Connection {
        loop {
            match self.connect_to(self.client.node()).await {
                Ok(connection) => return connection,
                Err(error) => self.check_end(Err(error)),
            }
            self.client.sleep_up_to(200).await;
        }
    }

    async fn connect_to(&self, node: usize) -> Result<Connection, Error> {
        let cluster = &self.client.scenario.cluster;
        let server = cluster.running(node).and_then(|running| running.amqp).ok_or(Error::Lost)?;
        let incarnation = cluster.incarnation(node).ok_or(Error::Lost)?;

        let (near, far) = tokio::io::duplex(SOCKET_BYTES);
        cluster.world().spawn(&incarnation, "amqp", server.serve(Box::new(far), ConnectionInfo::default()));
        Box::pin(Connection::open(near, Login::default(), self.clock(), self.timeout)).await
    }

    /// Fails the run unless a connection has ended in a way that faults explain.
    fn check_end(&self, result: Result<(), Error>) {
        match result {
            Ok(()) | Err(Error::Lost | Error::Closed(CONNECTION_FORCED, _)) => {}
            Err(error) => self.client.scenario.check(Err(error.to_string())),
        }
    }

    async fn declare_topology(&self) -> Result<(), Error> {
        let mut connection = self.connect().await;
        connection.declare(WORK, table! { "x-dead-letter-exchange": "", "x-dead-letter-routing-key": RETRY }).await?;
        connection.declare(RETRY, table! { "x-message-ttl": 300, "x-dead-letter-exchange": FAILURES }).await?;

        for (exchange, queues) in [(ORDERS, COPIES), (FAILURES, FAILED)] {
            connection.declare_exchange(exchange, "fanout", Table::default()).await?;
            for queue in queues {
                connection.declare(queue, Table::default()).await?;
                connection.bind(queue, exchange, "").await?;
            }
        }

        connection.bind(WORK, ORDERS, "").await?;
        connection.close().await
    }

    /// Now and then leaves no room in one of the copies, which blocks all publishers.
    async fn change_quota(self) {
        while self.client.is_running() {
            self.client.sleep_up_to(6_000).await;
            self.set_quota(1).await;

            self.client.sleep_up_to(2_000).await;
            self.set_quota(1 << 40).await;
        }
    }

    async fn set_quota(&self, max_bytes: u64) {
        let Some(name) = QuotaName::new("copies") else { return };
        let patterns = Name::new(COPIES[1]).into_iter().collect();
        let limits = ChannelLimits { patterns, max_bytes: Some(max_bytes), max_channels: None };
        let document = serde_json::json!({"channels": [COPIES[1]], "maxBytes": max_bytes}).to_string().into();
        let operation = Operation::SetQuota(Box::new(SetQuota { name, revision: None, document, limits }));

        // It waits for each outcome, because a late commit would undo the next change.
        loop {
            let operation = operation.clone();
            let committed = self.client.scenario.cluster.call(self.client.node(), self.timeout, |running| async move {
                running.node.gateway().catalog().commit(&operation).await.is_ok()
            });
            if committed.await == Some(true) {
                return;
            }
            self.client.sleep_up_to(200).await;
        }
    }

    /// Keeps one node cut off, although other faults heal the network when they end.
    async fn cut_off_a_node(self) {
        let cluster = &self.client.scenario.cluster;
        self.client.sleep_up_to(10_000).await;
        let node = self.client.node();

        let clock = self.clock();
        let end = clock.now() + LONG_PARTITION;
        while self.client.is_running() && clock.now() < end {
            for other in cluster.nodes().into_iter().filter(|other| *other != node) {
                cluster.network().partition(node, other);
                cluster.network().partition(other, node);
            }
            self.client.sleep_up_to(10).await;
        }
        cluster.network().heal();
    }
}

pub(crate) fn fault_plan(seed: u64, seconds: u64) -> FaultPlan {
    use FaultKind::{
        Crash, Freeze, FullDisk, Isolate, IsolateLeader, Lag, OneWay, PowerLoss, PowerLossOfAll, TransferLeader,
    };

    let plan = FaultPlan::draw(seed, seconds);
    let optional = [Freeze, FullDisk, Isolate, Lag, OneWay, PowerLossOfAll];
    let mut kinds = vec![Crash, PowerLoss, IsolateLeader, TransferLeader, TransferLeader, TransferLeader];
    kinds.extend(plan.kinds.iter().filter(|kind| optional.contains(kind)));
    FaultPlan { kinds, max_gap_millis: 500 + plan.max_gap_millis / 2, ..plan }
}

/// Runs the scenario.
#[must_use]
pub fn run(config: &RunConfig) -> RunReport {
    run_workload(config, 8 * CONVERGENCE_TIMEOUT, |sizes| Nodes { serves_amqp: true, ..Nodes::new(sizes) }, work)
}

/// Runs the clients under faults, and then the final checks. Returns a summary of the work done.
async fn work(scenario: Scenario, plan: FaultPlan) -> Result<String, String> {
    let cluster = &scenario.cluster;
    let world = cluster.world();
    cluster.nodes().into_iter().for_each(|node| cluster.start(node));

    let model = Arc::<Mutex<Model>>::default();
    let timeout = Duration::from_secs(plan.seconds) + CONVERGENCE_TIMEOUT;
    let client = |role, number, until| AmqpClient {
        client: Client::new(&scenario, role, number, until),
        model: Arc::clone(&model),
        timeout,
    };
    let admin = client("admin", 1, u64::MAX);
    Box::pin(admin.declare_topology()).await.map_err(|error| error.to_string())?;

    let until = world.now() + plan.seconds * 1_000_000_000;
    let mut clients: Vec<BoxFuture<'static, ()>> = vec![Box::pin(client("quota", 1, until).change_quota())];
    if admin.client.rng.below(3) == 0 {
        clients.push(Box::pin(client("partition", 1, until).cut_off_a_node()));
    }
    for number in 1..=3 {
        clients.push(Box::pin(client("publisher", number, until).publish()));
        clients.push(Box::pin(client("consumer", number, until).consume()));
        clients.push(Box::pin(client("tenant", number, until).own_queues()));
    }

    let clients = world.runtime(cluster.harness()).tasks.spawn("clients", OnFailure::StopNode, join_all(clients));
    inject_faults(cluster.clone(), plan).await;
    end_faults(cluster);
    clients.await.map_err(|_| "the clients did not finish")?;

    let summary = Box::pin(admin.check_final_state()).await?;
    cluster.wait_until_converged().await?;
    scenario.check_equal()?;
    Ok(summary)
}
