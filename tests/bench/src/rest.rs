//! The load for `POST /queue/send`, with one connection per message in flight, and its floor server.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, bail};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::routing::post;
use axum::serve::ListenerExt as _;
use axum::{Router, body};
use futures_util::future::try_join_all;
use hdrhistogram::Histogram;
use kubemq_load::process::Usage;
use kubemq_proto::kubemq::{QueueMessage, SendQueueMessageResult};
use kubemq_runtime::{Clock, Instant, Runtime};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::process::Server;
use crate::workload::Times;

/// The maximum body size of the floor server, the same as the broker's.
const MAX_BODY_BYTES: usize = 100 << 20;

/// The measurements between the warm-up and the end.
pub(crate) struct RestMeasurement {
    pub(crate) latencies: Histogram<u64>,
    pub(crate) took: Duration,
    pub(crate) client: Usage,
    pub(crate) server: Usage,
}

/// Runs a bare axum server that parses the same messages, stores nothing and responds with a dummy result.
pub(crate) async fn serve_floor(ready: impl FnOnce(SocketAddr) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.context("could not listen")?;
    ready(listener.local_addr()?)?;
    let listener = listener.tap_io(|socket| socket.set_nodelay(true).unwrap_or_default());
    axum::serve(listener, Router::new().route("/queue/send", post(accept)))
        .await
        .context("the REST floor server stopped")
}

async fn accept(request: Request) -> Result<String, StatusCode> {
    let bytes = body::to_bytes(request.into_body(), MAX_BODY_BYTES).await.map_err(|_| StatusCode::PAYLOAD_TOO_LARGE)?;
    let message: QueueMessage = serde_json::from_slice(&bytes).map_err(|_| StatusCode::BAD_REQUEST)?;
    let result = SendQueueMessageResult { message_id: message.message_id, sent_at: 1, ..Default::default() };
    serde_json::to_string(&result).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
}

/// Sends messages of `size` bytes over the given number of `connections`, one at a time on each.
pub(crate) async fn send(
    server: &Server,
    connections: usize,
    size: usize,
    times: Times,
    runtime: &Runtime,
) -> anyhow::Result<RestMeasurement> {
    let clock = &runtime.clock;
    let from = clock.now() + times.warm_up;
    let until = from + times.duration;
    let request = request(&server.rest, "/queue/send", &message(size)?);
    let sending = try_join_all((0..connections).map(|_| repeat(&server.rest, request.as_bytes(), clock, from, until)));
    let usage =
        || Usage::of(None).zip(Usage::of(Some(server.id()))).context("the kernel does not report process usage");
    let counting = async {
        clock.sleep_until(from).await;
        let before = usage()?;
        clock.sleep_until(until).await;
        let after = usage()?;
        anyhow::Ok((after.0.since(before.0), after.1.since(before.1)))
    };
    let (sent, (client, server)) = tokio::try_join!(sending, counting)?;
    let mut latencies = Histogram::new(3)?;
    for each in sent {
        latencies.add(each)?;
    }
    Ok(RestMeasurement { latencies, took: times.duration, client, server })
}

/// Posts a body to `path` over the given number of `connections`, one request at a time on each. Returns the responses
/// per second.
pub(crate) async fn rate(
    address: &str,
    path: &str,
    body: &str,
    connections: usize,
    duration: Duration,
    clock: &Clock,
) -> anyhow::Result<f64> {
    let request = request(address, path, body);
    let from = clock.now() + duration / 3;
    let all = (0..connections).map(|_| repeat(address, request.as_bytes(), clock, from, from + duration));
    let completed: u64 = try_join_all(all).await?.iter().map(Histogram::len).sum();
    Ok(completed as f64 / duration.as_secs_f64())
}

/// Returns the JSON for `POST /queue/send` of a message with a body of `size` bytes.
pub(crate) fn message(size: usize) -> anyhow::Result<String> {
    let message = QueueMessage {
        client_id: "kubemq-bench".to_owned(),
        channel: "bench".to_owned(),
        body: vec![b'x'; size].into(),
        ..QueueMessage::default()
    };
    Ok(serde_json::to_string(&message)?)
}

fn request(address: &str, path: &str, body: &str) -> String {
    format!(
        "POST {path} HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Repeats a request, and returns the latencies of those that completed within the measurement period.
#[expect(clippy::disallowed_types, reason = "a minimal client outside the broker, directly on a socket")]
async fn repeat(
    address: &str,
    request: &[u8],
    clock: &Clock,
    from: Instant,
    until: Instant,
) -> anyhow::Result<Histogram<u64>> {
    let mut socket = tokio::net::TcpStream::connect(address).await.context("could not connect")?;
    socket.set_nodelay(true)?;
    let (mut latencies, mut response) = (Histogram::new(3)?, Vec::new());
    loop {
        let begin = clock.now();
        socket.write_all(request).await?;
        response.clear();
        while missing_bytes(&response)? > 0 {
            if socket.read_buf(&mut response).await? == 0 {
                bail!("the server closed a connection");
            }
        }
        let now = clock.now();
        if now >= until {
            return Ok(latencies);
        }
        if now >= from {
            latencies.record(u64::try_from(now.since(begin).as_nanos())?)?;
        }
    }
}

/// Returns a lower bound on the bytes missing from a response. Fails if the response is an error.
fn missing_bytes(response: &[u8]) -> anyhow::Result<usize> {
    let Some(end) = response.windows(4).position(|bytes| bytes == b"\r\n\r\n") else { return Ok(1) };
    let head = str::from_utf8(&response[..end])?.to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:"));
    let length: usize = length.context("the response has no content length")?.trim().parse()?;
    let (whole, body) = (end + 4 + length, String::from_utf8_lossy(&response[end..]));
    if !head.starts_with("http/1.1 200") || body.contains("\"IsError\":true") {
        bail!("the request was rejected: {head}{body}");
    }
    Ok(whole.saturating_sub(response.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_is_read_completely_and_must_be_successful() {
        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc";
        assert_eq!(missing_bytes(response).unwrap(), 0);
        assert_eq!(missing_bytes(&response[..response.len() - 2]).unwrap(), 2);
        assert_eq!(missing_bytes(&response[..20]).unwrap(), 1);
        assert!(missing_bytes(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n").is_err());
        assert!(missing_bytes(b"HTTP/1.1 200 OK\r\ncontent-length: 16\r\n\r\n{\"IsError\":true}").is_err());
    }
}
