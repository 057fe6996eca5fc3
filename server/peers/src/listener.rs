//! The server side of the peer transport: connections that other nodes open.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use kubemq_access::AuthFailures;
use kubemq_listener::accept;
use kubemq_listener::disconnect::Disconnector;
use kubemq_listener::open_files::FDS_RESERVED_FROM_PEERS;
use kubemq_node::Endpoint;
use kubemq_node::membership::Report;
use kubemq_raft::PeerError;
use kubemq_raft::network::StreamKind;
use kubemq_runtime::Runtime;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;

use super::members::{Members, RequestHandler};
use super::sockets::{Sockets, call_for_tag, replies, send};
use super::tls::PeerStream;
use super::wire::{self, ChangeResponse, HandshakeRequest, Purpose, TAG_ERROR, TAG_FRAME};
use super::{HANDSHAKE_TIMEOUT, PeerConnection, Reader, TCP_USER_TIMEOUT, Writer, configure_socket};

/// The max number of concurrent peer connections. Further ones wait.
const MAX_CONNECTIONS: usize = 1024;

/// Serves the other nodes of the cluster for as long as the future is polled. `handler` gets the control requests that
/// are not about membership.
#[must_use]
pub fn serve(
    listener: TcpListener,
    sockets: Arc<Sockets>,
    node: Endpoint,
    members: Members,
    handler: Arc<dyn RequestHandler>,
    runtime: Runtime,
) -> BoxFuture<'static, ()> {
    let options = accept_options(&sockets, &runtime);
    let serve = move |connection| async move { serve_one(connection, &sockets, node, &members, &*handler).await };
    Box::pin(async move { accept(&listener, &options, serve, &runtime).await })
}

/// Responds to handshakes before the node has started, for as long as this future is polled. Peers wait until a startup
/// response has been set.
pub async fn serve_during_startup(listener: &TcpListener, sockets: &Arc<Sockets>, runtime: &Runtime) {
    let mut startup_response = sockets.startup_response();
    // The sender lives as long as the sockets.
    startup_response.wait_for(Option::is_some).await.ok();
    let options = accept_options(sockets, runtime);
    let sockets = Arc::clone(sockets);
    let serve = move |connection| {
        let mut own = startup_response.borrow().clone().unwrap_or_default();
        own.refused = format!("the node has not joined yet: {}", own.health_problem);
        async move { handshake(connection, &sockets, own).await.map(drop) }
    };
    accept(listener, &options, serve, runtime).await;
}

fn accept_options(sockets: &Sockets, runtime: &Runtime) -> accept::Options {
    accept::Options {
        disconnector: Disconnector::default(),
        name: "peer",
        // Heartbeats must not wait behind clients.
        is_movable: false,
        reserved_fds: FDS_RESERVED_FROM_PEERS,
        max_connections: MAX_CONNECTIONS,
        tls: sockets.secret().port_tls(AuthFailures::new(runtime.clock.clone())),
        handshake_timeout: sockets.scale(HANDSHAKE_TIMEOUT),
    }
}

/// Accepts connections from nodes that authenticate with the secret, and serves each in its own task.
async fn accept<F>(
    listener: &TcpListener,
    options: &accept::Options,
    serve: impl FnOnce(PeerStream) -> F + Clone + Send + 'static,
    runtime: &Runtime,
) where
    F: Future<Output = std::io::Result<()>> + Send + 'static,
{
    let serve = move |connection, _| async move {
        if let Err(error) = serve(connection).await {
            tracing::debug!(%error, "a peer connection failed");
        }
    };
    accept::accept(listener, options, runtime, serve).await;
}

async fn serve_one(
    connection: PeerStream,
    sockets: &Sockets,
    node: Endpoint,
    members: &Members,
    handler: &dyn RequestHandler,
) -> std::io::Result<()> {
    let membership = members.membership();
    let Some((hello, connection)) = handshake(connection, sockets, membership.report()).await? else {
        return Ok(());
    };
    let PeerConnection { reader, mut writer, progress } = connection;
    if membership.identity().check(hello.version, hello.cluster_id).is_ok() {
        membership.on_handshake(&hello.address);
    }
    let channel = match hello.purpose {
        Purpose::Probe => {
            if let Some(request) = hello.newcomer {
                Box::pin(members.admit(request)).await;
            }
            return Ok(());
        }
        Purpose::Change => {
            let response = match Box::pin(members.serve(hello.change.unwrap_or_default(), handler)).await {
                Ok(value) => ChangeResponse { value, refused: String::new() },
                Err(error) => ChangeResponse { value: Value::Null, refused: error.to_string() },
            };
            return wire::write_handshake(&mut writer, &response).await;
        }
        Purpose::Calls => return serve_calls(reader, writer, &node).await,
        Purpose::Append => StreamKind::Append,
        Purpose::Snapshot => StreamKind::Snapshot,
        Purpose::Link => StreamKind::Link,
    };
    let responses = node.stream(channel, replies(reader, progress, ()));
    send(writer, responses).await
}

type AcceptedPeer = (HandshakeRequest, PeerConnection);

/// Does the handshake. Returns `None` if the peer was rejected.
async fn handshake(connection: PeerStream, sockets: &Sockets, own: Report) -> std::io::Result<Option<AcceptedPeer>> {
    configure_socket(kubemq_listener::socket_of(&connection), sockets.scale(TCP_USER_TIMEOUT))?;
    let mut connection = PeerConnection::new(connection);
    let exchange = async {
        let hello: HandshakeRequest = wire::read_handshake(&mut connection.reader).await?;
        let refused = sockets.check_handshake(&hello, &own).err().unwrap_or_default();
        let version = hello.version.min(sockets.own_version());
        let response = Report { version, refused, wall_time: sockets.clock().wall().0, ..own };
        wire::write_handshake(&mut connection.writer, &response).await?;
        Ok(response.refused.is_empty().then_some((hello, connection)))
    };
    sockets.step("the handshake", exchange).await
}

/// Serves calls one at a time until the peer disconnects.
async fn serve_calls(mut reader: Reader, mut writer: Writer, node: &Endpoint) -> std::io::Result<()> {
    while let Some((tag, request)) = wire::read(&mut reader).await? {
        let result = match call_for_tag(tag) {
            Some(call) => node.call(call, request).await,
            None => Err(PeerError::Rejected("this version does not support that call".to_owned())),
        };
        match result {
            Ok(frame) => wire::write(&mut writer, TAG_FRAME, &frame).await?,
            Err(error) => wire::write(&mut writer, TAG_ERROR, &wire::error_frame(error)).await?,
        }
        writer.flush().await?;
    }
    Ok(())
}
