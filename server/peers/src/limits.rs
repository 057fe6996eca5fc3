//! The fixed limits of this crate, for the list of limits in the manual. Each is defined where it is used.

pub use crate::wire::{MAX_HANDSHAKE_BYTES, MAX_MESSAGE_BYTES as MAX_PEER_MESSAGE_BYTES};
