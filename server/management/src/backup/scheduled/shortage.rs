//! Decides when a backup is canceled for the sake of disk space. A disk that would be just as full without the backup is no
//! reason.

use std::time::Duration;

use kubemq_gateway::Gateway;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// For how long a backup may keep a full disk from being freed.
const MAX_BLOCKING_TIME: Duration = Duration::from_secs(10);

/// Waits until the node needs the disk space that a backup keeps it from freeing.
pub(super) async fn wait_for_disk_shortage(gateway: &Gateway) {
    let clock = &gateway.runtime().clock;
    let log = gateway.backup_source().log();
    let free_at_start = log.free_bytes().unwrap_or(0);
    let usable_at_start = free_at_start.saturating_sub(log.reserve_bytes());
    // A disk at its limit loses half of its usable space all the time.
    let had_space = usable_at_start > log.reserve_bytes();
    let mut unblocked_at = clock.now();

    loop {
        clock.sleep(CHECK_INTERVAL).await;

        let free = log.free_bytes().unwrap_or(0);
        let is_filling_up = had_space && log.is_disk_low() && free < log.reserve_bytes() + usable_at_start / 2;
        // Settlements need the rest of the reserve.
        let is_running_out = log.is_nearly_full() && free < log.segment_bytes().min(free_at_start / 2);
        if !(log.is_nearly_full() && gateway.backup_source().withholds_space()) {
            unblocked_at = clock.now();
        }

        if is_filling_up || is_running_out || clock.now().since(unblocked_at) >= MAX_BLOCKING_TIME {
            return;
        }
    }
}
