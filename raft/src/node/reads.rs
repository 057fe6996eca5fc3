//! Linearizable reads: a node gets the commit index from a confirmed leader, and waits until it has applied it.

use std::time::Duration;

use kubemq_runtime::OnFailure;
use kubemq_runtime::sync::oneshot;

use super::{Node, NodeInner};
use crate::core::Progress;
use crate::error::Unavailable;
use crate::network::{Call, Peer, frame};
use crate::options::scale_timeout;
use crate::status::{Role, Status};

/// How long a read waits for a leader to be confirmed, on a local network.
const READ_BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
/// The backoff between attempts to confirm the leader.
const READ_BARRIER_BACKOFF: Duration = Duration::from_millis(2);

/// The reads that share one leadership confirmation.
#[derive(Default)]
pub(super) struct Barrier {
    running: bool,
    waiting: Vec<oneshot::Sender<Result<(), Unavailable>>>,
}

impl Node {
    /// Waits until this node has applied everything that was committed anywhere before the call. One leadership
    /// confirmation serves all reads that were waiting when it started. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if no leader was confirmed in time, this node stopped catching up, or the node has stopped.
    pub async fn read_barrier(&self) -> Result<(), Unavailable> {
        let (sender, receiver) = oneshot::channel();
        let starts = {
            let mut barrier = self.0.barrier.lock();
            // Reads that gave up must not pile up while this node catches up.
            if barrier.waiting.len() == barrier.waiting.capacity() {
                barrier.waiting.retain(|waiter| !waiter.is_closed());
            }
            barrier.waiting.push(sender);
            !std::mem::replace(&mut barrier.running, true)
        };
        if starts {
            let inner = self.0.clone();
            let barriers = async move { inner.run_read_barriers().await };
            self.0.runtime.tasks.spawn("read-barrier", OnFailure::StopNode, barriers);
        }
        receiver.await.unwrap_or(Err(Unavailable::Stopped))
    }
}

impl NodeInner {
    async fn run_read_barriers(&self) {
        loop {
            let waiting = {
                let mut barrier = self.barrier.lock();
                debug_assert!(barrier.running, "two tasks confirm the leader at once");
                if barrier.waiting.is_empty() {
                    barrier.running = false;
                    return;
                }
                std::mem::take(&mut barrier.waiting)
            };
            let result = self.run_read_barrier().await;
            for waiter in waiting {
                // The reader may have stopped waiting.
                waiter.send(result).ok();
            }
        }
    }

    async fn run_read_barrier(&self) -> Result<(), Unavailable> {
        let clock = &self.runtime.clock;
        let timeout = scale_timeout(READ_BARRIER_TIMEOUT, self.elections.lease());
        let deadline = clock.now() + timeout;
        loop {
            let mut changes = self.status.clone();
            drop(changes.borrow_and_update());
            let status = self.engine.status();
            // A call to a leader that has fallen silent must not keep the reads from its successor.
            let index = tokio::select! {
                biased;
                index = self.read_index(&status, timeout) => index,
                Ok(()) = changes.wait_for(|now| now.term > status.term) => Err(Unavailable::NoLeader { leader: None }),
            };
            match index {
                Err(Unavailable::NoLeader { .. }) if clock.now() < deadline => clock.sleep(READ_BARRIER_BACKOFF).await,
                index => return self.wait_until_applied(index?, timeout).await,
            }
        }
    }

    /// Waits for the entry at `index` for as long as this node has a leader and makes progress. With a fixed timeout and
    /// a newer index for each attempt, a node that stays a little behind would never pass a barrier.
    async fn wait_until_applied(&self, index: u64, interval: Duration) -> Result<(), Unavailable> {
        let clock = &self.runtime.clock;
        let mut applied = None;
        let mut last_progress = clock.now();
        loop {
            let waited = self.engine.wait_for_index(Progress::Applied, index, interval).await;
            if !matches!(waited, Err(Unavailable::NoLeader { .. })) {
                return waited;
            }
            let now = clock.now();
            let status = self.engine.status();
            if status.applied > applied {
                applied = status.applied;
                last_progress = now;
            }
            let follows = self.shared.leaders.last_contact().is_some_and(|at| now.since(at) < interval);
            if !(follows || status.quorum_contact) || now.since(last_progress) >= self.options.max_stall {
                return waited;
            }
        }
    }

    /// Gets the read index from the leader, which may be this node.
    async fn read_index(&self, status: &Status, timeout: Duration) -> Result<u64, Unavailable> {
        if status.role == Role::Stopped {
            return Err(Unavailable::Stopped);
        }
        let leader = status.leader.ok_or(Unavailable::NoLeader { leader: None })?;
        if leader == status.node {
            return self.engine.read_index().await;
        }
        let unreachable = Unavailable::NoLeader { leader: Some(leader) };
        let member = status.voters.get(&leader).ok_or(unreachable)?;
        let peer = Peer { id: leader, address: member.address.as_str().into() };
        let reply = self.peers.call(&peer, Call::ReadIndex, frame::encode_read_index(), timeout).await;
        match frame::decode_read_index_response(reply.map_err(|_| unreachable)?).map_err(|_| unreachable)? {
            Ok(index) => Ok(index),
            Err(leader) => Err(Unavailable::NoLeader { leader }),
        }
    }
}
