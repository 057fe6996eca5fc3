//! Sets the leader epoch of encoded batches. Their checksums do not cover it.

use bytes::{Buf as _, Bytes, BytesMut};
use kubemq_formats::batches::{LEADER_EPOCH_AT, LENGTH_AT, MAGIC_AT};

/// Copies nothing unless `batches` is shared.
pub(super) fn with_leader_epoch(batches: Bytes, epoch: i32) -> Bytes {
    let mut batches = BytesMut::from(batches);

    let mut start = 0_usize;
    while let Some(header) = batches.get_mut(start..start + MAGIC_AT) {
        header[LEADER_EPOCH_AT..].copy_from_slice(&epoch.to_be_bytes());
        start += LEADER_EPOCH_AT + (&header[LENGTH_AT..]).get_u32() as usize;
    }

    batches.freeze()
}
