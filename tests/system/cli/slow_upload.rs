//! Guarantee: `kubemq queues send` does not time out while its upload progresses.

use std::io;
use std::time::Duration;

use kubemq_tests::connected;
use kubemq_tests::operator::printed;
use kubemq_tests::shell::{finish, program};
use kubemq_tests::wait::runtime;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;

/// 4 Mbit/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(2);

async fn copy_slowly(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = vec![0; 64 * 1024];

    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return to.shutdown().await;
        }

        to.write_all(&buffer[..length]).await?;
        runtime().clock.sleep(TIME_PER_BYTE * u32::try_from(length).unwrap()).await;
    }
}

#[expect(clippy::disallowed_types, reason = "the test slows a real connection down")]
async fn relay_one_connection(listener: TcpListener, address: String) {
    let (from_client, to_client) = listener.accept().await.unwrap().0.into_split();
    let (from_broker, to_broker) = tokio::net::TcpStream::connect(address).await.unwrap().into_split();

    tokio::try_join!(copy_slowly(from_client, to_broker), copy_slowly(from_broker, to_client)).ok();
}

#[tokio::test]
#[ignore = "uploads for longer than the call timeout: tests/run timing"]
async fn timing_a_send_survives_an_upload_of_36_seconds() {
    let (server, client) = connected().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let body = "x".repeat(18_000_000);

    let mut command = program();
    command.args(["queues", "send", "scans", "-", "--output", "json", "--address", &address]);
    let child = command.spawn().unwrap();
    let send = async { printed(&finish(child, &body).await, 0) };
    tokio::join!(send, relay_one_connection(listener, server.grpc()));

    assert_eq!(client.queue_info("scans").await.waiting, 1);
}
