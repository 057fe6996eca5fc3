//! Deletes idle channels. The number of channels is limited, and some applications use one for each job or session.
//!
//! A channel is deleted only if it is empty, has no subscriber offsets, was not created explicitly and has been unused
//! for a long time. The leader proposes the deletion unless the channel is in use or paused, and the state machine makes
//! the final decision: a message that is applied before the proposal keeps the channel. A later client gets a new
//! channel with the same name.

use std::time::Duration;

use kubemq_broker::{ChannelId, Limits, Operation};
use kubemq_replica::catalog::Catalog;
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::{ClusterClock, Proposer, Replica, Unavailable};
use kubemq_runtime::Clock;

use super::retention::shared::MemberRetention;

/// The minimum time between two scans of all channels.
const MIN_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum time between two scans of all channels.
const MAX_SCAN_INTERVAL: Duration = Duration::from_secs(15);
/// How many channels are scanned under one lock.
const CHANNELS_PER_STEP: usize = 1_024;
/// The delay after each step, which lets other tasks take the lock.
const STEP_DELAY: Duration = Duration::from_millis(10);
/// The idle timeout that applies when the channel limit is nearly reached.
const IDLE_TIMEOUT_NEAR_LIMIT: Duration = Duration::from_secs(60);

/// Deletes idle channels.
pub(crate) struct IdleChannels {
    clock: Clock,
    time: ClusterClock,
    shared_state: SharedState,
    catalog: Catalog,
    proposer: Proposer,
}

impl IdleChannels {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            clock: replica.runtime().clock.clone(),
            time: replica.clock(),
            shared_state: replica.shared_state().clone(),
            catalog: Catalog::new(replica),
            proposer: replica.proposer(),
        }
    }

    /// Deletes channels that have been unused for longer than every member allows, until the node stops. Only a leader's
    /// proposals take effect.
    pub(crate) async fn run(self, mut retention: MemberRetention) {
        let Some(own_idle) = retention.own().idle else { return };
        let clock = &self.clock;
        loop {
            self.catalog.wait_until_active_leader().await;
            // Sleep before the first scan too, so that the clients of the previous leader have time to reconnect.
            clock.sleep((own_idle / 4).clamp(MIN_SCAN_INTERVAL, MAX_SCAN_INTERVAL)).await;
            let Some(idle) = retention.of_members().and_then(|members| members.idle()) else { continue };
            if let Err(error) = self.scan(idle).await {
                tracing::debug!(%error, "could not delete idle channels; will retry");
            }
        }
    }

    /// Scans all channels once and deletes the idle ones.
    async fn scan(&self, idle: Duration) -> Result<(), Unavailable> {
        let mut from = Some(ChannelId::default());
        while let Some(first) = from {
            let now = self.time.now().0;
            let (channels, next) = self.shared_state.view(|view| {
                let idle_timeout = idle_timeout(idle, view.state().channel_count(), view.state().limits());
                let before = now.saturating_sub(u64::try_from(idle_timeout.as_nanos()).unwrap_or(u64::MAX));
                let (mut channels, next) = view.state().idle(first, before, CHANNELS_PER_STEP);
                let has_pause = |channel| view.is_paused(channel) || !view.paused_keys(channel).is_empty();
                channels.retain(|(channel, _)| !view.is_used(*channel) && !has_pause(*channel));
                (channels, next)
            });
            if !channels.is_empty() {
                let delete = |(channel, last_activity)| Operation::DeleteIfIdle { channel, last_activity }.to_bytes();
                self.proposer.propose(channels.into_iter().map(delete).collect()).await?;
            }
            self.clock.sleep(STEP_DELAY).await;
            from = next;
        }
        Ok(())
    }
}

/// Returns how long a channel must be idle to be deleted. It is shorter than configured once 90% of the channel limit
/// is used.
fn idle_timeout(idle: Duration, channels: u64, limits: &Limits) -> Duration {
    if channels >= limits.channels - limits.channels / 10 { idle.min(IDLE_TIMEOUT_NEAR_LIMIT) } else { idle }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_idle_timeout_is_at_most_a_minute_near_the_channel_limit() {
        let day = Duration::from_secs(24 * 3600);
        let second = Duration::from_secs(1);
        let limits = Limits { channels: 100, ..Limits::default() };
        let rows = [
            (day, 0, day),
            (day, 89, day),
            (day, 90, IDLE_TIMEOUT_NEAR_LIMIT),
            (day, 100, IDLE_TIMEOUT_NEAR_LIMIT),
            (second, 100, second),
        ];
        for (idle, channels, expected) in rows {
            assert_eq!(idle_timeout(idle, channels, &limits), expected, "{channels} channels");
        }
    }
}
