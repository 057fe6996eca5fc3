//! Connections to brokers that support STOMP 1.2, such as ActiveMQ.

mod error;
mod frame;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kubemq_connectors::{Failure, Field, Settings};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

pub(crate) use frame::Frame;

use crate::chosen_by::ChosenBy;
use crate::messaging::{DISCONNECT_TIMEOUT, stream, tls};

pub(crate) const HOST: Field =
    Field::text("host", "the broker's STOMP address, as HOST:PORT; prefix it with ssl:// for TLS")
        .required()
        .example("localhost:61613");
pub(crate) const USERNAME: Field = Field::text("username", "the user name");
pub(crate) const PASSWORD: Field = Field::text("password", "the password").secret();

/// The heartbeat interval that we promise, and the one that we ask of the broker.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(20);
const BROKER_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);

/// The broker counts as dead after this many of its heartbeats are missing.
const MAX_MISSED_HEARTBEATS: u32 = 5;

/// The silence after which a broker that sends no heartbeats counts as dead.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for the rest of a frame that has begun to arrive.
const FRAME_TIMEOUT: Duration = Duration::from_secs(120);

/// A connection is replaced if a receipt is this long overdue, even though the broker sends heartbeats.
const MAX_RECEIPT_DELAY: Duration = Duration::from_secs(600);

/// The tag that says which type of JMS message a body came from: `text`, `map` or `object`. Bytes have no such tag.
pub(crate) const BODY_TYPE_TAG: &str = "activemq.body_type";

/// Timeout for the response to CONNECT.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of frames queued for writing.
const MAX_QUEUED_FRAMES: usize = 256;

/// An open connection. Dropping it closes the connection.
pub(crate) struct StompClient {
    frames: mpsc::Sender<Vec<u8>>,
    receipts: Arc<Mutex<Receipts>>,
    next_receipt_id: AtomicU64,
    task: JoinHandle<()>,
}

/// The callers that are waiting for a receipt.
#[derive(Default)]
struct Receipts {
    /// The response is an ERROR frame if the request failed.
    waiting: HashMap<String, oneshot::Sender<Result<(), Frame>>>,
    /// The receipts whose callers have stopped waiting, and since when.
    overdue: HashMap<String, Instant>,
    /// Why the broker closed the connection.
    close_reason: Option<Failure>,
}

impl StompClient {
    /// Connects, and returns once the broker has accepted the connection. Delivered messages go to `messages`.
    pub(crate) async fn connect(settings: &Settings, messages: mpsc::Sender<Frame>) -> Result<Self, Failure> {
        let values = &settings.values;
        let host = values.text("host");
        let (scheme, host_and_port) = host.split_once("://").unwrap_or(("", host));
        let is_encrypted = match scheme {
            "" if is_amazon_mq(host_and_port) => true,
            "" | "tcp" | "stomp" => tls::is_configured(values),
            "ssl" | "tls" | "stomp+ssl" => true,
            _ => {
                return Err(Failure::permanent(format_args!(
                    "`host` has the unsupported scheme {scheme}://; use stomp:// or ssl://"
                )));
            }
        };
        let (host, port) =
            stream::address(host_and_port.trim_end_matches('/'), if is_encrypted { 61_614 } else { 61_613 })?;
        let tls = is_encrypted.then(|| tls::config(values)).transpose()?.map(Arc::new);
        let (read, mut write) = tokio::io::split(stream::connect(&host, port, tls.as_ref()).await?);
        let mut read = BufReader::new(read);
        let own_ms = HEARTBEAT_INTERVAL.as_millis();
        let broker_ms = BROKER_HEARTBEAT_INTERVAL.as_millis();
        let mut connect_frame = Frame::new("CONNECT")
            .with("accept-version", "1.2")
            .with("host", "/")
            .with("heart-beat", format_args!("{own_ms},{broker_ms}"));
        if let Some(user) = values.optional("username") {
            connect_frame = connect_frame.with("login", user).with("passcode", values.text("password"));
        }
        let handshake = async {
            write.write_all(&connect_frame.encode()).await?;
            write.flush().await?;
            Frame::read(&mut read).await
        };
        let response =
            timeout(CONNECT_TIMEOUT, handshake).await.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
        let response =
            response.map_err(|error| Failure::unavailable(format_args!("cannot connect to ActiveMQ: {error}")))?;
        if response.command != "CONNECTED" {
            // Credentials can be fixed on either side.
            return Err(Failure::unavailable(format_args!("cannot connect to ActiveMQ: {}", error::text(&response))));
        }
        let receipts = Arc::new(Mutex::new(Receipts::default()));
        let (frames, waiting) = mpsc::channel(MAX_QUEUED_FRAMES);
        let task = tokio::spawn(serve(read, write, waiting, messages, receipts.clone(), silence_timeout(&response)));
        Ok(Self { frames, receipts, next_receipt_id: AtomicU64::default(), task })
    }

    /// Returns whether the connection is still usable.
    pub(crate) fn is_open(&self) -> bool {
        let is_stuck = self.receipts.lock().overdue.values().any(|since| since.elapsed() > MAX_RECEIPT_DELAY);
        !self.frames.is_closed() && !is_stuck
    }

    /// Fails while the broker has not responded to a request that timed out. That is how its flow control looks: it
    /// keeps the message and stores it later, so each retry in the meantime would add a duplicate.
    pub(crate) fn check_not_blocked(&self) -> Result<(), Failure> {
        if self.receipts.lock().overdue.is_empty() {
            return Ok(());
        }
        Err(Failure::unavailable("ActiveMQ has not confirmed an earlier message yet; its destination may be full"))
    }

    /// Sends a frame without waiting for a receipt.
    pub(crate) async fn send(&self, frame: &Frame) -> Result<(), Failure> {
        self.frames.send(frame.encode()).await.map_err(|_| self.close_reason())
    }

    /// Sends a frame and waits for the broker's receipt.
    pub(crate) async fn send_with_receipt(&self, frame: Frame, chosen_by: ChosenBy) -> Result<(), Failure> {
        let id = self.next_receipt_id.fetch_add(1, Ordering::Relaxed).to_string();
        let frame = frame.with("receipt", &id).encode();
        let slot = self.frames.reserve().await.map_err(|_| self.close_reason())?;
        let (sender, done) = oneshot::channel();
        self.receipts.lock().waiting.insert(id.clone(), sender);
        let _guard = ReceiptGuard { receipts: &self.receipts, id: &id };
        slot.send(frame);
        tokio::select! {
            biased;
            Ok(response) = done => response.map_err(|frame| error::classify(&frame, chosen_by)),
            () = self.frames.closed() => Err(self.close_reason()),
        }
    }

    /// Returns why the connection closed.
    pub(crate) fn close_reason(&self) -> Failure {
        let end = self.receipts.lock().close_reason.clone();
        end.unwrap_or_else(|| Failure::unavailable("the connection to ActiveMQ broke"))
    }

    /// Disconnects, and returns once the broker has processed all earlier frames.
    pub(crate) async fn close(&self) {
        match timeout(DISCONNECT_TIMEOUT, self.send_with_receipt(Frame::new("DISCONNECT"), ChosenBy::Binding)).await {
            Ok(Ok(())) => {}
            _ => tracing::debug!("ActiveMQ connection was already closed at disconnect"),
        }
    }
}

impl Drop for StompClient {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Marks a receipt as overdue if its caller stops waiting.
struct ReceiptGuard<'a> {
    receipts: &'a Mutex<Receipts>,
    id: &'a str,
}

impl Drop for ReceiptGuard<'_> {
    fn drop(&mut self) {
        let mut receipts = self.receipts.lock();
        if let Some((id, _)) = receipts.waiting.remove_entry(self.id) {
            receipts.overdue.insert(id, Instant::now());
        }
    }
}

/// Returns the silence after which the broker counts as dead, given its CONNECTED frame.
fn silence_timeout(connected: &Frame) -> Duration {
    let offered = connected.header("heart-beat").and_then(|pair| pair.split(',').next()?.trim().parse::<u32>().ok());
    match offered.unwrap_or(0) {
        0 => IDLE_TIMEOUT,
        offered => Duration::from_millis(offered.into()).max(BROKER_HEARTBEAT_INTERVAL) * MAX_MISSED_HEARTBEATS,
    }
}

/// Writes and reads frames until either direction closes, then notifies all waiting callers.
async fn serve(
    read: BufReader<impl AsyncRead + Unpin>,
    write: impl AsyncWrite + Unpin,
    mut frames: mpsc::Receiver<Vec<u8>>,
    messages: mpsc::Sender<Frame>,
    receipts: Arc<Mutex<Receipts>>,
    silence_timeout: Duration,
) {
    let end = tokio::select! {
        biased;
        end = write_frames(write, &mut frames) => end,
        end = read_frames(read, &messages, &receipts, silence_timeout) => end,
    };
    if let Err(error) = end {
        let reason = Failure::unavailable(format_args!("the connection to ActiveMQ broke: {error}"));
        receipts.lock().close_reason = Some(reason);
    }
    frames.close();
    receipts.lock().waiting.clear();
}

/// Writes frames, and heartbeats between them.
async fn write_frames(mut write: impl AsyncWrite + Unpin, frames: &mut mpsc::Receiver<Vec<u8>>) -> std::io::Result<()> {
    loop {
        match timeout(HEARTBEAT_INTERVAL / 2, frames.recv()).await {
            Ok(Some(frame)) => write.write_all(&frame).await?,
            Ok(None) => return Ok(()),
            Err(_) => write.write_all(b"\n").await?,
        }
        write.flush().await?;
    }
}

/// Passes messages to the consumer and receipts to their callers, until the broker reports an error of the connection.
async fn read_frames(
    mut read: BufReader<impl AsyncRead + Unpin>,
    messages: &mpsc::Sender<Frame>,
    receipts: &Mutex<Receipts>,
    silence_timeout: Duration,
) -> std::io::Result<()> {
    loop {
        let timed_out = || std::io::Error::from(std::io::ErrorKind::TimedOut);
        if let Some(b'\n' | b'\r') = timeout(silence_timeout, read.fill_buf()).await.map_err(|_| timed_out())??.first()
        {
            read.consume(1);
            continue;
        }
        let frame = timeout(FRAME_TIMEOUT, Frame::read(&mut read)).await.map_err(|_| timed_out())??;
        let receipt_id = frame.header("receipt-id");
        if receipt_id.is_some_and(|id| receipts.lock().overdue.remove(id).is_some()) {
            continue;
        }
        let receipt = receipt_id.and_then(|id| receipts.lock().waiting.remove(id));
        let response = match frame.command.as_str() {
            "MESSAGE" => {
                if messages.send(frame).await.is_err() {
                    tracing::trace!("ActiveMQ message arrived after the consumer stopped; it will be redelivered");
                }
                continue;
            }
            "ERROR" => Err(frame),
            _ => Ok(()),
        };
        match (receipt, response) {
            (Some(sender), response) => {
                if sender.send(response).is_err() {
                    tracing::trace!("ActiveMQ receipt arrived after its caller stopped waiting");
                }
            }
            (None, Err(frame)) => {
                let mut receipts = receipts.lock();
                let reason = format!("ActiveMQ closed the connection: {}", error::text(&frame));
                receipts.close_reason = Some(Failure::unavailable(reason));
                // If only one request is pending, the error must refer to it.
                if receipts.waiting.len() == 1
                    && receipts.overdue.is_empty()
                    && let Some((_, sender)) = receipts.waiting.drain().next()
                    && sender.send(Err(frame)).is_err()
                {
                    tracing::trace!("ActiveMQ error arrived after its caller stopped waiting");
                }
                return Ok(());
            }
            (None, Ok(())) => {}
        }
    }
}

/// Amazon MQ has only TLS ports, and KubeMQ's configuration files name its brokers without a scheme.
fn is_amazon_mq(address: &str) -> bool {
    let Ok((host, _)) = stream::address(address.trim_end_matches('/'), 0) else { return false };
    let domains = [".amazonaws.com", ".amazonaws.com.cn", ".amazonaws.eu", ".on.aws"];
    host.contains(".mq.") && domains.iter().any(|end| host.ends_with(end))
}

#[cfg(test)]
mod tests {
    #[test]
    fn amazon_mq_is_recognized_by_its_host_name() {
        let addresses = ["b-1.mq.eu-west-1.amazonaws.com:61614", "ec2-1.compute.amazonaws.com:61613", "a.mq.example"];
        assert_eq!(addresses.map(super::is_amazon_mq), [true, false, false]);
    }
}
