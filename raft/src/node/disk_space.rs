//! Slows down replication to a follower whose disk is nearly full, so that it reclaims space as fast as it fills it. A
//! follower that catches up receives in seconds what the leader wrote, and reclaimed, over hours.

use futures_util::{StreamExt as _, stream};
use kubemq_runtime::sync::{mpsc, watch};
use kubemq_storage::log::Log;

use super::Node;
use crate::machine::reclaim::{SnapshotRequest, reclaim_now};
use crate::network::{PeerFrame, Replies};
use crate::options::WINDOW_BYTES;

impl Node {
    /// Appends the leader's entries no faster than the disk has space for them.
    pub(super) fn append_paced(&self, requests: Replies) -> Replies {
        let (response_count, responses) = watch::channel(0);
        let log = self.0.shared.log.clone();
        let pacer = Pacer { log, maintenance: self.0.requests.clone(), bytes: 0, largest: 0, requests: 0, responses };

        let paced = stream::unfold((requests, pacer), |(mut requests, mut pacer)| async move {
            let request = requests.next().await?;
            if let Ok(frame) = &request {
                pacer.admit(frame).await;
            }
            Some((request, (requests, pacer)))
        });

        let mut count = 0;
        let counted = self.0.engine.append(paced.boxed()).inspect(move |_| {
            count += 1;
            response_count.send(count);
        });
        counted.boxed()
    }
}

/// Holds back the requests of one replication stream.
struct Pacer {
    log: Log,
    maintenance: mpsc::Sender<SnapshotRequest>,
    /// The size of the entries since the last wait.
    bytes: u64,
    /// The size of the entries of the largest request so far.
    largest: u64,
    /// How many requests were passed on.
    requests: u64,
    /// How many of those have a response, and so are on disk.
    responses: watch::Receiver<u64>,
}

impl Pacer {
    /// Returns when this request may be passed on. If space is short, that takes a wait for each half segment of entries.
    async fn admit(&mut self, frame: &PeerFrame) {
        if frame.is_progress() {
            return;
        }

        let bytes: u64 = frame.bodies.iter().map(|body| body.len() as u64).sum();
        self.bytes += bytes;
        self.largest = self.largest.max(bytes);

        if self.bytes >= self.log.segment_bytes() / 2 && self.is_short_of_space() {
            self.bytes = 0;
            self.make_space(bytes).await.ok();
        }
        self.requests += 1;
    }

    /// Returns whether the entries that were received but not yet written could fill the disk.
    fn is_short_of_space(&self) -> bool {
        self.lacks_space_for(2 * (WINDOW_BYTES as u64 + self.largest))
    }

    fn lacks_space_for(&self, bytes: u64) -> bool {
        self.log.is_nearly_full() || !self.log.has_space_for(bytes)
    }

    /// Frees space for a request of this size, if necessary. It fails if the log is closed, as the request then does.
    async fn make_space(&mut self, bytes: u64) -> Result<(), kubemq_storage::Error> {
        // The free space does not show the earlier entries until they are written.
        let requests = self.requests;
        let has_stream_ended = self.responses.wait_for(|responses| *responses >= requests).await.is_err();
        if has_stream_ended {
            return Ok(());
        }

        self.log.prepare_write(bytes).await?;
        if self.lacks_space_for(bytes) {
            reclaim_now(&self.maintenance).await;
            self.log.prepare_write(bytes).await?;
        }
        Ok(())
    }
}
