//! Detects that a file or directory which is in use has been deleted, moved or replaced.
//!
//! Writes to an open file keep succeeding after that, but the next start does not find them.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::Error;

/// A path, and the inode that it led to at first.
///
/// A file system may give a freed inode number to a new file, so keep the file open, or a file in the directory.
#[derive(Clone, Debug)]
pub struct Anchor {
    path: PathBuf,
    inode: Inode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Inode {
    device: u64,
    number: u64,
}

impl Anchor {
    /// Remembers where `path` leads. This blocks the calling thread.
    ///
    /// # Errors
    ///
    /// Fails if the path cannot be looked up.
    pub fn new(path: &Path) -> Result<Self, Error> {
        let inode = look_up(path).map_err(|error| Error::disk("look up", path, error))?;
        Ok(Self { path: path.to_owned(), inode })
    }

    /// Checks that the path still leads there, with one system call. This blocks the calling thread.
    ///
    /// # Errors
    ///
    /// [`Error::Displaced`] if it does not. A lookup that fails for another reason proves nothing, and passes.
    pub fn check(&self) -> Result<(), Error> {
        use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};

        let is_displaced = match look_up(&self.path) {
            Ok(inode) => inode != self.inode,
            Err(error) => matches!(error.kind(), NotFound | NotADirectory | StaleNetworkFileHandle),
        };
        if is_displaced { Err(Error::Displaced { path: self.path.clone() }) } else { Ok(()) }
    }
}

fn look_up(path: &Path) -> io::Result<Inode> {
    let metadata = std::fs::metadata(path)?;
    Ok(Inode { device: metadata.dev(), number: metadata.ino() })
}
