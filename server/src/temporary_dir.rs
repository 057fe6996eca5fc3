//! The data directory of `kubemq server --temporary`, from its creation to its removal.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use kubemq_cli::output;
use kubemq_storage::fs::real::LOCK_FILE_NAME;
use ring::rand::SystemRandom;

use crate::data_dir::FORMAT_FILE;

/// The start of the directory's name.
const PREFIX: &str = "kubemq-temporary-";
/// A removal fails if one of the node's threads creates a file at the same time.
const REMOVAL_ATTEMPTS: usize = 5;

/// A directory that is removed when this value is dropped.
pub(crate) struct TemporaryDir(PathBuf);

impl TemporaryDir {
    /// Creates a directory that only this user can enter. First removes those that killed brokers have left behind.
    pub(crate) fn create() -> io::Result<Self> {
        let parent = std::path::absolute(std::env::temp_dir())?;
        remove_abandoned(&parent);

        let random = ring::rand::generate(&SystemRandom::new()).map_err(|_| io::Error::other("no random numbers"))?;
        let path = parent.join(format!("{PREFIX}{:016x}", u64::from_le_bytes(random.expose())));
        if path.to_str().is_none() {
            return Err(io::Error::other("its path is not valid UTF-8"));
        }

        DirBuilder::new().mode(0o700).create(&path)?;
        Ok(Self(path))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        if let Err(error) = remove(&self.0) {
            output::note(format_args!("warning: could not remove {}: {error}", self.0.display()));
        }
    }
}

fn remove(dir: &Path) -> io::Result<()> {
    let attempt = || match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    };

    (1..REMOVAL_ATTEMPTS).fold(attempt(), |removed, _| removed.or_else(|_| attempt()))
}

fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(PREFIX) && is_abandoned(&entry.path()) {
            // The next start tries again.
            remove(&entry.path()).ok();
        }
    }
}

/// Returns whether this is our user's directory, and its broker has ended.
#[expect(clippy::disallowed_types, reason = "this runs before the node and its disk interface exist")]
fn is_abandoned(dir: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    let is_ours = fs::symlink_metadata(dir).is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == user);
    // A broker writes this file after it has taken the lock, so one that is just starting is left alone.
    if !is_ours || !dir.join(FORMAT_FILE).exists() {
        return false;
    }

    fs::File::options().write(true).open(dir.join(LOCK_FILE_NAME)).is_ok_and(|lock| lock.try_lock().is_ok())
}
