//! Mutual TLS between nodes. The program derives the configuration from a shared secret or from certificates.

use std::net::IpAddr;
use std::sync::Arc;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use kubemq_access::AuthFailures;
pub(super) use kubemq_listener::Stream as PeerStream;
use kubemq_listener::{accept, tls_errors};
use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The credentials with which nodes authenticate each other. Clones share state.
#[derive(Clone)]
pub struct Secret(Option<Arc<RwLock<PeerTls>>>);

/// A node's TLS configuration for both directions.
#[derive(Clone)]
pub struct PeerTls {
    /// For the connections that the node accepts.
    pub server: Arc<ServerConfig>,
    /// For the connections that it opens.
    pub connector: TlsConnector,
    /// The authentication method, for error messages.
    pub method: &'static str,
}

impl PeerTls {
    /// The server name in the certificates that are derived from a secret.
    pub const SERVER_NAME: &str = "node.kubemq";

    /// Adds an explanation to an error caused by either side failing to authenticate.
    fn explain(&self, error: io::Error) -> io::Error {
        if error.kind() != io::ErrorKind::InvalidData {
            return error;
        }
        io::Error::new(
            error.kind(),
            format!(
                "the nodes could not authenticate each other with {}: {}",
                self.method,
                tls_errors::explain(&error)
            ),
        )
    }
}

impl Secret {
    /// Returns no credentials. Anyone who can reach the port is accepted as a node, and traffic is not encrypted.
    #[must_use]
    pub fn none() -> Self {
        Self(None)
    }

    /// Returns credentials with this configuration.
    #[must_use]
    pub fn new(keys: PeerTls) -> Self {
        Self(Some(Arc::new(RwLock::new(keys))))
    }

    /// Replaces the configuration for new connections.
    pub fn replace(&self, keys: PeerTls) {
        if let Some(current) = &self.0 {
            *current.write() = keys;
        }
    }

    /// Authenticates a connection that this node has opened.
    ///
    /// # Errors
    ///
    /// If the connection fails, or either side rejects the other.
    pub async fn connect(&self, connection: TcpStream) -> io::Result<PeerStream> {
        let Some(keys) = self.keys() else { return Ok(PeerStream::Left(connection)) };
        let name = ServerName::try_from(PeerTls::SERVER_NAME).map_err(io::Error::other)?;
        let connected = keys.connector.connect(name, connection).await;
        Ok(PeerStream::Right(Box::new(connected.map_err(|error| keys.explain(error))?.into())))
    }

    /// Returns the TLS configuration for the peer port, which reports to `failures`.
    pub(super) fn port_tls(&self, failures: AuthFailures) -> Option<Arc<dyn accept::Tls>> {
        self.0.clone().map(|keys| Arc::new(PeerPortTls { keys, failures }) as _)
    }

    /// Returns the current TLS configuration, if there are credentials.
    #[must_use]
    pub fn keys(&self) -> Option<PeerTls> {
        self.0.as_ref().map(|keys| keys.read().clone())
    }
}

struct PeerPortTls {
    keys: Arc<RwLock<PeerTls>>,
    failures: AuthFailures,
}

impl accept::Tls for PeerPortTls {
    fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.keys.read().server)
    }

    fn reject(&self, error: io::Error, from: IpAddr) -> BoxFuture<'_, ()> {
        let reason = self.keys.read().explain(error).to_string();
        Box::pin(async move { self.failures.add(&reason, Some(from)).await })
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(if self.0.is_some() { "Secret(***)" } else { "Secret(none)" })
    }
}
