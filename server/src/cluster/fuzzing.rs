//! The entry point through which `tests/fuzz` reaches the decoders of a peer connection.

use std::io;

use kubemq_bindings::check_request;
use kubemq_node::membership::Report;
use kubemq_peers::wire::HandshakeRequest;
use kubemq_peers::{ControlRequest, wire};
use kubemq_raft::network::PeerFrame;
use serde::Deserialize as _;

/// Decodes a handshake request, a handshake response and all messages that follow them.
///
/// # Errors
///
/// If the bytes are malformed or truncated.
pub async fn decode_connection(mut bytes: &[u8]) -> io::Result<Vec<(u8, PeerFrame)>> {
    let request: HandshakeRequest = wire::read_handshake(&mut bytes).await?;
    request.change.filter(|change| ControlRequest::deserialize(change).is_err()).map(check_request).transpose()?;
    wire::read_handshake::<_, Report>(&mut bytes).await?;
    let mut messages = Vec::new();
    while let Some(message) = wire::read(&mut bytes).await? {
        messages.push(message);
    }
    Ok(messages)
}
