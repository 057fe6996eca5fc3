//! Read-only access to the log of a stopped node, to check it for corruption and salvage the intact data.
//!
//! Every frame and part is read and verified once. Entry positions are remembered, so that entries can be read again
//! individually. Nothing is modified, and corruption in one place never hides intact data elsewhere.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::entry::Entry;
use super::flushed::{self, LOST_END};
use super::frame::{FRAME_HEADER_BYTES, Frame, FrameHeader, Kind};
use super::hard_state::HardState;
use super::scan::{BufferedFile, read_group, scan_trailing_data};
use super::segment::{self, Header, HeaderStatus, SEGMENT_HEADER_BYTES, SegmentKind};
use super::tolerant_scan::{GroupBoundary, ScanEvent, ScanProgress, frames_between, scan_tolerantly};
use super::{PartRead, release};
use crate::Error;
use crate::fs::tolerant::TolerantFile;
use crate::fs::{Disk, File};

/// A problem found in a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// The file.
    pub path: PathBuf,
    /// The byte offset in the file.
    pub offset: u64,
    /// A description of the problem.
    pub reason: String,
    /// Whether opening the log would truncate this as a torn tail. Anything else is corruption.
    pub torn: bool,
    /// Whether it only costs time, because the same information is stored elsewhere.
    pub harmless: bool,
}

/// The result of a check.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// Segments that were read.
    pub segments: u64,
    /// Valid write groups.
    pub groups: u64,
    /// Entries, including truncated and purged ones.
    pub entries: u64,
    /// Parts in body files.
    pub bodies: u64,
    /// The total size of the groups.
    pub bytes: u64,
    /// The problems found.
    pub findings: Vec<Finding>,
}

/// Checks all segments in `dir` without modifying them. The log must not be open.
///
/// # Errors
///
/// Fails on an I/O error or with [`Error::UnknownVersion`]. Corruption is listed in the report instead.
pub async fn check(disk: Arc<dyn Disk>, dir: &Path) -> Result<Report, Error> {
    Ok(Salvage::open(disk, dir).await?.report)
}

/// The position of a frame.
#[derive(Clone, Copy, Debug)]
struct FramePosition {
    segment: u64,
    offset: u64,
}

/// A read-only view of a possibly corrupt log.
pub struct Salvage {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    report: Report,
    state: HardState,
    release_mark: u64,
    entries: BTreeMap<u64, FramePosition>,
    bodies: BTreeMap<(u64, u16), FramePosition>,
    /// The most recently read file and its segment number.
    file: Option<(u64, Arc<dyn File>)>,
    /// The most recently read entry.
    last: Option<Entry>,
}

impl std::fmt::Debug for Salvage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Salvage").field("dir", &self.dir).field("entries", &self.entries.len()).finish_non_exhaustive()
    }
}

/// A segment that has been scanned to its end.
struct ScannedSegment {
    number: u64,
    header: Header,
    end: GroupBoundary,
    /// Whether its trailer points to a valid footer.
    has_footer: bool,
}

impl Salvage {
    /// Reads all segments in `dir`. The log must not be open.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error or with [`Error::UnknownVersion`]. Corruption is listed in the [report](Self::report)
    /// instead.
    pub async fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, Error> {
        let mut numbers: Vec<u64> = disk.list(dir).await?.iter().filter_map(|name| segment::number(name)).collect();
        numbers.sort_unstable();
        let release_mark = match release::read(&*disk, dir).await {
            Err(error) if error.is_corruption() => 0,
            mark => mark?,
        };

        let mut salvage = Self {
            release_mark,
            disk,
            dir: dir.to_owned(),
            report: Report::default(),
            state: HardState::default(),
            entries: BTreeMap::new(),
            bodies: BTreeMap::new(),
            file: None,
            last: None,
        };
        let mut log: Option<ScannedSegment> = None;
        for number in numbers {
            let Some(scanned) = salvage.read_segment(number).await? else { continue };
            if scanned.header.kind == SegmentKind::Log {
                if let Some(before) = &log {
                    salvage.check_continuity(before, &scanned.header);
                }
                log = Some(scanned);
            }
        }
        // Only the newest log segment can have a torn tail.
        let newest = segment::path(dir, log.as_ref().map_or(0, |log| log.number));
        for finding in &mut salvage.report.findings {
            finding.torn &= finding.path >= newest;
        }

        let flushed_sequence = flushed::read(&*salvage.disk, dir).await?;
        salvage.check_end(log.as_ref(), flushed_sequence);
        Ok(salvage)
    }

    /// Checks that the newest log segment reaches the group that is recorded as synced.
    fn check_end(&mut self, newest: Option<&ScannedSegment>, flushed_sequence: u64) {
        let path = newest.map_or_else(|| self.dir.clone(), |newest| segment::path(&self.dir, newest.number));
        let end = newest.map_or(GroupBoundary { offset: 0, sequence: Some(1) }, |newest| newest.end);
        let Some(next_sequence) = end.sequence else { return };

        let findings = &mut self.report.findings;
        if next_sequence <= flushed_sequence + 1 {
            let in_last_group =
                findings.iter_mut().filter(|finding| finding.path == path && finding.offset < end.offset);
            in_last_group.for_each(|finding| finding.torn = false);
        }
        if next_sequence <= flushed_sequence {
            findings.push(Finding {
                path,
                offset: end.offset,
                reason: LOST_END.to_owned(),
                torn: false,
                harmless: false,
            });
        }
    }

    /// Returns whether an unfinished resync has removed a part, because the cluster no longer needed it.
    #[must_use]
    pub fn is_released(&self, entry: u64, part: u16) -> bool {
        self.release_mark > self.last_index().unwrap_or(0)
            && !self.bodies.contains_key(&(entry, part))
            && !self.entries.contains_key(&entry)
    }

    /// Returns what was read and the problems found.
    #[must_use]
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Returns the index of the last entry according to the log's hard state, or its purge point.
    #[must_use]
    pub fn last_index(&self) -> Option<u64> {
        self.state.last.map(|last| last.index)
    }

    /// Returns the id of the last entry, which may exist only as part of a snapshot.
    #[must_use]
    pub fn last_id(&self) -> Option<crate::LogId> {
        let snapshot = self.state.snapshot.as_ref().map(|(id, _)| *id);
        snapshot.into_iter().chain(self.state.last).max_by_key(|id| id.index)
    }

    /// Returns the first readable entry at or after `from`. Some of its parts may be corrupt.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub async fn next_entry(&mut self, from: u64) -> Result<Option<Entry>, Error> {
        while let Some((index, position)) =
            self.entries.range(from..).next().map(|(index, position)| (*index, *position))
        {
            match self.entry(index, position).await {
                // A failing disk may return other data than it did for the scan.
                Err(Error::Corrupt { .. } | Error::Malformed { .. }) => self.entries.remove(&index),
                read => return read,
            };
        }
        Ok(None)
    }

    async fn entry(&mut self, index: u64, position: FramePosition) -> Result<Option<Entry>, Error> {
        if self.last.as_ref().is_none_or(|last| last.id.index != index) {
            let frame = self.frame(position).await?;
            self.last = frame.to_entry()?;
        }
        Ok(self.last.clone())
    }

    /// Returns a verified part of an entry.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotFound`] if no file contains the part, [`Error::Corrupt`] if it is corrupt, or an I/O error.
    pub async fn part(&mut self, entry: u64, part: u16) -> Result<PartRead, Error> {
        if let Some(position) = self.bodies.get(&(entry, part)).copied() {
            let frame = self.frame(position).await?;
            let mut bodies = frame.bodies(part..part + 1).map_err(|reason| self.corruption_error(position, reason))?;
            return Ok(PartRead { time: frame.header.time, bytes: bodies.pop().unwrap_or_default() });
        }
        let missing = Error::NotFound { entry, part };
        let Some(position) = self.entries.get(&entry).copied() else { return Err(missing) };
        let Some(read) = self.entry(entry, position).await? else { return Err(missing) };
        match read.parts.get_checked(part) {
            Some(bytes) => Ok(PartRead { time: read.time, bytes }),
            None if part < read.parts.count() => {
                Err(self.corruption_error(position, &format!("checksum mismatch in part {part} of entry {entry}")))
            }
            None => Err(missing),
        }
    }

    fn corruption_error(&self, position: FramePosition, reason: &str) -> Error {
        let path = segment::path(&self.dir, position.segment);
        Error::Corrupt { path, offset: position.offset, reason: reason.to_owned() }
    }

    async fn frame(&mut self, position: FramePosition) -> Result<Frame, Error> {
        let path = segment::path(&self.dir, position.segment);
        let file: Arc<dyn File> = match self.file.take() {
            Some((segment, file)) if segment == position.segment => file,
            _ => Arc::new(TolerantFile::new(self.disk.open(&path).await?)),
        };
        self.file = Some((position.segment, Arc::clone(&file)));
        let corrupt = |reason: &str| self.corruption_error(position, reason);
        let header = file.read_at(position.offset, FRAME_HEADER_BYTES).await?;
        let header = FrameHeader::decode(&header).map_err(corrupt)?;
        let bytes = file.read_at(position.offset, FRAME_HEADER_BYTES + header.length).await?;
        Frame::decode(&bytes).map_err(corrupt)
    }

    async fn read_segment(&mut self, number: u64) -> Result<Option<ScannedSegment>, Error> {
        let path = segment::path(&self.dir, number);
        let file = Arc::new(TolerantFile::new(self.disk.open(&path).await?));
        let scanned = self.scan_segment(number, Arc::clone(&file) as _).await?;
        if let Some(offset) = file.first_unreadable() {
            let reason = "the disk cannot read this part of the file".to_owned();
            self.report.findings.push(Finding { path, offset, reason, torn: false, harmless: false });
        }
        Ok(scanned)
    }

    async fn scan_segment(&mut self, number: u64, file: Arc<dyn File>) -> Result<Option<ScannedSegment>, Error> {
        let path = segment::path(&self.dir, number);
        let mut window = BufferedFile::open(&file, &path).await?;
        let bytes = window.get(0, SEGMENT_HEADER_BYTES).await?;
        let header = match Header::decode(&bytes, number, &path)? {
            HeaderStatus::Valid(header) => header,
            status => match self.examine_invalid_header(&mut window, number, &status, &path).await? {
                Some(header) => header,
                None => return Ok(None),
            },
        };
        self.report.segments += 1;
        let footer = segment::read_footer(&file, number).await?;
        let limit = footer.as_ref().map_or(window.len, |footer| footer.offset);
        let from = GroupBoundary {
            offset: SEGMENT_HEADER_BYTES as u64,
            sequence: Some(header.first_sequence).filter(|first| *first > 0),
        };
        let has_footer = footer.is_some();
        let mut collector =
            SegmentCollector { salvage: self, number, path: path.clone(), last_group: 0, sealed: has_footer };
        let progress =
            scan_tolerantly(&mut window, number, from, limit, u64::MAX, |event| collector.on_event(event)).await?;
        if let ScanProgress::Finished { at, dirty: true } = progress
            && !header.reused
        {
            // This may not be a torn write: the last group's header may be corrupt while its frames are intact.
            let end = window.len;
            frames_between(&mut window, at.offset, end, &mut |event| collector.on_event(event)).await?;
        }
        let SegmentCollector { last_group, sealed, .. } = collector;
        let (ScanProgress::Paused(end) | ScanProgress::Finished { at: end, .. }) = progress;
        self.report.bytes += end.offset;
        // No later group proves that the last group was synced, so problems in it may be a torn write.
        for finding in self.report.findings.iter_mut().filter(|finding| finding.path == path) {
            finding.torn |= !sealed && last_group > 0 && finding.offset >= last_group;
        }
        if let ScanProgress::Finished { at, dirty: true } = progress
            && !sealed
            && !header.reused
        {
            let reason = "unexpected bytes after the last valid write group".to_owned();
            self.report.findings.push(Finding {
                path: path.clone(),
                offset: at.offset,
                reason,
                torn: true,
                harmless: false,
            });
        }

        // The next segment reveals that a log segment lacks its footer.
        let is_footer_corrupt = match footer {
            Some(footer) => read_group(&mut window, number, footer.offset).await?.is_err(),
            None => sealed && header.kind == SegmentKind::Bodies,
        };
        if is_footer_corrupt {
            let reason = "the segment footer is corrupt; the node reads the segment's frames instead".to_owned();
            self.report.findings.push(Finding { path, offset: end.offset, reason, torn: false, harmless: true });
        }
        Ok(Some(ScannedSegment { number, header, end, has_footer }))
    }

    /// Examines a file without a valid header. Returns a synthetic header if valid groups follow.
    async fn examine_invalid_header(
        &mut self,
        window: &mut BufferedFile<'_>,
        number: u64,
        status: &HeaderStatus,
        path: &Path,
    ) -> Result<Option<Header>, Error> {
        let trailing = scan_trailing_data(window, number, SEGMENT_HEADER_BYTES as u64 - 1, 0).await?;
        let blank = match status {
            HeaderStatus::Zero => !trailing.is_dirty(),
            _ => matches!(status, HeaderStatus::Stale) && trailing.group.is_none(),
        };
        if blank {
            return Ok(None);
        }
        let (reason, torn) = ("the segment header is invalid".to_owned(), trailing.group.is_none());
        self.report.findings.push(Finding { path: path.to_owned(), offset: 0, reason, torn, harmless: false });
        let header = Header { kind: SegmentKind::Log, number, previous: 0, first_sequence: 0, reused: true };
        Ok((!torn).then_some(header))
    }

    /// Checks that a segment ends where the next one begins.
    fn check_continuity(&mut self, before: &ScannedSegment, next: &Header) {
        let path = segment::path(&self.dir, before.number);
        let is_next = next.previous == before.number && next.first_sequence > 0;
        let Some(sequence) = before.end.sequence.filter(|_| is_next) else { return };
        let (reason, harmless) = match next.first_sequence.saturating_sub(sequence) {
            // The scan stops before an intact footer.
            1 if before.has_footer => return,
            0 | 1 => ("the segment footer is corrupt; startup reads the segment's frames instead", true),
            _ => ("write groups are missing at the end of the segment", false),
        };
        let offset = before.end.offset;
        self.report.findings.push(Finding { path, offset, reason: reason.to_owned(), torn: false, harmless });
    }
}

/// Collects the results of scanning one segment.
struct SegmentCollector<'a> {
    salvage: &'a mut Salvage,
    number: u64,
    path: PathBuf,
    last_group: u64,
    sealed: bool,
}

impl SegmentCollector<'_> {
    fn on_event(&mut self, event: ScanEvent) {
        let report = &mut self.salvage.report;
        match event {
            ScanEvent::Group(offset) => {
                report.groups += 1;
                self.last_group = offset;
            }
            ScanEvent::Corrupt { offset, reason, .. } => {
                report.findings.push(Finding { path: self.path.clone(), offset, reason, torn: false, harmless: false });
            }
            ScanEvent::Frame(offset, frame) => self.on_frame(offset, &frame),
        }
    }

    fn on_frame(&mut self, offset: u64, frame: &Frame) {
        let salvage = &mut *self.salvage;
        let position = FramePosition { segment: self.number, offset };
        match frame.apply_to(&mut salvage.state) {
            Ok(None) => {}
            Ok(Some(truncated)) => drop(salvage.entries.split_off(&truncated)),
            Err(reason) => {
                let path = self.path.clone();
                let reason = reason.to_owned();
                salvage.report.findings.push(Finding { path, offset, reason, torn: false, harmless: false });
            }
        }

        match frame.header.kind {
            Kind::Entry(_) => {
                salvage.report.entries += 1;
                salvage.entries.insert(frame.header.id.index, position);
            }
            Kind::Body | Kind::Bodies => {
                // A corrupt part must not hide an older copy.
                let is_intact = frame.bodies(frame.body_parts()).is_ok();
                for part in frame.body_parts().filter(|part| is_intact || frame.bodies(*part..part + 1).is_ok()) {
                    salvage.report.bodies += 1;
                    salvage.bodies.insert((frame.header.id.index, part), position);
                }
            }
            Kind::Footer => self.sealed = true,
            _ => {}
        }
    }
}
