//! One client's connection, from its handshake to its close.
//!
//! The reader turns frames into the requests of channels. It, the channels, their consumers, the publisher and the writer
//! run as one group, so a request and its response wake no other thread.

mod assembly;
mod handshake;
mod heartbeats;
mod input;
mod login;
mod reader;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, FusedFuture};
use kubemq_access::{Admission, ConnectionInfo};
use kubemq_gateway::sockets::OpenSocket;
use kubemq_runtime::group::{Group, GroupHandle};
use kubemq_runtime::sync::Seldom;
use kubemq_status::LogLimiter;
use tokio::io::{AsyncRead, AsyncWrite};

pub use self::handshake::{HANDSHAKE_TIMEOUT, MAX_CHANNELS, MAX_FRAME_BYTES};
use self::handshake::{Handshake, Opened};
use self::input::{End, Input};
use self::reader::Reader;
use crate::exception::{Code, Exception};
use crate::names::{ROOT_HOST, VirtualHost};
use crate::protocol::{ConnectionClose, ConnectionCloseOk};
use crate::service::Amqp;
use crate::shared::{Connection, Output, PortBacklog};

/// How long a failed connection waits for its commits, so that their confirms come before its close.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a client may take to read a close, and to answer it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a connection that has ended goes on to store the messages that it has read.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a node that shuts down checks whether a client has settled its messages.
const SETTLEMENT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The settings that connections obey.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionSettings {
    /// The names of the virtual hosts apart from `/`.
    pub virtual_hosts: Vec<String>,
    /// The max size of a message's body.
    pub max_message_bytes: usize,
}

impl ConnectionSettings {
    /// Returns the virtual host with this name, if there is one.
    #[must_use]
    pub fn virtual_host(&self, name: &[u8]) -> Option<VirtualHost> {
        let mut names = self.virtual_hosts.iter().map(String::as_str).chain([ROOT_HOST]);

        names.find(|known| known.as_bytes() == name).map(VirtualHost::new)
    }
}

/// A stream of bytes to a client.
pub trait Transport: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static> Transport for T {}

/// Serves connections. It knows no socket, so the simulation uses it too.
pub struct Server {
    amqp: Amqp,
    admission: Arc<Admission>,
    settings: ConnectionSettings,
    backlog: Arc<PortBacklog>,
    warnings: Arc<LogLimiter>,
}

impl Server {
    /// Creates the server of a node that has started.
    #[must_use]
    pub fn new(amqp: Amqp, admission: Arc<Admission>, settings: ConnectionSettings) -> Arc<Self> {
        let backlog = PortBacklog::new(admission.ingest.total());

        Arc::new(Self { amqp, admission, settings, backlog, warnings: Arc::default() })
    }

    /// Serves a connection until it ends.
    pub fn serve(self: Arc<Self>, stream: Box<dyn Transport>, info: ConnectionInfo) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let socket = OpenSocket::default();
            let info = ConnectionInfo { socket: Some(socket.socket()), ..info };
            let (input, mut output) = tokio::io::split(stream);
            let mut input = Input::new(input);

            let handshake = Handshake { server: &self, info: &info, input: &mut input, output: &mut output };
            let Some(Opened { client, capabilities, tuning, login }) = Box::pin(handshake.run()).await else { return };
            let _call = self.admission.calls.enter();

            let group = Group::new(self.amqp.clock().clone());
            let handle = group.handle().clone();
            let frames = Output::new(tuning.max_frame_bytes);
            let connection =
                Arc::new(Connection::new(client, capabilities, handle.clone(), frames, Arc::clone(&self.warnings)));
            let reader = Reader::new(Arc::clone(&self), Arc::clone(&connection), input, tuning, login);

            let shared = Arc::clone(&connection);
            handle.spawn("amqp-writer", Box::pin(async move { shared.output.write_to(output).await }));
            let shared = Arc::clone(&connection);
            handle.spawn("amqp-publisher", Box::pin(async move { shared.store_messages().await }));
            handle.spawn("amqp-heartbeats", Box::pin(reader.heartbeats()));
            handle.spawn("amqp-watch", Box::pin(watch(connection, socket)));

            let ending = EndsGroup(handle.clone());
            handle.spawn("amqp-reader", Box::pin(run(reader).map(|()| drop(ending))));
            group.await;
        })
    }

    fn log_failure(&self, info: &ConnectionInfo, error: &Exception) {
        let from = info.address.map(|address| address.to_canonical().to_string()).unwrap_or_default();

        if !self.admission.stop.is_raised()
            && let Some(connections) = self.warnings.admit(self.amqp.clock().now(), &from)
        {
            tracing::warn!(from, %error, connections, "closed the connection of an AMQP client");
        }
    }
}

/// Ends the connection with its reader, even if that panics.
struct EndsGroup(GroupHandle);

impl Drop for EndsGroup {
    fn drop(&mut self) {
        self.0.end();
    }
}

fn close_method(error: &Exception) -> ConnectionClose {
    let (class_id, method_id) = error.method;

    ConnectionClose { reply_code: error.code as u16, reply_text: error.reply_text(), class_id, method_id }
}

/// Reads requests until the connection ends, and then closes it.
async fn run(mut reader: Reader) {
    let connection = Arc::clone(reader.connection());
    let clock = connection.amqp.clock();
    let output = &connection.output;

    let interrupted = Seldom::new(async {
        tokio::select! {
            biased;
            error = connection.failed() => End::Failed(error),
            () = output.broken() => End::Lost,
        }
    });
    let mut end = tokio::select! {
        biased;
        end = reader.read_requests() => end,
        end = interrupted => end,
    };

    let channels_closed = reader.close_channels();
    let mut cleanup = pin!(channels_closed.then(|()| connection.delete_exclusive_queues()).fuse());
    if matches!(end, End::Closed) {
        end = tokio::select! {
            biased;
            error = connection.failed() => End::Failed(error),
            () = &mut cleanup => connection.failure().map_or(End::Closed, End::Failed),
            () = reader.input.discard_all() => End::Lost,
        };
    }
    connection.publisher.abandon();

    match end {
        End::Closed => {
            clock.timeout(CLOSE_TIMEOUT, output.written(output.close(ConnectionCloseOk))).await.ok();

            // The client hangs up first. amqp091-go reports an error if the end of the stream overtakes its own close.
            clock.timeout(CLOSE_TIMEOUT, reader.input.discard_all()).await.ok();
        }
        End::Failed(error) => {
            reader.log_failure(&error);
            connection.fail(error.clone());
            if !cleanup.is_terminated() {
                clock.timeout(CONFIRM_TIMEOUT, &mut cleanup).await.ok();
            }

            output.close(close_method(&error));
            clock.timeout(CLOSE_TIMEOUT, reader.input.wait_for_close_ok()).await.ok();
        }
        End::Lost => {}
    }

    output.abort();
    if !cleanup.is_terminated() {
        clock.timeout(CLEANUP_TIMEOUT, cleanup).await.ok();
    }
}

/// Fails a connection when the broker must end it.
async fn watch(connection: Arc<Connection>, socket: OpenSocket) {
    let given_up = async {
        match connection.client().holder {
            Some(holder) => connection.amqp.voided(holder.owner).await,
            None => std::future::pending().await,
        }
    };

    let reason = tokio::select! {
        biased;
        () = std::future::poll_fn(|cx| socket.poll_disconnected(cx)) => "the client was disconnected, or has lost its access".to_owned(),
        () = credentials_expired(&connection) => "the credentials have expired".to_owned(),
        () = given_up => "this node was cut off for so long that its consumers have ended; connect again".to_owned(),
        reason = node_stopped(&connection) => reason,
    };
    connection.fail(Code::ConnectionForced.because(reason));

    // The socket counts against the client's quota until the connection has ended.
    std::future::pending().await
}

async fn credentials_expired(connection: &Connection) {
    while connection.client().session.check_credentials().is_ok() {
        connection.client().session.credentials_expiry().await;
    }
}

/// Waits until the node is out of service, or shuts down and has waited for the client's running jobs.
async fn node_stopped(connection: &Connection) -> String {
    let stop = connection.client().session.caller.stop.clone();
    stop.raised().await;
    if let Some(outage) = stop.outage() {
        return format!("this node is out of service: {outage}");
    }

    let clock = connection.amqp.clock();
    let may_wait = || stop.settle_until().is_some_and(|deadline| clock.now() < deadline);
    while connection.unsettled.load(Ordering::Relaxed) > 0 && may_wait() {
        clock.sleep(SETTLEMENT_CHECK_INTERVAL).await;
    }
    "broker forced connection closure with reason 'shutdown'".to_owned()
}
