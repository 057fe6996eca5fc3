//! The handshake, and the frames of an open connection.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;
use kubemq_port_amqp::Transport;
use kubemq_port_amqp::limits::MAX_FRAME_BYTES;
use kubemq_runtime::Clock;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::protocol::{
    self, BasicPublish, ChannelCloseOk, ChannelOpen, ConfirmSelect, ConnectionCloseOk, ConnectionOpen,
    ConnectionStartOk, ConnectionTuneOk, Frame, Method,
};
use crate::{Delivery, Error, Properties, Result, field, table};

const CHANNEL: u16 = 1;
/// The class of the methods that are sent on channel 0.
const CONNECTION_CLASS: u16 = 10;

/// What a client states when it connects.
#[derive(Clone, Copy, Debug)]
pub struct Login<'a> {
    /// The user's name.
    pub user: &'a str,
    /// A password or a token.
    pub secret: &'a str,
    /// The virtual host.
    pub host: &'a str,
    /// The name of the client's library.
    pub product: &'a str,
    /// The heartbeat timeout in seconds, or 0.
    pub heartbeat: u16,
}

impl Default for Login<'_> {
    fn default() -> Self {
        Self { user: "guest", secret: "guest", host: "/", product: "test", heartbeat: 0 }
    }
}

/// An open connection with one channel. Every wait is cancel safe.
pub struct Connection {
    stream: Box<dyn Transport>,
    clock: Clock,
    timeout: Duration,
    input: BytesMut,
    output: BytesMut,
    /// The method whose content is arriving, with what has arrived, and the size of the body.
    partial: Option<(Method, Delivery, u64)>,
    responses: VecDeque<Method>,
    /// The number of the last publish, once the channel has confirms.
    published: Option<u64>,
    /// The deliveries that have arrived and were not taken yet.
    pub deliveries: VecDeque<Delivery>,
    /// For each publish from the first on, whether it got an ack or a nack. Confirms out of order are an error.
    pub confirms: Vec<bool>,
    /// The returns, cancellations and changes of blocking that have arrived and were not taken yet.
    pub notices: VecDeque<Method>,
}

impl Connection {
    /// Logs in and opens the channel. No later wait takes longer than `timeout`.
    pub async fn open(stream: impl Transport, login: Login<'_>, clock: Clock, timeout: Duration) -> Result<Self> {
        let mut connection = Self {
            stream: Box::new(stream),
            clock,
            timeout,
            input: BytesMut::new(),
            output: BytesMut::from(&protocol::HEADER[..]),
            partial: None,
            responses: VecDeque::new(),
            published: None,
            deliveries: VecDeque::new(),
            confirms: Vec::new(),
            notices: VecDeque::new(),
        };
        connection.response().await?;

        let capabilities = table! { "consumer_cancel_notify": true, "connection.blocked": true };
        let start = ConnectionStartOk {
            client_properties: table! { "product": login.product, "capabilities": capabilities },
            mechanism: "PLAIN".into(),
            response: format!("\0{}\0{}", login.user, login.secret).into(),
            locale: "en_US".into(),
        };
        connection.call(start).await?;

        connection.put(ConnectionTuneOk { channel_max: 0, frame_max: 0, heartbeat: login.heartbeat });
        connection.call(ConnectionOpen { virtual_host: field(login.host) }).await?;

        connection.put(ChannelOpen);
        Ok(connection)
    }

    /// Adds a method to the output, which the next wait or [`Self::flush`] sends.
    pub fn put(&mut self, method: impl Into<Method>) {
        let method = method.into();
        let channel = if method.id().0 == CONNECTION_CLASS { 0 } else { CHANNEL };

        protocol::put_method(&mut self.output, channel, &method);
    }

    /// Adds any bytes to the output.
    pub fn put_bytes(&mut self, bytes: &[u8]) {
        self.output.extend_from_slice(bytes);
    }

    /// Adds a message to the output, without asking for confirms.
    pub fn put_unconfirmed(&mut self, exchange: &str, key: &str, properties: &Properties, body: &[u8]) {
        self.put(BasicPublish {
            exchange: field(exchange),
            routing_key: field(key),
            mandatory: true,
            immediate: false,
        });
        protocol::put_content(&mut self.output, CHANNEL, properties, body, MAX_FRAME_BYTES);
    }

    /// Adds a mandatory message to the output, and returns its index in [`Self::confirms`].
    pub fn put_message(&mut self, exchange: &str, key: &str, properties: &Properties, body: &[u8]) -> usize {
        if self.published.is_none() {
            self.put(ConfirmSelect { no_wait: true });
        }
        self.put_unconfirmed(exchange, key, properties, body);

        let earlier = self.published.unwrap_or(0);
        self.published = Some(earlier + 1);
        usize::try_from(earlier).unwrap_or(usize::MAX)
    }

    /// Sends the output.
    pub async fn flush(&mut self) -> Result<()> {
        self.stream.write_all_buf(&mut self.output).await.map_err(|_| Error::Lost)?;
        self.stream.flush().await.map_err(|_| Error::Lost)
    }

    /// Sends a method and returns its response.
    pub async fn call(&mut self, method: impl Into<Method>) -> Result<Method> {
        self.put(method);
        self.response().await
    }

    async fn response(&mut self) -> Result<Method> {
        self.wait_for(|connection| connection.responses.pop_front()).await
    }

    /// Reads frames until `take` returns a value.
    pub async fn wait_for<T>(&mut self, mut take: impl FnMut(&mut Self) -> Option<T>) -> Result<T> {
        let clock = self.clock.clone();
        let timeout = self.timeout;

        let reading = async {
            loop {
                if let Some(value) = take(self) {
                    return Ok(value);
                }
                self.read_frame().await?;
            }
        };
        clock.timeout(timeout, Box::pin(reading)).await.map_err(|_| Error::TimedOut)?
    }

    /// Reads frames until the broker closes the channel or the connection, and returns how it did.
    pub async fn failure(&mut self) -> Error {
        let Err(error) = self.wait_for(|_| None::<std::convert::Infallible>).await;
        error
    }

    async fn read_frame(&mut self) -> Result<()> {
        // If the stream has ended, the input may still say why.
        self.flush().await.ok();

        loop {
            let taken = protocol::take_frame(&mut self.input, MAX_FRAME_BYTES).map_err(unexpected)?;
            if let Some((_, frame)) = taken {
                return self.add_frame(frame);
            }

            self.input.reserve(4096);
            if self.stream.read_buf(&mut self.input).await.unwrap_or(0) == 0 {
                return Err(Error::Lost);
            }
        }
    }

    fn add_frame(&mut self, frame: Frame) -> Result<()> {
        match (frame, &mut self.partial) {
            (Frame::Heartbeat, _) => return Ok(()),
            (Frame::Method(method), None) => return self.add_method(method),
            (Frame::Header { body_size, properties }, Some((_, delivery, size))) => {
                delivery.properties = properties;
                *size = body_size;
            }
            (Frame::Body(bytes), Some((_, delivery, _))) => delivery.body.extend_from_slice(&bytes),
            (frame, _) => return Err(unexpected(frame)),
        }

        match self.partial.take_if(|(_, delivery, size)| delivery.body.len() as u64 == *size) {
            Some((method @ Method::BasicReturn(_), ..)) => self.notices.push_back(method),
            Some((method, delivery, _)) => {
                self.deliveries.push_back(delivery);
                self.responses.extend(matches!(method, Method::BasicGetOk(_)).then_some(method));
            }
            None => {}
        }
        Ok(())
    }

    fn add_method(&mut self, method: Method) -> Result<()> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();

        match &method {
            Method::BasicDeliver(_) | Method::BasicGetOk(_) | Method::BasicReturn(_) => {
                let delivery = delivery_of(method.clone());
                self.partial = Some((method, delivery, 0));
            }
            Method::BasicAck(ack) => self.add_confirm(ack.delivery_tag, ack.multiple, true)?,
            Method::BasicNack(nack) => self.add_confirm(nack.delivery_tag, nack.multiple, false)?,
            Method::BasicCancel(_) | Method::ConnectionBlocked(_) | Method::ConnectionUnblocked(_) => {
                self.notices.push_back(method);
            }
            Method::ChannelOpenOk(_) => {}
            Method::ChannelClose(close) => {
                self.reopen_channel();
                return Err(Error::ChannelClosed(close.reply_code, text(&close.reply_text)));
            }
            Method::ConnectionClose(close) => {
                self.put(ConnectionCloseOk);
                return Err(Error::Closed(close.reply_code, text(&close.reply_text)));
            }
            _ => self.responses.push_back(method),
        }
        Ok(())
    }

    fn add_confirm(&mut self, tag: u64, multiple: bool, is_ack: bool) -> Result<()> {
        let next = self.confirms.len() as u64 + 1;
        if tag < next || (tag > next && !multiple) || Some(tag) > self.published {
            return Err(Error::Unexpected(format!("a confirm for {tag}, where {next} was next")));
        }

        self.confirms.extend((next..=tag).map(|_| is_ack));
        Ok(())
    }

    fn reopen_channel(&mut self) {
        self.put(ChannelCloseOk);
        self.put(ChannelOpen);

        self.published = None;
        self.confirms.clear();
        self.deliveries.clear();
    }
}

/// Returns a delivery without its content.
fn delivery_of(method: Method) -> Delivery {
    let (consumer, tag, redelivered, exchange, routing_key) = match method {
        Method::BasicDeliver(it) => (it.consumer_tag, it.delivery_tag, it.redelivered, it.exchange, it.routing_key),
        Method::BasicGetOk(it) => (field(""), it.delivery_tag, it.redelivered, it.exchange, it.routing_key),
        _ => return Delivery::default(),
    };

    Delivery { consumer, tag, redelivered, exchange, routing_key, ..Delivery::default() }
}

pub(crate) fn unexpected(what: impl std::fmt::Debug) -> Error {
    Error::Unexpected(format!("{what:?}"))
}
