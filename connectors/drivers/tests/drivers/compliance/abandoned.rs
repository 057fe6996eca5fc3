//! A write that the binding has abandoned does not reach the server when the network recovers.

use tokio::io::{AsyncReadExt as _, copy};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;

use super::{RECOVERY_TIMEOUT, Subject, connected, wait_until};

/// The stores whose sockets we open, or whose library has an option for this.
pub const KINDS: &[&str] = &["cache.memcached", "cache.redis", "stores.mssql"];

const WRITE_BYTES: usize = 200_000;
/// A connection stalls after this many bytes, which only the large write reaches.
const STALL_AFTER_BYTES: u64 = 30_000;

/// Stalls a write while most of it is still in the sender's kernel, and drops the target as the end of a lease does.
pub async fn write_is_discarded(subject: &Subject) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_recv_buffer_size(8192).expect("a small buffer");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let port = socket.local_addr().expect("an address").port();
    let (stalled, mut stalls) = mpsc::channel(1);
    tokio::spawn(proxy(socket.listen(64).expect("to listen"), subject.server, stalled));

    let target = connected(subject.kind, &(subject.properties)(port)).await;
    let mut connection = tokio::select! {
        connection = stalls.recv() => connection.expect("a stalled connection"),
        result = target.execute((subject.write)(&vec![b'x'; WRITE_BYTES])) => panic!("no stall: {result:?}"),
    };
    drop(target);

    let is_reset = async || connection.take_error().expect("the socket's state").is_some();
    wait_until("the target resets its connection", RECOVERY_TIMEOUT, is_reset).await;

    let mut late = Vec::new();
    connection.read_to_end(&mut late).await.ok();
    assert!(late.len() < WRITE_BYTES / 2, "{} more bytes arrived", late.len());
}

async fn proxy(listener: TcpListener, server: u16, stalled: mpsc::Sender<TcpStream>) {
    while let Ok((mut client, _)) = listener.accept().await {
        let stalled = stalled.clone();
        tokio::spawn(async move {
            if forward_start(&mut client, server).await.is_ok_and(|bytes| bytes == STALL_AFTER_BYTES) {
                stalled.send(client).await.ok();
            }
        });
    }
}

/// Forwards a connection until it stalls or ends, and returns how many of the client's bytes have passed.
async fn forward_start(client: &mut TcpStream, server: u16) -> std::io::Result<u64> {
    let (mut from_server, mut to_server) = TcpStream::connect(("127.0.0.1", server)).await?.into_split();
    let (from_client, mut to_client) = client.split();
    let mut from_client = from_client.take(STALL_AFTER_BYTES);

    tokio::select! {
        bytes = copy(&mut from_client, &mut to_server) => bytes,
        _ = copy(&mut from_server, &mut to_client) => Ok(0),
    }
}
