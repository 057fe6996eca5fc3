//! Sets up the TCP connections that this crate opens itself.
//!
//! After an ordinary close, the kernel keeps sending what the socket held. Once a partition heals, such a write arrives
//! after the ones that have replaced it. So a connection that is dropped with undelivered bytes counts as abandoned, and
//! discards them. Any other ends with an ordinary end of stream.
//!
//! This suits only protocols in which the server reads a whole request before it confirms it. HTTP is not one of them.

use std::io;

use tokio::io::Join;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// Dropping the write half queues the end of the stream behind the last write. The close then discards both, unless
/// they were delivered.
pub(crate) type Socket = Join<OwnedReadHalf, OwnedWriteHalf>;

pub(crate) fn configure(stream: TcpStream) -> io::Result<Socket> {
    stream.set_nodelay(true)?;
    // This cannot wait for the drop, because a process that is killed abandons its writes too.
    stream.set_zero_linger()?;

    let (reader, writer) = stream.into_split();
    Ok(tokio::io::join(reader, writer))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    async fn after_one_request() -> (Socket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = configure(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap()).unwrap();
        let (mut server, _) = listener.accept().await.unwrap();

        client.write_u8(1).await.unwrap();
        server.read_u8().await.unwrap();
        (client, server)
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn idle_connection_ends_without_an_error() {
        let (client, mut server) = after_one_request().await;
        drop(client);

        assert_eq!(server.read_to_end(&mut Vec::new()).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn abandoned_write_is_discarded() {
        let (mut client, mut server) = after_one_request().await;
        assert!(client.write_all(&vec![0; 64 << 20]).now_or_never().is_none());
        drop(client);

        let error = server.read_to_end(&mut Vec::new()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
}
