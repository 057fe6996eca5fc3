//! Small text files that are read and replaced as a whole.

use std::path::Path;

use bytes::Bytes;

use super::Disk;
use crate::Error;

/// The max bytes that are read.
const MAX_BYTES: usize = 16 << 10;

/// Returns the text of a file, or `None` if there is no such file.
///
/// # Errors
///
/// Fails on an I/O error.
pub async fn read(disk: &dyn Disk, path: &Path) -> Result<Option<String>, Error> {
    match disk.open(path).await {
        Err(error) if error.is_missing() => Ok(None),
        file => Ok(Some(String::from_utf8_lossy(&file?.read_at(0, MAX_BYTES).await?).into_owned())),
    }
}

/// Replaces the file `name` in `dir` atomically and durably, by way of the file `NAME.temporary`.
///
/// # Errors
///
/// Fails on an I/O error.
pub async fn write(disk: &dyn Disk, dir: &Path, name: &str, text: String) -> Result<(), Error> {
    let temporary = dir.join(format!("{name}.temporary"));
    remove(disk, &temporary).await?;
    let file = disk.create(&temporary).await?;
    file.write_at(0, &[Bytes::from(text)]).await?;
    file.sync_data().await?;
    disk.rename(&temporary, &dir.join(name)).await?;
    disk.sync_dir(dir).await
}

/// Removes a file if it exists.
///
/// # Errors
///
/// Fails on an I/O error.
pub async fn remove(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    match disk.remove(path).await {
        Err(error) if error.is_missing() => Ok(()),
        removed => removed,
    }
}
