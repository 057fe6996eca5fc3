//! gRPC calls with raw bytes as messages, for input that no well-behaved client sends, and calls that bypass the client
//! library's own behavior.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kubemq_runtime::OnFailure;
use kubemq_runtime::task::AbortOnDrop;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::{self, uri::PathAndQuery};
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::wait::{WAIT_TIMEOUT, runtime, timeout};

/// A codec that passes bytes through unchanged.
#[derive(Clone, Copy, Debug, Default)]
pub struct Raw {
    /// Sends each message in a separate frame, however small it is.
    pub one_per_frame: bool,
}

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(item);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        // A yield threshold of one byte flushes each message immediately.
        if self.one_per_frame { BufferSettings::new(1024, 1) } else { BufferSettings::default() }
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

/// Makes a unary call of `method` with `body` as its message.
///
/// # Errors
///
/// Returns the server's error status.
pub async fn unary(channel: &Channel, method: &str, body: Bytes) -> Result<Bytes, Status> {
    unary_with_delayed_body(channel, method, std::future::ready(body)).await
}

/// Starts a unary call of `method` and sends its message once `body` resolves.
///
/// # Errors
///
/// Returns the server's error status.
pub async fn unary_with_delayed_body(
    channel: &Channel,
    method: &str,
    body: impl Future<Output = Bytes> + Send + 'static,
) -> Result<Bytes, Status> {
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let body = Request::new(futures_util::stream::once(body));
    grpc.client_streaming(body, path(method), Raw::default()).await.map(tonic::Response::into_inner)
}

/// Opens a stream of `method`, sends `bodies` as its messages, and returns the first response, or `None` if the stream
/// ends with OK.
///
/// # Errors
///
/// Returns the server's error status.
pub async fn streaming(channel: &Channel, method: &str, bodies: Vec<Bytes>) -> Result<Option<Bytes>, Status> {
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let requests = futures_util::StreamExt::chain(tokio_stream::iter(bodies), futures_util::stream::pending());
    grpc.streaming(Request::new(requests), path(method), Raw::default()).await?.into_inner().message().await
}

/// Makes a unary call of `method` with `deadline` as its `grpc-timeout` header, and returns the status. Only the server
/// enforces the deadline here, whereas client libraries run their own timers.
///
/// # Panics
///
/// Panics if the call does not finish, or returns a message.
#[expect(clippy::disallowed_types, reason = "a raw connection that bypasses the client library")]
pub async fn unary_with_deadline(address: &str, method: &str, body: &[u8], deadline: &str) -> Status {
    let socket = tokio::net::TcpStream::connect(address).await.expect("a connection");
    let (mut client, connection) = h2::client::handshake(socket).await.expect("an HTTP/2 handshake");
    let connection = runtime().tasks.spawn("connection", OnFailure::Log, async move { connection.await.ok() });
    let _connection = connection.abort_on_drop();
    let request = http::Request::post(format!("http://{address}{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-timeout", deadline);
    let request = request.body(()).expect("a request");
    let (response, mut sending) = client.send_request(request, false).expect("a stream");
    let mut message = vec![0];
    message.put_u32(u32::try_from(body.len()).expect("a small message"));
    message.put_slice(body);
    sending.send_data(message.into(), true).expect("to send the message");
    let response =
        timeout(WAIT_TIMEOUT, response).await.expect("the call to finish before the timeout").expect("a response");
    Status::from_header_map(response.headers()).expect("a status instead of a message")
}

/// Sends one request on a stream of `method` the way the Python SDK does, and resets the stream after reading a response
/// of more than `limit` bytes. Returns the response, or `None` if it was too large.
pub async fn stream_like_python(address: &str, method: &str, body: &[u8], limit: usize) -> Option<Bytes> {
    let mut stream = PythonStream::open(address, method, body).await;
    let response = stream.next().await;
    if response.len() <= limit {
        return Some(response);
    }

    stream.reject().await;
    None
}

/// A stream that behaves like one of Python's library. It takes in large responses and acknowledges pings by itself,
/// long before the application accepts or rejects them.
pub struct PythonStream {
    address: String,
    client: h2::client::SendRequest<Bytes>,
    sending: h2::SendStream<Bytes>,
    responses: h2::RecvStream,
    buffer: BytesMut,
    _connection: AbortOnDrop<Option<()>>,
}

impl PythonStream {
    const WINDOW_BYTES: u32 = 8 << 20;

    /// Opens a stream of `method` on a new connection, and sends one request.
    ///
    /// # Panics
    ///
    /// Panics if the server does not respond.
    #[expect(clippy::disallowed_types, reason = "a raw connection that bypasses the client library")]
    pub async fn open(address: &str, method: &str, body: &[u8]) -> Self {
        let socket = tokio::net::TcpStream::connect(address).await.expect("a connection");
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(Self::WINDOW_BYTES).initial_connection_window_size(2 * Self::WINDOW_BYTES);
        let (mut client, connection) = builder.handshake(socket).await.expect("an HTTP/2 handshake");
        let connection = runtime().tasks.spawn("connection", OnFailure::Log, async move { connection.await.ok() });

        // Only a subscription has a single request.
        let (sending, responses) = python_call(&mut client, address, method, body, method.contains("Subscribe")).await;
        let address = address.to_owned();
        Self { address, client, sending, responses, buffer: BytesMut::new(), _connection: connection.abort_on_drop() }
    }

    /// Waits until the next response has arrived.
    ///
    /// # Panics
    ///
    /// Panics if none arrives.
    pub async fn next(&mut self) -> Bytes {
        loop {
            let length = self.buffer.get(1..5).map(|mut length| length.get_u32() as usize + 5);
            if let Some(length) = length.filter(|length| self.buffer.len() >= *length) {
                return self.buffer.split_to(length).freeze().slice(5..);
            }

            let data = timeout(WAIT_TIMEOUT, self.responses.data()).await.expect("response data before the timeout");
            self.buffer.extend_from_slice(&data.expect("more").expect("response data"));
        }
    }

    /// Lets the application read all that has arrived.
    ///
    /// # Panics
    ///
    /// Panics if the stream has failed.
    pub fn accept(&mut self) {
        let flow_control = self.responses.flow_control();
        flow_control.release_capacity(flow_control.used_capacity()).expect("to release flow control capacity");
    }

    /// Sends another request.
    ///
    /// # Panics
    ///
    /// Panics if the stream has failed.
    pub fn send(&mut self, body: &[u8]) {
        self.sending.send_data(with_prefix(body), false).expect("to send the message");
    }

    /// Waits until the server resets the stream, and returns the reason.
    ///
    /// # Panics
    ///
    /// Panics if it does not.
    pub async fn wait_for_reset(&mut self) -> h2::Reason {
        let reset = std::future::poll_fn(|cx| self.sending.poll_reset(cx));
        timeout(WAIT_TIMEOUT, reset).await.expect("a reset before the timeout").expect("an open connection")
    }

    /// Resets the stream because a response is too large, and waits until the server has received that.
    pub async fn reject(mut self) {
        self.sending.send_reset(h2::Reason::ENHANCE_YOUR_CALM);
        drop(python_call(&mut self.client, &self.address, "/kubemq.kubemq/Ping", &[], true).await);
    }
}

/// Starts a call with Python's user agent, and waits for the headers of its response.
async fn python_call(
    client: &mut h2::client::SendRequest<Bytes>,
    address: &str,
    method: &str,
    body: &[u8],
    is_last: bool,
) -> (h2::SendStream<Bytes>, h2::RecvStream) {
    let request = http::Request::post(format!("http://{address}{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("user-agent", "an-application/1.0 grpc-python/1.85.1 grpc-c/54.0.0 (linux; chttp2)");
    let (response, mut sending) = client.send_request(request.body(()).expect("a request"), false).expect("a stream");

    sending.send_data(with_prefix(body), is_last).expect("to send the message");

    let response = timeout(WAIT_TIMEOUT, response).await.expect("a response before the timeout");
    (sending, response.expect("a response").into_body())
}

fn with_prefix(body: &[u8]) -> Bytes {
    let mut message = vec![0];
    message.put_u32(u32::try_from(body.len()).expect("a small message"));
    message.put_slice(body);
    message.into()
}

fn path(method: &str) -> PathAndQuery {
    method.parse().expect("a valid method path")
}
