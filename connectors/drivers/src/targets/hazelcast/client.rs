//! Connections to a cluster. Any member forwards a request to the owner of its key, so one member serves them all.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kubemq_connectors::{Failure, Settings};
use kubemq_runtime::Random;
use parking_lot::Mutex;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::protocol::{Command, PREAMBLE, Reply, invalid};
use crate::messaging::stream::{self, Stream};
use crate::messaging::tls;

const DEFAULT_PORT: u16 = 5701;
const MAX_CONNECTIONS: usize = 16;
/// How many characters of an exception's message a failure includes.
const MAX_ERROR_CHARACTERS: usize = 500;

/// The result of each command.
pub(super) type Results = Vec<Result<Reply, Failure>>;

pub(super) struct Client {
    members: Vec<(String, u16)>,
    /// The index of the member that accepted the last connection.
    preferred: AtomicUsize,
    tls: Option<Arc<rustls::ClientConfig>>,
    cluster: String,
    login: [Option<String>; 2],
    name: String,
    random: Random,
    timeout: Duration,
    permits: Semaphore,
    idle: Mutex<Vec<Connection>>,
}

struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    partitions: i32,
}

impl Client {
    pub(super) fn new(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let members = values.list("address").into_iter().map(|address| stream::address(address, DEFAULT_PORT));
        let members: Vec<_> = members.collect::<Result<_, _>>()?;
        if members.is_empty() {
            return Err(Failure::permanent("`address` is empty"));
        }
        let tls = (values.flag("ssl") || tls::is_configured(values)).then(|| tls::config(values)).transpose()?;
        let (cluster, login) = match values.optional("cluster_name") {
            Some(cluster) => (cluster, ["username", "password"].map(|name| values.optional(name).map(str::to_owned))),
            // KubeMQ sends the user as the name of the group, which is now that of the cluster.
            None => (values.optional("username").unwrap_or("dev"), [None, None]),
        };
        Ok(Self {
            members,
            preferred: AtomicUsize::new(0),
            tls: tls.map(Arc::new),
            cluster: cluster.to_owned(),
            login,
            name: format!("kubemq-{}", settings.binding),
            random: Random::from_system(),
            timeout: values.seconds("timeout_seconds"),
            permits: Semaphore::new(MAX_CONNECTIONS),
            idle: Mutex::default(),
        })
    }

    /// Sends commands at once. The cluster may run them in any order, and may run them twice.
    pub(super) async fn send(&self, commands: &[Command]) -> Result<Results, Failure> {
        let Ok(Ok(_permit)) = timeout(self.timeout, self.permits.acquire()).await else {
            return Err(Failure::unavailable("all connections to Hazelcast are busy"));
        };
        let mut idle = self.idle.lock().pop();
        loop {
            let is_reused = idle.is_some();
            let mut connection = match idle.take() {
                Some(connection) => connection,
                None => self.connect().await?,
            };
            let failure = match timeout(self.timeout, connection.exchange(commands)).await {
                Ok(Ok(results)) => {
                    self.idle.lock().push(connection);
                    return Ok(results);
                }
                Ok(Err(error)) if error.kind() == io::ErrorKind::FileTooLarge => return Err(Failure::permanent(error)),
                // A member closes a connection that has been silent for some minutes.
                Ok(Err(_)) if is_reused => continue,
                Ok(Err(error)) => Failure::unavailable(format_args!("the connection to Hazelcast broke: {error}")),
                // A write waits without a response while its key is locked, which is no fault of the message.
                Err(_) => {
                    Failure::unavailable(format_args!("no response from Hazelcast within {} s", self.timeout.as_secs()))
                }
            };
            self.close();
            return Err(failure);
        }
    }

    async fn connect(&self) -> Result<Connection, Failure> {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut errors = Vec::new();
        for index in (first..self.members.len()).chain(0..first) {
            let (host, port) = &self.members[index];
            match timeout(self.timeout, self.log_in(host, *port)).await {
                Ok(Ok(connection)) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(connection);
                }
                Ok(Err(failure)) => errors.push(failure.to_string()),
                Err(_) => errors.push(format!("no response from {host}:{port} within {} s", self.timeout.as_secs())),
            }
        }
        Err(Failure::unavailable(errors.join("; ")))
    }

    async fn log_in(&self, host: &str, port: u16) -> Result<Connection, Failure> {
        let failed = |reason: &dyn std::fmt::Display| {
            Failure::unavailable(format_args!("cannot log in at {host}:{port}: {reason}"))
        };
        let mut stream = stream::connect(host, port, self.tls.as_ref()).await?;
        stream.write_all(PREAMBLE).await.map_err(|error| failed(&error))?;
        let mut connection = Connection { stream: BufReader::new(stream), partitions: 1 };
        let mut id = [0; 16];
        self.random.fill(&mut id);
        let command = Command::authenticate(&self.cluster, self.login.each_ref().map(Option::as_deref), id, &self.name);
        let results = connection.exchange(&[command]).await.map_err(|error| failed(&error))?;
        match only(results).map_err(|failure| failed(&failure))?.login().map_err(|error| failed(&error))? {
            (0, partitions @ 1..) => Ok(Connection { partitions, ..connection }),
            (1, _) => Err(failed(&"check `cluster_name`, `username` and `password`")),
            (status, _) => Err(failed(&format_args!("the member rejects this client with status {status}"))),
        }
    }

    pub(super) fn close(&self) {
        self.idle.lock().clear();
    }
}

/// Returns the result of a single command.
pub(super) fn only(mut results: Results) -> Result<Reply, Failure> {
    results.pop().unwrap_or_else(|| Err(Failure::unavailable(invalid())))
}

impl Connection {
    async fn exchange(&mut self, commands: &[Command]) -> io::Result<Results> {
        let mut output = Vec::new();
        commands.iter().enumerate().for_each(|(index, command)| command.encode(index, self.partitions, &mut output));
        self.stream.write_all(&output).await?;
        self.stream.flush().await?;
        let mut results: Vec<_> = commands.iter().map(|_| None).collect();
        for _ in commands {
            let reply = Reply::read(&mut self.stream).await?;
            let index = usize::try_from(reply.id).ok().filter(|index| matches!(results.get(*index), Some(None)));
            let index = index.ok_or_else(invalid)?;
            let exception = reply.exception(&commands[index])?;
            results[index] = Some(exception.map_or(Ok(reply), |(code, text)| Err(failure(code, &text))));
        }
        Ok(results.into_iter().flatten().collect())
    }
}

/// Classifies an exception by its code in the protocol.
fn failure(code: i32, text: &str) -> Failure {
    let text = format!("Hazelcast: {}", text.chars().take(MAX_ERROR_CHARACTERS).collect::<String>());
    match code {
        // The value cannot be deserialized or indexed.
        21 | 23 | 40 => Failure::permanent(text),
        // The login; a member that starts, leaves or is overloaded; a migration; too few members; no memory.
        3 | 8 | 19 | 20 | 22 | 33 | 38 | 39 | 42..=44 | 46 | 47 | 49 | 52..=54 | 62 | 65 | 67 | 70 | 72 | 74 | 80 => {
            Failure::unavailable(text)
        }
        // A permission, or any exception of the database behind a map.
        _ => Failure::ambiguous(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_connectors::FailureClass::{Permanent, Unavailable};

    #[test]
    fn errors_are_classified() {
        let class = |code| (failure(code, "").class(), failure(code, "").is_ambiguous());
        assert_eq!([21, 23].map(class), [(Permanent, false); 2]);
        assert_eq!([19, 20, 39, 42, 72].map(class), [(Unavailable, false); 5]);
        assert_eq!([0, 18, 48, 64].map(class), [(Unavailable, true); 4]);
    }
}
