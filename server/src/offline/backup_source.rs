//! Finds the backup that `verify` or `restore` reads: in a file, a pipe or a bucket.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kubemq_cli::output::{self, Failure, units};
use kubemq_management::backup::{self, BackupId, Download, Summary};
use kubemq_runtime::Runtime;
use kubemq_storage::bucket::Bucket;

use super::backup_file::{self, failed};
use super::progress::{Meter, MeteredInput};
use crate::config::flags::Settings;

/// The max number of missing objects that an error names.
const MAX_NAMED_OBJECTS: usize = 10;

/// The arguments that select a backup.
#[derive(Debug, clap::Args)]
pub(crate) struct SourceArguments {
    /// The backup file, `-` for standard input, or the URL of a bucket
    #[arg(value_name = "FILE|URL", value_parser = kubemq_cli::flags::path())]
    file: PathBuf,
    /// Which of the bucket's backups, as `backup list` shows it [default: the newest]
    #[arg(long, value_name = "ID")]
    id: Option<BackupId>,
}

/// A backup that has been found.
#[derive(Clone)]
pub(crate) struct BackupSource {
    /// Its name in errors.
    pub(crate) name: PathBuf,
    in_bucket: Option<(Arc<dyn Bucket>, BackupId)>,
}

/// Returns the argument if it is the URL of a bucket.
pub(crate) fn as_url(argument: &Path) -> Option<&str> {
    argument.to_str().filter(|text| crate::bucket::is_url(text))
}

/// Opens a bucket with the endpoint and the credentials of a configuration, and lists its backups.
pub(crate) async fn open_bucket(
    url: &str,
    config: Option<PathBuf>,
    runtime: &Runtime,
) -> Result<(Arc<dyn Bucket>, Vec<BackupId>), Failure> {
    let config = Settings::for_data(config, None).load().map_err(|invalid| Failure::Failed(invalid.to_string()))?;
    let bucket = crate::bucket::open(url, &config.bucket, runtime).map_err(Failure::Failed)?;
    let ids = backup::list(&*bucket).await.map_err(|error| failed(Path::new(url), &error))?;

    Ok((bucket, ids))
}

impl SourceArguments {
    pub(crate) async fn find(self, config: Option<PathBuf>, runtime: &Runtime) -> Result<BackupSource, Failure> {
        let Some(url) = as_url(&self.file) else {
            if self.id.is_some() {
                return Err(Failure::Usage("--id needs the URL of a bucket, such as s3://NAME/PREFIX".to_owned()));
            }
            return Ok(BackupSource { name: self.file, in_bucket: None });
        };

        let (bucket, ids) = open_bucket(url, config, runtime).await?;
        let Some(id) = self.id.or(ids.last().copied()) else {
            return Err(Failure::Failed(format!(
                "{url} holds no backups; use the cluster's `bucket.url` with its prefix"
            )));
        };
        if !ids.contains(&id) {
            return Err(Failure::Failed(format!("{url} holds no backup {id}; see `kubemq backup list {url}`")));
        }

        output::note(format_args!("reading backup {id}"));
        Ok(BackupSource { name: format!("backup {id} in {url}").into(), in_bucket: Some((bucket, id)) })
    }
}

impl BackupSource {
    pub(crate) fn is_in_bucket(&self) -> bool {
        self.in_bucket.is_some()
    }

    pub(crate) async fn open(&self, activity: &'static str, runtime: &Runtime) -> Result<MeteredInput, Failure> {
        let meter = Meter::new(activity, &runtime.clock);
        let Some((bucket, id)) = &self.in_bucket else { return backup_file::open(&self.name, meter) };

        let opened = Download::open(Arc::clone(bucket), *id, runtime).await;
        let download = opened.map_err(|error| failed(&self.name, &error))?;
        Ok(MeteredInput { size: download.manifest().bytes, input: Box::new(download), meter })
    }

    /// Fails if the backup's bucket lacks an offloaded object that it names. A file does not say where those are.
    pub(crate) async fn check_objects(&self, summary: &Summary) -> Result<(), Failure> {
        let Some((bucket, _)) = &self.in_bucket else {
            backup_file::note_offloaded(summary.header.offloaded);
            return Ok(());
        };

        let missing = backup::missing_objects(&**bucket, &summary.objects).await;
        let missing = missing.map_err(|error| failed(&self.name, &error))?;
        if missing.is_empty() {
            return Ok(());
        }

        Err(Failure::Failed(format!(
            "{} needs {} that the bucket lacks or has with another size, starting with {}; those events cannot be read \
             until you restore the objects",
            self.name.display(),
            units::count(missing.len() as u64, "offloaded object"),
            missing[..missing.len().min(MAX_NAMED_OBJECTS)].join(", ")
        )))
    }
}
