//! The files of segments: those that were used last are open, the others are opened again when they are read. A log has
//! more files than its process may have open.
//!
//! The file that is being written is not closed meanwhile: its writer holds it besides.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::Error;
use crate::fs::{Disk, File};

/// Files that stay open although nobody reads them now.
pub(super) const OPEN: usize = 32;

/// The file of a segment. While somebody holds this, it is neither removed nor written again.
pub(crate) struct SegmentFile {
    pub(crate) path: PathBuf,
    /// Changes only together with the list of open files.
    open: Mutex<Option<Arc<dyn File>>>,
}

impl SegmentFile {
    /// Returns the file at `path`, which is opened when it is read.
    pub(crate) fn at(path: PathBuf) -> Arc<Self> {
        Arc::new(Self { path, open: Mutex::new(None) })
    }
}

/// See the module.
pub(crate) struct OpenFiles {
    disk: Arc<dyn Disk>,
    /// Those that are open, the one that was used last at the end.
    open: Mutex<VecDeque<Weak<SegmentFile>>>,
}

impl OpenFiles {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, open: Mutex::default() }
    }

    /// Returns the file at `path`, which is open.
    pub(crate) fn add(&self, path: PathBuf, file: &Arc<dyn File>) -> Arc<SegmentFile> {
        let segment = SegmentFile::at(path);
        self.keep(&segment, file);
        segment
    }

    /// Returns a file to be read or written, opened if need be.
    pub(crate) async fn open(&self, segment: &Arc<SegmentFile>) -> Result<Arc<dyn File>, Error> {
        let open = segment.open.lock().clone();
        let file = match open {
            Some(file) => file,
            None => match self.disk.open(&segment.path).await {
                Err(error) if error.is_out_of_files() => {
                    self.close();
                    self.disk.open(&segment.path).await?
                }
                opened => opened?,
            },
        };
        self.keep(segment, &file);
        Ok(file)
    }

    /// Closes what nobody reads now: something else needs a file more.
    pub(crate) fn close(&self) {
        close_all_but(0, &mut self.open.lock());
    }

    fn keep(&self, segment: &Arc<SegmentFile>, file: &Arc<dyn File>) {
        let mut open = self.open.lock();
        open.retain(|other| other.strong_count() > 0 && other.as_ptr() != Arc::as_ptr(segment));
        open.push_back(Arc::downgrade(segment));
        *segment.open.lock() = Some(Arc::clone(file));
        close_all_but(OPEN, &mut open);
    }
}

fn close_all_but(most: usize, open: &mut VecDeque<Weak<SegmentFile>>) {
    while open.len() > most {
        if let Some(oldest) = open.pop_front().and_then(|oldest| oldest.upgrade()) {
            *oldest.open.lock() = None;
        }
    }
}
