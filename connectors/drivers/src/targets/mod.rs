//! The kinds of targets, one file each.

#[cfg(feature = "stomp")]
pub mod activemq;
#[cfg(feature = "amqp1")]
pub mod amqp;
#[cfg(feature = "aws")]
pub mod aws;
#[cfg(feature = "azure")]
pub mod azure;
#[cfg(feature = "cassandra")]
pub mod cassandra;
#[cfg(feature = "consul")]
pub mod consul;
#[cfg(feature = "couchbase")]
pub mod couchbase;
#[cfg(any(feature = "gcp", feature = "rethinkdb"))]
mod document;
#[cfg(feature = "http")]
pub mod elasticsearch;
#[cfg(feature = "filesystem")]
pub mod filesystem;
#[cfg(feature = "gcp")]
pub mod gcp;
#[cfg(feature = "hazelcast")]
pub mod hazelcast;
#[cfg(feature = "hdfs")]
pub mod hdfs;
#[cfg(feature = "http")]
pub mod http;
#[cfg(feature = "kafka")]
pub mod kafka;
mod keys;
#[cfg(any(feature = "filesystem", feature = "hdfs", feature = "s3"))]
mod lines;
pub mod memcached;
pub mod memorystore;
#[cfg(feature = "mongodb")]
pub mod mongodb;
#[cfg(feature = "mqtt")]
pub mod mqtt;
#[cfg(feature = "nats")]
pub mod nats;
#[cfg(feature = "http")]
pub mod openfaas;
#[cfg(any(feature = "couchbase", feature = "gcp", feature = "rethinkdb", feature = "sql"))]
mod pool;
#[cfg(feature = "amqp")]
pub mod rabbitmq;
#[cfg(feature = "redis")]
pub mod redis;
#[cfg(feature = "rethinkdb")]
pub mod rethinkdb;
#[cfg(feature = "s3")]
pub mod s3;
#[cfg(any(feature = "couchbase", feature = "rethinkdb"))]
mod scram;
#[cfg(feature = "sql")]
pub mod sql;
mod tombstone;
#[cfg(any(feature = "redis", feature = "sql"))]
mod writer;

use std::time::Duration;

use futures_util::FutureExt as _;
use kubemq_connectors::Failure;

/// Maximum size of a response, which is the maximum size of a message.
#[cfg(any(feature = "http", feature = "mongodb", feature = "sql"))]
const MAX_RESPONSE_BYTES: usize = 100 << 20;

/// Applies a request timeout.
fn with_timeout<T>(
    timeout: Duration,
    system: &str,
    work: impl Future<Output = Result<T, Failure>>,
) -> impl Future<Output = Result<T, Failure>> {
    let timed_out =
        move |_| Failure::unavailable(format_args!("no response from {system} within {} s", timeout.as_secs()));
    tokio::time::timeout(timeout, work).map(move |result| result.map_err(timed_out)?)
}

/// Appends valid JSON as one line. A line break in it can only be whitespace, and becomes a space.
#[cfg(any(feature = "filesystem", feature = "http"))]
fn push_json_line(lines: &mut Vec<u8>, json: &[u8]) {
    let json = kubemq_schema::json::source(json);
    lines.extend(json.trim_ascii().iter().map(|byte| if matches!(byte, b'\n' | b'\r') { b' ' } else { *byte }));
    lines.push(b'\n');
}

/// Reads the setting `file_mode`. The leading zero shows that no YAML parser has converted the number to decimal.
#[cfg(any(feature = "filesystem", feature = "hdfs"))]
fn file_mode(values: &kubemq_connectors::Values) -> Result<Option<u32>, Failure> {
    let Some(text) = values.optional("file_mode") else { return Ok(None) };

    match u32::from_str_radix(text, 8) {
        Ok(mode) if text.starts_with('0') && mode <= 0o777 => Ok(Some(mode)),
        _ => Err(Failure::permanent("`file_mode` must be octal with a leading 0, in quotes, such as \"0640\"")),
    }
}
