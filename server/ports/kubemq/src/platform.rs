//! What differs between Linux and macOS.

/// The kernel's connection tables for IPv4 and IPv6. Where they do not exist, only pings detect dead clients.
pub(crate) const TCP_TABLES: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];
