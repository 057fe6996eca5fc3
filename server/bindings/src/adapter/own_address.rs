//! Decides whether the `address` of a source or target means this node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use kubemq_schema::address::Address;

const LOCALHOST: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// Returns whether `address` means the node whose gRPC port listens on `own`.
pub(super) fn matches(own: SocketAddr, address: &str) -> bool {
    let Some(Address { host, port }) = Address::parse(address) else { return false };
    if port != Some(own.port()) {
        return false;
    }

    if host.eq_ignore_ascii_case("localhost") {
        return LOCALHOST.into_iter().any(|ip| is_own_ip(own.ip(), ip));
    }
    host.parse().is_ok_and(|ip| is_own_ip(own.ip(), ip))
}

fn is_own_ip(own: IpAddr, ip: IpAddr) -> bool {
    if ip == own || ip.is_unspecified() {
        return true;
    }
    if own.is_unspecified() {
        // `::` listens on both address families.
        return ip.is_loopback() && (own.is_ipv6() || ip.is_ipv4());
    }

    // KubeMQ's files name the broker `localhost`, whichever network interface it listens on.
    !own.is_loopback() && LOCALHOST.contains(&ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_loopback_address_is_another_broker() {
        let hosts = ["LocalHost", "127.0.0.1", "127.0.0.2", "[::1]", "0.0.0.0", "192.0.2.1", "shop"];

        for (own, expected) in [
            ("127.0.0.1:5", "LocalHost 127.0.0.1 0.0.0.0"),
            ("127.0.0.2:5", "127.0.0.2 0.0.0.0"),
            ("[::1]:5", "LocalHost [::1] 0.0.0.0"),
            ("0.0.0.0:5", "LocalHost 127.0.0.1 127.0.0.2 0.0.0.0"),
            ("[::]:5", "LocalHost 127.0.0.1 127.0.0.2 [::1] 0.0.0.0"),
            ("192.0.2.1:5", "LocalHost 127.0.0.1 [::1] 0.0.0.0 192.0.2.1"),
            ("127.0.0.1:6", ""),
        ] {
            let is_own = |host: &&str| matches(own.parse().unwrap(), &format!("{host}:5"));
            let found: Vec<&str> = hosts.into_iter().filter(is_own).collect();
            assert_eq!(found.join(" "), expected, "{own}");
        }
    }
}
