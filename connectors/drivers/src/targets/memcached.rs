//! Memcached, using three commands of its text protocol.
#![expect(clippy::disallowed_types, reason = "this target manages its own connections")]

#[cfg(feature = "messaging")]
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::{
    Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Settings, Target, TargetKind,
};
use kubemq_runtime::Clock;
use parking_lot::Mutex;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufStream,
};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

#[cfg(feature = "messaging")]
use crate::messaging::{stream, tls};
use crate::targets::keys::{self, Action, KeyMapping};
use crate::targets::with_timeout;

/// The `cache.memcached` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "cache.memcached",
        about: "Reads and writes keys in Memcached.",
        fields: &[
            Field::list("hosts", "the servers, as `HOST:PORT`; each key is hashed to one of them")
                .required()
                .example("localhost:11211"),
            keys::KEY,
            keys::METHOD,
            keys::VALUE,
            keys::TTL,
            Field::number("max_idle_connections", 1, i32::MAX as i64, "maximum number of idle connections per host")
                .default("2"),
            Field::number("max_open_connections", 1, i32::MAX as i64, "maximum number of connections per host")
                .default("100"),
            Field::number("timeout_seconds", 1, i32::MAX as i64, "request timeout in seconds")
                .aliases(&["default_timeout_seconds"])
                .default("1"),
            #[cfg(feature = "messaging")]
            Field::flag("tls", "whether to use TLS; `ca_cert`, a client certificate or `insecure` also enables it"),
            #[cfg(feature = "messaging")]
            tls::CA_CERT,
            #[cfg(feature = "messaging")]
            tls::CLIENT_CERTIFICATE,
            #[cfg(feature = "messaging")]
            tls::CLIENT_KEY,
            #[cfg(feature = "messaging")]
            tls::INSECURE,
        ],
        tested_with: "Memcached 1.6",
        notes: "A repeated `set` writes the same value again, and a repeated `delete` finds nothing. Memcached cannot \
             express a time after January 2038, so a longer `ttl` ends then.",
        example: "hosts: localhost:11211\nkey: \"{body.id}\"",
        ..KindInfo::DEFAULTS
    },
    operations: &[
        Operation { name: "get", about: "returns the value of a key", fields: &[KEY] },
        Operation { name: "set", about: "writes `data` to a key", fields: &[KEY, keys::TTL] },
        Operation { name: "delete", about: "deletes a key", fields: &[KEY] },
    ],
    connect: |settings| async move { Ok(Box::new(Memcached::new(&settings)?) as Box<dyn Target>) }.boxed(),
};

const KEY: Field =
    Field::text("key", "the key: at most 250 characters, without spaces").required().example("customer-5");

/// Memcached interprets a longer TTL as a Unix timestamp.
const MAX_RELATIVE_TTL_SECONDS: i64 = 30 * 86_400;

/// Maximum size of a value from a server. Memcached's own limit is 1 MB unless it was raised.
const MAX_VALUE_BYTES: usize = 1 << 30;

/// A bidirectional connection, plain or TLS.
trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Transport for S {}

type MemcachedConnection = BufStream<Box<dyn Transport>>;

struct Memcached {
    hosts: Vec<Host>,
    timeout: Duration,
    mapping: Option<KeyMapping>,
}

struct Host {
    address: String,
    #[cfg(feature = "messaging")]
    tls: Option<Arc<rustls::ClientConfig>>,
    idle: Mutex<Vec<MemcachedConnection>>,
    max_idle: usize,
    permits: Semaphore,
}

impl Memcached {
    fn new(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        #[cfg(feature = "messaging")]
        let tls = match values.flag("tls") || tls::is_configured(values) {
            true => Some(Arc::new(tls::config(values)?)),
            false => None,
        };
        let host = |address: &str| Host {
            address: address.to_owned(),
            #[cfg(feature = "messaging")]
            tls: tls.clone(),
            idle: Mutex::default(),
            max_idle: values.count("max_idle_connections"),
            permits: Semaphore::new(values.count("max_open_connections")),
        };
        let hosts: Vec<Host> = values.list("hosts").into_iter().map(host).collect();
        if hosts.is_empty() {
            return Err(Failure::permanent("`hosts` is empty"));
        }
        Ok(Self { hosts, timeout: values.seconds("timeout_seconds"), mapping: KeyMapping::read(values)? })
    }

    async fn run(&self, key: &str, action: Action) -> Result<Response, Failure> {
        if key.is_empty() || key.len() > 250 || key.bytes().any(|byte| byte <= b' ' || byte == 127) {
            return Err(Failure::permanent(
                "`key` is too long or contains spaces: Memcached accepts up to 250 characters without spaces",
            ));
        }
        let host = &self.hosts[host_index(key, self.hosts.len())];
        let done = Response::done().with_metadata("key", key);
        let line = match &action {
            Action::Get => format!("get {key}\r\n"),
            Action::Delete => format!("delete {key}\r\n"),
            Action::Set { value, ttl } => format!("set {key} 0 {} {}\r\n", expiry(*ttl), value.len()),
        };
        let value = if let Action::Set { value, .. } = action { Some(value) } else { None };
        let reply = host.call(self.timeout, &line, value).await?;
        match reply {
            MemcachedReply::Value(value) => Ok(Response { data: Some(value), ..done }),
            MemcachedReply::Done => Ok(done.with_metadata("result", "ok")),
            MemcachedReply::Miss => Err(Failure::retryable("no data found for this key")),
        }
    }
}

pub(crate) enum MemcachedReply {
    Value(Bytes),
    Done,
    Miss,
}

impl Host {
    /// Sends a command within a timeout. If it elapses, the idle connections are probably half-open too.
    async fn call(&self, timeout: Duration, line: &str, value: Option<Bytes>) -> Result<MemcachedReply, Failure> {
        let sent = with_timeout(timeout, &self.address, self.send(line, value).map(Ok)).await;
        sent.inspect_err(|_| self.idle.lock().clear())?
    }

    /// Sends a command on an idle connection, and retries on a new one if that one is dead. All commands are
    /// idempotent.
    async fn send(&self, line: &str, value: Option<Bytes>) -> Result<MemcachedReply, Failure> {
        let _permit = self.permits.acquire().await.map_err(Failure::unavailable)?;
        let idle = self.idle.lock().pop();
        if let Some(connection) = idle
            && let Ok(reply) = self.send_on(connection, line, value.as_ref()).await
        {
            return reply;
        }
        self.send_on(self.connect().await?, line, value.as_ref()).await.map_err(|error| self.unavailable(&error))?
    }

    async fn connect(&self) -> Result<MemcachedConnection, Failure> {
        #[cfg(feature = "messaging")]
        if self.tls.is_some() {
            let (host, port) = stream::address(&self.address, 11211)?;
            return Ok(BufStream::new(Box::new(stream::connect(&host, port, self.tls.as_ref()).await?)));
        }
        let connection = TcpStream::connect(&self.address).await.map_err(|error| self.unavailable(&error))?;
        let connection = crate::socket::configure(connection).map_err(|error| self.unavailable(&error))?;
        Ok(BufStream::new(Box::new(connection)))
    }

    fn unavailable(&self, error: &std::io::Error) -> Failure {
        Failure::unavailable(format_args!("{}: {error}", self.address))
    }

    /// Returns the outer error if the connection is no longer usable.
    async fn send_on(
        &self,
        mut connection: MemcachedConnection,
        line: &str,
        value: Option<&Bytes>,
    ) -> std::io::Result<Result<MemcachedReply, Failure>> {
        connection.write_all(line.as_bytes()).await?;
        if let Some(value) = value {
            connection.write_all(value).await?;
            connection.write_all(b"\r\n").await?;
        }
        connection.flush().await?;
        let reply = read(&mut connection).await?;
        if reply.is_ok() {
            let mut idle = self.idle.lock();
            if idle.len() < self.max_idle {
                idle.push(connection);
            }
        }
        Ok(reply)
    }
}

/// Reads a reply. After an error reply the connection is discarded, because it may hold an unread value.
pub(crate) async fn read(
    connection: &mut (impl AsyncBufRead + Unpin),
) -> std::io::Result<Result<MemcachedReply, Failure>> {
    let line = read_line(connection).await?;
    Ok(match line.split(' ').collect::<Vec<_>>()[..] {
        ["STORED" | "DELETED" | "NOT_FOUND"] | ["VERSION", ..] => Ok(MemcachedReply::Done),
        ["END"] => Ok(MemcachedReply::Miss),
        ["VALUE", _, _, length] => {
            let length = length.parse::<usize>().ok().filter(|length| *length <= MAX_VALUE_BYTES);
            let length = length.ok_or(std::io::ErrorKind::InvalidData)?;
            // The buffer grows as the value arrives, rather than trusting the declared length.
            let mut value = Vec::new();
            connection.take(length as u64).read_to_end(&mut value).await?;
            if !read_line(connection).await?.is_empty() || read_line(connection).await? != "END" {
                return Err(std::io::ErrorKind::InvalidData.into());
            }
            Ok(MemcachedReply::Value(value.into()))
        }
        ["CLIENT_ERROR", "unauthenticated" | "authentication", ..] => {
            Err(Failure::setup(&line).with_advice("the server requires a login"))
        }
        ["CLIENT_ERROR" | "ERROR", ..] | ["SERVER_ERROR", "object", ..] => Err(Failure::permanent(&line)),
        ["SERVER_ERROR", ..] => Err(Failure::unavailable(&line)),
        _ => return Err(std::io::ErrorKind::InvalidData.into()),
    })
}

/// Reads a line, with a length limit that no server exceeds.
async fn read_line(connection: &mut (impl AsyncBufRead + Unpin)) -> std::io::Result<String> {
    let mut line = Vec::new();
    connection.take(4096).read_until(b'\n', &mut line).await?;
    match line.strip_suffix(b"\r\n").map(std::str::from_utf8) {
        Some(Ok(line)) => Ok(line.to_owned()),
        Some(Err(_)) => Err(std::io::ErrorKind::InvalidData.into()),
        None => Err(std::io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Converts a TTL. Memcached reads a timestamp as a signed 32-bit number, and deletes the key if that is negative.
fn expiry(ttl: i64) -> i64 {
    let now = Clock::real().wall().0 / 1_000_000_000;
    if ttl > MAX_RELATIVE_TTL_SECONDS { ttl.saturating_add_unsigned(now).min(i32::MAX.into()) } else { ttl }
}

/// Returns the index of the host for a key. It uses CRC-32, as other clients do.
fn host_index(key: &str, hosts: usize) -> usize {
    let sum = key.bytes().fold(u32::MAX, |sum, byte| {
        (0..8).fold(sum ^ u32::from(byte), |sum, _| (sum >> 1) ^ (0xEDB8_8320 & (sum & 1).wrapping_neg()))
    });
    !sum as usize % hosts
}

#[async_trait]
impl Target for Memcached {
    fn input_format(&self) -> InputFormat {
        if self.mapping.is_some() { InputFormat::Messages } else { InputFormat::Requests }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let (key, action) = match &self.mapping {
            Some(mapping) => mapping.resolve(&request.message)?,
            None => {
                let (operation, values) = request.operation(KIND.operations, &[])?;
                let action = match operation {
                    "get" => Action::Get,
                    "delete" => Action::Delete,
                    _ => Action::Set { value: request.data, ttl: values.number(keys::TTL.name) },
                };
                (values.text("key").to_owned(), action)
            }
        };
        self.run(&key, action).await
    }

    async fn probe(&self) -> Result<(), Failure> {
        // One host that is down must not hold up the keys of the others.
        let mut result = Ok(());
        for host in &self.hosts {
            result = host.call(self.timeout, "version\r\n", None).await.map(drop);
            if result.is_ok() {
                break;
            }
        }
        result
    }

    async fn close(&self) {
        self.hosts.iter().for_each(|host| host.idle.lock().clear());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_hashed_like_other_clients() {
        // The check value of CRC-32.
        assert_eq!(host_index("123456789", 1 << 40), 0xCBF4_3926);
    }

    #[test]
    fn long_ttl_becomes_a_timestamp() {
        assert_eq!((expiry(0), expiry(MAX_RELATIVE_TTL_SECONDS)), (0, MAX_RELATIVE_TTL_SECONDS));
        assert!(expiry(MAX_RELATIVE_TTL_SECONDS + 1) > 1_700_000_000);
        assert_eq!(expiry(20 * 365 * 86_400), i64::from(i32::MAX));
    }

    #[tokio::test]
    async fn errors_are_classified() {
        use kubemq_connectors::FailureClass::{Permanent, Unavailable};
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap();
        for (line, expected) in [
            ("CLIENT_ERROR bad data chunk", Some(Permanent)),
            ("ERROR", Some(Permanent)),
            ("SERVER_ERROR object too large for cache", Some(Permanent)),
            ("SERVER_ERROR out of memory storing object", Some(Unavailable)),
            ("NONSENSE", None),
            ("VALUE a 0 x", None),
        ] {
            let (client, accepted) = tokio::join!(TcpStream::connect(address), server.accept());
            accepted.unwrap().0.write_all(format!("{line}\r\n").as_bytes()).await.unwrap();
            let reply = read(&mut BufStream::new(Box::new(client.unwrap()))).await.ok();
            assert_eq!(reply.and_then(Result::err).map(|failure| failure.class()), expected, "{line}");
        }
    }
}
