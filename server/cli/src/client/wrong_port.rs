//! Diagnoses an address that does not speak gRPC. Usually it is the HTTP port of the same broker.
#![expect(clippy::disallowed_types, reason = "a client's socket; never used in a node")]

use std::time::Duration;

use kubemq_api::PROCESS_HEADER;
use kubemq_runtime::Runtime;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::codegen::http::header::CONTENT_TYPE;
use tonic::transport::{Channel, Uri};
use tonic::{Code, Status};
use tower::ServiceExt as _;

use super::{CONNECT_TIMEOUT, DEFAULT_PORT};

/// Timeout of the probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// A path of the gRPC API. A broker's HTTP ports respond to it with their gRPC port.
pub(super) const PROBE_PATH: &str = "/kubemq.kubemq/Ping";
/// How much of the response is read. This covers the headers of any response from our server.
const MAX_PROBE_BYTES: usize = 1024;
/// The start of the alert with which a TLS server responds to plaintext.
const TLS_ALERT: &str = "\u{15}\u{3}";

/// Probes `uri` with an HTTP request after a ping on `channel` has failed. Returns a hint on how to reach the gRPC
/// port, or `None` if the probe reveals nothing.
pub(super) async fn diagnose(runtime: &Runtime, uri: &Uri, channel: &Channel, ping: &Status) -> Option<String> {
    let host = uri.host()?;
    let port = uri.port_u16()?;
    if uri.scheme_str() != Some("https") {
        return advice(&probe(runtime, uri).await?, host, port);
    }

    // A response that is not gRPC has this code.
    if ping.code() != Code::Internal {
        return None;
    }

    let purpose = runtime.clock.timeout(CONNECT_TIMEOUT, purpose(channel.clone())).await.ok()??;
    Some(format!("{host}:{port} is a {purpose} port, but this command needs the gRPC port ({DEFAULT_PORT} by default)"))
}

/// Recognizes a broker's HTTP ports without a token. Anything else may be a proxy that has only denied the ping.
async fn purpose(channel: Channel) -> Option<&'static str> {
    let request = Request::get("/health").body(Body::empty()).ok()?;
    let response = channel.oneshot(request).await.ok()?;
    if response.headers().contains_key(PROCESS_HEADER) {
        return Some("management");
    }

    response.headers().get(CONTENT_TYPE)?.as_bytes().starts_with(b"application/json").then_some("REST")
}

/// Returns whether `uri` asks for plaintext, but its port uses TLS.
pub(super) async fn needs_tls(runtime: &Runtime, uri: &Uri) -> bool {
    probe(runtime, uri).await.is_some_and(|head| head.starts_with(TLS_ALERT))
}

async fn probe(runtime: &Runtime, uri: &Uri) -> Option<String> {
    if uri.scheme_str() == Some("https") {
        return None;
    }

    runtime.clock.timeout(PROBE_TIMEOUT, head(uri.host()?, uri.port_u16()?)).await.ok()?.ok()
}

async fn head(host: &str, port: u16) -> std::io::Result<String> {
    let mut stream = TcpStream::connect((host.trim_matches(['[', ']']), port)).await?;
    let request = format!("GET {PROBE_PATH} HTTP/1.1\r\nHost: {host}:{port}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut head = Vec::new();
    stream.take(MAX_PROBE_BYTES as u64).read_to_end(&mut head).await?;
    Ok(String::from_utf8_lossy(&head).into_owned())
}

fn advice(head: &str, host: &str, port: u16) -> Option<String> {
    if head.starts_with(TLS_ALERT) {
        return Some(format!("{host}:{port} uses TLS; pass the CA of its certificate with --ca"));
    }
    let mut lines = head.lines();
    lines.next().filter(|line| line.starts_with("HTTP/1."))?;
    // A broker announces its gRPC port in the standard Alt-Svc header.
    let services = lines.filter_map(|line| line.split_once(':')).find(|(name, _)| name.eq_ignore_ascii_case("alt-svc"));
    let grpc = services.and_then(|(_, value)| announced_grpc_port(value));
    Some(match grpc {
        Some(grpc) => {
            format!(
                "{host}:{port} is a broker's HTTP port, but commands need its gRPC port; use --address {host}:{grpc}"
            )
        }
        None => {
            format!("{host}:{port} speaks HTTP, not gRPC; the default gRPC port of a broker is {DEFAULT_PORT}")
        }
    })
}

/// Returns the port in the value of a broker's Alt-Svc header.
pub(super) fn announced_grpc_port(service: &str) -> Option<u16> {
    service.trim().strip_prefix("h2c=\":")?.strip_suffix('"')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_names_the_grpc_port_if_it_is_known() {
        let ours = "HTTP/1.1 404 Not Found\r\ncontent-type: text/plain\r\nAlt-Svc: h2c=\":50001\"\r\n\r\n";
        assert!(advice(ours, "[::1]", 8080).unwrap().ends_with("--address [::1]:50001"));
        assert!(
            advice("HTTP/1.0 200 OK\r\n\r\n<html>", "localhost", 80).unwrap().contains("port of a broker is 50000")
        );
        assert!(advice("\u{15}\u{3}\u{3}\0", "localhost", 50_000).unwrap().contains("--ca"));
        assert_eq!(advice("220 mail", "localhost", 25), None);
    }
}
