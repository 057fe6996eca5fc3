//! Opens a connection: the protocol header, the login, the tuning and the virtual host.

use std::time::Duration;

use kubemq_access::ConnectionInfo;
use kubemq_proto::amqp::{Table, Value};
use tokio::io::{AsyncWriteExt as _, WriteHalf};

use super::input::{End, Input};
use super::login::Login;
use super::{CLOSE_TIMEOUT, Server, Transport, close_method};
use crate::documents::Holder;
use crate::exception::{Code, Exception, shown};
use crate::protocol::{
    self, ConnectionCloseOk, ConnectionOpen, ConnectionOpenOk, ConnectionStart, ConnectionTune, ConnectionTuneOk,
    Frame, Method,
};
use crate::shared::Capabilities;
use crate::topology::Client;

/// How long a client may take to open its connection.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The max size of a frame.
pub const MAX_FRAME_BYTES: usize = 128 << 10;
/// The max number of channels of one connection.
pub const MAX_CHANNELS: u16 = 2_047;
/// The max size of a frame before the connection is open.
const MAX_HANDSHAKE_FRAME_BYTES: usize = 8 << 10;
/// The smallest limit on frames that a client may ask for.
const MIN_FRAME_BYTES: usize = 4 << 10;
/// The heartbeat timeout that the broker proposes, in seconds.
const DEFAULT_HEARTBEAT: u16 = 60;

/// RabbitMQ's extensions that the broker has.
const CAPABILITIES: [&str; 8] = [
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "authentication_failure_close",
    "per_consumer_qos",
    "direct_reply_to",
];

/// The limits that both sides have agreed on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tuning {
    pub max_channels: u16,
    pub max_frame_bytes: usize,
    pub heartbeat: Option<Duration>,
}

impl Tuning {
    fn agreed(method: &ConnectionTuneOk) -> Result<Self, Exception> {
        let invalid = |reason: String| Err(Code::NotAllowed.because(reason).in_method(ConnectionTuneOk::ID));
        let max_frame_bytes = if method.frame_max == 0 { MAX_FRAME_BYTES } else { method.frame_max as usize };
        let max_channels = if method.channel_max == 0 { MAX_CHANNELS } else { method.channel_max };

        if !(MIN_FRAME_BYTES..=MAX_FRAME_BYTES).contains(&max_frame_bytes) {
            return invalid(format!(
                "negotiated frame_max = {max_frame_bytes} is not {MIN_FRAME_BYTES} to {MAX_FRAME_BYTES}"
            ));
        }
        if max_channels > MAX_CHANNELS {
            return invalid(format!("negotiated channel_max = {max_channels} is higher than {MAX_CHANNELS}"));
        }

        let heartbeat = (method.heartbeat > 0).then(|| Duration::from_secs(method.heartbeat.into()));
        Ok(Self { max_channels, max_frame_bytes, heartbeat })
    }
}

/// The result of a handshake.
pub(super) struct Opened {
    pub client: Client,
    pub capabilities: Capabilities,
    pub tuning: Tuning,
    pub login: Login,
}

/// A connection that is not open yet.
pub(super) struct Handshake<'a> {
    pub server: &'a Server,
    pub info: &'a ConnectionInfo,
    pub input: &'a mut Input,
    pub output: &'a mut WriteHalf<Box<dyn Transport>>,
}

impl Handshake<'_> {
    /// Returns `None` if the connection has ended.
    pub(super) async fn run(mut self) -> Option<Opened> {
        let server = self.server;
        let clock = server.amqp.clock();
        let result = tokio::select! {
            biased;
            () = server.admission.stop.raised() => return None,
            result = clock.timeout(HANDSHAKE_TIMEOUT, self.open()) => result.ok()?,
        };

        let closing = async {
            match result {
                Ok(opened) => return Some(opened),
                Err(End::Lost) => {}
                Err(End::Closed) => drop(self.send(ConnectionCloseOk).await),
                Err(End::Failed(error)) => {
                    server.log_failure(self.info, &error);
                    self.send(close_method(&error)).await.ok()?;
                    self.input.wait_for_close_ok().await;
                }
            }
            None
        };
        clock.timeout(CLOSE_TIMEOUT, closing).await.ok()?
    }

    async fn open(&mut self) -> Result<Opened, End> {
        if !self.input.read_header().await? {
            self.write(&protocol::HEADER).await?;
            return Err(End::Lost);
        }

        self.send(self.start()).await?;
        let Method::ConnectionStartOk(start) = self.receive().await? else { return Err(unexpected("start-ok")) };
        let (login, session) = Login::begin(self.server, self.info, &start).await?;

        let frame_max = u32::try_from(MAX_FRAME_BYTES).unwrap_or(u32::MAX);
        self.send(ConnectionTune { channel_max: MAX_CHANNELS, frame_max, heartbeat: DEFAULT_HEARTBEAT }).await?;
        let Method::ConnectionTuneOk(tune) = self.receive().await? else { return Err(unexpected("tune-ok")) };
        let tuning = Tuning::agreed(&tune)?;

        let Method::ConnectionOpen(open) = self.receive().await? else { return Err(unexpected("open")) };
        let client = self.enter(session, &login, &open).await.map_err(|error| error.in_method(ConnectionOpen::ID))?;
        self.send(ConnectionOpenOk).await?;

        Ok(Opened { client, capabilities: capabilities(&start.client_properties), tuning, login })
    }

    fn start(&self) -> ConnectionStart {
        let mut capabilities = Table::default();
        for name in CAPABILITIES {
            capabilities.insert(name, true);
        }

        let mut server_properties = Table::default();
        server_properties.insert("capabilities", capabilities);
        server_properties.insert("product", "kubemq");
        server_properties.insert("version", env!("CARGO_PKG_VERSION"));
        server_properties.insert("platform", "Rust");

        let mechanisms = Login::mechanisms(self.server, self.info).into();
        ConnectionStart { version_major: 0, version_minor: 9, server_properties, mechanisms, locales: "en_US".into() }
    }

    /// Admits the caller to its virtual host.
    async fn enter(
        &self,
        session: kubemq_gateway::Session,
        login: &Login,
        open: &ConnectionOpen,
    ) -> Result<Client, Exception> {
        let amqp = &self.server.amqp;
        let host = self.server.settings.virtual_host(&open.virtual_host).ok_or_else(|| {
            let name = shown(&open.virtual_host);
            Code::NotAllowed.because(format_args!("vhost {name} not found; list it in amqp.virtualHosts"))
        })?;
        session.admit_connection(login.name()).map_err(|error| Code::NotAllowed.because(error))?;

        amqp.gateway().leadership().available().await?;
        let client = amqp.client(session, login.name(), host)?;
        client.require_host()?;

        let owner = amqp.register().await.map_err(|error| Exception { code: Code::ConnectionForced, ..error })?;
        Ok(Client { holder: Some(Holder { owner, connection: amqp.next_number() }), ..client })
    }

    async fn receive(&mut self) -> Result<Method, End> {
        loop {
            match self.input.next(MAX_HANDSHAKE_FRAME_BYTES).await? {
                (0, Frame::Heartbeat) => {}
                (0, Frame::Method(Method::ConnectionClose(_))) => return Err(End::Closed),
                (0, Frame::Method(method)) => return Ok(method),
                _ => return Err(Code::UnexpectedFrame.because("the connection is not open yet").into()),
            }
        }
    }

    async fn send(&mut self, method: impl Into<Method>) -> Result<(), End> {
        let mut frame = bytes::BytesMut::new();
        protocol::put_method(&mut frame, 0, &method.into());

        self.write(&frame).await
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), End> {
        self.output.write_all(bytes).await.map_err(|_| End::Lost)?;
        self.output.flush().await.map_err(|_| End::Lost)
    }
}

fn unexpected(expected: &str) -> End {
    Code::CommandInvalid.because(format_args!("expected connection.{expected}")).into()
}

fn capabilities(properties: &Table) -> Capabilities {
    let has =
        |name| matches!(properties.get("capabilities"), Some(Value::Table(all)) if all.get(name) == Some(&true.into()));

    Capabilities {
        cancel_notifications: has("consumer_cancel_notify"),
        blocked_notifications: has("connection.blocked"),
        // Celery expects that of every broker that is not named RabbitMQ.
        global_prefetch: properties.get("product").and_then(Value::as_str) == Some("py-amqp"),
    }
}
