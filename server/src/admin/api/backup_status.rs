//! What the overview says about scheduled backups.

use kubemq_api::{Backups, Finding, FindingCode, SavedBackup, Severity};

use super::findings::finding;
use super::{Call, time};

/// Returns `None` if they are off.
pub(super) fn describe(call: &Call) -> Option<Backups> {
    let status = call.management.backups.status()?;
    let last = status.last.map(|manifest| SavedBackup {
        id: manifest.id.to_string(),
        saved_at: time::format(manifest.header.saved_at.saturating_mul(1_000_000_000)),
        bytes: manifest.bytes,
    });

    Some(Backups {
        interval_seconds: status.interval.as_secs(),
        keep: status.keep as u64,
        last,
        running: status.is_running,
        late: status.is_late,
        // The error may name paths and hosts.
        error: status.error.map(|error| if call.is_admin() { error } else { "see the leader's log".to_owned() }),
    })
}

pub(super) fn problem(backups: &Backups) -> Option<Finding> {
    let newest = match &backups.last {
        Some(last) => format!("the newest is from {}", last.saved_at),
        None => "there is none yet".to_owned(),
    };

    if let Some(error) = &backups.error {
        let summary = format!("Scheduled backups are failing, and {newest}: {error}.");
        let advice = "Fix the cause; the leader retries by itself.";
        return Some(finding(FindingCode::BackupFailing, Severity::Warning, summary, advice));
    }
    if !backups.late {
        return None;
    }

    let summary = format!("The scheduled backup is late, and {newest}.");
    let advice = "Check that the cluster is fully upgraded and not on hold, and that the leader has `backup.interval`. If \
                  backups take too long, offload old events or raise the interval.";
    Some(finding(FindingCode::BackupLate, Severity::Warning, summary, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_backup_is_reported_unless_a_failure_explains_it() {
        let code = |late, error: Option<&str>| {
            problem(&Backups { late, error: error.map(str::to_owned), ..Backups::default() }).map(|found| found.code)
        };

        assert_eq!(code(false, None), None);
        assert_eq!(code(true, None), Some(FindingCode::BackupLate));
        assert_eq!(code(true, Some("denied")), Some(FindingCode::BackupFailing));
    }
}
