//! Slows down replication to a follower whose disk is nearly full, so that it reclaims space as fast as it fills it. A
//! follower that catches up receives in seconds what the leader wrote, and reclaimed, over hours.

use std::sync::Arc;

use futures_util::StreamExt as _;

use super::Node;
use crate::machine::reclaim::reclaim_now;
use crate::network::Replies;

impl Node {
    /// On a nearly full disk, reclaims space after each half segment of entries before it passes on more.
    pub(super) fn pace_by_disk_space(&self, frames: Replies) -> Replies {
        let shared = Arc::clone(&self.0.shared);
        let requests = self.0.requests.clone();
        let mut bytes = 0;

        let paced = frames.then(move |frame| {
            bytes += frame.iter().flat_map(|frame| &frame.bodies).map(|body| body.len() as u64).sum::<u64>();
            let is_due = bytes >= shared.log.segment_bytes() / 2 && shared.log.is_nearly_full();
            let requests = is_due.then(|| requests.clone());
            if is_due {
                bytes = 0;
            }

            async move {
                if let Some(requests) = requests {
                    reclaim_now(&requests).await;
                }
                frame
            }
        });
        paced.boxed()
    }
}
