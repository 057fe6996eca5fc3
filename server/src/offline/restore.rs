//! `kubemq backup restore`. The `FORMAT` file is written last, so no server starts on an interrupted restore. Another
//! restore replaces its files.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use kubemq_cli::output::{self, Failure, Format};
use kubemq_management::backup::{self, BackupError, Directory, Summary};
use kubemq_node::membership::ClusterId;
use kubemq_raft::Error as RaftError;
use kubemq_storage::fs::small;
use serde_json::json;

use super::backup_file::{failed, show};
use super::backup_source::BackupSource;
use crate::data_dir::{self, DataDir, FORMAT_FILE, RESTORING_FILE};
use crate::offline::{self, failure};

/// What an empty directory may contain besides hidden files: our lock file, and what a new file system comes with.
const IGNORED_NAMES: [&str; 2] = ["lock", "lost+found"];
/// The restored log's segments are at most this fraction of the free space, because it allocates three of them. The
/// server uses its own setting for later ones.
const SEGMENTS_PER_DISK: u64 = 64;
const MIN_SEGMENT_BYTES: u64 = 1 << 20;

pub(crate) async fn run(source: BackupSource, directory: Directory, format: Format) -> Result<(), Failure> {
    let data = directory.data.clone();
    let runtime = directory.runtime.clone();
    let (summary, id) = offline::on_thread(&runtime, restore(source.clone(), directory)).await?;
    if format == Format::Json {
        output::json(&json!({"data": data.to_string_lossy(), "cluster_id": id, "backup": summary}))?;
    } else {
        show(&summary, format)?;
        output::line(format_args!("restored into {} as cluster {id}", data.display()))?;
    }
    output::note(format_args!(
        "Start this node, alone or with --peers, and any other nodes with empty data directories.\n\
         Bindings, retention and expiry are on hold until you run `kubemq cluster resume`.\n\
         Users have the passwords and grants of the backup, even if they were deleted since.\n\
         Messages that were consumed after the backup are delivered again.\n\
         New stored events get much higher sequences, so that readers with their own position miss none."
    ));
    if source.is_in_bucket() || !summary.objects.is_empty() {
        output::note(format_args!("{}", offline::ADOPT_ADVICE));
    }

    // Everything else is restored, so this is no reason to leave the operator without a cluster.
    if let Err(problem) = source.check_objects(&summary).await {
        output::note(format_args!("warning: {problem}"));
    }
    Ok(())
}

async fn restore(source: BackupSource, mut directory: Directory) -> Result<(Summary, ClusterId), Failure> {
    let mut input = source.open("restoring", &directory.runtime).await?;
    if !directory.data.exists() {
        directory.disk.create_dir_all(&directory.data).await.map_err(failure)?;
        crate::permissions::make_private(&directory.data);
    }

    let free = directory.disk.free_space(&directory.data).await.map_err(failure)?;
    directory.log.segment_bytes = directory.log.segment_bytes.min((free / SEGMENTS_PER_DISK).max(MIN_SEGMENT_BYTES));

    let Directory { disk, data, .. } = &directory;
    require_empty(data)?;
    let _lock = DataDir::open_without_format(Arc::clone(disk), data.clone()).await.map_err(failure)?;
    // Another process may have written files just before the lock was taken.
    require_empty(data)?;
    let restoring = async {
        remove_contents(data).map_err(|error| failed(data, &error))?;
        small::write(&**disk, data, RESTORING_FILE, String::new()).await.map_err(failure)?;
        let restored = backup::restore(&mut input, &directory)
            .await
            .map_err(|error| restore_failure(&source.name, data, &error))?;
        data_dir::ignore_in_git(&**disk, data).await;
        data_dir::write_format(&**disk, data).await.map_err(failure)?;
        small::remove(&**disk, &data.join(RESTORING_FILE)).await.map_err(failure)?;
        Ok(restored)
    };
    restoring.await.inspect_err(|_| {
        if let Err(error) = remove_contents(data) {
            output::note(format_args!("could not remove the partial files in {}: {error}", data.display()));
        }
    })
}

fn restore_failure(file: &Path, data: &Path, error: &BackupError) -> Failure {
    match error {
        BackupError::Storage(cause) | BackupError::Scratch(cause) | BackupError::Raft(RaftError::Storage(cause))
            if cause.is_disk_full() =>
        {
            Failure::Failed(format!(
                "the backup does not fit on the disk of {}: free some space or use a larger disk",
                data.display()
            ))
        }
        _ => failed(file, error),
    }
}

fn contents(data: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(data)?.collect::<io::Result<Vec<_>>>()?.into_iter();
    let is_ignored =
        |name: &str| data_dir::is_hidden(name) || IGNORED_NAMES.iter().any(|it| name.eq_ignore_ascii_case(it));
    Ok(entries.filter(|entry| !is_ignored(&entry.file_name().to_string_lossy())).map(|entry| entry.path()).collect())
}

/// Fails unless the directory is empty or holds only the files of an interrupted restore.
fn require_empty(data: &Path) -> Result<(), Failure> {
    let was_interrupted = data.join(RESTORING_FILE).exists() && !data.join(FORMAT_FILE).exists();
    if was_interrupted || contents(data).map_err(|error| failed(data, &error))?.is_empty() {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "{} is not empty, and a restore overwrites nothing: stop the server and move the files away, or choose another \
         directory with --data",
        data.display()
    )))
}

fn remove_contents(data: &Path) -> io::Result<()> {
    contents(data)?
        .iter()
        .try_for_each(|path| if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) })
}
