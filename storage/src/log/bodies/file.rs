//! A body file that has no footer yet, so that its rows are in memory.

use std::sync::Arc;

use crate::Error;
use crate::fs::File;
use crate::log::extents::Extents;
use crate::log::files::SegmentFile;
use crate::log::frame::Frame;
use crate::log::group::GroupBuilder;
use crate::log::rows::{self, Rows};
use crate::log::segment::{self, Footer, SEGMENT_HEADER_BYTES, SegmentKind};
use crate::log::shared::Segment;

/// A file with this many rows is full, however small it is.
const MAX_ROWS: usize = 64 << 10;

pub(crate) struct UnsealedFile {
    pub(crate) segment: Segment,
    pub(crate) extents: Extents,
    /// The sequence number of the next group.
    sequence: u64,
    row_count: usize,
}

impl UnsealedFile {
    pub(crate) fn new(number: u64, file: Arc<SegmentFile>) -> Self {
        let segment = Segment {
            number,
            file,
            kind: SegmentKind::Bodies,
            range: None,
            parts: 0,
            end: SEGMENT_HEADER_BYTES as u64,
            // What it has so far may be scrubbed and reclaimed.
            sealed: true,
            rows: Rows::default(),
        };
        Self { segment, extents: Extents::default(), sequence: 1, row_count: 0 }
    }

    pub(super) fn is_full(&self, max_bytes: u64) -> bool {
        self.segment.end >= max_bytes || self.row_count >= MAX_ROWS
    }

    /// Records the next group of the file, given its frames with their offsets. A footer is ignored.
    pub(crate) fn record_group(&mut self, frames: &[(u64, Frame)]) {
        let mut new = Vec::new();
        for (offset, frame) in frames.iter().filter(|(_, frame)| !frame.body_parts().is_empty()) {
            rows::push_bodies(&mut new, *offset, frame);
            self.segment.parts += frame.body_parts().len() as u64;
            self.segment.end = offset + frame.size();
        }
        let entries = new.iter().map(|row| row.entry);
        let Some((first, last)) = entries.clone().min().zip(entries.max()) else { return };

        self.extents.add(first..=last);
        self.segment.range = self.extents.range();
        self.segment.rows.extend(&new);
        self.row_count += new.len();
        self.sequence += 1;
    }

    /// Appends a group of bodies and syncs it.
    pub(super) async fn write(&mut self, file: &dyn File, mut group: GroupBuilder) -> Result<(), Error> {
        let start = self.write_group(file, &mut group).await?;

        let frames: Vec<_> = group.frames.into_iter().map(|member| (start + member.offset, member.frame)).collect();
        self.record_group(&frames);
        Ok(())
    }

    /// Writes the footer in place of whatever follows the bodies, and drops the rows from memory. It can be repeated
    /// after a failure.
    pub(crate) async fn seal(&self, file: &dyn File) -> Result<(), Error> {
        let Segment { number, range, parts, end, .. } = self.segment;
        if file.len().await? > end {
            file.set_len(end).await?;
        }

        let footer = Footer { range, parts, extents: self.extents.clone(), ..Footer::default() };
        let mut group = footer.to_group(number, &self.segment.rows);
        let start = self.write_group(file, &mut group).await?;

        // A start trusts the file once it has a trailer, so that is written after the footer's sync.
        file.write_at(start + group.length, &[segment::trailer(number, end)]).await?;
        file.sync_data().await?;

        self.segment.rows.move_to_footer(segment::directory_offset(&group, end));
        Ok(())
    }

    /// Returns the offset of the group's first frame.
    async fn write_group(&self, file: &dyn File, group: &mut GroupBuilder) -> Result<u64, Error> {
        let offset = self.segment.end;
        let start = group.finish(self.segment.number, offset, self.sequence, offset);

        file.write_at(offset, &group.buffers).await?;
        // Sync before the next group, as in the log: a bad group that is followed by a valid one counts as corruption.
        file.sync_data().await?;
        Ok(start)
    }
}
