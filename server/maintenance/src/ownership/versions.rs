//! Replaces the marker in a bucket whose retention policy forbids that.
//!
//! The marker is `owner.json`, unless it has successors: `owner-1.json`, `owner-2.json` and so on, without gaps. The last
//! one counts. A successor is written only when the bucket protects its predecessor, and none is ever deleted.

use bytes::Bytes;
use kubemq_replica::bucket::BucketHandle;
use kubemq_storage::bucket::{Bucket, BucketError};

use super::MARKER;

/// More than any marker has.
const MARKER_READ_BYTES: u64 = 4096;

/// Returns the content of the last version, if there is a marker.
pub(super) async fn read(bucket: &BucketHandle) -> Result<Option<Bytes>, BucketError> {
    let mut number = bucket.marker_version();
    let mut content = get(bucket, number).await?;
    if content.is_none() && number > 0 {
        number = 0;
        content = get(bucket, number).await?;
    }

    // The steps double, so that a node that has just started needs few requests.
    let mut step = 1;
    while content.is_some() && step > 0 {
        if let Some(later) = get(bucket, number + step).await? {
            content = Some(later);
            number += step;
            step *= 2;
        } else {
            step /= 2;
        }
    }

    bucket.set_marker_version(number);
    Ok(content)
}

/// Replaces the version that was read last, or adds its successor.
pub(super) async fn write(bucket: &BucketHandle, content: Bytes) -> Result<(), BucketError> {
    let number = bucket.marker_version();

    match bucket.put(&name(number), content.clone()).await {
        Err(BucketError::Retained(_)) => bucket.put(&name(number + 1), content).await,
        result => result,
    }
}

async fn get(bucket: &dyn Bucket, number: u64) -> Result<Option<Bytes>, BucketError> {
    match bucket.get(&name(number), 0..MARKER_READ_BYTES).await {
        Ok(content) => Ok(Some(content)),
        Err(BucketError::NotFound) => Ok(None),
        Err(error) => Err(error),
    }
}

fn name(number: u64) -> String {
    if number == 0 { MARKER.to_owned() } else { format!("owner-{number}.json") }
}
