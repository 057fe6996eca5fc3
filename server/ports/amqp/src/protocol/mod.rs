//! The frames and methods of AMQP 0-9-1, with RabbitMQ's extensions.
//!
//! No stated length reserves memory. Decoded strings and bodies are slices of the read buffer, so copy what is kept for
//! long. Tables and properties are in [`kubemq_proto::amqp`].

mod fields;
mod frame;
mod methods;

pub use self::frame::{FRAME_OVERHEAD_BYTES, Frame, FrameError, put_content, put_heartbeat, put_method, take_frame};
pub use self::methods::*;

/// What a client sends first, and what a server responds to any other protocol.
pub const HEADER: [u8; 8] = *b"AMQP\x00\x00\x09\x01";
