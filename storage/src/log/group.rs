//! Group commit: gathers the commands that arrive during one sync into the write group for the next.
//!
//! They wait in the [`Inbox`]. The writer splits them into [`Item`]s, whose frames become a list of buffers. Large bodies
//! are not copied.

use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use super::WriteCallback;
use super::entry::{Entry, LogId};
use super::frame::{FRAME_HEADER_BYTES, Frame, GROUP_HEADER_BYTES, GroupHeader, Kind};
use crate::Error;

/// Payloads up to this size are copied next to their frame header, which is cheaper than writing another buffer.
const MAX_INLINE_PAYLOAD_BYTES: usize = 256;

/// A command for the writer. Every change to the log goes through these, in a single order.
pub(crate) enum Command {
    Append { entries: Vec<Entry>, bytes: u64, epoch: u64, done: WriteCallback },
    Frame { frame: Frame, epoch: Option<u64>, done: WriteCallback },
    Close { done: WriteCallback },
}

/// The writer's queue. The writer drains it all at once, and is woken only if it is waiting.
pub(crate) struct Inbox(Mutex<InboxState>);

#[derive(Default)]
struct InboxState {
    commands: Vec<Command>,
    committed: Option<LogId>,
    waker: Option<Waker>,
    closed: Option<Error>,
    /// All handles to the log have been dropped.
    abandoned: bool,
}

/// A command that arrived after the queue was closed, and the error that closed it.
pub(crate) struct RejectedCommand(pub(crate) Command, pub(crate) Error);

impl Inbox {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(InboxState::default()))
    }

    /// Adds a command. The caller must wake the returned waker after releasing its locks.
    pub(crate) fn push(&self, command: Command) -> Result<Option<Waker>, Box<RejectedCommand>> {
        let mut state = self.0.lock();
        if let Some(error) = &state.closed {
            return Err(Box::new(RejectedCommand(command, error.clone())));
        }
        state.commands.push(command);
        Ok(state.waker.take())
    }

    /// Records the commit index, which is written with the next group.
    pub(crate) fn set_committed(&self, id: LogId) {
        self.0.lock().committed = Some(id);
    }

    pub(crate) fn committed(&self) -> Option<LogId> {
        self.0.lock().committed
    }

    /// Moves any queued commands to `into`. Returns `Ready(false)` if there will be no more.
    pub(crate) fn poll_take(&self, cx: &mut Context<'_>, into: &mut Vec<Command>) -> Poll<bool> {
        let mut state = self.0.lock();
        if !state.commands.is_empty() {
            into.append(&mut state.commands);
            return Poll::Ready(true);
        }
        if state.abandoned {
            return Poll::Ready(false);
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Moves the queued commands to `into`.
    pub(crate) fn take(&self, into: &mut Vec<Command>) {
        into.append(&mut self.0.lock().commands);
    }

    /// Makes every later command fail with `error`, and returns the commands that are already queued.
    pub(crate) fn close(&self, error: Error) -> Vec<Command> {
        let mut state = self.0.lock();
        state.closed.get_or_insert(error);
        std::mem::take(&mut state.commands)
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.0.lock().abandoned
    }

    /// Lets the writer exit once it has finished the queued commands.
    pub(crate) fn abandon(&self) {
        let waker = {
            let mut state = self.0.lock();
            state.abandoned = true;
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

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

    /// Returns whether the group must be synced before it is acknowledged, under every sync policy.
    pub(crate) fn needs_sync(&self) -> bool {
        let is_deferrable = |kind| matches!(kind, Kind::Entry(_) | Kind::Mark | Kind::Committed);
        self.close.is_some() || !self.frames.iter().all(|member| is_deferrable(member.frame.header.kind))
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
