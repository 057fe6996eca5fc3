//! Binds ports, with errors that say what to do.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket};

use crate::platform::{BINDS_OVERLAPPING_ADDRESSES, BOUND_PORT_REFUSES, ephemeral_ports, overlapping_addresses};

/// The max number of connections waiting to be accepted.
const BACKLOG: u32 = 1024;

/// A port cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{interface} cannot listen on {address}: {reason}")]
pub struct BindError {
    interface: &'static str,
    address: SocketAddr,
    reason: String,
    kind: io::ErrorKind,
}

impl BindError {
    /// Returns whether another socket has the port.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        self.kind == io::ErrorKind::AddrInUse
    }
}

/// Binds an interface's port and returns the listener and its address. `::` means all IPv6 and IPv4 interfaces, or only
/// IPv4 if the machine has no IPv6. The flag is named in errors.
///
/// # Errors
///
/// [`BindError`] if the port cannot be used.
pub fn listen(
    interface: &'static str,
    address: SocketAddr,
    flag: &'static str,
) -> Result<(TcpListener, SocketAddr), BindError> {
    if BINDS_OVERLAPPING_ADDRESSES && is_overlapped(address) {
        return Err(bind_error(interface, address, flag, &io::ErrorKind::AddrInUse.into()));
    }

    let listen = |address| {
        let listener = bind(address, false)?.listen(BACKLOG)?;
        let bound = listener.local_addr()?;
        Ok((listener, bound))
    };
    with_ipv4_fallback(address, listen).map_err(|error| bind_error(interface, address, flag, &error))
}

/// A port that refuses connections for a while.
pub(crate) struct ClosedPort {
    address: SocketAddr,
    /// Keeps the system from assigning the port to another socket.
    _reservation: Option<TcpSocket>,
}

impl ClosedPort {
    /// Closes `listener`, which is bound to `address`.
    pub(crate) fn new(listener: TcpListener, address: SocketAddr) -> Self {
        drop(listener);

        let reservation = if BOUND_PORT_REFUSES { bind(address, false).ok() } else { None };
        Self { address, _reservation: reservation }
    }

    /// Listens again.
    pub(crate) fn reopen(&self) -> io::Result<TcpListener> {
        bind(self.address, false)?.listen(BACKLOG)
    }
}

/// Listens on the address. If that is `::` and the machine has no IPv6, falls back to all IPv4 interfaces.
fn with_ipv4_fallback<T>(address: SocketAddr, listen: impl Fn(SocketAddr) -> io::Result<T>) -> io::Result<T> {
    let is_final =
        |error: &io::Error| matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied);
    match listen(address) {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && !is_final(&error) => {
            listen((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        listening => listening,
    }
}

fn bind(address: SocketAddr, only_v6: bool) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.is_ipv6() {
        // The system default varies.
        SockRef::from(&socket).set_only_v6(only_v6)?;
    }
    // Connections of the previous process may still be closing.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

fn is_taken(address: SocketAddr) -> bool {
    bind(address, true).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// Returns whether another socket has the port under an address that overlaps with this one.
fn is_overlapped(address: SocketAddr) -> bool {
    overlapping_addresses(address.ip()).into_iter().any(|ip| is_taken((ip, address.port()).into()))
}

/// Returns whether other machines can reach the address.
#[must_use]
pub fn is_reachable_remotely(address: SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

fn bind_error(interface: &'static str, address: SocketAddr, flag: &str, error: &io::Error) -> BindError {
    let reason = match error.kind() {
        io::ErrorKind::AddrInUse => in_use_message(address.port(), busy_family(address), flag, ephemeral_ports()),
        io::ErrorKind::PermissionDenied => {
            format!("ports below 1024 are privileged, choose another one with {flag}")
        }
        io::ErrorKind::AddrNotAvailable => "this machine has no network interface with that address".to_owned(),
        _ => error.to_string(),
    };
    BindError { interface, address, reason, kind: error.kind() }
}

/// If the port is in use for only one address family, returns a phrase that names it and follows "in use".
fn busy_family(address: SocketAddr) -> &'static str {
    if address.ip() != Ipv6Addr::UNSPECIFIED {
        return "";
    }

    let is_busy = |ip: IpAddr| is_taken((ip, address.port()).into());
    let on_ipv4 = is_busy(Ipv4Addr::UNSPECIFIED.into()) || is_busy(Ipv4Addr::LOCALHOST.into());
    let on_ipv6 = is_busy(Ipv6Addr::UNSPECIFIED.into()) || is_busy(Ipv6Addr::LOCALHOST.into());

    match (on_ipv4, on_ipv6) {
        (true, false) => " on IPv4",
        (false, true) => " on IPv6",
        _ => "",
    }
}

fn in_use_message(port: u16, family: &str, flag: &str, ephemeral: Option<(u16, u16)>) -> String {
    let mut text = format!("port {port} is in use{family} by another process");
    if let Some((first, last)) = ephemeral.filter(|(first, last)| (*first..=*last).contains(&port)) {
        text += &format!(
            "; it is in the ephemeral port range for outgoing connections ({first} to {last}), so that process may \
             be any client and may release it shortly"
        );
    }
    text + &format!("; stop that process, try again, or choose another port with {flag}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn port_in_use_error_names_the_flag() {
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let (_listener, address) = listen("gRPC", any, "--grpc-port").unwrap();
        assert_ne!(address.port(), 0);
        let message = listen("gRPC", address, "--grpc-port").err().unwrap().to_string();
        assert!(message.starts_with(&format!("gRPC cannot listen on {address}: port {} is in use", address.port())));
        assert!(message.ends_with("with --grpc-port"), "{message}");
    }

    #[tokio::test]
    async fn wildcard_address_listens_on_ipv4_and_ipv6() {
        let all: SocketAddr = "[::]:0".parse().unwrap();
        let (listener, address) = listen("gRPC", all, "--grpc-port").unwrap();
        let port = address.port();
        TcpSocket::new_v4().unwrap().connect((Ipv4Addr::LOCALHOST, port).into()).await.unwrap();
        if address.is_ipv6() {
            TcpSocket::new_v6().unwrap().connect((Ipv6Addr::LOCALHOST, port).into()).await.unwrap();
        }
        drop(listener);
        // Simulate a machine without IPv6.
        let ipv4_only = |address: SocketAddr| match address {
            SocketAddr::V4(_) => Ok(address.to_string()),
            SocketAddr::V6(_) => Err(io::Error::from_raw_os_error(97)),
        };
        assert_eq!(with_ipv4_fallback("[::]:5".parse().unwrap(), ipv4_only).unwrap(), "0.0.0.0:5");
        assert!(
            with_ipv4_fallback("[::1]:5".parse().unwrap(), ipv4_only).is_err(),
            "only the wildcard address falls back"
        );
    }

    #[tokio::test]
    async fn port_in_use_error_names_the_address_family() {
        let taken = ["127.0.0.1:0", "[::1]:0"].map(|address| listen("HTTP", address.parse().unwrap(), "--http-port"));
        for (taken, family) in taken.into_iter().zip(["IPv4", "IPv6"]) {
            // The second bind fails on a machine without IPv6.
            let Ok((_listener, address)) = taken else { continue };
            let all = (Ipv6Addr::UNSPECIFIED, address.port()).into();
            let message = listen("gRPC", all, "--grpc-port").err().unwrap().to_string();
            assert!(
                message.contains(&format!("port {} is in use on {family} by another", address.port())),
                "{message}"
            );
        }
    }

    #[tokio::test]
    async fn a_port_is_not_shared_between_loopback_and_a_wildcard() {
        for (first, second) in [("127.0.0.1", "::"), ("127.0.0.1", "0.0.0.0"), ("0.0.0.0", "127.0.0.1")] {
            let (_listener, taken) = listen("HTTP", SocketAddr::new(first.parse().unwrap(), 0), "--http-port").unwrap();
            let address = SocketAddr::new(second.parse().unwrap(), taken.port());

            assert!(is_overlapped(address), "{first} and {second}");
            let message = listen("gRPC", address, "--grpc-port").err().unwrap().to_string();
            assert!(message.contains("is in use"), "{message}");
        }
    }

    #[test]
    fn only_loopback_is_unreachable_remotely() {
        let is_reachable_remotely = |address: &str| is_reachable_remotely(address.parse().unwrap());
        assert!(["0.0.0.0:1", "[::]:1", "10.0.0.1:1", "[::ffff:10.0.0.1]:1"].into_iter().all(is_reachable_remotely));
        assert!(
            !["127.0.0.1:1", "127.1.2.3:1", "[::1]:1", "[::ffff:127.0.0.1]:1"].into_iter().any(is_reachable_remotely)
        );
    }

    #[test]
    fn ephemeral_ports_are_recognized() {
        let ephemeral = "outgoing connections (32768 to 60999)";
        assert!(in_use_message(50_000, "", "--grpc-port", Some((32_768, 60_999))).contains(ephemeral));
        assert!(!in_use_message(8080, "", "--http-port", Some((32_768, 60_999))).contains("outgoing"));
        assert!(!in_use_message(50_000, "", "--grpc-port", None).contains("outgoing"));
    }
}
