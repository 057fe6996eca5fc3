//! Reads a segment group by group, and distinguishes a torn tail from corruption.
//!
//! Each group records how far the file was synced when it was written. A torn last group is normal. A bad group that a
//! later valid group shows to have been synced is corruption. A lost or corrupt end looks like a torn write here; only
//! the file [`flushed`](super::flushed) tells them apart.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::frame::{FRAME_HEADER_BYTES, Frame, GROUP_FIRST_BYTE, GROUP_HEADER_BYTES, GroupHeader};
use super::segment::SEGMENT_HEADER_BYTES;
use crate::Error;
use crate::fs::File;

const READ_BUFFER_BYTES: u64 = 1 << 20;

/// Reads a file sequentially, 1 MiB at a time.
pub(crate) struct BufferedFile<'a> {
    file: &'a Arc<dyn File>,
    path: &'a Path,
    pub(crate) len: u64,
    base: u64,
    bytes: Bytes,
    read_ahead_bytes: u64,
}

impl<'a> BufferedFile<'a> {
    pub(crate) async fn open(file: &'a Arc<dyn File>, path: &'a Path) -> Result<Self, Error> {
        Ok(Self {
            file,
            path,
            len: file.len().await?,
            base: 0,
            bytes: Bytes::new(),
            read_ahead_bytes: READ_BUFFER_BYTES,
        })
    }

    /// Makes it read only what is requested.
    pub(crate) fn without_read_ahead(self) -> Self {
        Self { read_ahead_bytes: 0, ..self }
    }

    /// Returns `length` bytes at `offset`, or fewer only at the end of the file.
    pub(crate) async fn get(&mut self, offset: u64, length: usize) -> Result<Bytes, Error> {
        let length = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX).min(length);
        let buffer_end = self.base + self.bytes.len() as u64;
        if offset < self.base || offset + length as u64 > buffer_end {
            let min_read = usize::try_from(self.read_ahead_bytes.min(self.len.saturating_sub(offset))).unwrap_or(0);
            self.bytes = match self.file.read_at(offset, length.max(min_read)).await {
                // The bad sector may be in the part that is only read ahead.
                Err(Error::Unreadable { .. }) if min_read > length => self.file.read_at(offset, length).await?,
                read => read?,
            };
            self.base = offset;
            if self.bytes.len() < length {
                // If this were treated as the end of the log, a faulty read would lose acknowledged entries.
                let reason = "short read before the end of the file".to_owned();
                return Err(Error::Corrupt { path: self.path.to_owned(), offset, reason });
            }
        }
        let start = usize::try_from(offset - self.base).unwrap_or(0);
        Ok(self.bytes.slice(start..start + length))
    }
}

/// A valid group: its header, and its frames with their offsets.
pub(crate) struct DecodedGroup {
    pub(crate) header: GroupHeader,
    pub(crate) frames: Vec<(u64, Frame)>,
}

/// Reads the group at `offset`, or returns the reason why there is no valid one.
pub(crate) async fn read_group(
    reader: &mut BufferedFile<'_>,
    number: u64,
    offset: u64,
) -> Result<Result<DecodedGroup, &'static str>, Error> {
    let header = reader.get(offset, GROUP_HEADER_BYTES).await?;
    let Some(header) = GroupHeader::decode(&header, number, offset) else {
        return Ok(Err("no valid write group starts at this offset"));
    };
    let start = offset + GROUP_HEADER_BYTES as u64;
    let length = header.length as usize;
    let body = reader.get(start, length).await?;
    if body.len() < length {
        return Ok(Err("a write group is truncated"));
    }
    Ok(read_frames(&header, &body, start).map(|frames| DecodedGroup { header, frames }))
}

fn read_frames(header: &GroupHeader, body: &Bytes, start: u64) -> Result<Vec<(u64, Frame)>, &'static str> {
    let mut frames =
        Vec::with_capacity(usize::try_from(header.frames).unwrap_or(0).min(body.len() / FRAME_HEADER_BYTES));
    let (mut at, mut checksums) = (0, 0);
    while at < body.len() {
        let frame = Frame::decode(&body.slice(at..))?;
        checksums = crc32c::crc32c_append(checksums, &frame.checksum().to_le_bytes());
        if let Some((_, parts)) = frame.to_parts().map_err(|_| "a part table is corrupt")?
            && parts.check().is_err()
        {
            return Err("checksum mismatch in a part");
        }
        let frame_offset = start + at as u64;
        at += FRAME_HEADER_BYTES + frame.payload.len();
        frames.push((frame_offset, frame));
    }
    if frames.len() != header.frames as usize || checksums != header.checksums {
        return Err("the frames of a write group do not match its header");
    }
    Ok(frames)
}

/// The result of a scan.
pub(crate) struct Scan {
    /// The offset at which the valid groups end.
    pub(crate) end: u64,
    /// The sequence number of the next group.
    pub(crate) sequence: u64,
    /// The offset of the last valid group.
    pub(crate) last_group: Option<u64>,
    /// If there are non-zero bytes after the end, the offset at which they stop.
    pub(crate) dirty_end: Option<u64>,
}

/// Reads the groups of segment `number` up to `limit` and passes them to `visit`. The first group must have the number
/// `sequence`.
///
/// # Errors
///
/// Returns [`Error::Corrupt`] if a bad group is followed by a valid one that shows that it had been synced.
pub(crate) async fn scan(
    reader: &mut BufferedFile<'_>,
    number: u64,
    sequence: u64,
    limit: u64,
    mut visit: impl FnMut(DecodedGroup) -> Result<(), &'static str>,
) -> Result<Scan, Error> {
    let mut found = Scan { end: SEGMENT_HEADER_BYTES as u64, sequence, last_group: None, dirty_end: None };
    let corrupt = |path: &Path, offset, reason: String| Error::Corrupt { path: path.to_owned(), offset, reason };
    while found.end < limit {
        let group = match read_group(reader, number, found.end).await? {
            Ok(group) if group.header.sequence == found.sequence && group.header.synced_to <= found.end => group,
            Ok(_) => {
                let reason = "a write group has an unexpected sequence number".to_owned();
                return Err(corrupt(reader.path, found.end, reason));
            }
            Err(reason) => {
                let trailing = scan_trailing_data(reader, number, found.end, sequence).await?;
                if let Some(later) = trailing.group {
                    let reason = format!(
                        "{reason}, although the write group at byte {later} shows that this data had been synced"
                    );
                    return Err(corrupt(reader.path, found.end, reason));
                }
                found.dirty_end = trailing.dirty_end;
                return Ok(found);
            }
        };
        let next = found.end + GROUP_HEADER_BYTES as u64 + u64::from(group.header.length);
        visit(group).map_err(|reason| corrupt(reader.path, found.end, reason.to_owned()))?;
        found.last_group = Some(found.end);
        found.end = next;
        found.sequence += 1;
    }
    // The caller specified the end, so whatever follows it must be truncated.
    found.dirty_end = Some(reader.len).filter(|len| found.end < *len);
    Ok(found)
}

/// What follows the last valid group.
pub(crate) struct TrailingData {
    /// The offset of a later group, if there is one.
    pub(crate) group: Option<u64>,
    /// The offset after the last non-zero bytes that were found.
    pub(crate) dirty_end: Option<u64>,
}

impl TrailingData {
    pub(crate) const fn is_dirty(&self) -> bool {
        self.dirty_end.is_some()
    }
}

/// Searches the file after `end` for non-zero bytes, and for a group that was written after data at `end` had been
/// synced.
pub(crate) async fn scan_trailing_data(
    reader: &mut BufferedFile<'_>,
    number: u64,
    end: u64,
    sequence: u64,
) -> Result<TrailingData, Error> {
    let mut trailing = TrailingData { group: None, dirty_end: None };
    let mut at = end;
    loop {
        // Most preallocated space has never been written. Evict it first, because pages that the kernel has read ahead
        // would count as data.
        reader.file.evict_from_cache(at..reader.len).await;
        at = reader.file.next_data(at).await?;
        if at >= reader.len {
            break;
        }
        // Chunks overlap by one byte less than a group header, so that no header is missed at a boundary.
        let chunk = reader.get(at, usize::try_from(READ_BUFFER_BYTES).unwrap_or(usize::MAX)).await?;
        for (page, bytes) in chunk.chunks(4096).enumerate() {
            if bytes.iter().fold(0, |all, byte| all | byte) == 0 {
                continue;
            }
            trailing.dirty_end = Some(at + (page * 4096 + bytes.len()) as u64);
            for (position, _) in bytes.iter().enumerate().filter(|(_, byte)| **byte == GROUP_FIRST_BYTE) {
                let position = page * 4096 + position;
                let offset = at + position as u64;
                let header = &chunk[position..chunk.len().min(position + GROUP_HEADER_BYTES)];
                let is_later = |group: GroupHeader| group.sequence >= sequence && group.synced_to > end;
                if offset > end && GroupHeader::decode(header, number, offset).is_some_and(is_later) {
                    trailing.group = Some(offset);
                    return Ok(trailing);
                }
            }
        }
        if at + chunk.len() as u64 >= reader.len {
            break;
        }
        at += (chunk.len() - (GROUP_HEADER_BYTES - 1)) as u64;
    }
    Ok(trailing)
}
