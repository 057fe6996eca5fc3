//! Guarantee: a consumer that stops reading does not keep the response budget from the others.

use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::wait_until;
use tokio::net::TcpSocket;

use super::connection::Connection;
use super::raw::*;
use super::{address, start};

#[tokio::test]
async fn a_stalled_kafka_consumer_is_disconnected_when_another_needs_its_memory() {
    let server = start(&["limits.answers=1MiB", "kafka.maxMessageBytes=2MiB"]).await;
    let mut healthy = Connection::open(&address(&server)).await;
    healthy.create("images", 1).await;
    healthy.create("orders", 1).await;
    healthy.produce("images", 0, batch_of(&[&"x".repeat(1 << 20)])).await.unwrap();
    healthy.produce("orders", 0, batch_of(&[&"x".repeat(100_000)])).await.unwrap();

    // Each response takes the whole budget, and together they exceed the kernel's buffers.
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let mut stalled = Connection::over(socket.connect(address(&server).parse().unwrap()).await.unwrap());
    for _ in 0..64 {
        stalled.send(12, &fetch_request("images", 0, 0)).await;
    }

    // The ordinary write timeout logs another reason.
    let is_disconnected = async || {
        assert_eq!(healthy.fetch("orders", 0, 0).await.unwrap().len(), 1);
        server.log().contains("other consumers wait for memory").then_some(())
    };
    wait_until("the stalled consumer to be disconnected", WAIT_TIMEOUT, is_disconnected).await;
}
