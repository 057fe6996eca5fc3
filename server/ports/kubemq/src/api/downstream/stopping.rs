//! How a stream ends when its node stops. In an outage, that is at once. At a shutdown the stream delivers nothing more,
//! but stays open until its client has settled what it holds, or the time for that is over. Otherwise every planned
//! restart would run the jobs in progress twice.
//!
//! Meanwhile a Get waits as if its queue were empty. An error would make some SDKs close the stream, and lose their acks.

use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_gateway::Error;
use kubemq_gateway::receive::Replacement;
use kubemq_gateway::settle::Held;
use kubemq_gateway::stream::{Ended, ResponseSender, Stop};

use super::{Downstream, Get};

/// How often a stream that is stopping checks whether it can end. Timeouts and other streams close transactions too.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Like [`ResponseSender::ended`], but reports the stop again when `next_check` completes. Cancel safe.
pub(super) async fn ended_or_stopping<T: Send + 'static>(
    sender: &mut ResponseSender<T>,
    next_check: &mut BoxFuture<'static, ()>,
) -> Ended {
    tokio::select! {
        biased;
        ended = sender.ended() => ended,
        () = next_check => Ended::Stopped,
    }
}

impl Downstream {
    /// Stops the deliveries, and sets `end` once no settlement is awaited. Returns the timer for the next call.
    pub(super) fn continue_stopping<E>(&mut self, end: &mut Option<Result<Ended, E>>) -> BoxFuture<'static, ()> {
        self.stopping.raise();

        if end.is_none() && self.awaits_settlements() {
            while let Some(at) = self.done.iter().position(|get| get.held.is_some()) {
                self.restart_done(at);
            }
        } else {
            self.cancel_waiting_gets();
            *end = Some(Ok(Ended::Stopped));
        }

        self.session.runtime().clock.sleep(CHECK_INTERVAL)
    }

    fn awaits_settlements(&self) -> bool {
        if self.session.caller.stop.settle_until().is_none_or(|deadline| self.now() >= deadline) {
            return false;
        }

        if self.has_polled {
            !self.transactions.are_all_closed()
        } else {
            self.session.gateway().settlements().has_transactions()
        }
    }
}

impl Get {
    /// Takes messages. Once `stopping` is raised, it releases those that it has, and returns `None` when its wait ends.
    pub(super) async fn take_unless(
        &mut self,
        stopping: &Stop,
        replacement: Option<Replacement>,
    ) -> Option<Result<Held, Error>> {
        tokio::select! {
            biased;
            () = stopping.raised() => {}
            taken = self.take(replacement) => return Some(taken),
        }

        let clock = &self.consumer.session().runtime().clock;
        clock.sleep(self.wait_end.since(clock.now())).await;
        None
    }
}
