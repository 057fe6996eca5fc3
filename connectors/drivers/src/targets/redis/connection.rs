//! The connection to a Redis server, to the primary that Sentinel names, or to a cluster.
//!
//! Any outage drops the connection. The next one resolves the name, asks Sentinel or reads the slots again, and so
//! follows a failover. After a timeout it also has the server close the old one, so that a delayed command cannot
//! overtake its retry.

use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::{Failure, FailureClass, Settings};
use parking_lot::Mutex;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster_async::ClusterConnection;
use redis::{Cmd, Pipeline, RedisFuture, Value};
use tokio::time::Instant;

use super::clients::{ClientIdentity, Fence};
use super::topology::{CONNECT_TIMEOUT, Topology, Watch};
use crate::targets::with_timeout;

/// How long a connection is assumed to be alive without a ping.
const PING_AFTER_IDLE: Duration = Duration::from_secs(1);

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

pub(super) struct Connector {
    topology: Topology,
    timeout: Duration,
    current: Mutex<Option<Current>>,
    /// The last connection on which a request timed out, until the server has been asked to close it.
    abandoned: Mutex<Option<Arc<ClientIdentity>>>,
    fence: Option<Fence>,
    /// Lets one request at a time check or replace the connection, and counts the connections.
    connecting: tokio::sync::Mutex<u64>,
}

#[derive(Clone)]
struct Current {
    connection: Connection,
    number: u64,
    watch: Arc<Watch>,
    identity: Option<Arc<ClientIdentity>>,
    /// When the server last responded.
    confirmed_at: Instant,
}

/// An ambiguous failure is a response such as a denied permission, which another connection would get too.
fn needs_new_connection(failure: &Failure) -> bool {
    failure.class() == FailureClass::Unavailable && !failure.is_ambiguous()
}

impl Connector {
    /// Reads a binding's settings. It connects on the first request.
    pub(super) fn new(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let topology = Topology::read(values)?;
        let timeout = values.seconds("timeout_seconds");
        Ok(Self {
            topology,
            timeout,
            current: Mutex::default(),
            abandoned: Mutex::default(),
            fence: Fence::new(settings),
            connecting: tokio::sync::Mutex::default(),
        })
    }

    pub(super) fn is_cluster(&self) -> bool {
        matches!(self.topology, Topology::Cluster { .. })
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
        self.current
            .lock()
            .as_ref()
            .filter(|current| current.confirmed_at.elapsed() < PING_AFTER_IDLE && !current.watch.is_replaced())
            .cloned()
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
        let mut idle = self.current.lock().take().filter(|current| !current.watch.is_replaced());
        if let Some(Current { connection, .. }) = &mut idle {
            let ping = redis::cmd("PING");
            let pinged = tokio::time::timeout(CONNECT_TIMEOUT.min(self.timeout / 2), ping.exec_async(connection)).await;
            // The user may lack the permission to ping.
            if !pinged.is_ok_and(|pinged| pinged.err().is_none_or(|error| error.code() == Some("NOPERM"))) {
                idle = None;
            }
        }
        let current = match idle {
            Some(idle) => Current { confirmed_at: Instant::now(), ..idle },
            None => {
                *count += 1;
                let (mut connection, watch) = self.topology.connect().await?;
                let identity = match &mut connection {
                    Connection::Server(server) => self.replace_old_connections(server).await?,
                    Connection::Cluster(_) => None,
                };
                Current { connection, number: *count, watch: Arc::new(watch), identity, confirmed_at: Instant::now() }
            }
        };
        *self.current.lock() = Some(current.clone());
        Ok(current)
    }

    /// Has the server close the connections that a new one replaces, and returns the identity of the new one.
    async fn replace_old_connections(
        &self,
        connection: &mut MultiplexedConnection,
    ) -> Result<Option<Arc<ClientIdentity>>, Failure> {
        let abandoned = self.abandoned.lock().clone();
        if let Some(abandoned) = abandoned {
            if let Err(error) = abandoned.kill(connection).await {
                tracing::debug!(%error, "could not close an abandoned Redis connection on the server");
            }
            self.abandoned.lock().take_if(|last| Arc::ptr_eq(last, &abandoned));
        }

        if let Some(fence) = &self.fence {
            fence.enter(connection).await?;
        }
        Ok(ClientIdentity::of(connection).await.map(Arc::new))
    }

    pub(super) fn close(&self) {
        self.current.lock().take();
    }
}
