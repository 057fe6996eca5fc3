//! Repeats the transfer of a piece, so that one failed request does not end a backup or a restore that has thousands.

use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_runtime::Clock;
use kubemq_storage::bucket::BucketError;

/// How often a piece is requested or sent while the bucket is unavailable.
pub const MAX_PIECE_ATTEMPTS: u32 = 3;
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

pub(super) async fn with_retries<'a, T>(
    clock: &Clock,
    request: impl Fn() -> BoxFuture<'a, Result<T, BucketError>>,
) -> Result<T, BucketError> {
    for _ in 1..MAX_PIECE_ATTEMPTS {
        match request().await {
            Err(BucketError::Unavailable(_)) => clock.sleep(RETRY_BACKOFF).await,
            result => return result,
        }
    }
    request().await
}
