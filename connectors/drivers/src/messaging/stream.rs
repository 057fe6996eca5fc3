//! Plain or TLS connections for the protocols that this crate implements itself.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use kubemq_connectors::Failure;
use kubemq_schema::address::Address;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A bidirectional connection.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Connects to a server, with TLS if a configuration is given.
pub(crate) async fn connect(
    host: &str,
    port: u16,
    tls: Option<&Arc<rustls::ClientConfig>>,
) -> Result<Box<dyn Stream>, Failure> {
    kubemq_connectors::check::before_connecting()?;
    let connecting = async {
        let plain = TcpStream::connect((host, port)).await.map_err(Failure::unavailable)?;
        let plain = crate::socket::configure(plain).map_err(Failure::unavailable)?;
        let Some(config) = tls else { return Ok(Box::new(plain) as Box<dyn Stream>) };
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| Failure::permanent("this host name cannot be used for certificate verification"))?;
        let encrypted = TlsConnector::from(config.clone()).connect(name, plain).await.map_err(Failure::unavailable)?;
        Ok(Box::new(encrypted) as Box<dyn Stream>)
    };
    tokio::time::timeout(CONNECT_TIMEOUT, connecting)
        .await
        .unwrap_or_else(|_| Err(Failure::unavailable("timed out")))
        .map_err(|failure| failure.with_context(format_args!("cannot connect to {host}:{port}")))
}

/// Returns whether the server has neither closed an idle connection nor sent anything on it.
pub(crate) fn is_quiet(stream: &mut BufReader<Box<dyn Stream>>) -> bool {
    stream.fill_buf().now_or_never().is_none()
}

/// Splits `host:port`. An IPv6 address must be in brackets.
pub(crate) fn address(text: &str, port: u16) -> Result<(String, u16), Failure> {
    let invalid = || Failure::permanent(format_args!("`{text}` is not a valid address: use HOST:PORT"));
    let address = Address::parse(text).ok_or_else(invalid)?;
    Ok((address.host.to_owned(), address.port.unwrap_or(port)))
}
