//! Assembles the write group for one sync. Frames become a list of buffers, and large bodies are not copied.

use bytes::{Bytes, BytesMut};

use super::WriteCallback;
use super::entry::{Entry, LogId};
use super::frame::{FRAME_HEADER_BYTES, Frame, GROUP_HEADER_BYTES, GroupHeader, Kind};

/// Payloads up to this size are copied next to their frame header, which is cheaper than writing another buffer.
const MAX_INLINE_PAYLOAD_BYTES: usize = 256;

/// Something to write, or a callback to run once everything before it is synced.
pub(crate) enum Item {
    Entry(Entry, u64),
    Frame(Frame, Option<u64>),
    /// The end of an append, and the space that was counted for it.
    AppendEnd(u64),
    Done(WriteCallback),
    Close(WriteCallback),
}

/// A write group that is being assembled.
pub(crate) struct GroupBuilder {
    pub(crate) buffers: Vec<Bytes>,
    pub(crate) inline: BytesMut,
    pub(crate) length: u64,
    pub(crate) checksums: u32,
    pub(crate) frames: Vec<GroupFrame>,
    pub(crate) callbacks: Vec<WriteCallback>,
    pub(crate) close: Option<WriteCallback>,
    pub(crate) bytes: u64,
    /// The space that was counted for the appends that end in this group.
    pub(crate) appended_bytes: u64,
}

/// A frame and its offset relative to the group's first frame.
pub(crate) struct GroupFrame {
    pub(crate) frame: Frame,
    pub(crate) offset: u64,
    /// For an entry, a truncation or a purge: the truncation epoch in which it was requested.
    pub(crate) epoch: Option<u64>,
}

impl Item {
    /// Returns the item's size on disk, or `None` if it is not written.
    pub(crate) fn size(&self) -> Option<u64> {
        match self {
            Self::Entry(entry, _) => Some((FRAME_HEADER_BYTES + entry.parts.as_bytes().len()) as u64),
            Self::Frame(frame, _) => Some(frame.size()),
            Self::AppendEnd(_) | Self::Done(_) | Self::Close(_) => None,
        }
    }
}

/// Returns an empty frame, which is written only for the sake of its group's header.
pub(crate) fn mark() -> Item {
    Item::Frame(Frame::new(Kind::Mark, LogId::default(), Bytes::new()), None)
}

impl GroupBuilder {
    pub(crate) fn new() -> Self {
        Self {
            // A placeholder for the group header, which is filled in last.
            buffers: vec![Bytes::new()],
            inline: BytesMut::new(),
            length: 0,
            checksums: 0,
            frames: Vec::new(),
            callbacks: Vec::new(),
            close: None,
            bytes: 0,
            appended_bytes: 0,
        }
    }

    /// Returns whether the group contains nothing that needs a later mark to prove that it was synced.
    pub(crate) fn is_only_mark(&self) -> bool {
        self.frames.iter().all(|member| matches!(member.frame.header.kind, Kind::State | Kind::Mark | Kind::Committed))
    }

    pub(crate) fn push(&mut self, frame: Frame, epoch: Option<u64>) {
        let checksum = frame.encode_header(&mut self.inline);
        self.checksums = crc32c::crc32c_append(self.checksums, &checksum.to_le_bytes());
        if frame.payload.len() <= MAX_INLINE_PAYLOAD_BYTES {
            self.inline.extend_from_slice(&frame.payload);
        } else {
            self.buffers.push(self.inline.split().freeze());
            self.buffers.push(frame.payload.clone());
        }
        let offset = self.length;
        self.length += frame.size();
        self.frames.push(GroupFrame { frame, offset, epoch });
    }

    /// Completes the buffers for a write at `offset` in segment `number`. Returns the offset of the first frame.
    pub(crate) fn finish(&mut self, number: u64, offset: u64, sequence: u64, synced_to: u64) -> u64 {
        let header = GroupHeader {
            length: u32::try_from(self.length).unwrap_or(u32::MAX),
            frames: u32::try_from(self.frames.len()).unwrap_or(u32::MAX),
            synced_to,
            sequence,
            checksums: self.checksums,
        };

        self.buffers[0] = header.encode(number, offset);
        self.buffers.push(self.inline.split().freeze());
        offset + GROUP_HEADER_BYTES as u64
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }
}
