//! Serializes membership changes and makes sure that none is left half done.
//!
//! Changing the voters takes two entries (joint consensus). Between them, a commit needs a majority of both the old and
//! the new voters, and openraft writes the second entry only if its caller is still waiting. A group that got stuck in
//! that state while replacing a dead node could not tolerate another failure.

use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::Clock;
use kubemq_runtime::sync::{Mutex, watch};

use crate::core::{Engine, Progress};
use crate::error::{Error, Unavailable};
use crate::status::Status;

/// The backoff between attempts to finish a change.
const FINISH_RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// The timeout for a change, including the wait for earlier changes.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// All membership changes go through this. Cheap to clone.
#[derive(Clone)]
pub(crate) struct MembershipChanges {
    engine: Arc<dyn Engine>,
    exclusive: Arc<Mutex<()>>,
    clock: Clock,
}

impl MembershipChanges {
    pub(crate) fn new(engine: Arc<dyn Engine>, clock: Clock) -> Self {
        Self { engine, exclusive: Arc::default(), clock }
    }

    /// Runs `change` after the previous change has completed.
    pub(crate) async fn run(&self, change: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
        let timed_out = Error::Timeout("no quorum has accepted the membership change yet; it may still take effect");
        self.clock.timeout(CHANGE_TIMEOUT, self.run_exclusively(change)).await.unwrap_or(Err(timed_out))
    }

    async fn run_exclusively(&self, change: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
        let _guard = self.exclusive.lock().await;
        self.wait_for_first_commit().await;

        if self.engine.status().is_joint {
            self.engine.leave_joint().await?;
        }

        // A removed leader keeps running briefly, and openraft would still accept a change from it during that time.
        let status = self.engine.status();
        if status.is_leader()
            && !status.voters.contains_key(&status.node)
            && !status.learners.contains_key(&status.node)
        {
            return Err(Error::NotLeader { leader: None });
        }

        change.await
    }

    /// Waits while this node is a leader that has committed nothing in its term. openraft rejects changes until then.
    async fn wait_for_first_commit(&self) {
        loop {
            let status = self.engine.status();
            if !status.is_leader() || status.applied.is_some_and(|id| id.term == status.term && id.node == status.node)
            {
                return;
            }

            let next = status.applied.map_or(0, |id| id.index + 1);
            if self.engine.wait_for_index(Progress::Applied, next, FINISH_RETRY_BACKOFF).await
                == Err(Unavailable::Stopped)
            {
                return;
            }
        }
    }

    /// Whenever this node is the leader, finishes a change that an earlier leader or a canceled caller left incomplete.
    pub(crate) async fn finish_abandoned(self, mut status: watch::Receiver<Status>) {
        while status.wait_for(|status| status.is_leader() && status.is_joint).await.is_ok() {
            if let Err(error) = self.run(async { Ok(()) }).await {
                tracing::debug!(%error, "cannot finish the membership change yet; will retry");
            }
            self.clock.sleep(FINISH_RETRY_BACKOFF).await;
        }
    }
}
