//! What differs between Linux and macOS.

use std::io;
use std::time::Duration;

use socket2::Socket;

/// Makes the kernel close the connection when sent data stays unacknowledged for `timeout`.
#[cfg(target_os = "linux")]
pub(crate) fn set_user_timeout(socket: &Socket, timeout: Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(timeout))
}

/// Does nothing, because only Linux has `TCP_USER_TIMEOUT`. The system's own limit on retransmissions applies.
#[cfg(not(target_os = "linux"))]
pub(crate) fn set_user_timeout(_socket: &Socket, _timeout: Duration) -> io::Result<()> {
    Ok(())
}
