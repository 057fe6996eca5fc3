//! A stand-in for an OpenTelemetry collector: it takes OTLP over HTTP and keeps the spans.
#![expect(clippy::disallowed_types, reason = "the collector runs outside the broker and uses real sockets")]

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use kubemq_runtime::OnFailure;
use kubemq_runtime::task::AbortOnDrop;
use parking_lot::Mutex;
use prost::Message;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::process::free_port;
use crate::wait::runtime;

/// A span as the collector received it.
#[derive(Clone, Debug)]
pub struct Span {
    /// The name.
    pub name: String,
    /// Its parent, in the form of a sampled `traceparent`.
    pub parent: String,
    /// The `tracestate`.
    pub state: String,
    /// The duration in nanoseconds.
    pub nanos: u64,
    /// The attributes, as text.
    pub attributes: BTreeMap<String, String>,
}

/// A running collector. It stops accepting connections when dropped.
pub struct Collector {
    /// Its URL.
    pub url: String,
    spans: Arc<Mutex<Vec<Span>>>,
    _accepting: AbortOnDrop<()>,
}

impl Collector {
    /// Starts a collector on a free loopback port.
    ///
    /// # Panics
    ///
    /// Panics when no port is free.
    #[must_use]
    pub fn start() -> Self {
        let ((socket, port), spans) = (free_port(), Arc::<Mutex<Vec<Span>>>::default());
        let (listener, received) = (socket.listen(16).expect("to listen"), Arc::clone(&spans));
        let accepting = runtime().tasks.spawn("collector", OnFailure::Log, async move {
            while let Ok((client, _)) = listener.accept().await {
                serve(client, &received).await.ok();
            }
        });
        Self { url: format!("http://127.0.0.1:{port}"), spans, _accepting: accepting.abort_on_drop() }
    }

    /// Returns the spans that have arrived, in order.
    #[must_use]
    pub fn spans(&self) -> Vec<Span> {
        self.spans.lock().clone()
    }
}

/// Serves one request.
async fn serve(client: TcpStream, spans: &Mutex<Vec<Span>>) -> io::Result<()> {
    let (mut client, mut head) = (BufReader::new(client), String::new());
    while !head.ends_with("\r\n\r\n") && client.read_line(&mut head).await? > 0 {}
    assert!(head.starts_with("POST /v1/traces "), "{head}");
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.expect("a content length")];
    client.read_exact(&mut body).await?;
    let scopes = Export::decode(&*body)?.resources.into_iter().flat_map(|resource| resource.scopes);
    spans.lock().extend(scopes.flat_map(|scope| scope.spans).map(Span::from));
    client.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n").await
}

impl From<WireSpan> for Span {
    fn from(span: WireSpan) -> Self {
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
        let attributes = span.attributes.into_iter().map(|Attribute { key, value }| {
            let Value { text, integer, float } = value.unwrap_or_default();
            (key, text.or(integer.map(|it| it.to_string())).or(float.map(|it| it.to_string())).unwrap_or_default())
        });
        Self {
            name: span.name,
            parent: format!("00-{}-{}-01", hex(&span.trace_id), hex(&span.parent_id)),
            state: span.state,
            nanos: span.end - span.start,
            attributes: attributes.collect(),
        }
    }
}

// The parts of OTLP's `ExportTraceServiceRequest` that tests look at.

#[derive(Message)]
struct Export {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<ResourceSpans>,
}

#[derive(Message)]
struct ResourceSpans {
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeSpans>,
}

#[derive(Message)]
struct ScopeSpans {
    #[prost(message, repeated, tag = "2")]
    spans: Vec<WireSpan>,
}

#[derive(Message)]
struct WireSpan {
    #[prost(bytes = "vec", tag = "1")]
    trace_id: Vec<u8>,
    #[prost(string, tag = "3")]
    state: String,
    #[prost(bytes = "vec", tag = "4")]
    parent_id: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(fixed64, tag = "7")]
    start: u64,
    #[prost(fixed64, tag = "8")]
    end: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<Attribute>,
}

#[derive(Message)]
struct Attribute {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<Value>,
}

#[derive(Message)]
struct Value {
    #[prost(string, optional, tag = "1")]
    text: Option<String>,
    #[prost(int64, optional, tag = "3")]
    integer: Option<i64>,
    #[prost(double, optional, tag = "4")]
    float: Option<f64>,
}
