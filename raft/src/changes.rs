//! Changes of members go one at a time, and none stays half done.
//!
//! Voters change in two entries. Between them a commit needs a majority of the old voters and one of the new, and openraft
//! writes the second entry only as long as its caller waits. A group that stayed there while it replaced a dead node would
//! bear no further loss.

use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::Clock;
use kubemq_runtime::sync::{Mutex, watch};

use crate::core::Engine;
use crate::error::Error;
use crate::status::Status;

/// The time between two attempts to finish a change.
const FINISH_PAUSE: Duration = Duration::from_millis(100);
/// How long a change is waited for, with those before it.
const PATIENCE: Duration = Duration::from_secs(20);

/// The way of all changes of members. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Changes {
    engine: Arc<dyn Engine>,
    turn: Arc<Mutex<()>>,
    clock: Clock,
}

impl Changes {
    pub(crate) fn new(engine: Arc<dyn Engine>, clock: Clock) -> Self {
        Self { engine, turn: Arc::default(), clock }
    }

    /// Carries out `change` once the one before it is whole.
    pub(crate) async fn make(&self, change: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
        let late = Error::Timeout("no majority has agreed to the change of members yet; it may still come about");
        self.clock.timeout(PATIENCE, self.make_in_turn(change)).await.unwrap_or(Err(late))
    }

    async fn make_in_turn(&self, change: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
        let _turn = self.turn.lock().await;
        if self.engine.status().is_joint {
            self.engine.leave_joint().await?;
        }
        // A leader that was removed goes on for a moment, in which openraft would still take a change from it.
        let status = self.engine.status();
        if status.leads() && !status.voters.contains_key(&status.node) && !status.learners.contains_key(&status.node) {
            return Err(Error::NotLeader { leader: None });
        }
        change.await
    }

    /// Whenever this node leads, finishes what an earlier leader or a caller that gave up has begun.
    pub(crate) async fn finish_abandoned(self, mut status: watch::Receiver<Status>) {
        while status.wait_for(|status| status.leads() && status.is_joint).await.is_ok() {
            if let Err(error) = self.make(async { Ok(()) }).await {
                tracing::debug!(%error, "a change of voters cannot be finished yet");
            }
            self.clock.sleep(FINISH_PAUSE).await;
        }
    }
}
