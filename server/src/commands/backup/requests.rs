//! `kubemq backup now` and `kubemq backup delete`, which ask the leader and wait until it has acted.

use std::time::Duration;

use kubemq_api::{BackupDeletion, BackupList, BackupRequest, BackupState};
use kubemq_cli::management::{Management, Method};
use kubemq_cli::output::{self, Failure, units};
use serde::de::DeserializeOwned;
use serde_json::json;

const BACKUPS: &str = "/api/v1/backups";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A request outlasts a failover, so the command waits this long for a broker that does not respond.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn back_up_now(management: &Management) -> Result<(), Failure> {
    let request: BackupRequest = management.send(Method::POST, &format!("{BACKUPS}/requests"), &json!({})).await?;
    let path = format!("{BACKUPS}/requests/{}", request.number);

    loop {
        let request: BackupRequest = poll(management, &path).await?;
        if let Some(error) = request.error {
            return Err(Failure::Failed(format!("the backup failed: {error}")));
        }
        if let Some(backup) = request.backup {
            let text = format!("saved backup {} ({})", backup.id, units::size(backup.bytes));
            return Ok(output::result(management.output(), &backup, text)?);
        }
    }
}

/// Returns the ids of the backups that stay until an operator deletes them.
pub(super) async fn inherited(management: &Management) -> Result<Vec<String>, Failure> {
    let list: BackupList = management.get(BACKUPS).await?;

    Ok(list.items.into_iter().filter(|backup| backup.state == BackupState::Inherited).map(|backup| backup.id).collect())
}

pub(super) async fn delete(management: &Management, ids: Vec<String>, is_confirmed: bool) -> Result<(), Failure> {
    let backups = units::count(ids.len() as u64, "backup");
    let deletion = BackupDeletion { ids };

    if !deletion.ids.is_empty() {
        output::announce(&format!("This will delete {backups}: {}.", deletion.ids.join(", ")), is_confirmed)?;
        management.send::<BackupDeletion>(Method::POST, &format!("{BACKUPS}/delete"), &deletion).await?;
        wait_until_deleted(management, &deletion.ids).await?;
    }
    Ok(output::result(management.output(), &deletion, format!("deleted {backups}"))?)
}

async fn wait_until_deleted(management: &Management, ids: &[String]) -> Result<(), Failure> {
    loop {
        let list: BackupList = poll(management, BACKUPS).await?;
        let Some(remaining) = list.items.iter().find(|backup| ids.contains(&backup.id)) else { return Ok(()) };

        let obstacle = match remaining.state {
            BackupState::Retained => Some(format!("the bucket's retention policy protects {}", remaining.id)),
            BackupState::Expired => list.deletion_error,
            _ => None,
        };
        if let Some(obstacle) = obstacle {
            return Err(Failure::Failed(format!("{obstacle}; the leader keeps trying")));
        }
    }
}

/// Waits briefly, and then reads `path`.
async fn poll<T: DeserializeOwned>(management: &Management, path: &str) -> Result<T, Failure> {
    let clock = &management.runtime().clock;
    let deadline = clock.now() + OUTAGE_TIMEOUT;

    loop {
        clock.sleep(POLL_INTERVAL).await;
        match management.poll(path).await? {
            Err(_) if clock.now() < deadline => {}
            result => return result,
        }
    }
}
