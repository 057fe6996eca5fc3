//! Closes connections on the server, which discards the commands that it has not executed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kubemq_connectors::{Failure, Settings};
use redis::RedisResult;
use redis::aio::MultiplexedConnection;

use super::errors::{connect_failure, to_failure};
use crate::targets::writer;

/// How a server knows a connection. The id alone could be another client's after a restart or a failover.
pub(super) struct ClientIdentity {
    id: String,
    address: String,
}

impl ClientIdentity {
    /// Returns `None` before Redis 6.2, or if the user lacks the permission.
    pub(super) async fn of(connection: &mut MultiplexedConnection) -> Option<Self> {
        let info: String = redis::cmd("CLIENT").arg("INFO").query_async(connection).await.ok()?;
        Self::parse(&info)
    }

    fn parse(info: &str) -> Option<Self> {
        Some(Self { id: field(info, "id=")?.to_owned(), address: field(info, "addr=")?.to_owned() })
    }

    /// Closes this connection on the server.
    pub(super) async fn kill(&self, through: &mut MultiplexedConnection) -> RedisResult<()> {
        redis::cmd("CLIENT").arg(&["KILL", "ID", &self.id, "ADDR", &self.address]).exec_async(through).await
    }
}

fn field<'a>(info: &'a str, prefix: &str) -> Option<&'a str> {
    info.split(' ').find_map(|pair| pair.strip_prefix(prefix))
}

/// Closes the connections that earlier runs of a binding have left. `targets/writer.rs` says why.
pub(super) struct Fence {
    binding: Arc<str>,
    /// The name of the connections in all runs.
    client_name: String,
    is_complete: AtomicBool,
}

impl Fence {
    /// Returns `None` if several nodes may run the binding at once.
    pub(super) fn new(settings: &Settings) -> Option<Self> {
        Some(Self {
            binding: Arc::clone(&settings.binding),
            client_name: format!("kubemq-{:016x}", writer::id(settings)?),
            is_complete: AtomicBool::new(false),
        })
    }

    /// Names a new connection. The first one of a run also closes the others with that name.
    pub(super) async fn enter(&self, connection: &mut MultiplexedConnection) -> Result<(), Failure> {
        if !self.is_complete.load(Ordering::Relaxed) {
            match self.close_earlier(connection).await {
                Ok(()) => {}
                // The earlier node's kernel has discarded what it still held, so only a proxy can delay a write.
                Err(error) if is_denied(&error) => tracing::info!(
                    binding = &*self.binding,
                    %error,
                    "cannot close the Redis connections of earlier runs; if there is a proxy in between, allow \
                     CLIENT LIST, CLIENT KILL and CLIENT SETNAME"
                ),
                Err(error) => return Err(connect_failure(&error)),
            }
            self.is_complete.store(true, Ordering::Relaxed);
        }

        match redis::cmd("CLIENT").arg("SETNAME").arg(&self.client_name).exec_async(connection).await {
            Err(error) if !is_denied(&error) => Err(connect_failure(&error)),
            _ => Ok(()),
        }
    }

    async fn close_earlier(&self, connection: &mut MultiplexedConnection) -> RedisResult<()> {
        let clients: String = redis::cmd("CLIENT").arg("LIST").query_async(connection).await?;
        let is_earlier = |info: &&str| field(info, "name=") == Some(self.client_name.as_str());
        let earlier: Vec<_> = clients.lines().filter(is_earlier).filter_map(ClientIdentity::parse).collect();

        for client in earlier {
            client.kill(connection).await?;
        }
        Ok(())
    }
}

/// Returns whether the user may not run a command, or the server lacks it.
fn is_denied(error: &redis::RedisError) -> bool {
    to_failure(error).is_ambiguous()
}
