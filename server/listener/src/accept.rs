//! The accept loop. It applies the connection limits, does the TLS handshake, and serves each connection in a task.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_runtime::sync::Semaphore;
use kubemq_runtime::{OnFailure, Runtime};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsStream};
use tokio_util::either::Either;

use crate::bind::{ClosedPort, is_reachable_remotely};
use crate::disconnect::Disconnector;
use crate::open_files::{ConnectionLimit, FDS_RESERVED_FROM_CLIENTS};
use crate::tls_errors;

/// The byte stream of a connection: plain TCP on the left, TLS on the right.
pub type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Returns the socket under a stream.
#[must_use]
pub fn socket_of(stream: &Stream) -> &TcpStream {
    match stream {
        Stream::Left(socket) => socket,
        Stream::Right(tls) => tls.get_ref().0,
    }
}

/// The backoff after a failed accept.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The backoff after a closed port could not be opened again.
const REOPEN_BACKOFF: Duration = Duration::from_secs(5);
/// The default timeout for the TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The source of a port's TLS configuration.
pub trait Tls: Send + Sync + 'static {
    /// Returns the configuration for a new connection.
    fn config(&self) -> Arc<ServerConfig>;

    /// Reports a client that failed the handshake, for example with a wrong certificate.
    fn reject(&self, error: io::Error, from: IpAddr) -> BoxFuture<'_, ()>;
}

/// How a port accepts connections.
#[derive(Clone)]
pub struct Options {
    /// The name of the connections' tasks.
    pub name: &'static str,
    /// The file descriptors that this port must leave free. Further connections are closed.
    pub reserved_fds: u64,
    /// The max number of open connections. Further ones wait.
    pub max_connections: usize,
    /// Enables TLS.
    pub tls: Option<Arc<dyn Tls>>,
    /// The timeout for the TLS handshake.
    pub handshake_timeout: Duration,
    /// Tells the port's protocol when to close its open connections, and when to turn new ones down.
    pub disconnector: Disconnector,
    /// Whether its connections move to other threads while the node is busy.
    pub is_movable: bool,
}

impl Options {
    /// Returns the options of a port for clients, without TLS.
    #[must_use]
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            reserved_fds: FDS_RESERVED_FROM_CLIENTS,
            max_connections: Semaphore::MAX_PERMITS,
            tls: None,
            handshake_timeout: HANDSHAKE_TIMEOUT,
            disconnector: Disconnector::default(),
            is_movable: true,
        }
    }
}

/// What is known about the other end of a connection.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Its IP address.
    pub address: IpAddr,
    /// Its verified certificate.
    pub certificate: Option<CertificateDer<'static>>,
    /// Whether it connected to a port that only this machine can reach.
    pub is_loopback_port: bool,
    /// Whether it is on this machine.
    pub is_local: bool,
}

/// Accepts connections for as long as this future is polled. `serve` must close a connection that stays silent.
pub async fn accept<F>(
    listener: &TcpListener,
    options: &Options,
    runtime: &Runtime,
    serve: impl FnOnce(Stream, Peer) -> F + Clone + Send + 'static,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let is_loopback_port = listener.local_addr().is_ok_and(|address| !is_reachable_remotely(address));
    let mut descriptors = ConnectionLimit::new(options.reserved_fds);
    let permits = Arc::new(Semaphore::new(options.max_connections));
    // The semaphore is never closed.
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let (socket, address) = match listener.accept().await {
            Ok((socket, address)) => (socket, address.ip()),
            Err(error) => {
                // The client disconnected, or too many files are open. Neither is fatal.
                tracing::debug!(%error, "could not accept a connection");
                runtime.clock.sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        if !descriptors.admits(&socket) {
            continue;
        }
        // Disable Nagle's algorithm, or every small response would wait for the client to acknowledge the previous one.
        socket.set_nodelay(true).ok();
        let is_local = is_from_this_machine(&socket, address);
        let (serve, tls, timeout) = (serve.clone(), options.tls.clone(), options.handshake_timeout);
        let clock = runtime.clock.clone();
        let connection = async move {
            let _permit = permit;
            let stream = match tls {
                None => Stream::Left(socket),
                Some(tls) => match clock.timeout(timeout, Box::pin(handshake(socket, tls.config()))).await {
                    Ok(Ok(stream)) => stream,
                    Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                        let explained = io::Error::new(error.kind(), tls_errors::explain(&error));
                        return tls.reject(explained, address).await;
                    }
                    // The client disconnected or stalled, which is not worth logging.
                    _ => return,
                },
            };
            let certificate = match &stream {
                Stream::Right(tls) => tls.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned(),
                Stream::Left(_) => None,
            };
            serve(stream, Peer { address, certificate, is_loopback_port, is_local }).await;
        };

        if options.is_movable {
            runtime.tasks.spawn_movable(options.name, OnFailure::Log, connection);
        } else {
            runtime.tasks.spawn(options.name, OnFailure::Log, connection);
        }
    }
}

/// A program that connects to one of its own machine's addresses gets that address as its source.
fn is_from_this_machine(socket: &TcpStream, peer: IpAddr) -> bool {
    peer.to_canonical().is_loopback() || socket.local_addr().is_ok_and(|local| local.ip() == peer)
}

/// Like [`accept`], but the port refuses connections while the node is out of service. A client that has several
/// addresses tries the next one only if it cannot connect, so an error response would bring it back here every time.
pub async fn accept_while_in_service<F>(
    mut listener: TcpListener,
    options: &Options,
    runtime: &Runtime,
    serve: impl FnOnce(Stream, Peer) -> F + Clone + Send + 'static,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let disconnector = &options.disconnector;
    let Ok(address) = listener.local_addr() else { return accept(&listener, options, runtime, serve).await };

    loop {
        tokio::select! {
            biased;
            () = disconnector.wait_until_in_service_is(false) => {}
            () = accept(&listener, options, runtime, serve.clone()) => return,
        }

        let _registration = disconnector.register_closed_port();
        let port = ClosedPort::new(listener, address);
        listener = loop {
            disconnector.wait_until_in_service_is(true).await;
            match port.reopen() {
                Ok(listener) => break listener,
                Err(error) => tracing::error!(
                    %address,
                    %error,
                    "cannot listen again after the node was out of service; it is not ready until the port is free"
                ),
            }
            runtime.clock.sleep(REOPEN_BACKOFF).await;
        };
    }
}

/// Does the server's side of a TLS handshake.
///
/// # Errors
///
/// [`io::ErrorKind::InvalidData`] if the client fails the handshake; other kinds if the connection breaks.
pub async fn handshake(socket: TcpStream, config: Arc<ServerConfig>) -> io::Result<Stream> {
    Ok(Stream::Right(Box::new(TlsAcceptor::from(config).accept(socket).await?.into())))
}
