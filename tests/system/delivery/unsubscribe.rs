//! Guarantee: a stored event that reaches a client after it has canceled its subscription is delivered again.
//!
//! An HTTP/2 library gives no control over the order of its frames, so the client here writes them itself.

use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::wait::{WAIT_TIMEOUT, runtime};
use kubemq_tests::{Server, connected};
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

#[expect(clippy::disallowed_types, reason = "the test's client runs outside the broker")]
type TcpStream = tokio::net::TcpStream;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const CANCEL: u32 = 8;
const INITIAL_WINDOW_BYTES: usize = 65_535;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();

    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Encodes a header as an HPACK literal.
fn header(name: &str, value: &str) -> Vec<u8> {
    let string = |text: &str| [&[u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();

    [vec![0], string(name), string(value)].concat()
}

/// Subscribes on stream 1 of a new connection.
async fn subscribe(server: &Server, channel: &str) -> TcpStream {
    let headers = [
        header(":method", "POST"),
        header(":scheme", "http"),
        header(":path", "/kubemq.kubemq/SubscribeToEvents"),
        header(":authority", "localhost"),
        header("content-type", "application/grpc"),
    ];
    let request = from_first(channel, "c").encode_to_vec();
    let length = u32::try_from(request.len()).unwrap().to_be_bytes();
    let opening = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(SETTINGS, 0, 0, &[]),
        frame(HEADERS, END_HEADERS, 1, &headers.concat()),
        frame(DATA, END_STREAM, 1, &[&[0], &length[..], &request].concat()),
    ];

    let mut socket = TcpStream::connect(server.grpc()).await.unwrap();
    socket.write_all(&opening.concat()).await.unwrap();
    socket
}

/// Reads the ping that follows the first event, and `min_bytes` of events. Returns the frame that acknowledges the ping.
async fn ack_for_events(socket: &mut TcpStream, min_bytes: usize) -> Vec<u8> {
    let mut bytes = 0;
    let mut ack = Vec::new();

    while ack.is_empty() || bytes < min_bytes {
        let mut head = [0; 9];
        socket.read_exact(&mut head).await.unwrap();
        let [high, middle, low, kind, flags, ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        socket.read_exact(&mut payload).await.unwrap();

        match (kind, flags) {
            (DATA, _) => bytes += payload.len(),
            (PING, 0) if bytes > 0 && ack.is_empty() => ack = frame(PING, ACK, 0, &payload),
            (SETTINGS | PING, 0) => {
                let echoed = if kind == PING { &payload[..] } else { &[] };
                socket.write_all(&frame(kind, ACK, 0, echoed)).await.unwrap();
            }
            _ => {}
        }
    }
    ack
}

#[tokio::test]
async fn an_event_counts_as_received_only_if_it_arrived_before_the_cancellation() {
    let (server, client) = connected().await;

    for (channel, cancels_first, resumes_at) in [("discarded", true, 1), ("received", false, 2)] {
        client.store(channel, [1]).await;
        let mut socket = subscribe(&server, channel).await;
        let ack = runtime().clock.timeout(WAIT_TIMEOUT, ack_for_events(&mut socket, 1)).await.expect("an event");

        let reset = frame(RST_STREAM, 0, 1, &CANCEL.to_be_bytes());
        let frames = if cancels_first { [reset, ack] } else { [ack, reset] };
        socket.write_all(&frames.concat()).await.unwrap();

        let mut again = client.read(from_first(channel, "c")).await;
        client.store(channel, [2]).await;
        assert_eq!(again.next().await.sequence, resumes_at, "{channel}");
    }
}

#[tokio::test]
async fn a_cancellation_during_a_backlog_skips_no_event() {
    let (server, client) = connected().await;
    client.store_all(&vec![stored("backlog", "x".repeat(2000)); 500]).await;

    let mut socket = subscribe(&server, "backlog").await;
    let full_window = ack_for_events(&mut socket, INITIAL_WINDOW_BYTES);
    let ack = runtime().clock.timeout(WAIT_TIMEOUT, full_window).await.expect("events");

    let reset = frame(RST_STREAM, 0, 1, &CANCEL.to_be_bytes());
    socket.write_all(&[reset, ack].concat()).await.unwrap();

    let mut again = client.read(from_first("backlog", "c")).await;
    assert_eq!(again.next().await.sequence, 1);
}
