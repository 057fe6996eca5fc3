//! A connection to an AMQP 1.0 server, and the renewal of its token.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use fe2o3_amqp::connection::{ConnectionHandle, OpenError};
use fe2o3_amqp::session::{Session, SessionHandle};
use fe2o3_amqp::types::primitives::Timestamp;
use fe2o3_amqp_cbs::client::CbsClient;
use fe2o3_amqp_cbs::token::CbsToken;
use futures_util::FutureExt as _;
use kubemq_connectors::Failure;
use tokio::io::{DuplexStream, copy, duplex, split};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::undecodable::Undecodable;
use super::{BUFFER_BYTES, Endpoint, MAX_FRAME_BYTES, errors, nesting};
use crate::cloud;
use crate::cloud::azure::claims::{Claims, Token};
use crate::messaging::DISCONNECT_TIMEOUT;
use crate::messaging::stream::{self, Stream};

/// Timeout for a handshake, and for a request that is not about a message.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// After this long without a frame, the connection counts as dead. The server is asked for heartbeats at half of it.
const IDLE_TIMEOUT_MILLISECONDS: u32 = 60_000;
/// After the socket has closed, how long the library has to process the last frames, such as the server's reason.
const LAST_FRAMES_DELAY: Duration = Duration::from_secs(1);
/// The bounds for the time until a token is replaced, which is otherwise half of its remaining lifetime.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(1200);

pub(crate) struct Connection {
    handle: Mutex<ConnectionHandle<()>>,
    /// Cancelled once the socket is closed. Cancelling it closes the socket.
    pub(super) closed: CancellationToken,
    /// The client's unique name, from which its links take theirs.
    pub(super) id: String,
    pub(super) undecodable: Arc<Undecodable>,
}

/// Applies the timeout for a request that is not about a message.
pub(super) async fn within_timeout<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let result = tokio::time::timeout(REQUEST_TIMEOUT, work).await;
    result.unwrap_or_else(|_| Err(Failure::unavailable("the server did not respond in time")))
}

/// Fails a send once its connection is closed. The library would go on waiting for the server's confirmation.
pub(super) async fn while_open<T>(
    closed: &CancellationToken,
    sending: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let lost = async {
        closed.cancelled().await;
        tokio::time::sleep(LAST_FRAMES_DELAY).await;
    };

    tokio::select! {
        biased;
        result = sending => result,
        () = lost => Err(errors::connection_lost()),
    }
}

impl Connection {
    pub(crate) async fn open(endpoint: &Endpoint) -> Result<Self, Failure> {
        let socket = stream::connect(&endpoint.host, endpoint.port, endpoint.tls.as_ref()).await?;
        let opened = within_timeout(Self::handshake(endpoint, socket).boxed()).await;
        opened.map_err(|failure| failure.with_context(format_args!("{}:{}", endpoint.host, endpoint.port)))
    }

    async fn handshake(endpoint: &Endpoint, socket: Box<dyn Stream>) -> Result<Self, Failure> {
        let closed = CancellationToken::new();
        let id = format!("kubemq-{}", &cloud::random_id()?[..16]);
        let undecodable = Arc::<Undecodable>::default();
        let stream = closable(socket, closed.clone(), Arc::clone(&undecodable));
        let guard = closed.clone().drop_guard();
        let builder = fe2o3_amqp::Connection::builder()
            .container_id(id.clone())
            .hostname(endpoint.virtual_host.as_deref().unwrap_or(&endpoint.host))
            .max_frame_size(MAX_FRAME_BYTES)
            .idle_time_out(IDLE_TIMEOUT_MILLISECONDS)
            .sasl_profile(endpoint.login.clone());
        let handle = builder.open_with_stream(stream).await.map_err(|error| match error {
            OpenError::SaslError { .. } => Failure::setup("the server rejected the login; check the credentials"),
            other => Failure::unavailable(other).with_context("the AMQP 1.0 handshake failed"),
        })?;
        let connection = Self { handle: Mutex::new(handle), closed: guard.disarm(), id, undecodable };
        if let Some(claims) = &endpoint.claims {
            let mut session = connection.session().await?;
            let client = CbsClient::attach(&mut session).await.map_err(Failure::unavailable)?;
            let mut authorizer = Authorizer { client, claims: Arc::clone(claims), _session: session };
            let token = claims.token().await?;
            while_open(&closed, authorizer.put(&token)).await?;
            tokio::spawn(async move {
                if let Some(error) = closed.run_until_cancelled(authorizer.renew(token).boxed()).await {
                    tracing::warn!(%error, "cannot renew the token of an AMQP connection; reconnecting");
                    closed.cancel();
                }
            });
        }
        Ok(connection)
    }

    /// Begins a session. Each link gets its own, because some servers end the session over an error of one link.
    pub(super) async fn session(&self) -> Result<SessionHandle<()>, Failure> {
        Session::begin(&mut *self.handle.lock().await).boxed().await.map_err(|_| errors::connection_lost())
    }

    pub(super) fn is_open(&self) -> bool {
        !self.closed.is_cancelled()
    }

    /// Checks that the server responds within the timeout, and closes the socket otherwise.
    pub(super) async fn ping(&self, timeout: Duration) -> Result<(), Failure> {
        let pinging = async { self.session().await?.end().await.map_err(|_| errors::connection_lost()) };
        let result = tokio::time::timeout(timeout, pinging).await;
        let result = result.unwrap_or_else(|_| Err(Failure::unavailable("the server did not respond in time")));
        result.inspect_err(|_| self.closed.cancel())
    }

    /// Disconnects. The server then releases the messages that were not settled.
    pub(crate) async fn close(&self) {
        let closing = async { self.handle.lock().await.close().await };
        if !matches!(tokio::time::timeout(DISCONNECT_TIMEOUT, closing).await, Ok(Ok(()))) {
            tracing::debug!("an AMQP connection did not close cleanly");
        }
        self.closed.cancel();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

/// Puts a pipe in front of a socket. The library's task would otherwise keep the socket, and poll without pause, for as
/// long as a silent server does not confirm the close. The pipe also checks the nesting of what arrives.
fn closable(socket: Box<dyn Stream>, closed: CancellationToken, undecodable: Arc<Undecodable>) -> DuplexStream {
    let (outer, inner) = duplex(BUFFER_BYTES);
    tokio::spawn(async move {
        let (from_server, mut to_server) = split(socket);
        let (mut from_client, to_client) = split(inner);
        tokio::select! {
            biased;
            () = closed.cancelled() => {}
            _ = copy(&mut from_client, &mut to_server) => {}
            result = nesting::copy_checked(from_server, to_client, &undecodable) => {
                if let Some(error) = result.err().filter(|error| error.kind() == ErrorKind::InvalidData) {
                    tracing::error!(%error, "closing an AMQP connection because of what the server sent");
                }
            }
        }
        closed.cancel();
    });
    outer
}

/// Presents tokens by claims-based security (CBS).
struct Authorizer {
    client: CbsClient,
    claims: Arc<Claims>,
    _session: SessionHandle<()>,
}

impl Authorizer {
    async fn put(&mut self, token: &Token) -> Result<(), Failure> {
        let expiration = Timestamp::from_milliseconds(token.expires_at.saturating_mul(1000));
        let token = CbsToken::new(token.text.clone(), token.kind, expiration);
        self.client.put_token(self.claims.audience.clone(), token).boxed().await.map_err(|error| {
            let text = format!("the server rejected the token: {}", cloud::excerpt(&error.to_string()));
            Failure::unavailable(text).with_advice("if this lasts, check the key and the entity's name")
        })
    }

    /// Replaces the token before it expires, because the server then closes all links. Returns why it cannot go on.
    async fn renew(&mut self, mut token: Token) -> Failure {
        loop {
            tokio::time::sleep((token.lifetime() / 2).clamp(MIN_RENEWAL_INTERVAL, MAX_RENEWAL_INTERVAL)).await;
            match self.claims.token().await {
                Ok(next) => token = next,
                Err(failure) if token.lifetime().is_zero() => return failure,
                Err(error) => {
                    tracing::warn!(%error, "cannot get a new token; using the current one, and will retry");
                    continue;
                }
            }
            if let Err(failure) = within_timeout(self.put(&token)).await {
                return failure;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn the_library_gets_only_checked_frames() {
        let (mut server, socket) = duplex(BUFFER_BYTES);
        let closed = CancellationToken::new();
        let mut library = closable(Box::new(socket), closed.clone(), Arc::default());
        let heartbeat = [0, 0, 0, 8, 2, 0, 0, 0];
        let too_large = [0x7f, 0, 0, 0, 2, 0, 0, 0];
        server.write_all(&[heartbeat, too_large].concat()).await.unwrap();
        server.shutdown().await.unwrap();
        let mut received = Vec::new();
        library.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, heartbeat);
        closed.cancelled().await;
    }
}
