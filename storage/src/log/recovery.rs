//! Opens a log: rebuilds the state and the sparse index from the directory, truncates a torn tail, and reports
//! corruption.
//!
//! Recovery repairs nothing and never drops synced data. When it returns, everything that it reports is durable,
//! including data that was written but not yet synced at the time of a crash.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::bodies::file::UnsealedFile;
use super::entry::LogId;
use super::extents::Extents;
use super::files::{OpenFiles, SegmentFile};
use super::flushed::{self, LOST_END};
use super::frame::{GROUP_HEADER_BYTES, Kind};
use super::hard_state::HardState;
use super::position::Sampler;
use super::rows::Rows;
use super::scan::{self, BufferedFile, Scan};
use super::segment::{
    self, FOOTER_RESERVE_BYTES, Header, HeaderStatus, SEGMENT_HEADER_BYTES, SegmentKind, StoredFooter,
};
use super::shared::{LogIndex, Segment};
use super::spares::{self, SPARE_SEGMENTS, SpareSegment};
use crate::Error;
use crate::fs::{Disk, File};

/// The marker file that a log writes when a sync fails.
pub(crate) const SYNC_FAILURE_FILE: &str = "sync-failed";
/// Max bytes per write when a torn tail is erased.
const ERASE_BYTES: usize = 1 << 20;

/// The recovered state from which the log continues.
pub(crate) struct Recovered {
    pub(crate) index: LogIndex,
    pub(crate) active: Option<ActiveSegment>,
    /// The newest log segment, or 0 if there is none.
    pub(crate) newest: u64,
    /// The sequence number of the next group.
    pub(crate) sequence: u64,
    pub(crate) next_number: u64,
    /// Body files whose footer could not be written.
    pub(crate) unsealed: Vec<UnsealedFile>,
    /// Unused segments, oldest first.
    pub(crate) spares: Vec<SpareSegment>,
}

/// The segment that is being written.
pub(crate) struct ActiveSegment {
    pub(crate) number: u64,
    pub(crate) file: Arc<dyn File>,
    pub(crate) path: PathBuf,
    /// The offset of the next group. Everything before it is synced.
    pub(crate) offset: u64,
    /// The preallocated capacity.
    pub(crate) len: u64,
    /// The file is recycled from another segment.
    pub(crate) reused: bool,
    /// The file has been written up to this offset, possibly only with zeros.
    pub(crate) zero_filled: u64,
    pub(crate) sampler: Sampler,
}

/// What follows the last group of a segment.
#[derive(Clone, Copy)]
struct SegmentEnd {
    /// Any data there was written but never acknowledged, and must be erased.
    truncate: bool,
    /// A trailer.
    sealed: bool,
}

struct FoundSegment {
    number: u64,
    file: Arc<SegmentFile>,
    header: Header,
}

impl FoundSegment {
    fn with_footer(&self, stored: &StoredFooter) -> Segment {
        Segment {
            number: self.number,
            file: Arc::clone(&self.file),
            kind: self.header.kind,
            range: stored.footer.range,
            parts: stored.footer.parts,
            end: stored.offset,
            sealed: true,
            rows: Rows::in_footer(stored.directory),
        }
    }
}

/// Recovers the log in `dir`.
pub(crate) async fn recover(
    disk: &Arc<dyn Disk>,
    files: &OpenFiles,
    dir: &Path,
    segment_bytes: u64,
) -> Result<Recovered, Error> {
    disk.create_dir_all(dir).await?;
    let mut recovery = Recovery {
        disk,
        files,
        dir,
        segment_bytes,
        flushed_sequence: flushed::read(&**disk, dir).await?,
        index: LogIndex::default(),
        active: None,
        newest: 0,
        sequence: 1,
        next_number: 1,
        unusable: Vec::new(),
        gaps: Vec::new(),
        body_files: Vec::new(),
        unsealed: Vec::new(),
        spares: Vec::new(),
    };

    let marker = read_marker(disk, dir).await?;
    let found = recovery.find(marker).await?;
    recovery.read_log(&found, marker).await?;
    for body in found.iter().filter(|found| found.header.kind == SegmentKind::Bodies) {
        recovery.read_bodies(body).await?;
    }
    recovery.check_gaps()?;
    recovery.clean(marker.is_some()).await?;
    Ok(recovery.finish())
}

struct Recovery<'a> {
    disk: &'a Arc<dyn Disk>,
    files: &'a OpenFiles,
    dir: &'a Path,
    segment_bytes: u64,
    /// The log must reach the group with this sequence number.
    flushed_sequence: u64,
    index: LogIndex,
    active: Option<ActiveSegment>,
    newest: u64,
    sequence: u64,
    next_number: u64,
    /// Recyclable files, surplus spares, and segments whose first write was torn.
    unusable: Vec<PathBuf>,
    /// Segments whose predecessor is missing, each with the last entry before it.
    gaps: Vec<(PathBuf, Option<LogId>)>,
    body_files: Vec<(Segment, Extents)>,
    unsealed: Vec<UnsealedFile>,
    spares: Vec<SpareSegment>,
}

impl Recovery<'_> {
    /// Opens the segments and returns them in order, leaving out those that were never written.
    async fn find(&mut self, marker: Option<SyncFailureMarker>) -> Result<Vec<FoundSegment>, Error> {
        let names = self.disk.list(self.dir).await?;
        self.unusable =
            names.iter().filter(|name| segment::is_recyclable(name)).map(|name| self.dir.join(name)).collect();
        let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment::number(name)).collect();
        numbers.sort_unstable();
        let mut found: Vec<FoundSegment> = Vec::new();
        // Newest first, because whether a bad header is a torn write depends on what was written later.
        for number in numbers.into_iter().rev() {
            self.next_number = self.next_number.max(number + 1);
            let path = segment::path(self.dir, number);
            let segment = SegmentFile::at(path.clone());
            let file = self.files.open(&segment).await?;
            let dropped =
                marker.is_some_and(|marker| marker.number == number && marker.offset <= SEGMENT_HEADER_BYTES as u64);
            let status = {
                let mut window = BufferedFile::open(&file, &path).await?.without_read_ahead();
                let bytes = window.get(0, SEGMENT_HEADER_BYTES).await?;
                Header::decode(&bytes, number, &path)?
            };
            let later_log = found.iter().any(|later| later.header.kind == SegmentKind::Log);
            match status {
                _ if dropped => self.unusable.push(path),
                HeaderStatus::Valid(header) => {
                    let mut window = BufferedFile::open(&file, &path).await?;
                    let torn = header.kind == SegmentKind::Log
                        && !later_log
                        && self.first_group_is_torn(&mut window, &header, &path).await?;
                    if torn {
                        self.unusable.push(path);
                    } else {
                        found.push(FoundSegment { number, file: segment, header });
                    }
                }
                status => {
                    let reused = matches!(status, HeaderStatus::Stale);
                    let mut window = BufferedFile::open(&file, &path).await?;
                    let trailing =
                        scan::scan_trailing_data(&mut window, number, SEGMENT_HEADER_BYTES as u64, 0).await?;
                    if trailing.group.is_some() || (later_log && trailing.is_dirty() && !reused) {
                        let reason = "the segment header is corrupt".to_owned();
                        return Err(Error::Corrupt { path, offset: 0, reason });
                    }
                    // The file was preallocated and never used, or its first write was torn. If it held more than that,
                    // the next segment or the file `flushed` would show that it is missing.
                    let is_blank = reused || (matches!(status, HeaderStatus::Zero) && !trailing.is_dirty());
                    let is_wanted = !later_log && self.spares.len() < SPARE_SEGMENTS;
                    if is_blank && is_wanted && spares::is_reusable(&*file, self.segment_bytes).await {
                        self.spares.insert(0, SpareSegment { number, file, path, len: self.segment_bytes, reused });
                    } else {
                        self.unusable.push(path);
                    }
                }
            }
        }
        found.reverse();
        Ok(found)
    }

    /// Returns whether the newest segment has a header but no valid first group. The two are written together.
    async fn first_group_is_torn(
        &self,
        window: &mut BufferedFile<'_>,
        header: &Header,
        path: &Path,
    ) -> Result<bool, Error> {
        let Err(reason) = scan::read_group(window, header.number, SEGMENT_HEADER_BYTES as u64).await? else {
            return Ok(false);
        };
        let trailing = scan::scan_trailing_data(window, header.number, SEGMENT_HEADER_BYTES as u64, 0).await?;
        match trailing.group {
            None => Ok(true),
            Some(_) => Err(Error::Corrupt {
                path: path.to_owned(),
                offset: SEGMENT_HEADER_BYTES as u64,
                reason: reason.to_owned(),
            }),
        }
    }

    async fn read_log(&mut self, found: &[FoundSegment], marker: Option<SyncFailureMarker>) -> Result<(), Error> {
        let log: Vec<&FoundSegment> = found.iter().filter(|found| found.header.kind == SegmentKind::Log).collect();
        for (position, segment) in log.iter().enumerate() {
            let (header, next) = (&segment.header, log.get(position + 1));
            let before = position.checked_sub(1).and_then(|before| log.get(before)).map_or(0, |before| before.number);
            if header.previous != before {
                self.gaps.push((segment.file.path.clone(), self.last_before(segment).await?));
            }
            // Only the direct successor records how many groups a segment had.
            let groups_end = next.filter(|next| next.header.previous == segment.number);
            let groups_end = groups_end.map(|next| next.header.first_sequence);
            let footer = match next {
                Some(_) => segment::read_footer(&self.files.open(&segment.file).await?, segment.number)
                    .await?
                    .filter(|footer| groups_end.is_none_or(|end| footer.sequence + 1 == end)),
                None => None,
            };
            match footer {
                Some(footer) => self.apply_footer(segment, footer),
                None => self.read_segment(segment, next.is_some(), groups_end, marker).await?,
            }
            self.newest = segment.number;
        }
        if log.is_empty() { self.check_end(self.dir, 0) } else { Ok(()) }
    }

    /// Fails if the log, which ends at this position, lacks groups that were synced.
    fn check_end(&self, path: &Path, offset: u64) -> Result<(), Error> {
        if self.sequence > self.flushed_sequence {
            return Ok(());
        }
        Err(Error::Corrupt { path: path.to_owned(), offset, reason: LOST_END.to_owned() })
    }

    /// Returns the last entry before a segment, according to the hard state at its start.
    async fn last_before(&self, found: &FoundSegment) -> Result<Option<LogId>, Error> {
        let file = self.files.open(&found.file).await?;
        let mut state = HardState::default();
        if let Some(frame) = &segment::read_frame(&file, (SEGMENT_HEADER_BYTES + GROUP_HEADER_BYTES) as u64).await? {
            // A malformed first frame is detected again, and reported, when the segment is read.
            frame.apply_to(&mut state).ok();
        }
        Ok(state.last)
    }

    fn apply_footer(&mut self, found: &FoundSegment, stored: StoredFooter) {
        self.index.segments.insert(found.number, found.with_footer(&stored));

        let StoredFooter { footer, sequence, .. } = stored;
        if let Some(truncated) = footer.truncated_from {
            self.index.positions.truncate_from(truncated);
        }
        for (index, sample) in footer.samples {
            self.index.positions.insert(index, sample);
        }
        self.index.state = footer.state;
        self.sequence = sequence + 1;
    }

    /// Registers a log segment that was read frame by frame.
    fn insert(&mut self, found: &FoundSegment, sampler: &Sampler, end: u64, sealed: bool) {
        let segment = Segment {
            number: found.number,
            file: Arc::clone(&found.file),
            kind: SegmentKind::Log,
            range: sampler.range,
            parts: sampler.parts,
            end,
            sealed,
            rows: sampler.rows.clone(),
        };
        self.index.segments.insert(found.number, segment);
    }

    /// Reads a segment frame by frame. This is needed for the newest one, and for a sealed one whose footer is
    /// unreadable.
    async fn read_segment(
        &mut self,
        found: &FoundSegment,
        is_sealed: bool,
        groups_end: Option<u64>,
        marker: Option<SyncFailureMarker>,
    ) -> Result<(), Error> {
        let number = found.number;
        let marker = marker.filter(|marker| marker.number == number);
        let limit = marker.map_or(u64::MAX, |marker| marker.offset);
        let (file, path) = (self.files.open(&found.file).await?, &found.file.path);
        let mut window = BufferedFile::open(&file, path).await?;
        let limit = limit.min(window.len);
        let (index, mut sampler, mut sealed) = (&mut self.index, Sampler::default(), false);
        let scan = scan::scan(&mut window, number, found.header.first_sequence, limit, |group| {
            for (offset, frame) in &group.frames {
                sealed |= frame.header.kind == Kind::Footer;
                let truncated = frame.apply_to(&mut index.state)?;
                sampler.record_frame(&mut index.positions, number, *offset, frame, truncated);
            }
            Ok(())
        })
        .await?;
        let (len, end) = (window.len, scan.end);
        if is_sealed {
            // Only the footer may be missing, because it can be derived from the frames.
            let is_complete =
                groups_end.is_none_or(|groups| scan.sequence == groups || (scan.sequence + 1 == groups && !sealed));
            if !is_complete {
                let reason = "write groups are missing at the end of a segment".to_owned();
                return Err(Error::Corrupt { path: path.clone(), offset: end, reason });
            }
            tracing::warn!(path = %path.display(), "the segment footer is corrupt; read the segment's frames instead");
            self.sequence = scan.sequence;
            self.insert(found, &sampler, end, true);
            return Ok(());
        }
        self.sequence = scan.sequence;
        self.check_end(path, end)?;

        // A segment with a footer is never appended to again.
        let truncate = !sealed && (marker.is_some() || !found.header.reused);
        self.make_durable(found, &scan, len, SegmentEnd { truncate, sealed }).await?;
        self.insert(found, &sampler, end, sealed);
        if !sealed {
            let path = path.clone();
            let len = len.saturating_sub(FOOTER_RESERVE_BYTES).max(end);
            let reused = found.header.reused;
            self.active =
                Some(ActiveSegment { number, file, path, offset: end, len, reused, zero_filled: end, sampler });
        }
        Ok(())
    }

    /// Truncates a torn write and rewrites the last group. A crash may have preceded its sync, and after a failed sync
    /// the page cache may hold data that never reached the disk.
    async fn make_durable(&self, found: &FoundSegment, scan: &Scan, len: u64, rest: SegmentEnd) -> Result<(), Error> {
        let SegmentEnd { truncate, sealed } = rest;
        let file = self.files.open(&found.file).await?;
        if let Some(dirty_end) = scan.dirty_end.filter(|_| truncate) {
            tracing::warn!(path = %found.file.path.display(), offset = scan.end, "truncating a torn write left by a crash");
            match found.header.kind {
                // Space that the file gave up might not be allocated again.
                SegmentKind::Log => erase(&*file, scan.end..dirty_end).await?,
                SegmentKind::Bodies => file.set_len(scan.end).await?,
            }
        }
        if let Some(last) = scan.last_group {
            // The first group was written together with the header.
            let start = if last == SEGMENT_HEADER_BYTES as u64 { 0 } else { last };
            let length = usize::try_from(scan.end - start).unwrap_or(usize::MAX);
            let bytes = file.read_at(start, length).await?;
            file.write_at(start, &[bytes]).await?;
            if sealed {
                let at = segment::trailer_at(len, scan.end);
                file.write_at(at, &[segment::trailer(found.number, last)]).await?;
            }
        }
        file.sync_data().await
    }

    /// Reads the footer of a body file. A file without one is scanned and sealed: it was being written during a crash,
    /// or is from a directory of format 5 or older.
    async fn read_bodies(&mut self, found: &FoundSegment) -> Result<(), Error> {
        let file = self.files.open(&found.file).await?;
        if let Some(stored) = segment::read_footer(&file, found.number).await? {
            self.body_files.push((found.with_footer(&stored), stored.footer.extents));
            return Ok(());
        }

        let mut window = BufferedFile::open(&file, &found.file.path).await?;
        let len = window.len;
        let mut unsealed = UnsealedFile::new(found.number, Arc::clone(&found.file));
        let scan = scan::scan(&mut window, found.number, found.header.first_sequence, len, |group| {
            unsealed.record_group(&group.frames);
            Ok(())
        })
        .await?;

        // Bodies that were written but not synced before the crash are served from now on, so they must be made
        // durable.
        self.make_durable(found, &scan, len, SegmentEnd { truncate: true, sealed: false }).await?;
        self.body_files.push((unsealed.segment.clone(), unsealed.extents.clone()));

        match unsealed.seal(&*file).await {
            Err(error) if error.is_disk_full() => self.unsealed.push(unsealed),
            sealed => sealed?,
        }
        Ok(())
    }

    /// Fails if a segment above the purge point is missing from the middle of the log.
    fn check_gaps(&self) -> Result<(), Error> {
        let purged = self.index.state.purged;
        for (path, last) in &self.gaps {
            if let Some(last) = last
                && purged.is_none_or(|purged| purged.index < last.index)
            {
                let reason = format!("the previous segment, with entries up to {}, is missing", last.index);
                return Err(Error::Corrupt { path: path.clone(), offset: 0, reason });
            }
        }
        Ok(())
    }

    /// Removes unused files, and the sync failure marker now that the log has been truncated at its position.
    async fn clean(&self, marker: bool) -> Result<(), Error> {
        for path in &self.unusable {
            match self.disk.remove(path).await {
                // A log that has just been closed may be removing its recyclable files concurrently.
                Err(error) if error.is_missing() => {}
                removed => removed?,
            }
        }
        if marker {
            self.disk.remove(&self.dir.join(SYNC_FAILURE_FILE)).await?;
        }
        if marker || !self.unusable.is_empty() {
            // If the marker reappeared after a power loss, it would truncate data that is written from now on.
            self.disk.sync_dir(self.dir).await?;
        }
        Ok(())
    }

    fn finish(mut self) -> Recovered {
        let index = &mut self.index;
        if let (Some(committed), last) = (index.state.committed, index.state.last)
            && last.is_none_or(|last| last.index < committed.index)
        {
            index.state.committed = last;
        }
        index.synced_before = index.next_index().unwrap_or(0);
        index.durable_purged = index.state.purged;

        index.segments.extend(self.body_files.iter().map(|(segment, _)| (segment.number, segment.clone())));
        index.body_files = Arc::new(index.body_files.changed(&[], self.body_files));

        let Self { index, active, newest, sequence, next_number, unsealed, spares, .. } = self;
        Recovered { index, active, newest, sequence, next_number, unsealed, spares }
    }
}

async fn erase(file: &dyn File, range: Range<u64>) -> Result<(), Error> {
    let zeros = Bytes::from(vec![0; ERASE_BYTES]);
    for offset in range.clone().step_by(ERASE_BYTES) {
        let length = usize::try_from(range.end - offset).map_or(ERASE_BYTES, |rest| rest.min(ERASE_BYTES));
        file.write_at(offset, &[zeros.slice(..length)]).await?;
    }
    Ok(())
}

/// The position at which the log stopped because a sync failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SyncFailureMarker {
    pub(crate) number: u64,
    pub(crate) offset: u64,
}

impl SyncFailureMarker {
    pub(crate) fn encode(self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u64_le(self.number);
        out.put_u64_le(self.offset);
        let checksum = crc32c::crc32c(&out);
        out.put_u32_le(checksum);
        out.freeze()
    }
}

/// Returns whether the log in `dir` stopped because a sync failed, so that the next open drops what was not synced. With
/// [interval syncing](super::SyncPolicy), that includes acknowledged entries.
///
/// # Errors
///
/// Fails on an I/O error.
pub async fn has_failed_sync(disk: &Arc<dyn Disk>, dir: &Path) -> Result<bool, Error> {
    Ok(read_marker(disk, dir).await?.is_some())
}

async fn read_marker(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Option<SyncFailureMarker>, Error> {
    let path = dir.join(SYNC_FAILURE_FILE);
    let file = match disk.open(&path).await {
        Ok(file) => file,
        Err(error) if error.is_missing() => return Ok(None),
        Err(error) => return Err(error),
    };
    let bytes = file.read_at(0, 20).await?;
    let mut rest = &bytes[..];
    let (Ok(number), Ok(offset), Ok(checksum)) = (rest.try_get_u64_le(), rest.try_get_u64_le(), rest.try_get_u32_le())
    else {
        // The crash occurred while the marker was being written. Rewrite the last group instead.
        return Ok(Some(SyncFailureMarker { number: 0, offset: u64::MAX }));
    };
    if crc32c::crc32c(&bytes[..16]) != checksum {
        return Ok(Some(SyncFailureMarker { number: 0, offset: u64::MAX }));
    }
    Ok(Some(SyncFailureMarker { number, offset }))
}

const _: () = assert!(GROUP_HEADER_BYTES < SEGMENT_HEADER_BYTES);
