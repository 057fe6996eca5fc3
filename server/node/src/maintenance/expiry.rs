//! Removes expired messages in the background. In a queue without consumers they would otherwise use disk space
//! forever.
//!
//! Consumers skip and remove the expired messages that they encounter. In addition, the leader scans the state's expiry
//! lists every few seconds and proposes to drop what has expired. A message in flight is left to its consumer and
//! checked again later. Recently expired messages are also left to consumers, because their responses report how many
//! messages expired.

use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{DropReason, ExpiryKey, Operation};

use crate::catalog::Catalog;
use crate::replication::replica::Replica;

/// How often the expiry lists are scanned.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// How long an expired message is left for consumers to find, in nanoseconds.
const GRACE_PERIOD_NANOS: u64 = 10_000_000_000;
/// How many expiry lists are scanned under one lock.
const LISTS_PER_STEP: usize = 1_024;
/// The delay after each step, which lets other tasks take the lock.
const STEP_DELAY: Duration = Duration::from_millis(10);
/// How many steps each scan spends on lists that expire later, to remove messages that were already settled.
const LOOKAHEAD_STEPS: usize = 8;

/// Drops expired messages until the node stops. Only a leader's proposals take effect.
pub(crate) async fn drop_expired_messages(replica: Replica) {
    let clock = replica.runtime().clock.clone();
    let mut later = ExpiryKey::default();
    loop {
        clock.sleep(SCAN_INTERVAL).await;
        Catalog::new(&replica).wait_until_active_leader().await;
        let mut next = Some(ExpiryKey::default());
        while let Some(from) = next.filter(|from| !from.is_after(cutoff(&replica))) {
            next = scan_step(&replica, from).await;
        }
        for _ in 0..LOOKAHEAD_STEPS {
            later = scan_step(&replica, later).await.unwrap_or_default();
            if later == ExpiryKey::default() {
                break;
            }
        }
    }
}

/// Returns the time, in nanoseconds, before which expired messages are no longer left to consumers.
fn cutoff(replica: &Replica) -> u64 {
    replica.time().0.saturating_sub(GRACE_PERIOD_NANOS)
}

/// Scans one step of expiry lists and drops the expired messages. Returns where to continue.
async fn scan_step(replica: &Replica, from: ExpiryKey) -> Option<ExpiryKey> {
    let until = cutoff(replica);
    let (expired, next) = replica.dispatcher().queues().expired(from, until, LISTS_PER_STEP);
    let reason = DropReason::Expired;
    let operations: Vec<Bytes> = expired
        .into_iter()
        .filter(|(_, sequences)| !sequences.is_empty())
        .flat_map(|(channel, sequences)| sequences.split().into_iter().map(move |sequences| (channel, sequences)))
        .map(|(channel, sequences)| Operation::Drop { channel, sequences, reason }.to_bytes())
        .collect();
    if !operations.is_empty()
        && let Err(error) = replica.propose(operations).await
    {
        tracing::debug!(%error, "could not drop expired messages; will retry");
    }
    if next.is_some() {
        replica.runtime().clock.sleep(STEP_DELAY).await;
    }
    next
}
