//! Writes body files, one at a time. It is part of the file manager's task, which alone changes their list.

use std::sync::Arc;

use kubemq_runtime::chain;

use super::file::UnsealedFile;
use crate::fs::small;
use crate::log::Body;
use crate::log::entry::ROW_BYTES;
use crate::log::frame::{Frame, Kind};
use crate::log::group::GroupBuilder;
use crate::log::segment::{self, Header, SegmentKind};
use crate::log::shared::Shared;
use crate::{Error, LogId, Parts};

/// Consecutive parts of an entry share a frame of up to this size, so that a copy is hardly larger than the entry. A
/// read takes whole frames.
const MAX_SHARED_FRAME_BYTES: usize = 2 << 10;

pub(crate) struct BodyWriter {
    shared: Arc<Shared>,
    current: Option<UnsealedFile>,
    /// Files that get no more bodies, and whose footer is not written yet, for example because the disk is full.
    finished: Vec<UnsealedFile>,
}

impl BodyWriter {
    pub(crate) fn new(shared: Arc<Shared>, finished: Vec<UnsealedFile>) -> Self {
        Self { shared, current: None, finished }
    }

    /// Writes bodies and syncs them.
    pub(crate) async fn insert(&mut self, mut bodies: Vec<Body>) -> Result<(), Error> {
        bodies.sort_by_key(|body| (body.entry, body.part));
        let max_bytes = self.shared.options.group_bytes;

        let mut frames = frames_of(&bodies).peekable();
        while frames.peek().is_some() {
            let mut group = GroupBuilder::new();
            while let Some(frame) = frames.next_if(|frame| group.is_empty() || group.length + frame.size() <= max_bytes)
            {
                group.push(frame, None);
            }

            if let Err(error) = self.write(group).await {
                self.abandon().await;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Seals the current file, so that later bodies go to a new one.
    pub(crate) async fn finish_file(&mut self) {
        self.finished.extend(self.current.take());
        self.seal_finished().await;
    }

    /// Writes the footers that are missing. Until that succeeds, a file only takes more memory.
    pub(crate) async fn seal_finished(&mut self) {
        while let Some(finished) = self.finished.last() {
            let sealed = async { finished.seal(&*self.shared.files.open(&finished.segment.file).await?).await };
            if let Err(error) = sealed.await {
                tracing::debug!(error = %chain(&error), "failed to write the footer of a body file; will retry");
                return;
            }
            self.finished.pop();
        }
    }

    /// Forgets removed files, whose numbers must be sorted.
    pub(crate) fn forget(&mut self, removed: &[u64]) {
        if removed.is_empty() {
            return;
        }
        self.current.take_if(|file| removed.contains(&file.segment.number));
        self.finished.retain(|file| !removed.contains(&file.segment.number));

        let before = self.shared.body_files();
        let after = Arc::new(before.changed(removed, Vec::new()));
        self.shared.index.lock().body_files = after;
    }

    async fn write(&mut self, group: GroupBuilder) -> Result<(), Error> {
        if self.current.as_ref().is_none_or(|file| file.is_full(self.shared.options.segment_bytes)) {
            self.finish_file().await;
            self.create_file().await?;
        }
        let Some(current) = &mut self.current else { return Err(Error::Closed) };

        let start = current.segment.end;
        let file = self.shared.files.open(&current.segment.file).await?;
        current.write(&*file, group).await?;

        let segment = current.segment.clone();
        self.shared.record_write(segment.number, start..segment.end);
        let before = self.shared.body_files();
        let after = before.changed(&[segment.number], vec![(segment.clone(), current.extents.clone())]);

        let mut index = self.shared.index.lock();
        index.body_files = Arc::new(after);
        index.segments.insert(segment.number, segment);
        Ok(())
    }

    async fn create_file(&mut self) -> Result<(), Error> {
        let shared = &self.shared;
        let number = shared.new_number();
        let path = segment::path(&shared.dir, number);
        let file = shared.disk.create(&path).await?;
        self.current = Some(UnsealedFile::new(number, shared.files.add(path, &file)));

        let header = Header { kind: SegmentKind::Bodies, number, previous: 0, first_sequence: 1, reused: false };
        file.write_at(0, &[header.encode()]).await?;
        // Sync the header before the directory entry. A file with a torn header would look like a corrupt log segment.
        file.sync_data().await?;
        shared.disk.sync_dir(&shared.dir).await
    }

    /// Abandons the current file after a failure. Its end is uncertain, so later bodies go to a new file. If it has no
    /// bodies, it is removed; otherwise every retry on a full disk would leave less free space.
    async fn abandon(&mut self) {
        if let Some(empty) = self.current.take_if(|file| file.segment.parts == 0)
            && let Err(error) = small::remove(&*self.shared.disk, &empty.segment.file.path).await
        {
            tracing::warn!(error = %chain(&error), "failed to remove a body file after a failed write");
        }
        self.finish_file().await;
    }
}

/// Returns the frames for bodies that are in log order.
fn frames_of(mut bodies: &[Body]) -> impl Iterator<Item = Frame> {
    std::iter::from_fn(move || {
        let first = bodies.first()?;
        let mut bytes = 0;
        let shares_frame = |(body, position): &(&Body, usize)| {
            bytes += body.bytes.len() + ROW_BYTES;
            let is_next = body.entry == first.entry && usize::from(body.part) == usize::from(first.part) + position;
            is_next && bytes <= MAX_SHARED_FRAME_BYTES
        };
        let count = bodies.iter().zip(0..).take_while(shares_frame).count().max(1);

        let id = LogId { term: 0, node: u64::from(first.part), index: first.entry };
        let frame = match bodies.split_off(..count)? {
            [only] => Frame::new(Kind::Body, id, only.bytes.clone()),
            several => Frame::new(Kind::Bodies, id, encode(several).as_bytes().clone()),
        };
        Some(frame.with_time(first.time))
    })
}

fn encode(bodies: &[Body]) -> Parts {
    let mut parts = Parts::builder();
    parts.reserve(bodies.len(), bodies.iter().map(|body| body.bytes.len()).sum());

    bodies.iter().for_each(|body| parts.push(&body.bytes));
    parts.finish()
}
