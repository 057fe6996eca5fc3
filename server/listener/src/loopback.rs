//! Keeps the ports of bindings on loopback, in a process that no other machine may reach.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::bind::is_reachable_remotely;

static IS_ENFORCED: AtomicBool = AtomicBool::new(false);

/// Makes [`confine`] take effect for the rest of the process's life.
pub fn enforce() {
    IS_ENFORCED.store(true, Ordering::Relaxed);
}

/// Returns the address to listen on: the given one, or after [`enforce`] its port on loopback.
#[must_use]
pub fn confine(address: SocketAddr) -> SocketAddr {
    if IS_ENFORCED.load(Ordering::Relaxed) && is_reachable_remotely(address) {
        (Ipv4Addr::LOCALHOST, address.port()).into()
    } else {
        address
    }
}
