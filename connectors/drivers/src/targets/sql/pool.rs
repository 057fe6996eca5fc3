//! Opens, pings and closes the connections of a bounded pool.
//!
//! The driver's own pool pings each returned connection, which costs as much as a short statement, and it reports a
//! failure to connect as a timeout without its cause.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kubemq_connectors::{Failure, Settings};
use tokio::sync::SemaphorePermit;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::abandoned::{AbandonGuard, AbandonedSessions};
use super::driver::{Database, cause, describe_error};
use super::fence::Fence;
use super::logins::Logins;
use super::session::{Session, no_response};
use crate::targets::pool;

/// How long a connection is assumed to be alive without a ping.
const PING_AFTER_IDLE: Duration = Duration::from_secs(1);
/// Timeout for connecting, pinging and closing, so that a sender learns promptly that the database is down.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait before connecting again to a server that is starting or has no free connection.
const CONNECT_BACKOFF: Duration = Duration::from_millis(100);
/// An unused connection is closed after this long.
const MAX_IDLE: Duration = Duration::from_secs(600);
/// The longest interval between two checks for expired connections.
const MAX_EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Pool {
    pub(super) database: Box<dyn Database>,
    sessions: Arc<pool::Pool<Session>>,
    abandoned: AbandonedSessions,
    fence: Option<Fence>,
    logins: Logins,
    lifetime: Duration,
    timeout: Duration,
    /// Closes expired connections until the pool is dropped.
    _expiry: JoinSet<()>,
}

/// A borrowed connection. Unless it is [released](Pool::release) it is closed, which rolls back anything in progress.
pub(super) struct Lease<'a> {
    pub(super) session: Session,
    pub(super) guard: AbandonGuard<'a>,
    /// The fence that the session has entered.
    fence: Option<&'a Fence>,
    _permit: SemaphorePermit<'a>,
}

impl Pool {
    /// Creates a pool, which connects on the first request.
    pub(super) fn new(database: Box<dyn Database>, settings: &Settings) -> Self {
        let values = &settings.values;
        let sessions = Arc::new(pool::Pool::with_limit(values.count("max_open_connections"), MAX_IDLE));
        let lifetime = values.seconds("connection_max_lifetime_seconds");
        let mut expiry = JoinSet::new();
        expiry.spawn(close_expired(Arc::clone(&sessions), lifetime));

        let timeout = values.seconds("timeout_seconds");
        let connect_timeout = CONNECT_TIMEOUT.min(timeout).saturating_mul(database.server_count());
        let logins = Logins::new(connect_timeout, timeout);
        Self {
            database,
            sessions,
            abandoned: AbandonedSessions::default(),
            fence: Fence::new(settings),
            logins,
            lifetime,
            timeout,
            _expiry: expiry,
        }
    }

    /// Waits for a connection. Requests take turns in the order in which they arrive.
    pub(super) async fn lease(&self) -> Result<Lease<'_>, Failure> {
        self.lease_behind(self.fence.as_ref()).await
    }

    /// Waits for a connection that is only pinged. That needs no fence, and must not disturb a run that is still stopping.
    pub(super) async fn lease_for_ping(&self) -> Result<Lease<'_>, Failure> {
        self.lease_behind(None).await
    }

    async fn lease_behind<'a>(&'a self, fence: Option<&'a Fence>) -> Result<Lease<'a>, Failure> {
        let Ok(permit) = self.sessions.permit(self.timeout).await else {
            return Err(Failure::unavailable(format_args!(
                "all connections to the database at {} were busy for {} s; raise `max_open_connections`",
                self.database.address(),
                self.timeout.as_secs()
            )));
        };

        let timeout = CONNECT_TIMEOUT.min(self.timeout);
        let mut session = self.take_or_connect(timeout).await?;

        let ending = async {
            if let Some(fence) = fence {
                fence.enter(&mut session, &self.abandoned).await?;
            }
            self.abandoned.end_all(&mut *session.connection).await
        };
        let ended = tokio::time::timeout(timeout, ending).await;
        if let Err(error) = ended.unwrap_or_else(|_| Err(no_response(timeout))) {
            self.discard_idle();
            return Err(self.connect_failure(&error));
        }

        let guard = self.abandoned.guard(&*session.connection);
        Ok(Lease { session, guard, fence, _permit: permit })
    }

    async fn take_or_connect(&self, timeout: Duration) -> Result<Session, Failure> {
        let mut first_rejection = None;
        let error = loop {
            if let Some(session) = self.take_idle(timeout).await {
                return Ok(session);
            }
            let error = match self.logins.run(self.database.connect(self.timeout)).await {
                Ok(connection) => return Ok(Session::new(connection, self.timeout)),
                Err(error) => error,
            };
            let is_transient = error.as_database_error().is_some_and(|error| error.is_transient_in_connect_phase());
            if !is_transient || first_rejection.get_or_insert_with(Instant::now).elapsed() > timeout {
                break error;
            }
            tokio::time::sleep(CONNECT_BACKOFF).await;
        };
        Err(self.connect_failure(&error))
    }

    fn connect_failure(&self, error: &sqlx::Error) -> Failure {
        let address = self.database.address();
        let text = format!("cannot connect to the database at {address}: {}", describe_error(error));
        cause(&*self.database, error).connect_failure(text)
    }

    async fn take_idle(&self, timeout: Duration) -> Option<Session> {
        loop {
            let (mut session, used_at) = self.sessions.pop()?;
            if session.opened_at.elapsed() >= self.lifetime {
                close(vec![session]).await;
            } else if used_at.elapsed() < PING_AFTER_IDLE
                || matches!(tokio::time::timeout(timeout, session.connection.ping()).await, Ok(Ok(())))
            {
                return Some(session);
            } else {
                self.discard_idle();
            }
        }
    }

    /// Returns a connection that has no transaction open and no setting changed.
    pub(super) fn release(&self, lease: Lease<'_>) {
        if let Some(fence) = lease.fence {
            fence.complete();
        }
        self.sessions.put(lease.session);
    }

    /// Closes a connection that works but must not be reused.
    pub(super) async fn retire(&self, lease: Lease<'_>) {
        close(vec![lease.session]).await;
    }

    /// Drops the unused connections. If one is broken or leads to a standby, the others probably are too.
    pub(super) fn discard_idle(&self) {
        self.sessions.clear();
    }

    pub(super) async fn close(&self) {
        close(self.sessions.take_expired(|_| false)).await;
    }
}

async fn close_expired(sessions: Arc<pool::Pool<Session>>, lifetime: Duration) {
    loop {
        tokio::time::sleep((lifetime / 4).min(MAX_EXPIRY_INTERVAL)).await;
        close(sessions.take_expired(|session| session.opened_at.elapsed() < lifetime)).await;
    }
}

async fn close(sessions: Vec<Session>) {
    let mut closing = Vec::with_capacity(sessions.len());
    for session in sessions {
        closing.push(session.connection.close());
    }
    if tokio::time::timeout(CONNECT_TIMEOUT, join_all(closing)).await.is_err() {
        tracing::debug!("timed out closing connections to an unresponsive database; abandoning them");
    }
}
