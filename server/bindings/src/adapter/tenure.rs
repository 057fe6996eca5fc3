//! One run of a binding on its owner, and the fence under which it records its progress.

use std::future::pending;

use kubemq_connectors::Failure;
use kubemq_replica::Fence;
use kubemq_runtime::sync::watch;
use tokio::sync::OnceCell;

use crate::state::BindingStore;

/// This node's ownership of a binding, for the duration of one run.
pub(super) struct Tenure {
    store: BindingStore,
    binding: String,
    fence: OnceCell<Fence>,
    phase: watch::Sender<Phase>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// No source has needed the fence yet.
    Unfenced,
    Fenced,
    /// An acknowledgement has failed. If later ones succeeded, its messages would return alone, after newer ones.
    Failed,
}

impl Tenure {
    pub(super) fn new(store: BindingStore, binding: &str) -> Self {
        let (phase, _) = watch::channel(Phase::Unfenced);
        Self { store, binding: binding.to_owned(), fence: OnceCell::new(), phase }
    }

    /// Returns the fence. The first call takes the binding over, so a source that records nothing here costs no write.
    pub(super) async fn fence(&self) -> Result<&Fence, Failure> {
        if *self.phase.borrow() == Phase::Failed {
            return Err(ack_failure());
        }
        if let Some(fence) = self.fence.get() {
            return Ok(fence);
        }

        let taken = self.fence.get_or_try_init(|| self.store.take_over_binding(&self.binding)).await;
        let fence =
            taken.map_err(|error| Failure::unavailable(format_args!("cannot take over the binding: {error}")))?;

        if *self.phase.borrow() == Phase::Unfenced {
            self.phase.send(Phase::Fenced);
        }
        Ok(fence)
    }

    /// Ends the run, because an acknowledgement has failed.
    pub(super) fn fail(&self) {
        debug_assert!(self.fence.initialized(), "an acknowledgement needs the fence, and `ended` waits for it");
        self.phase.send(Phase::Failed);
    }

    /// Waits until the run can record no more progress, and returns why.
    pub(super) async fn ended(&self) -> Failure {
        let mut phase = self.phase.subscribe();
        // `self` owns the sender, so the waits cannot fail.
        phase.wait_for(|phase| *phase != Phase::Unfenced).await.ok();
        let Some(fence) = self.fence.get() else { return pending().await };

        let failed = async { phase.wait_for(|phase| *phase == Phase::Failed).await.is_ok() };
        tokio::select! {
            biased;
            () = self.store.wait_until_fenced(fence) => Failure::unavailable("the binding has a later owner"),
            _ = failed => ack_failure(),
        }
    }
}

fn ack_failure() -> Failure {
    Failure::unavailable("an acknowledgement failed, so the messages are repeated from there")
}
