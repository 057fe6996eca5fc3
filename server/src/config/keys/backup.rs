//! Keys for scheduled backups.

use kubemq_management::backup::MAX_KEPT_BACKUPS;

use super::store::check_duration_or_off;
use crate::config::key::Kind;

keys! {
    BACKUP_INTERVAL {
        name: "backup.interval",
        aliases: &[],
        env: &["KUBEMQ_BACKUP_INTERVAL"],
        kind: Kind::Custom { values: "a duration from 1s to 365d, or off", parse: check_duration_or_off },
        deletes_data: true,
        default: "off",
        doc: "How often the leader saves a backup into the bucket, such as `1h`. It needs `bucket.url`. After a backup, \
             the next one waits at least as long as that one took.",
        since: "0.7",
    }

    BACKUP_KEEP {
        name: "backup.keep",
        aliases: &[],
        env: &["KUBEMQ_BACKUP_KEEP"],
        kind: Kind::Number { min: 1, max: MAX_KEPT_BACKUPS as u64, unit: "backups" },
        default: "24",
        doc: "How many whole backups stay in the bucket. The largest value of all nodes applies. Backups from before a \
             start of the whole cluster also stay for `bucket.deleteDelay`.",
        since: "0.7",
    }
}
