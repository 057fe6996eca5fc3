//! The entry point through which `tests/fuzz` reaches the decoders of a link.

use kubemq_raft::network::PeerFrame;

use super::message::{LinkMessage, ServerMessage};
use super::outgoing::read;
use super::requests::Incoming;

/// Decodes a frame as the messages of either direction of a link. Returns whether it is valid in one of them.
#[must_use]
pub fn decode(frame: &PeerFrame) -> bool {
    let Some(messages) = read::<LinkMessage>(frame.clone()) else {
        return read::<ServerMessage>(frame.clone()).is_some();
    };
    for (message, payloads) in messages {
        if let LinkMessage::Request(request) = message {
            Incoming::decode(request, payloads);
        }
    }
    read::<ServerMessage>(frame.clone());
    true
}
