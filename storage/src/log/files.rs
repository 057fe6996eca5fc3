//! An LRU cache of open segment files. Other files are reopened when they are read, because a log can have more files
//! than the process may keep open.
//!
//! The file that is being written stays open regardless, because the writer holds its own handle.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::Error;
use crate::fs::{Disk, File};

/// Max idle files that are kept open.
pub const MAX_OPEN_FILES: usize = 32;

/// A segment's file. It is neither removed nor recycled while a reference to this exists.
pub(crate) struct SegmentFile {
    pub(crate) path: PathBuf,
    /// Changed only together with the list of open files.
    open: Mutex<Option<Arc<dyn File>>>,
}

impl SegmentFile {
    /// Returns a reference to the file at `path`, which is opened on first use.
    pub(crate) fn at(path: PathBuf) -> Arc<Self> {
        Arc::new(Self { path, open: Mutex::new(None) })
    }
}

/// The segment files that are open. The least recently used one is closed first.
pub(crate) struct OpenFiles {
    disk: Arc<dyn Disk>,
    /// The open files, most recently used last.
    open: Mutex<VecDeque<Weak<SegmentFile>>>,
}

impl OpenFiles {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, open: Mutex::default() }
    }

    /// Adds the already open file at `path`.
    pub(crate) fn add(&self, path: PathBuf, file: &Arc<dyn File>) -> Arc<SegmentFile> {
        let segment = SegmentFile::at(path);
        self.touch(&segment, file);
        segment
    }

    /// Returns a handle to the file, opening it if necessary.
    pub(crate) async fn open(&self, segment: &Arc<SegmentFile>) -> Result<Arc<dyn File>, Error> {
        let open = segment.open.lock().clone();
        let file = match open {
            Some(file) => file,
            None => match self.disk.open(&segment.path).await {
                Err(error) if error.is_out_of_files() => {
                    self.close_idle();
                    self.disk.open(&segment.path).await?
                }
                opened => opened?,
            },
        };
        self.touch(segment, &file);
        Ok(file)
    }

    /// Closes all idle files, to free file descriptors for something else.
    pub(crate) fn close_idle(&self) {
        close_all_but(0, &mut self.open.lock());
    }

    fn touch(&self, segment: &Arc<SegmentFile>, file: &Arc<dyn File>) {
        let mut open = self.open.lock();
        open.retain(|other| other.strong_count() > 0 && other.as_ptr() != Arc::as_ptr(segment));
        open.push_back(Arc::downgrade(segment));
        *segment.open.lock() = Some(Arc::clone(file));
        close_all_but(MAX_OPEN_FILES, &mut open);
    }
}

fn close_all_but(limit: usize, open: &mut VecDeque<Weak<SegmentFile>>) {
    while open.len() > limit {
        if let Some(oldest) = open.pop_front().and_then(|oldest| oldest.upgrade()) {
            *oldest.open.lock() = None;
        }
    }
}
