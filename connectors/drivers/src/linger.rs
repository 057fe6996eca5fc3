//! Sets `SO_LINGER` 0 on the sockets of libraries that have no option for it.
//!
//! After an ordinary close, the kernel keeps sending what the socket held. Once a partition heals, such a write arrives
//! after the ones that have replaced it. With `SO_LINGER` 0, the close discards it.
//!
//! These libraries do not expose their sockets either, so they are found among the process's descriptors by their ports.
//! That costs one system call per descriptor, and only when a connection is opened.
#![expect(unsafe_code, reason = "safe wrappers need a descriptor that is known to be open")]

use std::os::fd::RawFd;

/// A search ends after this many closed descriptors in a row. A new socket gets the lowest free one, so the only gaps
/// below it are from closes since then.
const MAX_DESCRIPTOR_GAP: usize = 1024;

/// `getpeername` or `getsockname`.
type AddressCall = unsafe extern "C" fn(RawFd, *mut libc::sockaddr, *mut libc::socklen_t) -> libc::c_int;

/// Sets the option on all connections to a server's port.
#[cfg(any(feature = "amqp", feature = "mongodb", feature = "sql"))]
pub(crate) fn set_zero_for_server(server_port: u16) {
    connections_to(server_port, 0..RawFd::MAX).for_each(set_zero);
}

/// Sets the option on the connection between two ports.
#[cfg(feature = "http")]
pub(crate) fn set_zero_for_connection(local_port: u16, server_port: u16) {
    use std::sync::atomic::{AtomicI32, Ordering};

    /// Some servers need a connection for each request. Its descriptor is then close to the previous one.
    static LAST_FOUND: AtomicI32 = AtomicI32::new(0);
    const NEARBY: RawFd = 32;

    let last = LAST_FOUND.load(Ordering::Relaxed);
    let candidates = (last - NEARBY..last + NEARBY).chain(0..RawFd::MAX);
    let found = connections_to(server_port, candidates)
        .find(|socket| port(*socket, libc::getsockname).is_ok_and(|port| port == local_port));

    if let Some(socket) = found {
        LAST_FOUND.store(socket, Ordering::Relaxed);
        set_zero(socket);
    }
}

fn connections_to(server_port: u16, mut candidates: impl Iterator<Item = RawFd>) -> impl Iterator<Item = RawFd> {
    std::iter::from_fn(move || {
        let mut gap = 0;
        while gap < MAX_DESCRIPTOR_GAP {
            let descriptor = candidates.next()?;
            match port(descriptor, libc::getpeername) {
                Ok(port) if port == server_port => return Some(descriptor),
                Err(error) if error.raw_os_error() == Some(libc::EBADF) => gap += 1,
                _ => gap = 0,
            }
        }
        None
    })
}

/// Returns the port at one end of an IP socket.
fn port(descriptor: RawFd, call: AddressCall) -> std::io::Result<u16> {
    // SAFETY: the structure consists of integers.
    let mut address: libc::sockaddr_in6 = unsafe { std::mem::zeroed() };
    let mut length = size_of_val(&address) as libc::socklen_t;

    // SAFETY: the call writes at most `length` bytes, and fails for anything but an open socket.
    if unsafe { call(descriptor, (&raw mut address).cast(), &raw mut length) } != 0 {
        return Err(std::io::Error::last_os_error());
    }

    // Both families have the port at the same offset.
    match libc::c_int::from(address.sin6_family) {
        libc::AF_INET | libc::AF_INET6 => Ok(u16::from_be(address.sin6_port)),
        _ => Err(std::io::ErrorKind::Unsupported.into()),
    }
}

fn set_zero(socket: RawFd) {
    let linger = libc::linger { l_onoff: 1, l_linger: 0 };
    let length = size_of_val(&linger) as libc::socklen_t;

    // SAFETY: the call reads `length` bytes. If the socket was closed just now, the call fails, or at worst makes the
    // next connection with this descriptor end with a reset.
    unsafe { libc::setsockopt(socket, libc::SOL_SOCKET, libc::SO_LINGER, (&raw const linger).cast(), length) };
}

#[cfg(all(feature = "http", feature = "sql"))]
#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn only_the_requested_sockets_are_changed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = listener.local_addr().unwrap();
        let first = TcpStream::connect(server).await.unwrap();
        let second = TcpStream::connect(server).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();

        set_zero_for_connection(second.local_addr().unwrap().port(), server.port());
        assert_eq!(first.linger().unwrap(), None);
        assert_eq!(second.linger().unwrap(), Some(Duration::ZERO));

        set_zero_for_server(server.port());
        assert_eq!(first.linger().unwrap(), Some(Duration::ZERO));
        assert_eq!(accepted.linger().unwrap(), None);
    }
}
