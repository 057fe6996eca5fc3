//! Ports for servers that bind them themselves a few seconds later.

use std::net::TcpListener;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

/// Below the ephemeral port range, so that the OS does not assign one of these before its server is up.
const PORTS: Range<u32> = 12_000..32_000;

/// Returns an unused port, a different one on each call.
pub(crate) fn free_port() -> u16 {
    static ALLOCATED: AtomicU32 = AtomicU32::new(0);
    // Processes that run in parallel start far apart in the range.
    let first = std::process::id() * 499;
    let next = |_| PORTS.start + (first + ALLOCATED.fetch_add(1, Ordering::Relaxed)) % (PORTS.end - PORTS.start);
    let bound = PORTS.map(next).find_map(|port| TcpListener::bind(format!("127.0.0.1:{port}")).ok());
    bound.and_then(|socket| socket.local_addr().ok()).expect("a port is free").port()
}
