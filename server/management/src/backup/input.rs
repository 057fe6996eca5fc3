//! The source of a backup that is verified or restored.

use std::io::{ErrorKind, Read};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::BackupError;

/// How much is read from a file or a pipe at a time.
const READ_BYTES: usize = 256 << 10;

/// The bytes of a backup, in order.
pub trait Input: Send {
    /// Returns the next bytes, which are empty only at the end.
    fn next_bytes(&mut self) -> BoxFuture<'_, Result<Bytes, BackupError>>;
}

impl<R: Read + Send> Input for R {
    fn next_bytes(&mut self) -> BoxFuture<'_, Result<Bytes, BackupError>> {
        Box::pin(async move {
            let mut buffer = vec![0; READ_BYTES];
            loop {
                match self.read(&mut buffer) {
                    Ok(length) => return Ok(Bytes::from(buffer).slice(..length)),
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(error) => return Err(error.into()),
                }
            }
        })
    }
}
