//! What the overview says about the backups in the bucket.

use kubemq_api::{Backups, Finding, FindingCode, SavedBackup, Severity};
use kubemq_api_codec::time;
use kubemq_management::backup::{BackupState, BackupStatus, Manifest};

use super::Call;
use crate::describe::{counted, finding};

pub(super) fn describe(call: &Call, status: &BackupStatus) -> Backups {
    // The error may name paths and hosts.
    let show = |error: &str| if call.is_admin() { error.to_owned() } else { "see the leader's log".to_owned() };

    Backups {
        interval_seconds: status.interval.map_or(0, |interval| interval.as_secs()),
        keep: status.keep as u64,
        last: status.last.as_ref().map(saved),
        running: status.is_running,
        late: status.is_late,
        error: status.error.as_deref().map(show),
        inherited: status.backups.values().filter(|state| **state == BackupState::Inherited).count() as u64,
    }
}

pub(super) fn saved(manifest: &Manifest) -> SavedBackup {
    SavedBackup {
        id: manifest.id.to_string(),
        saved_at: time::format(manifest.header.saved_at.saturating_mul(1_000_000_000)),
        bytes: manifest.bytes,
    }
}

/// Reports what the leader's checks have not found in the bucket.
pub(super) fn gaps(status: &BackupStatus) -> Vec<Finding> {
    let mut findings = Vec::new();

    if status.missing_objects > 0 {
        let summary = format!("The bucket lacks {} with offloaded events.", counted(status.missing_objects, "object"));
        let advice =
            "Consumers stop at those events. Copy the objects that `kubemq bucket check` lists into the bucket.";
        findings.push(finding(FindingCode::ObjectsMissing, Severity::Error, summary, advice));
    }

    if let Some((newest, gap)) = status.gaps().last() {
        let backups = counted(status.gaps().count() as u64, "kept backup");
        let summary = format!("{backups} cannot be restored in full. The newest is {newest}: {gap}.");
        let advice = "Find out what removes objects from the bucket. Put them back, or run `kubemq backup delete`.";
        findings.push(finding(FindingCode::BackupIncomplete, Severity::Warning, summary, advice));
    }
    findings
}

pub(super) fn problem(backups: &Backups) -> Option<Finding> {
    let newest = match &backups.last {
        Some(last) => format!("the newest is from {}", last.saved_at),
        None => "there is no whole one".to_owned(),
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
