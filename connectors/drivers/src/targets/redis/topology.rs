//! Finds the server to write to: directly, through Sentinel, or in a cluster.
//!
//! The configured addresses are only a start. The other sentinels and cluster nodes are learned from them, so that the
//! binding outlives the servers that it first reached.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kubemq_connectors::{Failure, Field, Values};
use parking_lot::Mutex;
use redis::aio::MultiplexedConnection;
use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;
use redis::io::tcp::TcpSettings;
use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, IntoConnectionInfo as _, RedisConnectionInfo,
    RedisError, TlsCertificates, Value,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::connection::Connection;
use super::errors::{connect_failure, describe};
use crate::targets::with_timeout;

pub(super) const MODE: Field = Field::choice(
    "mode",
    &["standalone", "sentinel", "cluster"],
    "what the address in `url` is: the server, a sentinel, or a node of a cluster. The URL's credentials and database \
     always apply to the data nodes",
)
.default("standalone");
pub(super) const NODES: Field = Field::list(
    "nodes",
    "further sentinels or cluster nodes to try, as `HOST:PORT`; the others are discovered after the first connection",
);
pub(super) const MASTER_NAME: Field =
    Field::text("master_name", "with `mode: sentinel`: the name under which the sentinels monitor the primary");
pub(super) const SENTINEL_USERNAME: Field = Field::text("sentinel_username", "the user name for the sentinels");
pub(super) const SENTINEL_PASSWORD: Field = Field::text("sentinel_password", "the password for the sentinels").secret();

/// Timeout for connecting to one server, and for a ping.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many requests may wait to be written to a connection.
const MAX_QUEUED_REQUESTS: usize = 1024;
/// How many times a cluster request follows a redirect or is repeated before the binding's own retries take over.
const MAX_CLUSTER_RETRIES: u32 = 4;
/// How often Sentinel is asked for the primary. After a planned failover, the old one accepts writes for another ten
/// seconds and then discards them.
const PRIMARY_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// If the watched sentinel takes longer to respond, the next one is asked.
const SENTINEL_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the list of sentinels or cluster nodes is read again.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of addresses that are remembered besides the configured ones.
const MAX_LEARNED_NODES: usize = 32;

type Address = (String, u16);

pub(super) enum Topology {
    Standalone(Client),
    Sentinel(Arc<Sentinels>),
    Cluster { nodes: Arc<Nodes>, certificates: Option<TlsCertificates> },
}

/// Follows the topology for as long as a connection is in use.
#[derive(Default)]
pub(super) struct Watch {
    is_replaced: Arc<AtomicBool>,
    task: JoinSet<()>,
}

impl Watch {
    /// Returns whether Sentinel has named another primary.
    pub(super) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Relaxed)
    }
}

impl Topology {
    pub(super) fn read(values: &Values) -> Result<Self, Failure> {
        let mode = values.text(MODE.name);
        let sentinel_fields = [MASTER_NAME, SENTINEL_USERNAME, SENTINEL_PASSWORD];
        let unused = sentinel_fields.iter().find(|field| mode != "sentinel" && values.has(field.name));
        if let Some(field) = unused.or((mode == "standalone" && values.has(NODES.name)).then_some(&NODES)) {
            return Err(Failure::permanent(format_args!("`{}` has no effect with `mode: {mode}`", field.name)));
        }
        let info = values.text("url").into_connection_info().map_err(invalid)?;
        if values.has("ca_cert") && !matches!(info.addr(), ConnectionAddr::TcpTls { insecure: false, .. }) {
            return Err(Failure::permanent(
                "`ca_cert` is set, but `url` does not use verified TLS; write `rediss://` without `#insecure`, or \
                 remove `ca_cert`",
            ));
        }

        let certificates = values
            .optional("ca_cert")
            .map(|ca| TlsCertificates { client_tls: None, root_cert: Some(ca.as_bytes().to_vec()) });
        let client = match &certificates {
            Some(certificates) => Client::build_with_tls(info, certificates.clone()),
            None => Client::open(info),
        };
        let client = client.map_err(invalid)?;
        let info = client.get_connection_info();
        match mode {
            "cluster" => {
                let nodes = Arc::new(Nodes::read(info.clone(), values)?);
                cluster_client(&nodes, certificates.as_ref())?;
                Ok(Self::Cluster { nodes, certificates })
            }
            "sentinel" => Ok(Self::Sentinel(Arc::new(Sentinels::read(info, values)?))),
            _ => Ok(Self::Standalone(client)),
        }
    }

    pub(super) async fn connect(&self) -> Result<(Connection, Watch), Failure> {
        let mut watch = Watch::default();
        let connection = match self {
            Self::Standalone(client) => Connection::Server(connect(client.get_connection_info().clone()).await?),
            Self::Cluster { nodes, certificates } => {
                let connected = cluster_client(nodes, certificates.as_ref())?.get_async_connection().await;
                let mut connection = connected
                    .map_err(|error| connect_failure(&error).with_context("cannot connect to the Redis cluster"))?;
                learn_cluster_nodes(nodes, &mut connection).await;
                watch.task.spawn(watch_cluster(Arc::clone(nodes), connection.clone()));
                Connection::Cluster(connection)
            }
            Self::Sentinel(sentinels) => {
                let (sentinel, address) = sentinels.find_primary().await?;
                let connection = sentinels.connect_to_primary(&address).await?;
                watch.task.spawn(Arc::clone(sentinels).watch(sentinel, address, Arc::clone(&watch.is_replaced)));
                Connection::Server(connection)
            }
        };
        Ok((connection, watch))
    }
}

fn invalid(error: RedisError) -> Failure {
    Failure::permanent(format_args!("`url` or `ca_cert` is invalid: {}", describe(&error)))
}

/// The sentinels or cluster nodes.
pub(super) struct Nodes {
    /// The first node, whose login and TLS settings apply to all.
    first: ConnectionInfo,
    configured: Vec<Address>,
    learned: Mutex<Vec<Address>>,
}

impl Nodes {
    fn read(first: ConnectionInfo, values: &Values) -> Result<Self, Failure> {
        let parse = |node: &str| {
            let address = kubemq_schema::address::Address::parse(node)?;
            Some((address.host.to_owned(), address.port?))
        };
        let address =
            |node| parse(node).ok_or_else(|| Failure::permanent(format_args!("`nodes`: `{node}` is not HOST:PORT")));
        let configured = values.list(NODES.name).into_iter().map(address).collect::<Result<_, _>>()?;
        Ok(Self { first, configured, learned: Mutex::default() })
    }

    /// Returns the configured nodes, and then the others.
    fn all(&self) -> Vec<ConnectionInfo> {
        let mut all = vec![self.first.clone()];
        for address in self.configured.iter().chain(self.learned.lock().iter()) {
            let node = at_address(&self.first, address);
            if all.iter().all(|known| known.addr().to_string() != node.addr().to_string()) {
                all.push(node);
            }
        }
        all
    }

    fn learn(&self, mut addresses: Vec<Address>) {
        addresses.sort_unstable();
        addresses.dedup();
        addresses.truncate(MAX_LEARNED_NODES);
        if !addresses.is_empty() {
            *self.learned.lock() = addresses;
        }
    }
}

fn cluster_client(nodes: &Nodes, certificates: Option<&TlsCertificates>) -> Result<ClusterClient, Failure> {
    let builder = ClusterClient::builder(nodes.all())
        .tcp_settings(tcp_settings())
        .connection_timeout(CONNECT_TIMEOUT)
        .retries(MAX_CLUSTER_RETRIES);
    let builder = match certificates {
        Some(certificates) => builder.certs(certificates.clone()),
        None => builder,
    };
    builder.build().map_err(invalid)
}

/// Reads the primaries and replicas of all slots. The driver needs the same command, so it takes no further permission.
async fn learn_cluster_nodes(nodes: &Nodes, connection: &mut ClusterConnection) {
    let mut command = redis::cmd("CLUSTER");
    let slots = timeout(CONNECT_TIMEOUT, command.arg("SLOTS").query_async::<Vec<Value>>(connection)).await;
    let Ok(Ok(ranges)) = slots else { return };
    let address = |node: &Value| match node.as_sequence()? {
        [Value::BulkString(host), Value::Int(port), ..] if !host.is_empty() => {
            Some((String::from_utf8(host.clone()).ok()?, u16::try_from(*port).ok()?))
        }
        _ => None,
    };
    nodes.learn(ranges.iter().filter_map(Value::as_sequence).flatten().filter_map(address).collect());
}

async fn watch_cluster(nodes: Arc<Nodes>, mut connection: ClusterConnection) {
    loop {
        sleep(DISCOVERY_INTERVAL).await;
        learn_cluster_nodes(&nodes, &mut connection).await;
    }
}

pub(super) struct Sentinels {
    nodes: Nodes,
    master_name: String,
    /// The login, database and TLS settings for the primary.
    primary: ConnectionInfo,
    /// The sentinel that responded last. It is asked first, so that one that is down or behind does not matter.
    preferred: Mutex<Option<ConnectionInfo>>,
}

impl Sentinels {
    fn read(primary: &ConnectionInfo, values: &Values) -> Result<Self, Failure> {
        let master_name = values.optional(MASTER_NAME.name);
        let master_name = master_name.ok_or_else(|| Failure::permanent("`mode: sentinel` needs `master_name`"))?;
        let mut login = RedisConnectionInfo::default();
        if let Some(username) = values.optional(SENTINEL_USERNAME.name) {
            login = login.set_username(username);
        }
        if let Some(password) = values.optional(SENTINEL_PASSWORD.name) {
            login = login.set_password(password);
        }
        let nodes = Nodes::read(primary.clone().set_redis_settings(login), values)?;
        Ok(Self { nodes, master_name: master_name.to_owned(), primary: primary.clone(), preferred: Mutex::default() })
    }

    /// Returns a connection to the first sentinel that knows the primary, and the primary's address.
    async fn find_primary(&self) -> Result<(MultiplexedConnection, Address), Failure> {
        let preferred = self.preferred.lock().take();
        let mut failure = Failure::unavailable("no sentinel is configured");
        for node in preferred.into_iter().chain(self.nodes.all()) {
            let asking = async {
                let mut sentinel = connect(node.clone()).await?;
                let address = self.ask_for_primary(&mut sentinel).await?;
                self.learn_sentinels(&mut sentinel).await;
                Ok((sentinel, address))
            };
            match with_timeout(CONNECT_TIMEOUT, "the sentinel", Box::pin(asking)).await {
                Ok(found) => {
                    *self.preferred.lock() = Some(node);
                    return Ok(found);
                }
                Err(_) if failure.is_setup() => {}
                Err(later) => failure = later,
            }
        }
        Err(failure.with_context(format_args!("cannot find the primary `{}` through Sentinel", self.master_name)))
    }

    async fn ask_for_primary(&self, sentinel: &mut MultiplexedConnection) -> Result<Address, Failure> {
        let mut command = redis::cmd("SENTINEL");
        command.arg("get-master-addr-by-name").arg(&self.master_name);
        let address: Option<Address> = command.query_async(sentinel).await.map_err(|error| connect_failure(&error))?;
        address.ok_or_else(|| Failure::setup("Sentinel knows no such primary").with_advice("check `master_name`"))
    }

    /// Without the permission for this, only the configured sentinels are used.
    async fn learn_sentinels(&self, sentinel: &mut MultiplexedConnection) {
        let mut command = redis::cmd("SENTINEL");
        command.arg("sentinels").arg(&self.master_name);
        let others: Vec<BTreeMap<String, String>> = command.query_async(sentinel).await.unwrap_or_default();
        let address =
            |other: &BTreeMap<String, String>| Some((other.get("ip")?.clone(), other.get("port")?.parse().ok()?));
        self.nodes.learn(others.iter().filter_map(address).collect());
    }

    async fn connect_to_primary(&self, address: &Address) -> Result<MultiplexedConnection, Failure> {
        let connecting = async {
            let mut connection = connect(at_address(&self.primary, address)).await?;
            // An ordinary user may not run `ROLE`. A replica then shows itself by rejecting the first write.
            let role: Vec<Value> = redis::cmd("ROLE").query_async(&mut connection).await.unwrap_or_default();
            if matches!(role.first(), Some(Value::BulkString(role)) if role != b"master") {
                let (host, port) = address;
                return Err(Failure::unavailable(format_args!("Sentinel names {host}:{port}, which is not a primary")));
            }
            Ok(connection)
        };
        let connected = with_timeout(CONNECT_TIMEOUT, "the primary", Box::pin(connecting)).await;
        if connected.is_err() {
            self.prefer_next();
        }
        connected
    }

    /// Moves on from a sentinel that may be cut off from the others.
    fn prefer_next(&self) {
        let all = self.nodes.all();
        let mut preferred = self.preferred.lock();
        let current = preferred.as_ref().map(|node| node.addr().to_string());
        let next = all.iter().position(|node| Some(node.addr().to_string()) == current).map_or(0, |index| index + 1);
        *preferred = all.into_iter().nth(next);
    }

    /// Sets `is_replaced` once Sentinel names another primary. Writes go on while no sentinel responds.
    async fn watch(
        self: Arc<Self>,
        mut sentinel: MultiplexedConnection,
        primary: Address,
        is_replaced: Arc<AtomicBool>,
    ) {
        let mut learned_at = Instant::now();
        loop {
            sleep(PRIMARY_CHECK_INTERVAL).await;
            let named = match timeout(SENTINEL_TIMEOUT, self.ask_for_primary(&mut sentinel)).await {
                Ok(Ok(address)) => address,
                _ => {
                    self.prefer_next();
                    let Ok((other, address)) = self.find_primary().await else {
                        sleep(SENTINEL_TIMEOUT).await;
                        continue;
                    };
                    sentinel = other;
                    address
                }
            };
            if named != primary {
                is_replaced.store(true, Ordering::Relaxed);
                return;
            }
            if learned_at.elapsed() > DISCOVERY_INTERVAL {
                timeout(SENTINEL_TIMEOUT, self.learn_sentinels(&mut sentinel)).await.ok();
                learned_at = Instant::now();
            }
        }
    }
}

/// Without these, the kernel would still deliver an abandoned write after its connection was closed.
fn tcp_settings() -> TcpSettings {
    TcpSettings::default().set_linger_time(Duration::ZERO)
}

async fn connect(info: ConnectionInfo) -> Result<MultiplexedConnection, Failure> {
    let info = info.set_tcp_settings(tcp_settings());
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(CONNECT_TIMEOUT))
        .set_response_timeout(None)
        .set_pipeline_buffer_size(MAX_QUEUED_REQUESTS);
    let address = info.addr().to_string();
    let failed = |error| connect_failure(&error).with_context(format_args!("cannot connect to Redis at {address}"));
    Client::open(info).map_err(failed)?.get_multiplexed_async_connection_with_config(&config).await.map_err(failed)
}

/// Returns the same credentials and TLS settings for another server.
fn at_address(info: &ConnectionInfo, (host, port): &Address) -> ConnectionInfo {
    let mut address = info.addr().clone();
    match &mut address {
        ConnectionAddr::TcpTls { host: old_host, port: old_port, .. } => {
            old_host.clone_from(host);
            *old_port = *port;
        }
        other => *other = ConnectionAddr::Tcp(host.clone(), *port),
    }
    info.clone().set_addr(address)
}
