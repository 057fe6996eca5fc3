//! WebSockets that carry one JSON object per text frame.

use std::time::Duration;

use futures_util::{FutureExt as _, SinkExt as _, StreamExt as _};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use kubemq_gateway::events::WriteProgress;
use kubemq_listener::http::LINGER_TIMEOUT;
use kubemq_listener::ingest::Reservation;
use kubemq_proto::frame::Frame;
use kubemq_proto::strings::Rejection;
use kubemq_replica::connection::{Connection, Pinger};
use kubemq_runtime::{Clock, Instant};
use prost::Message as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::AsyncWriteExt as _;
use tokio_tungstenite::WebSocketStream;
pub(super) use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};
use tonic::{Code, Status};

use super::Rest;
use super::envelope::{RestError, error_frame};
use super::fragments::{FRAGMENT_BYTES, Fragmenting};
use super::request::parse;
use crate::grpc::Frames;
use crate::grpc::elements::{TooManyElements, json_memory};

/// How often a keepalive ping is sent.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// The max number of consecutive pings without a response.
const MAX_MISSED_PINGS: u32 = 2;
/// How long the client has to close the connection itself after its last response.
const CLOSE_DELAY: Duration = Duration::from_millis(50);
/// How long the client has to read the close frame and close its side. Closing earlier could reset the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The max number of subscription frames per write.
const MAX_FRAMES_PER_WRITE: usize = 64;
/// The library clears this much of its buffer for every read.
const READ_BUFFER_BYTES: usize = 4096;

/// A text message from the client.
pub(super) struct Text {
    text: Utf8Bytes,
    memory: Reservation,
    /// The memory that its elements need when they are decoded.
    elements: Result<usize, TooManyElements>,
}

impl Text {
    /// Decodes the message. Its memory stays reserved until the reservation is dropped.
    pub(super) fn parse<T: DeserializeOwned>(self) -> Result<(T, Reservation), RestError> {
        self.elements.map_err(RestError::TooManyElements)?;
        Ok((parse(self.text.as_bytes())?, self.memory))
    }
}

/// The client has disconnected or stopped responding.
#[derive(Debug)]
pub(super) struct Disconnected;

/// The server side of a WebSocket.
pub(super) struct Socket {
    socket: WebSocketStream<Fragmenting<TokioIo<Upgraded>>>,
    /// A message that waits for the memory to decode it.
    received: Option<(Utf8Bytes, Result<usize, TooManyElements>)>,
    clock: Clock,
    /// How long the client may take to read a frame.
    write_timeout: Duration,
    /// When the last keepalive ping was sent.
    last_ping: Instant,
    missed_pings: u32,
    /// Records which pings the client has acknowledged, if that is needed.
    connection: Option<Connection>,
    /// When the client's token expires, which closes the connection.
    expires_at: Option<Instant>,
}

impl Socket {
    pub(super) async fn new(connection: Upgraded, rest: &Rest, expires_at: Option<Instant>) -> Self {
        let limit = rest.options.body_limit;
        let clock = rest.admission.runtime.clock.clone();
        let connection = Fragmenting::new(TokioIo::new(connection), limit, rest.admission.ingest.reservation());
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .max_frame_size(Some(FRAGMENT_BYTES))
            .max_message_size(Some(limit));
        Self {
            socket: WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await,
            received: None,
            last_ping: clock.now(),
            clock,
            write_timeout: rest.options.write_timeout,
            missed_pings: 0,
            connection: None,
            expires_at,
        }
    }

    /// Returns the next text message, or `None` once the client has sent a close frame. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Disconnected`] if the connection is lost, or was closed because of the token or the size of a message.
    pub(super) async fn next(&mut self) -> Result<Option<Text>, Disconnected> {
        loop {
            if self.expires_at.is_some_and(|expires_at| self.clock.now() >= expires_at) {
                self.close_as_expired().await;
                return Err(Disconnected);
            }
            let memory = &mut self.socket.get_mut().memory;
            if let Some((_, Ok(bytes))) = self.received {
                memory.add(bytes).await;
            }
            if let Some((text, elements)) = self.received.take() {
                return Ok(Some(Text { text, memory: memory.take(), elements }));
            }
            let next_ping = self.last_ping + PING_INTERVAL;
            let due = self.expires_at.map_or(next_ping, |expires_at| expires_at.min(next_ping));
            let message = match self.clock.timeout_at(due, self.socket.next()).await {
                Ok(Some(Ok(message))) => message,
                Ok(_) => {
                    if self.socket.get_ref().is_too_large() {
                        // The client is still sending the message, and reads the close frame only after that.
                        self.send_close(CloseCode::Size, "the message exceeds rest.bodyLimit", LINGER_TIMEOUT).await;
                    }
                    return Err(Disconnected);
                }
                Err(_) if self.expires_at == Some(due) => continue,
                Err(_) => {
                    self.missed_pings += 1;
                    if self.missed_pings > MAX_MISSED_PINGS {
                        return Err(Disconnected);
                    }
                    self.last_ping = self.clock.now();
                    self.write(Message::Ping(bytes::Bytes::new())).await?;
                    continue;
                }
            };
            self.missed_pings = 0;
            match message {
                Message::Text(text) => {
                    let elements = json_memory(text.as_bytes());
                    self.received = Some((text, elements));
                }
                Message::Close(_) => return Ok(None),
                Message::Pong(number) => {
                    if let (Some(connection), Ok(number)) = (&self.connection, number.as_ref().try_into()) {
                        connection.record_ping_ack(u64::from_be_bytes(number));
                    }
                }
                // Binary messages are ignored, and the library responds to pings.
                Message::Binary(_) => drop(self.socket.get_mut().memory.take()),
                Message::Ping(_) | Message::Frame(_) => {}
            }
        }
    }

    /// Sends a JSON object.
    ///
    /// # Errors
    ///
    /// [`Disconnected`] if the client has disconnected or is not reading.
    pub(super) async fn send(&mut self, object: &impl Serialize) -> Result<(), Disconnected> {
        self.write(Message::Text(text(object).into())).await
    }

    async fn write(&mut self, message: Message) -> Result<(), Disconnected> {
        self.clock
            .timeout(self.write_timeout, self.socket.send(message))
            .await
            .map_err(|_| Disconnected)?
            .map_err(|_| Disconnected)
    }

    /// Closes the connection shortly after the last response. The Go SDK treats an immediate close as a failure.
    pub(super) async fn close_gracefully(mut self) {
        let clock = self.clock.clone();
        let client_close = async { while let Ok(Some(_)) = self.next().await {} };
        clock.timeout(CLOSE_DELAY, client_close).await.ok();
        self.close(CloseCode::Normal).await;
    }

    /// Closes the connection with a code that the client can act on.
    pub(super) async fn close(mut self, code: CloseCode) {
        self.send_close(code, "", CLOSE_TIMEOUT).await;
    }

    /// Closes the connection because the client's token has expired.
    pub(super) async fn close_as_expired(&mut self) {
        self.send_close(CloseCode::Policy, "token is expired", CLOSE_TIMEOUT).await;
    }

    /// Sends a close frame, and discards the client's input until it closes its side or `linger` has passed.
    async fn send_close(&mut self, code: CloseCode, reason: &'static str, linger: Duration) {
        self.received = None;
        drop(self.socket.get_mut().memory.take());
        // The write fails if the client is gone or has closed first. The flush then sends the library's reply.
        self.write(Message::Close(Some(CloseFrame { code, reason: reason.into() }))).await.ok();
        let shutdown = async {
            self.socket.flush().await.ok();
            self.socket.get_mut().shutdown().await
        };
        self.clock.timeout(linger, shutdown).await.ok();
    }

    /// Sends a subscription's messages, one `T` per frame, until it ends or the client disconnects. For stored events,
    /// it records which were written and uses pings to learn which have arrived.
    pub(super) async fn stream_subscription<T>(
        mut self,
        mut frames: Frames,
        connection: Connection,
        written: Option<WriteProgress>,
    ) where
        T: prost::Message + Default + Serialize,
    {
        self.connection = written.is_some().then(|| connection.clone());
        let mut pinger = Pinger::default();
        let end = loop {
            let frame = tokio::select! {
                biased;
                number = ping(&connection, &mut pinger), if written.is_some() => {
                    let number = bytes::Bytes::copy_from_slice(&number.to_be_bytes());
                    if self.write(Message::Ping(number)).await.is_err() {
                        return connection.mark_lost();
                    }
                    continue;
                }
                incoming = self.next() => match incoming {
                    // Frames from a subscriber are ignored.
                    Ok(Some(_)) => continue,
                    Ok(None) => break None,
                    Err(Disconnected) => return connection.mark_lost(),
                },
                frame = frames.next() => frame,
            };
            let sent = match frame {
                Some(Ok(frame)) => self.send_batch::<T>(frame, &mut frames).await,
                Some(Err(status)) => break Some(status),
                None => break Some(Rejection::StreamClosedForShutdown.into()),
            };
            let Ok(error) = sent else { return connection.mark_lost() };
            if let Some(written) = &written {
                written.record_written(written.taken().0);
            }
            if error.is_some() {
                break error;
            }
        };
        // Closing may take a while, and the client may subscribe again meanwhile.
        drop(frames);
        let Some(status) = end else { return self.close(CloseCode::Normal).await };
        let text = format!("reason {}: Error 205: connection was closed by server", status.message());
        self.write(Message::Text(error_frame(&text).into())).await.ok();
        let is_denied = matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated);
        self.close(if is_denied { CloseCode::Policy } else { CloseCode::Away }).await;
    }

    /// Sends a frame together with any others that are ready. Returns the subscription's error if it follows them.
    async fn send_batch<T>(&mut self, first: Frame, frames: &mut Frames) -> Result<Option<Status>, Disconnected>
    where
        T: prost::Message + Default + Serialize,
    {
        let clock = self.clock.clone();
        let write_timeout = self.write_timeout;
        let sending = async {
            let mut next = Some(Ok(first));
            let mut count = 0;
            while let Some(Ok(frame)) = next.take_if(|next| next.is_ok()) {
                // Frames are encoded once for all subscribers, in the gRPC format.
                let object = T::decode(frame.encode_to_vec().as_slice()).map_err(|_| Disconnected)?;
                self.socket.feed(Message::Text(text(&object).into())).await.map_err(|_| Disconnected)?;
                count += 1;
                if count < MAX_FRAMES_PER_WRITE {
                    next = frames.next().now_or_never().flatten();
                }
            }
            self.socket.flush().await.map_err(|_| Disconnected)?;
            Ok(next.and_then(Result::err))
        };
        clock.timeout(write_timeout, sending).await.map_err(|_| Disconnected)?
    }
}

/// Waits until a ping is needed to confirm delivery, and returns its number.
async fn ping(connection: &Connection, pinger: &mut Pinger) -> u64 {
    std::future::poll_fn(|cx| {
        connection.register_writer(cx.waker());
        pinger.poll(connection, cx)
    })
    .await
}

fn text(object: &impl Serialize) -> String {
    serde_json::to_string(object).unwrap_or_default()
}
