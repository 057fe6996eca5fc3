//! `kubemq backup list`: shows the backups in a bucket. It needs no running node.

use std::path::PathBuf;

use kubemq_cli::management::Management;
use kubemq_cli::output::{self, Failure, Format, units};
use kubemq_management::backup::{BackupError, Manifest};
use kubemq_runtime::chain;
use kubemq_storage::bucket::BucketError;

use crate::offline::backup_file::to_timestamp;
use crate::offline::backup_source::open_bucket;
use crate::offline::failure;

pub(super) async fn list(management: &Management, url: &str, config: Option<PathBuf>) -> Result<(), Failure> {
    let (bucket, ids) = open_bucket(url, config, management.runtime()).await?;
    let mut manifests = Vec::new();
    let mut errors = Vec::new();

    for id in ids {
        match Manifest::read(&*bucket, id).await {
            Ok(manifest) => manifests.push(manifest),
            // It has just expired.
            Err(BackupError::Object { source: BucketError::NotFound, .. }) => {}
            // One corrupt manifest must not hide the other backups.
            Err(error @ BackupError::CorruptObject(_)) => errors.push(chain(&error).to_string()),
            Err(error) => return Err(failure(error)),
        }
    }

    if management.output() == Format::Json {
        output::json(&manifests)?;
    } else if manifests.is_empty() {
        output::note(format_args!("{url} holds no backups"));
    } else {
        let rows: Vec<Vec<String>> = manifests.iter().map(row).collect();
        output::table(&["ID", "SAVED", "SIZE", "OFFLOADED", "VERSION", "CLUSTER"], &rows)?;
    }

    if errors.is_empty() { Ok(()) } else { Err(Failure::Failed(errors.join("; "))) }
}

fn row(manifest: &Manifest) -> Vec<String> {
    let header = &manifest.header;

    vec![
        manifest.id.to_string(),
        to_timestamp(header.saved_at).to_string(),
        units::size(manifest.bytes),
        units::size(header.offloaded.map_or(0, |totals| totals.bytes)),
        header.version.clone(),
        header.cluster_id.map(|id| id.to_string()).unwrap_or_default(),
    ]
}
