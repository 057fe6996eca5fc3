//! gRPC connections that discard their undelivered data when they are closed.
//!
//! After an ordinary close, the kernel keeps sending what the socket held. Once a partition heals, such a write arrives
//! after the ones that have replaced it.

use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tower::util::MapResponse;

/// Returns a channel that connects on its first call, with `SO_LINGER` 0. The endpoint's TCP options do not apply.
#[must_use]
pub fn abortive_channel(endpoint: &Endpoint, connect_timeout: Duration) -> Channel {
    let mut connector = HttpConnector::new();
    connector.enforce_http(false);
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(connect_timeout));

    endpoint.connect_with_connector_lazy(MapResponse::new(connector, |socket: TokioIo<TcpStream>| {
        // This fails only if the connection is already broken.
        socket.inner().set_zero_linger().ok();
        socket
    }))
}
