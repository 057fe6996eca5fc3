//! Redis and Redis-compatible servers.

mod clients;
mod connection;
mod errors;
mod topology;

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use kubemq_connectors::target::valid_prefix;
use kubemq_connectors::{
    BatchOutcome, Batching, Failure, FailureClass, Field, InputFormat, KindInfo, Operation, Request, Response,
    Settings, Target, TargetKind,
};
use redis::{Cmd, Pipeline, Script, Value};

use self::connection::{Connection, Connector};
use self::errors::to_failure;
use crate::targets::keys::{self, Action, KeyMapping};
use crate::targets::tombstone;

/// The `cache.redis` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "cache.redis",
        about: "Reads and writes keys in Redis.",
        fields: &[
            Field::text("url", "the server URL: `redis://USER:PASSWORD@HOST:PORT/DATABASE`, or `rediss://` for TLS")
                .required()
                .secret()
                .example("redis://localhost:6379"),
            topology::MODE,
            topology::NODES,
            topology::MASTER_NAME,
            topology::SENTINEL_USERNAME,
            topology::SENTINEL_PASSWORD,
            keys::KEY,
            keys::METHOD,
            keys::VALUE,
            keys::TTL,
            tombstone::DELETE,
            Field::text("ca_cert", "CA certificates for verifying the server, in PEM, instead of the system's"),
            Field::number("timeout_seconds", 1, 86_400, "request timeout in seconds").default("30"),
        ],
        tested_with: "Redis 7.0, standalone, with Sentinel and as a cluster",
        notes: "A repeated `set` writes the same value again, and a repeated `delete` finds nothing. Requests write a \
             hash with the fields `data` and `version`, as KubeMQ does, whereas the `key` property writes a plain \
             value. `get` reads both formats. With `key`, messages that are waiting are written in one pipeline. \
             After a timeout, a restart or a move to another node, the old connection is closed with `CLIENT KILL`, so \
             that a command that waits in a proxy cannot overwrite a later one. That needs Redis 6.2 and the \
             permission for `CLIENT`, and is not done with `mode: cluster`. A command that Redis has already executed \
             is executed again. The binding \
             asks Sentinel for the primary five times a second. Redis replicates asynchronously, so a write at the \
             moment of a failover can be lost.",
        example: "url: redis://localhost:6379\nkey: orders/{body.id}",
        ..KindInfo::DEFAULTS
    },
    operations: &[
        Operation { name: "get", about: "returns the value of a key, and its `etag` if it has one", fields: &[KEY] },
        Operation {
            name: "set",
            about: "writes `data` to a key",
            fields: &[
                KEY,
                ETAG,
                Field::choice("concurrency", &["first-write", "last-write"], "`last-write` ignores `etag`"),
                Field::choice(
                    "consistency",
                    &["strong", "eventual"],
                    "`strong` waits until all replicas have the value, and needs the permissions for `ROLE` and `WAIT`; not with `mode: cluster`",
                ),
                keys::TTL,
            ],
        },
        Operation { name: "delete", about: "deletes a key", fields: &[KEY, ETAG] },
    ],
    connect: |settings| async move { Ok(Box::new(Redis::new(&settings)?) as Box<dyn Target>) }.boxed(),
};

const KEY: Field = Field::text("key", "the key").required().example("customer-5");
const ETAG: Field =
    Field::number("etag", 0, i32::MAX as i64, "the version that the key must still have; 0 matches any").default("0");

/// Timeout for waiting for replicas.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes a value if its version matches, and increments the version.
const SET_SCRIPT: &str = r"
local version = redis.pcall('HGET', KEYS[1], 'version')
if type(version) == 'table' and version.err then redis.call('DEL', KEYS[1]); version = false end
if version and version ~= '' and ARGV[2] ~= '0' and version ~= ARGV[2] then
  return redis.error_reply('ETAG the version is ' .. version)
end
redis.call('HSET', KEYS[1], 'data', ARGV[1])
local now = redis.call('HINCRBY', KEYS[1], 'version', 1)
if ARGV[3] ~= '0' then redis.call('EXPIRE', KEYS[1], ARGV[3]) else redis.call('PERSIST', KEYS[1]) end
return now";

const DELETE_SCRIPT: &str = r"
local version = redis.pcall('HGET', KEYS[1], 'version')
if type(version) == 'string' and version ~= '' and ARGV[1] ~= '0' and version ~= ARGV[1] then
  return redis.error_reply('ETAG the version is ' .. version)
end
return redis.call('DEL', KEYS[1])";

struct Redis {
    connector: Connector,
    set: Script,
    delete: Script,
    mapping: Option<KeyMapping>,
}

impl Redis {
    fn new(settings: &Settings) -> Result<Self, Failure> {
        Ok(Self {
            connector: Connector::new(settings)?,
            set: Script::new(SET_SCRIPT),
            delete: Script::new(DELETE_SCRIPT),
            mapping: KeyMapping::read(&settings.values)?,
        })
    }

    /// Sends an idempotent command.
    async fn send(&self, command: &Cmd) -> Result<(), Failure> {
        self.connector.run_idempotent(|connection| send(connection, command)).await
    }

    async fn execute_request(&self, request: &Request) -> Result<Response, Failure> {
        let (operation, values) = request.operation(KIND.operations, &[])?;
        let key = values.text("key");
        if operation == "get" {
            return self.connector.run_idempotent(|connection| get(connection, key)).await;
        }
        if operation == "delete" {
            let mut delete = self.delete.key(key);
            let delete = &*delete.arg(values.text("etag"));
            let deleted = self.connector.run_idempotent(|mut connection| async move {
                delete.invoke_async::<i64>(&mut connection).await.map_err(|error| to_failure(&error))
            });
            deleted.await.map_err(|failure| failure.with_context(format_args!("failed to delete key '{key}'")))?;
            return Ok(done(key));
        }
        let is_strong = values.text("consistency") == "strong";
        if is_strong && self.connector.is_cluster() {
            return Err(Failure::permanent("`consistency: strong` is not supported with `mode: cluster`"));
        }
        let etag = if values.text("concurrency") == "last-write" { "0" } else { values.text("etag") };
        let mut set = self.set.key(key);
        let set = &*set.arg(request.data.as_ref()).arg(etag).arg(values.text("ttl"));
        let etag = self.connector.run(|mut connection| async move {
            let etag = set.invoke_async::<i64>(&mut connection).await.map_err(|error| to_failure(&error))?;
            if is_strong {
                wait_for_replicas(&mut connection).await?;
            }
            Ok(etag)
        });
        let etag = etag.await.map_err(|failure| failure.with_context(format_args!("failed to set key {key}")))?;
        Ok(done(key).with_metadata("etag", etag))
    }
}

async fn send(mut connection: Connection, command: &Cmd) -> Result<(), Failure> {
    command.exec_async(&mut connection).await.map_err(|error| to_failure(&error))
}

/// Returns a value, and its version if it is a hash that has one. Both key types are queried concurrently.
async fn get(mut connection: Connection, key: &str) -> Result<Response, Failure> {
    let hash = Cmd::hmget(key, &["data", "version"]);
    let plain = Cmd::get(key);
    let mut second = connection.clone();
    let (hash, plain) = tokio::join!(
        hash.query_async::<(Option<Vec<u8>>, Option<String>)>(&mut connection),
        plain.query_async::<Option<Vec<u8>>>(&mut second)
    );
    let (data, etag) = match (plain, hash) {
        (Ok(data), _) => (data, None),
        (Err(_), Ok((Some(data), etag))) => (Some(data), etag),
        // The key is not a plain value, so the other command decides.
        (Err(error), hash) if error.code() == Some("WRONGTYPE") => hash.map_err(|error| to_failure(&error))?,
        (Err(error), _) => return Err(to_failure(&error)),
    };
    let data = data.ok_or_else(|| Failure::retryable("no data found for this key"))?;
    let response = Response::with_data(data).with_metadata("key", key);
    Ok(match etag {
        Some(etag) => response.with_metadata("etag", etag),
        None => response,
    })
}

async fn wait_for_replicas(connection: &mut Connection) -> Result<(), Failure> {
    let role: Vec<Value> = redis::cmd("ROLE").query_async(connection).await.map_err(|error| to_failure(&error))?;
    let replicas = match role.get(2) {
        Some(Value::Array(replicas)) if !replicas.is_empty() => replicas.len(),
        _ => return Ok(()),
    };
    let wait = redis::cmd("WAIT").arg(replicas).arg(REPLICATION_TIMEOUT.as_millis() as u64).to_owned();
    let reached: usize = wait.query_async(connection).await.map_err(|error| to_failure(&error))?;
    if reached < replicas {
        return Err(Failure::unavailable(format_args!(
            "{reached} of {replicas} replicas have the value; the others did not respond"
        )));
    }
    Ok(())
}

/// Returns the command for a write; `None` for a read.
fn write_command(key: &str, action: Action) -> Option<Cmd> {
    match action {
        Action::Get => None,
        Action::Delete => Some(Cmd::del(key)),
        Action::Set { value, ttl } => {
            // Without a capacity, the buffer grows for each argument.
            let mut set = Cmd::with_capacity(5, key.len() + value.len() + 16);
            set.arg("SET").arg(key).arg(value.as_ref());
            if ttl > 0 {
                set.arg("EX").arg(ttl);
            }
            Some(set)
        }
    }
}

/// Sends several commands, and returns how many of the first succeeded.
///
/// # Errors
///
/// The failure of the very first.
async fn send_all(mut connection: Connection, pipeline: &Pipeline) -> Result<usize, Failure> {
    let results: Vec<Result<(), Failure>> = if matches!(connection, Connection::Cluster(_)) {
        // A pipeline must stay within one slot. Single commands are pipelined to their nodes anyway.
        let sending: Vec<_> = pipeline.cmd_iter().map(|command| send(connection.clone(), command)).collect();
        join_all(sending).await
    } else {
        let Value::Array(replies) = pipeline.query_async(&mut connection).await.map_err(|error| to_failure(&error))?
        else {
            return Err(Failure::unavailable("Redis sent an invalid response to a pipeline"));
        };
        replies.into_iter().map(|reply| reply.extract_error().map(drop).map_err(|error| to_failure(&error))).collect()
    };
    match results.first() {
        Some(Err(failure)) => Err(failure.clone()),
        _ => Ok(results.iter().take_while(|result| result.is_ok()).count()),
    }
}

fn done(key: &str) -> Response {
    Response::ok().with_metadata("key", key)
}

#[async_trait]
impl Target for Redis {
    fn input_format(&self) -> InputFormat {
        if self.mapping.is_some() { InputFormat::Messages } else { InputFormat::Requests }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        // The rarer futures are boxed, so that the one for a plain `set` stays small.
        let Some(mapping) = &self.mapping else { return Box::pin(self.execute_request(&request)).await };
        let (key, action) = mapping.resolve(&request.message)?;
        match write_command(&key, action) {
            Some(command) => self.send(&command).await.map(|()| done(&key)),
            None => Box::pin(self.connector.run_idempotent(|connection| get(connection, &key))).await,
        }
    }

    fn batching(&self) -> Batching {
        KeyMapping::batching(self.mapping.as_ref())
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        let Some(mapping) = self.mapping.as_ref().filter(|_| self.batching() != Batching::NONE) else {
            return BatchOutcome::one_by_one(self, requests).await;
        };
        let writes = match valid_prefix(requests, |request| mapping.resolve(&request.message)) {
            Ok(writes) => writes,
            Err(failure) => return BatchOutcome::first_failed(failure),
        };
        let mut pipeline = Pipeline::with_capacity(writes.len());
        let mut confirmed = Vec::new();
        let mut keys = BTreeSet::new();
        pipeline.ignore_errors();
        for (key, action) in writes {
            // A redirect within the cluster could reorder two writes of one key.
            let is_repeated = self.connector.is_cluster() && !keys.insert(key.clone());
            let Some(command) = write_command(&key, action).filter(|_| !is_repeated) else { break };
            pipeline.add_command(command);
            confirmed.push(done(&key));
        }
        match self.connector.run_idempotent(|connection| send_all(connection, &pipeline)).await {
            Ok(count) => {
                confirmed.truncate(count);
                BatchOutcome::confirmed(confirmed)
            }
            Err(failure) => BatchOutcome::failed(failure),
        }
    }

    async fn probe(&self) -> Result<(), Failure> {
        match self.send(&redis::cmd("PING")).await {
            // The user may lack the permission to ping.
            Err(failure) if failure.class() != FailureClass::Unavailable || failure.is_ambiguous() => Ok(()),
            result => result,
        }
    }

    async fn close(&self) {
        self.connector.close();
    }
}
