//! Keeps librdkafka from connecting to a service that is not Kafka.
//!
//! librdkafka 2.16 aborts its process if the first response on a connection has a null list of API versions. A few
//! zero bytes from another service are enough for that, so one wrong address would stop the partitions of all brokers,
//! without an error that names it. Before each of the library's connections, to a bootstrap address or to one that Kafka
//! advertises, a connection of our own therefore asks for that list.

use std::collections::BTreeMap;
use std::ffi::{CString, c_int};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kubemq_connectors::Failure;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Handle;

use super::context::Context;
use crate::messaging::stream;

/// A server that is slower than this is left to the library.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// How long one attempt to connect waits for its check. The library holds a lock meanwhile, so a slower check fails the
/// attempt, and the next attempt takes its result.
const MAX_CALLBACK_WAIT: Duration = Duration::from_millis(500);

/// How long after its start a check still counts.
const CHECK_TTL: Duration = Duration::from_secs(30);

/// The size, the key and version of ApiVersions 0, the correlation id 1, and a null client id.
const REQUEST: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff];

const UNSUPPORTED_VERSION: u8 = 35;

/// The size of an API's key and its range of versions.
const ENTRY_BYTES: usize = 6;
const MAX_RESPONSE_BYTES: u32 = 8192;

type Tls = Option<Arc<rustls::ClientConfig>>;

enum Check {
    /// It is Kafka, or has not responded yet.
    Passed,
    Unreachable(Failure),
    NotKafka(Failure),
}

/// Decides which addresses one client may connect to.
pub(super) struct Gate {
    pub(super) bootstrap_servers: CString,
    tls: Tls,
    runtime: Handle,
    /// The checks that outlasted their attempt, by address, with their start times.
    unfinished: Mutex<BTreeMap<String, (Instant, Receiver<Check>)>>,
}

impl Gate {
    /// Checks the bootstrap addresses.
    ///
    /// # Errors
    ///
    /// Fails as unavailable if every address is unreachable or is not Kafka.
    pub(super) async fn new(addresses: &[(String, u16)], tls: Tls) -> Result<Self, Failure> {
        let checks: Vec<_> = addresses.iter().map(|(host, port)| check(host.clone(), *port, tls.clone())).collect();
        let failures = join_all(checks).await.into_iter().map(|check| match check {
            Check::Passed => None,
            Check::Unreachable(failure) | Check::NotKafka(failure) => Some(failure),
        });
        if let Some(failure) = failures.collect::<Option<Vec<_>>>().and_then(|mut failures| failures.pop()) {
            return Err(failure);
        }
        let server = |(host, port): &(String, u16)| {
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
        };
        let bootstrap_servers = CString::new(addresses.iter().map(server).collect::<Vec<_>>().join(","))
            .map_err(|_| Failure::permanent("`brokers` contains a null character"))?;
        Ok(Self { bootstrap_servers, tls, runtime: Handle::current(), unfinished: Mutex::default() })
    }

    /// Returns the result of a check, or `None` if it is still in progress.
    fn result_for(&self, address: &str) -> Option<Check> {
        let earlier = {
            let mut unfinished = self.unfinished.lock();
            unfinished.retain(|_, (started_at, _)| started_at.elapsed() < CHECK_TTL);
            unfinished.remove(address)
        };
        // The library writes an IPv6 address with or without brackets.
        let (host, port) = address.rsplit_once(':')?;
        let host = host.trim_matches(['[', ']']).to_owned();
        let port = port.parse().ok()?;
        let (started_at, result) = earlier.unwrap_or_else(|| {
            let (sender, result) = sync_channel(1);
            let checking = check(host, port, self.tls.clone());
            self.runtime.spawn(async move { sender.send(checking.await).is_ok() });
            (Instant::now(), result)
        });
        let check = result.recv_timeout(MAX_CALLBACK_WAIT).ok();
        if check.is_none() {
            self.unfinished.lock().insert(address.to_owned(), (started_at, result));
        }
        check
    }
}

/// Decides whether the library may connect to HOST:PORT. If not, returns the error number of that attempt.
pub(super) fn admit<R>(context: &Context<R>, address: &str) -> Result<(), c_int> {
    match context.gate.result_for(address) {
        None => Err(libc::ETIMEDOUT),
        Some(Check::NotKafka(failure)) => {
            context.record_rejection(&failure);
            Err(libc::EPROTO)
        }
        // The library reports the cause itself. It may also accept a certificate that our TLS client does not.
        Some(Check::Passed | Check::Unreachable(_)) => Ok(()),
    }
}

async fn check(host: String, port: u16, tls: Tls) -> Check {
    let is_encrypted = tls.is_some();
    let checking = async {
        match request_versions(&host, port, tls).await {
            // The library verifies certificates itself, and accepts some that our TLS client does not, such as a
            // self-signed one that is marked as a CA.
            Err(_) if is_encrypted => stream::connect(&host, port, None).await.map(|_| None),
            response => response.map(Some),
        }
    };
    match tokio::time::timeout(CHECK_TIMEOUT, Box::pin(checking)).await {
        Ok(Ok(Some(response))) if !is_version_list(&response) => Check::NotKafka(Failure::setup(format_args!(
            "{host}:{port} does not respond like Kafka; check `brokers`, `security_protocol` and the addresses that \
             Kafka advertises"
        ))),
        Ok(Err(failure)) => Check::Unreachable(failure),
        _ => Check::Passed,
    }
}

async fn request_versions(host: &str, port: u16, tls: Tls) -> Result<Vec<u8>, Failure> {
    let mut stream = stream::connect(host, port, tls.as_ref()).await?;
    let exchange = async {
        stream.write_all(&REQUEST).await?;
        stream.flush().await?;
        let size = stream.read_u32().await?;
        let mut response = Vec::new();
        if size <= MAX_RESPONSE_BYTES {
            response.resize(size as usize, 0);
            stream.read_exact(&mut response).await?;
        }
        std::io::Result::Ok(response)
    };
    let response = exchange.await;
    response.map_err(|error| Failure::unavailable(format_args!("cannot connect to Kafka at {host}:{port}: {error}")))
}

fn is_version_list(response: &[u8]) -> bool {
    match *response {
        [0, 0, 0, 1, 0, UNSUPPORTED_VERSION, ..] => true,
        [0, 0, 0, 1, 0, 0, 0, 0, high, low, ref entries @ ..] => {
            let count = usize::from(u16::from_be_bytes([high, low]));
            count > 0 && entries.len() >= count * ENTRY_BYTES
        }
        _ => false,
    }
}
