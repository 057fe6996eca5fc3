//! What differs between Linux and macOS.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The highest soft limit on open files that a process may ask for. On macOS the hard limit is "unlimited", but the
/// kernel rejects that as a soft limit, or caps it silently.
pub(crate) const MAX_OPEN_FILES: Option<u64> = if cfg!(target_os = "linux") { None } else { Some(10_240) };

/// Whether `SO_REUSEADDR` lets a socket bind a port that another program listens on under an overlapping address. The
/// more specific address then gets the connections.
pub(crate) const BINDS_OVERLAPPING_ADDRESSES: bool = !cfg!(target_os = "linux");

/// Whether a port that is bound but does not listen refuses connections. macOS lets them time out instead.
pub(crate) const BOUND_PORT_REFUSES: bool = cfg!(target_os = "linux");

/// Returns the other usual addresses whose connections a listener on `ip` would expect, or would take.
pub(crate) fn overlapping_addresses(ip: IpAddr) -> Vec<IpAddr> {
    match ip {
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => {
            vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into(), Ipv4Addr::UNSPECIFIED.into()]
        }
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => vec![Ipv4Addr::LOCALHOST.into()],
        IpAddr::V4(_) => vec![Ipv4Addr::UNSPECIFIED.into()],
        IpAddr::V6(_) => vec![Ipv6Addr::UNSPECIFIED.into()],
    }
}

/// Returns the range of ports that the system uses for outgoing connections, if it is known.
pub(crate) fn ephemeral_ports() -> Option<(u16, u16)> {
    if cfg!(target_os = "macos") {
        return Some((49_152, 65_535));
    }

    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let mut ports = range.split_whitespace().map(str::parse);
    Some((ports.next()?.ok()?, ports.next()?.ok()?))
}
