//! The entry points through which `tests/fuzz` reaches the decoders of STOMP and Memcached.

use bytes::Bytes;
use tokio::io::AsyncBufRead;

use crate::clients::stomp::Frame;
use crate::targets::memcached::{self, MemcachedReply};

/// Reads one STOMP frame, and returns it encoded again.
///
/// # Errors
///
/// If the frame is malformed or truncated.
pub async fn reencode_stomp_frame(input: &mut (impl AsyncBufRead + Unpin)) -> std::io::Result<Vec<u8>> {
    Frame::read(input).await.map(|frame| frame.encode())
}

/// Reads one reply of Memcached, and returns its value if it has one.
///
/// # Errors
///
/// If the reply is malformed or truncated.
pub async fn read_memcached_reply(input: &mut (impl AsyncBufRead + Unpin)) -> std::io::Result<Option<Bytes>> {
    Ok(match memcached::read(input).await? {
        Ok(MemcachedReply::Value(value)) => Some(value),
        _ => None,
    })
}
