//! The driver's session with a cluster, and its prepared statements.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::{Failure, Values};
use parking_lot::Mutex;
use scylla::client::execution_profile::ExecutionProfile;
use scylla::client::session::Session;
use scylla::client::session_builder::SessionBuilder;
use scylla::errors::{DbError, ExecutionError};
use scylla::statement::prepared::PreparedStatement;
use scylla::statement::{Consistency, SerialConsistency};
use tokio::time::Instant;

use super::statement::table_name;
use super::{CONNECT_TIMEOUT, DEFAULT_KEYSPACE, DEFAULT_TABLE, HOSTS, TIMEOUT, errors};
use crate::chosen_by::ChosenBy;
use crate::messaging::stream;

/// How long the types of a statement's placeholders are trusted. The driver keeps them when a table is recreated.
const PREPARED_TTL: Duration = Duration::from_secs(5);
const MAX_PREPARED: usize = 256;
/// How many replicas a new keyspace gets, if the cluster has as many nodes.
const DEFAULT_REPLICAS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    Cassandra,
    Keyspaces,
}

/// Reads the settings for connecting that all services have.
pub(super) fn builder(values: &Values) -> Result<SessionBuilder, Failure> {
    // The keyspaces without their columns are enough to send a request to one of its replicas.
    let mut builder = SessionBuilder::new()
        .connection_timeout(values.seconds(CONNECT_TIMEOUT.name))
        .tcp_zero_linger()
        .fetch_full_schema_metadata(false);
    let hosts = values.list(HOSTS.name);
    let default_port = u16::try_from(values.number("port")).unwrap_or_default();
    if hosts.is_empty() {
        return Err(Failure::permanent("`hosts` is empty"));
    }
    for host in hosts {
        let (host, port) = stream::address(host, default_port)?;
        builder =
            builder.known_node(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") });
    }
    match (values.optional("username"), values.optional("password")) {
        (Some(username), password) => Ok(builder.user(username, password.unwrap_or_default())),
        (None, Some(_)) => Err(Failure::permanent("`password` is set without `username`")),
        (None, None) => Ok(builder),
    }
}

pub(super) struct Cluster {
    builder: SessionBuilder,
    pub(super) service: Service,
    pub(super) consistency: Consistency,
    /// The table of keys and values, with its keyspace.
    pub(super) default_table: Option<String>,
    /// The number of replicas for a keyspace that has to be created, if it is set.
    replication_factor: Option<usize>,
    pub(super) timeout: Duration,
    /// The timeout for a new session, which may wait for several nodes.
    pub(super) connect_timeout: Duration,
    current: Mutex<Option<Arc<Connection>>>,
    /// Held while connecting, so that concurrent requests share one session.
    connecting: tokio::sync::Mutex<()>,
}

/// A session, which has connections to all nodes.
pub(super) struct Connection {
    pub(super) session: Session,
    prepared: Mutex<BTreeMap<String, (PreparedStatement, Instant)>>,
}

impl Cluster {
    /// Reads a binding's settings. It connects on the first request.
    pub(super) fn new(builder: SessionBuilder, service: Service, values: &Values) -> Result<Self, Failure> {
        let consistency = match values.text("consistency") {
            "Any" => Consistency::Any,
            "EachQuorum" => Consistency::EachQuorum,
            "LocalOne" => Consistency::LocalOne,
            "LocalQuorum" => Consistency::LocalQuorum,
            "One" => Consistency::One,
            "Quorum" => Consistency::Quorum,
            "Three" => Consistency::Three,
            "Two" => Consistency::Two,
            _ => Consistency::All,
        };
        let is_local = matches!(consistency, Consistency::LocalOne | Consistency::LocalQuorum);
        let serial = match is_local || service == Service::Keyspaces {
            true => SerialConsistency::LocalSerial,
            false => SerialConsistency::Serial,
        };
        let timeout = values.seconds(TIMEOUT.name);
        let profile = ExecutionProfile::builder().request_timeout(Some(timeout)).serial_consistency(Some(serial));
        let default_table = match (values.optional(DEFAULT_KEYSPACE.name), values.optional(DEFAULT_TABLE.name)) {
            (Some(keyspace), Some(table)) => Some(table_name(keyspace, table)?),
            _ => None,
        };
        let sets_replication = service == Service::Cassandra && values.has("replication_factor");
        let waits = u32::try_from(values.list(HOSTS.name).len() + 2).unwrap_or(u32::MAX);
        Ok(Self {
            builder: builder.default_execution_profile_handle(profile.build().into_handle()),
            service,
            consistency,
            default_table,
            replication_factor: sets_replication.then(|| values.count("replication_factor")),
            timeout,
            connect_timeout: values.seconds(CONNECT_TIMEOUT.name).saturating_mul(waits),
            current: Mutex::default(),
            connecting: tokio::sync::Mutex::default(),
        })
    }

    pub(super) async fn connection(&self) -> Result<Arc<Connection>, Failure> {
        let current = || self.current.lock().clone();
        if let Some(connection) = current() {
            return Ok(connection);
        }
        let connecting = async {
            let _guard = self.connecting.lock().await;
            if let Some(connection) = current() {
                return Ok(connection);
            }
            let session = Box::pin(self.builder.build()).await.map_err(errors::connect_failure)?;
            let connection = Arc::new(Connection { session, prepared: Mutex::default() });
            Box::pin(self.create_default_table(&connection.session)).await?;
            *self.current.lock() = Some(Arc::clone(&connection));
            Ok(connection)
        };
        let connected = tokio::time::timeout(self.connect_timeout, connecting).await;
        let connected: Result<_, Failure> = connected.unwrap_or_else(|_| Err(Failure::unavailable("timed out")));
        connected.map_err(|failure| failure.with_context("cannot connect to Cassandra"))
    }

    /// Creates only what is missing, so that a user who may not change the schema can use an existing table.
    async fn create_default_table(&self, session: &Session) -> Result<(), Failure> {
        let Some(table) = &self.default_table else { return Ok(()) };
        let found =
            session.prepare(format!("SELECT value FROM {table} WHERE key = ?")).await.map_err(ExecutionError::from);
        if !found.is_err_and(|error| matches!(errors::from_server(&error), Some((DbError::Invalid, _)))) {
            return Ok(());
        }
        let mut errors = Vec::new();
        for statement in self.schema(session, table) {
            // The keyspace may exist although the user may not create one, so only the last error counts.
            match session.query_unpaged(statement, ()).await {
                Ok(_) => errors.clear(),
                Err(error) => errors.push(errors::failure(&error, ChosenBy::Binding).to_string()),
            }
        }
        if errors.is_empty() {
            return Ok(());
        }
        Err(Failure::setup(format_args!("cannot create the table {table}: {}", errors.join("; "))))
    }

    /// Returns the statements that create the default table and its keyspace.
    fn schema(&self, session: &Session, table: &str) -> [String; 2] {
        let keyspace = table.split_once('.').map_or(table, |(keyspace, _)| keyspace);
        let strategy = match self.service {
            Service::Cassandra => {
                let nodes = session.get_cluster_state().get_nodes_info().len();
                let factor = self.replication_factor.unwrap_or(nodes.clamp(1, DEFAULT_REPLICAS));
                format!("'SimpleStrategy', 'replication_factor': {factor}")
            }
            Service::Keyspaces => "'SingleRegionStrategy'".to_owned(),
        };

        [
            format!("CREATE KEYSPACE IF NOT EXISTS {keyspace} WITH replication = {{'class': {strategy}}}"),
            format!("CREATE TABLE IF NOT EXISTS {table} (key text PRIMARY KEY, value blob)"),
        ]
    }

    /// Returns a prepared statement, from the cache unless that is too old.
    pub(super) async fn prepare(
        &self,
        connection: &Connection,
        cql: &str,
    ) -> Result<PreparedStatement, ExecutionError> {
        let cached = connection.prepared.lock().get(cql).cloned();
        if let Some((prepared, _)) = cached.filter(|(_, prepared_at)| prepared_at.elapsed() < PREPARED_TTL) {
            return Ok(prepared);
        }
        // The driver's timeout does not cover this.
        let prepared = tokio::time::timeout(self.timeout, Box::pin(connection.session.prepare(cql))).await;
        let prepared = prepared.map_err(|_| ExecutionError::RequestTimeout(self.timeout))??;
        let mut cache = connection.prepared.lock();
        if cache.len() >= MAX_PREPARED {
            cache.clear();
        }
        cache.insert(cql.to_owned(), (prepared.clone(), Instant::now()));
        Ok(prepared)
    }

    /// Converts an error. If it concerns the connections, the next request starts a new session: the old one may be
    /// half-open, or know only addresses that the cluster no longer has.
    pub(super) fn failure(&self, connection: &Arc<Connection>, error: &ExecutionError, chosen_by: ChosenBy) -> Failure {
        if errors::is_from_connection(error) {
            self.current.lock().take_if(|current| Arc::ptr_eq(current, connection));
        }
        errors::failure(error, chosen_by)
    }

    pub(super) fn close(&self) {
        self.current.lock().take();
    }
}

impl Connection {
    /// Drops a prepared statement, whose table may have changed.
    pub(super) fn forget(&self, cql: &str) {
        self.prepared.lock().remove(cql);
    }
}
