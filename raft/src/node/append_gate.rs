//! Lets a follower append only the entries that it has space for, and rejects the others.
//!
//! A follower that catches up receives in seconds what the leader wrote, and reclaimed, over hours. On a nearly full
//! disk it therefore stops to reclaim after each half segment.

use std::collections::VecDeque;

use futures_util::{StreamExt as _, stream};
use kubemq_runtime::sync::watch;
use kubemq_storage::Parts;
use kubemq_storage::log::Log;

use super::Node;
use super::disk_space::FULL_DISK_BACKOFF;
use crate::error::PeerError;
use crate::machine::reclaim::reclaim_now;
use crate::network::{PeerFrame, Replies};

impl Node {
    /// Appends the leader's entries as far as the disk has space for them.
    pub(super) fn append_within_space(&self, requests: Replies) -> Replies {
        let (response_count, responses) = watch::channel(0);
        let gate = AppendGate {
            node: self.without_tasks(),
            bytes_since_reclaim: 0,
            unanswered: VecDeque::new(),
            requests: 0,
            responses,
        };

        let admitted = stream::unfold((requests, gate), |(mut requests, mut gate)| async move {
            let request = match requests.next().await? {
                Ok(frame) if !frame.is_progress() => gate.admit(&frame).await.map(|()| frame),
                other => other,
            };
            Some((request, (requests, gate)))
        });

        let mut count = 0;
        let counted = self.0.engine.append(admitted.boxed()).inspect(move |_| {
            count += 1;
            response_count.send(count);
        });
        counted.boxed()
    }
}

/// Holds back the requests of one replication stream.
struct AppendGate {
    node: Node,
    bytes_since_reclaim: u64,
    /// The sizes of the latest requests that were passed on. The log may not know of them until they have a response.
    unanswered: VecDeque<u64>,
    /// How many requests were passed on.
    requests: usize,
    /// How many of those have a response, and so are on disk.
    responses: watch::Receiver<usize>,
}

impl AppendGate {
    /// Returns when this request may be passed on.
    async fn admit(&mut self, frame: &PeerFrame) -> Result<(), PeerError> {
        // The leader purges no entry that is on its way, so the request must not wait for the log.
        if self.node.0.shared.log.is_waiting_for_space() {
            self.node.0.runtime.clock.sleep(FULL_DISK_BACKOFF).await;
            return Err(disk_full());
        }

        let in_progress = self.requests.saturating_sub(*self.responses.borrow());
        self.unanswered.drain(..self.unanswered.len().saturating_sub(in_progress));
        debug_assert!(
            self.unanswered.len() == in_progress,
            "every request without a response must count against the space"
        );

        // A new leader's blank entry always passes: nothing that would free space is committed without it.
        let is_blank = frame.bodies.iter().all(|body| body.len() == Parts::encoded_bytes(0, 0));
        let bytes = if is_blank { 0 } else { Log::append_bytes(frame.bodies.iter().map(|body| body.len())) };

        if !is_blank {
            self.wait_for_space(bytes).await?;
        }
        self.unanswered.push_back(bytes);
        self.requests += 1;
        Ok(())
    }

    async fn wait_for_space(&mut self, bytes: u64) -> Result<(), PeerError> {
        self.bytes_since_reclaim += bytes;

        let node = &self.node;
        let log = &node.0.shared.log;
        let should_reclaim = log.is_nearly_full() && self.bytes_since_reclaim >= log.segment_bytes() / 2;
        let was_full = node.is_disk_full();
        if !should_reclaim && !was_full && log.has_space_for(self.unanswered.iter().sum::<u64>() + bytes) {
            return Ok(());
        }

        let requests = self.requests;
        let has_stream_ended = self.responses.wait_for(|responses| *responses >= requests).await.is_err();
        if has_stream_ended {
            return Err(PeerError::Network("the replication stream has ended".to_owned()));
        }
        if should_reclaim {
            self.bytes_since_reclaim = 0;
            reclaim_now(&node.0.requests).await;
        }
        if node.make_space(bytes).await {
            return Ok(());
        }

        // The leader would send the entries again at once.
        if was_full {
            node.0.runtime.clock.sleep(FULL_DISK_BACKOFF).await;
        }
        Err(disk_full())
    }
}

fn disk_full() -> PeerError {
    PeerError::Rejected("its disk is full".to_owned())
}
