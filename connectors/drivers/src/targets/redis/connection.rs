//! The connection to a Redis server, to the primary that Sentinel names, or to a cluster.
//!
//! Any outage drops the connection. The next one resolves the name, asks Sentinel or reads the slots again, and so
//! follows a failover. After a timeout it also has the server close the old one, so that a delayed command cannot
//! overtake its retry.

use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::{Failure, FailureClass, Field, Values};
use parking_lot::Mutex;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;
use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, ConnectionInfo, IntoConnectionInfo as _, Pipeline,
    RedisConnectionInfo, RedisError, RedisFuture, TlsCertificates, Value,
};
use tokio::time::Instant;

use super::describe;
use crate::targets::with_timeout;

pub(super) const MODE: Field = Field::choice(
    "mode",
    &["standalone", "sentinel", "cluster"],
    "what the address in `url` is: the server, a sentinel, or a node of a cluster. The URL's credentials and database \
     always apply to the data nodes",
)
.default("standalone");
pub(super) const NODES: Field = Field::list("nodes", "further sentinels or cluster nodes to try, as `HOST:PORT`");
pub(super) const MASTER_NAME: Field =
    Field::text("master_name", "with `mode: sentinel`: the name under which the sentinels monitor the primary");
pub(super) const SENTINEL_USERNAME: Field = Field::text("sentinel_username", "the user name for the sentinels");
pub(super) const SENTINEL_PASSWORD: Field = Field::text("sentinel_password", "the password for the sentinels").secret();

/// Timeout for connecting to one server, and for a ping.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection is assumed to be alive without a ping.
const PING_AFTER_IDLE: Duration = Duration::from_secs(1);
/// How many requests may wait to be written to a connection.
const MAX_QUEUED_REQUESTS: usize = 1024;
/// How many times a cluster request follows a redirect or is repeated before the binding's own retries take over.
const MAX_CLUSTER_RETRIES: u32 = 4;

/// A handle of a connection that is shared by all requests.
#[derive(Clone)]
pub(super) enum Connection {
    Server(MultiplexedConnection),
    Cluster(ClusterConnection),
}

impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        match self {
            Self::Server(connection) => connection.req_packed_command(command),
            Self::Cluster(connection) => connection.req_packed_command(command),
        }
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        match self {
            Self::Server(connection) => connection.req_packed_commands(pipeline, offset, count),
            Self::Cluster(connection) => connection.req_packed_commands(pipeline, offset, count),
        }
    }

    fn get_db(&self) -> i64 {
        match self {
            Self::Server(connection) => connection.get_db(),
            Self::Cluster(connection) => connection.get_db(),
        }
    }
}

enum Topology {
    Standalone(Client),
    Sentinel { sentinels: Vec<Client>, master_name: String, primary: Client },
    Cluster(Box<ClusterClient>),
}

pub(super) struct Connector {
    topology: Topology,
    timeout: Duration,
    current: Mutex<Option<Current>>,
    /// The last connection on which a request timed out, until the server has been asked to close it.
    abandoned: Mutex<Option<Arc<ClientIdentity>>>,
    /// Lets one request at a time check or replace the connection, and counts the connections.
    connecting: tokio::sync::Mutex<u64>,
}

#[derive(Clone)]
struct Current {
    connection: Connection,
    number: u64,
    identity: Option<Arc<ClientIdentity>>,
    /// When the server last responded.
    confirmed_at: Instant,
}

/// How a server knows a connection. The id alone could be another client's after a restart or a failover.
struct ClientIdentity {
    id: String,
    address: String,
}

impl ClientIdentity {
    /// Returns `None` before Redis 6.2, or if the user lacks the permission.
    async fn of(connection: &mut MultiplexedConnection) -> Option<Self> {
        let info: String = redis::cmd("CLIENT").arg("INFO").query_async(connection).await.ok()?;
        let field = |name: &str| info.split(' ').find_map(|pair| pair.strip_prefix(name)).map(str::to_owned);
        Some(Self { id: field("id=")?, address: field("addr=")? })
    }

    /// Closes this connection on the server, which discards the commands that it has not executed.
    async fn kill(&self, through: &mut MultiplexedConnection) {
        let mut command = redis::cmd("CLIENT");
        command.arg(&["KILL", "ID", &self.id, "ADDR", &self.address]);
        if let Err(error) = command.exec_async(through).await {
            tracing::debug!(%error, "could not close an abandoned Redis connection on the server");
        }
    }
}

/// An ambiguous failure is a denied permission, which another connection would get too.
fn needs_new_connection(failure: &Failure) -> bool {
    failure.class() == FailureClass::Unavailable && !failure.is_ambiguous()
}

impl Connector {
    /// Reads a binding's settings. It connects on the first request.
    pub(super) fn new(values: &Values) -> Result<Self, Failure> {
        let invalid =
            |error: RedisError| Failure::permanent(format_args!("`url` or `ca_cert` is invalid: {}", describe(&error)));
        let mode = values.text(MODE.name);
        let sentinel_fields = [MASTER_NAME, SENTINEL_USERNAME, SENTINEL_PASSWORD];
        let unused = sentinel_fields.iter().find(|field| mode != "sentinel" && values.has(field.name));
        if let Some(field) = unused.or((mode == "standalone" && values.has(NODES.name)).then_some(&NODES)) {
            return Err(Failure::permanent(format_args!("`{}` has no effect with `mode: {mode}`", field.name)));
        }
        let info = values.text("url").into_connection_info().map_err(invalid)?;
        let certificates = values
            .optional("ca_cert")
            .map(|ca| TlsCertificates { client_tls: None, root_cert: Some(ca.as_bytes().to_vec()) });
        let client = match &certificates {
            Some(certificates) => Client::build_with_tls(info, certificates.clone()),
            None => Client::open(info),
        };
        let client = client.map_err(invalid)?;
        let mut nodes = vec![client.get_connection_info().clone()];
        for node in values.list(NODES.name) {
            let address = node.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
            let (host, port) =
                address.ok_or_else(|| Failure::permanent(format_args!("`nodes`: `{node}` is not HOST:PORT")))?;
            nodes.push(at_address(client.get_connection_info(), host.trim_matches(['[', ']']), port));
        }
        let topology = match mode {
            "cluster" => {
                let builder =
                    ClusterClient::builder(nodes).connection_timeout(CONNECT_TIMEOUT).retries(MAX_CLUSTER_RETRIES);
                let builder = match certificates {
                    Some(certificates) => builder.certs(certificates),
                    None => builder,
                };
                Topology::Cluster(Box::new(builder.build().map_err(invalid)?))
            }
            "sentinel" => {
                let master_name = values.optional(MASTER_NAME.name);
                let master_name =
                    master_name.ok_or_else(|| Failure::permanent("`mode: sentinel` needs `master_name`"))?;
                let mut login = RedisConnectionInfo::default();
                if let Some(username) = values.optional(SENTINEL_USERNAME.name) {
                    login = login.set_username(username);
                }
                if let Some(password) = values.optional(SENTINEL_PASSWORD.name) {
                    login = login.set_password(password);
                }
                let sentinels = nodes.into_iter().map(|node| Client::open(node.set_redis_settings(login.clone())));
                let sentinels = sentinels.collect::<Result<_, _>>().map_err(invalid)?;
                Topology::Sentinel { sentinels, master_name: master_name.to_owned(), primary: client }
            }
            _ => Topology::Standalone(client),
        };
        let timeout = values.seconds("timeout_seconds");
        Ok(Self {
            topology,
            timeout,
            current: Mutex::default(),
            abandoned: Mutex::default(),
            connecting: tokio::sync::Mutex::default(),
        })
    }

    pub(super) fn is_cluster(&self) -> bool {
        matches!(self.topology, Topology::Cluster(_))
    }

    /// Does work on the connection, within the request timeout.
    pub(super) async fn run<T, F>(&self, work: impl FnOnce(Connection) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut used = None;
        let mut unanswered = None;
        let attempt = async {
            let current = self.get().await?;
            used = Some(current.number);
            unanswered = current.identity;
            let result = work(current.connection).await;
            unanswered = None;
            result
        };
        let result = with_timeout(self.timeout, "Redis", attempt).await;
        if unanswered.is_some() {
            *self.abandoned.lock() = unanswered;
        }
        let mut current = self.current.lock();
        if let Some(same) = current.as_mut().filter(|current| Some(current.number) == used) {
            match &result {
                Err(failure) if needs_new_connection(failure) => *current = None,
                _ => same.confirmed_at = Instant::now(),
            }
        }
        result
    }

    /// Like [`run`](Self::run), but repeats the work on a new connection if the old one turns out to be dead or to lead
    /// to a replica.
    pub(super) async fn run_idempotent<T, F>(&self, work: impl Fn(Connection) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let was_connected = self.current.lock().is_some();
        let started_at = Instant::now();
        let failure = match self.run(&work).await {
            Err(failure) if needs_new_connection(&failure) => failure,
            result => return result,
        };
        if !was_connected || started_at.elapsed() >= self.timeout {
            return Err(failure);
        }
        self.run(&work).await
    }

    fn recently_confirmed(&self) -> Option<Current> {
        self.current.lock().as_ref().filter(|current| current.confirmed_at.elapsed() < PING_AFTER_IDLE).cloned()
    }

    async fn get(&self) -> Result<Current, Failure> {
        match self.recently_confirmed() {
            Some(current) => Ok(current),
            None => Box::pin(self.check_or_connect()).await,
        }
    }

    /// Pings an idle connection, which the server or a firewall may have dropped, and replaces it if it is dead.
    async fn check_or_connect(&self) -> Result<Current, Failure> {
        let mut count = self.connecting.lock().await;
        if let Some(current) = self.recently_confirmed() {
            return Ok(current);
        }
        let mut idle = self.current.lock().take();
        if let Some(Current { connection, .. }) = &mut idle {
            let ping = redis::cmd("PING");
            let pinged = tokio::time::timeout(CONNECT_TIMEOUT.min(self.timeout / 2), ping.exec_async(connection)).await;
            if !matches!(pinged, Ok(Ok(()))) {
                idle = None;
            }
        }
        let current = match idle {
            Some(idle) => Current { confirmed_at: Instant::now(), ..idle },
            None => {
                *count += 1;
                let mut connection = self.connect().await?;
                let mut identity = None;
                if let Connection::Server(server) = &mut connection {
                    let abandoned = self.abandoned.lock().clone();
                    if let Some(abandoned) = abandoned {
                        abandoned.kill(server).await;
                        self.abandoned.lock().take_if(|last| Arc::ptr_eq(last, &abandoned));
                    }
                    identity = ClientIdentity::of(server).await.map(Arc::new);
                }
                Current { connection, number: *count, identity, confirmed_at: Instant::now() }
            }
        };
        *self.current.lock() = Some(current.clone());
        Ok(current)
    }

    async fn connect(&self) -> Result<Connection, Failure> {
        match &self.topology {
            Topology::Standalone(client) => connect(client).await.map(Connection::Server),
            Topology::Cluster(client) => {
                client.get_async_connection().await.map(Connection::Cluster).map_err(|error| {
                    Failure::unavailable(format_args!("cannot connect to the Redis cluster: {}", describe(&error)))
                })
            }
            Topology::Sentinel { sentinels, master_name, primary } => {
                let mut result = Err(Failure::unavailable("no sentinel is configured"));
                for sentinel in sentinels {
                    let found = Box::pin(connect_to_primary(sentinel, master_name, primary));
                    result = with_timeout(CONNECT_TIMEOUT, "the sentinel or its primary", found).await;
                    if result.is_ok() {
                        break;
                    }
                }
                result.map(Connection::Server)
            }
        }
    }

    pub(super) fn close(&self) {
        self.current.lock().take();
    }
}

async fn connect(client: &Client) -> Result<MultiplexedConnection, Failure> {
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(CONNECT_TIMEOUT))
        .set_response_timeout(None)
        .set_pipeline_buffer_size(MAX_QUEUED_REQUESTS);
    client.get_multiplexed_async_connection_with_config(&config).await.map_err(|error| {
        let address = client.get_connection_info().addr();
        Failure::unavailable(format_args!("cannot connect to Redis at {address}: {}", describe(&error)))
    })
}

/// Asks a sentinel for the primary and connects to it, with the credentials of `template`.
async fn connect_to_primary(
    sentinel: &Client,
    name: &str,
    template: &Client,
) -> Result<MultiplexedConnection, Failure> {
    let failed = |error: RedisError| {
        Failure::unavailable(format_args!("cannot find the primary `{name}` through Sentinel: {}", describe(&error)))
    };
    let mut command = redis::cmd("SENTINEL");
    command.arg("get-master-addr-by-name").arg(name);
    let address: Option<(String, u16)> = command.query_async(&mut connect(sentinel).await?).await.map_err(failed)?;
    let (host, port) =
        address.ok_or_else(|| Failure::unavailable(format_args!("Sentinel knows no primary `{name}`")))?;
    let primary = Client::open(at_address(template.get_connection_info(), &host, port)).map_err(failed)?;
    let mut connection = connect(&primary).await?;
    // During a failover a sentinel may still name the old primary.
    let role: Vec<Value> = redis::cmd("ROLE").query_async(&mut connection).await.map_err(failed)?;
    if !matches!(role.first(), Some(Value::BulkString(role)) if role == b"master") {
        return Err(Failure::unavailable(format_args!("Sentinel names {host}:{port}, which is not a primary")));
    }
    Ok(connection)
}

/// Returns the same credentials and TLS settings for another server.
fn at_address(info: &ConnectionInfo, host: &str, port: u16) -> ConnectionInfo {
    let mut address = info.addr().clone();
    match &mut address {
        ConnectionAddr::TcpTls { host: old_host, port: old_port, .. } => {
            (*old_host, *old_port) = (host.to_owned(), port)
        }
        other => *other = ConnectionAddr::Tcp(host.to_owned(), port),
    }
    info.clone().set_addr(address)
}
