//! Detects that a client's machine has died while data was in flight to it.
//!
//! TCP keepalive quickly closes an idle connection to a dead machine. With data in flight, however, the kernel
//! retransmits for about 15 minutes. Its connection table shows the number of unacknowledged retransmissions. A stalled
//! or slow client process does not count as dead, because its kernel still acknowledges.

use std::collections::BTreeSet;
use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use kubemq_replica::connection::Connection;
use kubemq_runtime::sync::Mutex;
use kubemq_runtime::{Instant, Runtime};

use crate::platform::TCP_TABLES;

/// A client counts as dead after this many unacknowledged TCP retransmissions. The backoff between them starts at 200
/// ms and doubles.
const MAX_RETRANSMITS: u32 = 4;
/// How long the kernel's table is cached, because many connections may check at once.
const TABLE_CACHE_TTL: Duration = Duration::from_secs(1);

/// The local and remote addresses of a connection.
pub(super) type Endpoints = (SocketAddr, SocketAddr);

/// Detects connections whose client machines are dead. Clones share the cached table.
#[derive(Clone)]
pub(super) struct DeadClientDetector {
    runtime: Runtime,
    /// How long a ping may be unacknowledged before the kernel's table is checked.
    ping_timeout: Duration,
    unresponsive: Arc<Mutex<(Instant, BTreeSet<Endpoints>)>>,
}

impl DeadClientDetector {
    pub(super) fn new(runtime: Runtime, ping_timeout: Duration) -> Self {
        Self { runtime, ping_timeout, unresponsive: Arc::default() }
    }

    /// Resolves to `true` once the client is known to be dead, or to `false` once no ping is outstanding.
    pub(super) fn watch(&self, connection: Connection, endpoints: Endpoints) -> impl Future<Output = bool> + use<> {
        let this = self.clone();
        async move {
            let clock = &this.runtime.clock;
            while let Some(ping_sent_at) = connection.pending_ping_sent_at() {
                if clock.now() < ping_sent_at + this.ping_timeout {
                    clock.sleep_until(ping_sent_at + this.ping_timeout).await;
                } else if this.is_unresponsive(&endpoints).await {
                    return true;
                } else {
                    clock.sleep(TABLE_CACHE_TTL).await;
                }
            }
            false
        }
    }

    async fn is_unresponsive(&self, endpoints: &Endpoints) -> bool {
        let mut unresponsive = self.unresponsive.lock().await;
        if self.runtime.clock.now() >= unresponsive.0 + TABLE_CACHE_TTL {
            let read = || TCP_TABLES.iter().filter_map(|table| std::fs::read_to_string(table).ok()).collect::<String>();
            // Without the table no client counts as dead, which is the safe answer.
            let table = self.runtime.tasks.spawn_blocking("connections", read).await.unwrap_or_default();
            *unresponsive = (self.runtime.clock.now(), table.lines().filter_map(unresponsive_endpoints).collect());
        }

        unresponsive.1.contains(endpoints)
    }
}

/// Parses a line of the table, and returns the connection's addresses if its client is unresponsive.
fn unresponsive_endpoints(line: &str) -> Option<Endpoints> {
    // The fields are: number, two addresses, state, queues, timer, retransmissions, user, unanswered zero-window
    // probes.
    let mut fields = line.split_ascii_whitespace().skip(1);
    let endpoints = (address(fields.next()?)?, address(fields.next()?)?);
    let retransmits = u32::from_str_radix(fields.nth(3)?, 16).ok()?;
    let probes: u32 = fields.nth(1)?.parse().ok()?;
    (retransmits.max(probes) >= MAX_RETRANSMITS).then_some(endpoints)
}

/// Parses an address in the kernel's format: 32-bit words in native byte order, then the port.
fn address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let word = |at: usize| u32::from_str_radix(address.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let address = if address.len() == 8 {
        IpAddr::from(word(0)?)
    } else {
        let mut bytes = [0; 16];
        for (number, part) in bytes.chunks_exact_mut(4).enumerate() {
            part.copy_from_slice(&word(8 * number)?);
        }
        IpAddr::from(bytes)
    };
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_clients_are_found_in_the_tcp_table() {
        let line = |retransmits: &str, probes: &str| {
            format!(
                "  3: 0100007F:C350 0200007F:9C41 01 00000011:00000000 01:00000014 {retransmits}  1000  {probes} \
                 4242 2 0 20 4"
            )
        };
        let endpoints = ("127.0.0.1:50000".parse().unwrap(), "127.0.0.2:40001".parse().unwrap());
        for (line, expected) in [
            (line("00000000", "0"), None),
            (line("00000003", "0"), None),
            (line("00000004", "0"), Some(endpoints)),
            (line("00000000", "5"), Some(endpoints)),
            ("  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout".into(), None),
            (String::new(), None),
        ] {
            assert_eq!(unresponsive_endpoints(&line), expected, "{line}");
        }
        let loopback = "00000000000000000000000001000000:C350";
        assert_eq!(address(loopback), Some("[::1]:50000".parse().unwrap()));
    }
}
