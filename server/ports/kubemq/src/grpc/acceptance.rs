//! Finds [evidence](AcceptedSizes) that a client has accepted a large response, in the HTTP/2 frames of
//! its connection.
//!
//! A client's library extends a stream's flow-control window by what the application has read, or is waiting to read.
//! So the sum of a stream's window updates is the position that the application has reached in it:
//!
//! | The sum is | The application has |
//! |---|---|
//! | Well beyond the start of a response | Read its length prefix and gone on |
//! | Beyond its end | Asked for the next response |
//! | At its end, and the client cancels the stream after the response has arrived | Read it. A rejection would have reset the stream first, with another code |
//!
//! The HTTP/2 library shows neither stream ids nor window updates. So the frames are scanned here, and the evidence
//! counts for the whole connection, whose streams have the same size limit. For the same reason, each subscription of a
//! broken connection assumes that it is the stream with the most unread bytes.

use std::collections::BTreeMap;

use kubemq_proto::framed::PREFIX_BYTES;

use super::frames::{ACK_FLAG, GOAWAY, HEADER_BYTES, PING, PREFACE_BYTES, RST_STREAM};
use crate::api::sizes::{AcceptedSizes, SAFE_RESPONSE_BYTES, SizeCheck};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM_FLAG: u8 = 1;
/// The error code of a stream that the application has canceled.
const CANCEL: u64 = 8;
/// Stream ids and window updates have 31 bits.
const RESERVED_BIT: u32 = 1 << 31;
/// How much of a response a library may take in together with its prefix.
const PREFIX_READ_BYTES: u64 = 1024 * 1024;

/// Follows the frames of one connection to learn which large responses the client has accepted.
pub(super) struct AcceptanceTracker {
    sent: FrameReader,
    received: FrameReader,
    /// The last eight payload bytes of the current control frame from the client.
    value: u64,
    streams: Streams,
}

struct Streams {
    accepted: AcceptedSizes,
    open: BTreeMap<u32, StreamPosition>,
    /// The highest id that the client has used. The library ignores new streams after a GOAWAY, and so does this.
    last_id: u32,
    /// The large responses on the open streams for which there is no evidence yet. Flow control bounds their number.
    large: Vec<SentResponse>,
}

/// Positions count the payload bytes of a stream's DATA frames.
#[derive(Default)]
struct StreamPosition {
    sent: u64,
    /// The sum of the window updates.
    granted: u64,
    /// The same without the last one. Python's library grants a whole burst that arrives while the application waits,
    /// and grants more only once the application has read that.
    proven_read: u64,
    /// Where the next response starts, or the one whose prefix is partly sent.
    next_response: u64,
    /// What was sent of that response's length.
    length: u32,
}

struct SentResponse {
    stream: u32,
    start: u64,
    bytes: u64,
    /// The first ping that was written after all of it.
    ping: Option<u64>,
    has_arrived: bool,
}

#[derive(Clone, Copy)]
struct FrameHeader {
    kind: u8,
    flags: u8,
    stream: u32,
}

/// Splits the bytes of one direction into frames.
#[derive(Default)]
struct FrameReader {
    to_skip: usize,
    header: [u8; HEADER_BYTES],
    filled: usize,
    /// What is missing of the payload, once the header is complete.
    remaining: usize,
}

impl FrameReader {
    /// Calls `on_payload` with each piece of each frame's payload, and with whether the frame ends with it.
    fn scan(&mut self, mut bytes: &[u8], mut on_payload: impl FnMut(FrameHeader, &[u8], bool)) {
        self.to_skip -= take(&mut bytes, self.to_skip).len();

        while !bytes.is_empty() {
            let more = take(&mut bytes, HEADER_BYTES - self.filled);
            self.header[self.filled..][..more.len()].copy_from_slice(more);
            self.filled += more.len();
            if self.filled < HEADER_BYTES {
                return;
            }

            let [high, middle, low, kind, flags, stream @ ..] = self.header;
            if !more.is_empty() {
                self.remaining = u32::from_be_bytes([0, high, middle, low]) as usize;
            }
            let payload = take(&mut bytes, self.remaining);
            self.remaining -= payload.len();
            if self.remaining == 0 {
                self.filled = 0;
            }

            let stream = u32::from_be_bytes(stream) & !RESERVED_BIT;
            on_payload(FrameHeader { kind, flags, stream }, payload, self.remaining == 0);
        }
    }
}

/// Removes and returns up to `count` bytes.
fn take<'a>(bytes: &mut &'a [u8], count: usize) -> &'a [u8] {
    let (taken, rest) = bytes.split_at(count.min(bytes.len()));
    *bytes = rest;
    taken
}

impl AcceptanceTracker {
    pub(super) fn new() -> Self {
        Self {
            sent: FrameReader::default(),
            received: FrameReader { to_skip: PREFACE_BYTES, ..FrameReader::default() },
            value: 0,
            streams: Streams {
                accepted: AcceptedSizes::default(),
                open: BTreeMap::new(),
                last_id: 0,
                large: Vec::new(),
            },
        }
    }

    /// Returns the evidence, which grows as the frames are scanned.
    pub(super) fn accepted_sizes(&self) -> &AcceptedSizes {
        &self.streams.accepted
    }

    /// Scans the next bytes that the library has written.
    pub(super) fn scan_sent(&mut self, bytes: &[u8]) {
        let streams = &mut self.streams;
        self.sent.scan(bytes, |FrameHeader { kind, flags, stream }, payload, is_end| {
            if kind == DATA {
                streams.record_data(stream, payload);
            }

            match kind {
                DATA | HEADERS if is_end && flags & END_STREAM_FLAG != 0 => streams.close(stream),
                RST_STREAM => streams.close(stream),
                GOAWAY => streams.last_id = u32::MAX,
                _ => {}
            }
        });
    }

    /// Returns whether the next byte that the library writes starts a frame.
    pub(super) fn is_between_sent_frames(&self) -> bool {
        self.sent.filled == 0
    }

    /// Returns the most bytes on any open stream that the application is not known to have read.
    pub(super) fn unread_bytes(&self) -> u64 {
        self.streams.open.values().map(|stream| stream.sent.saturating_sub(stream.proven_read)).max().unwrap_or(0)
    }

    /// Scans the next bytes from the client.
    pub(super) fn scan_received(&mut self, bytes: &[u8]) {
        let Self { received, value, streams, .. } = self;
        received.scan(bytes, |FrameHeader { kind, flags, stream }, payload, is_end| {
            if matches!(kind, WINDOW_UPDATE | RST_STREAM | PING) {
                *value = payload.iter().fold(*value, |value, byte| value << 8 | u64::from(*byte));
            }
            if !is_end {
                return;
            }

            let value = std::mem::take(value);
            match kind {
                HEADERS => streams.open(stream),
                WINDOW_UPDATE => streams.record_grant(stream, value & u64::from(!RESERVED_BIT)),
                RST_STREAM => streams.record_reset(stream, value),
                PING if flags & ACK_FLAG != 0 => streams.record_ping_ack(value),
                _ => {}
            }
        });
    }

    /// Records that this ping is written after all bytes that were scanned so far.
    pub(super) fn record_ping(&mut self, number: u64) {
        let Streams { open, large, .. } = &mut self.streams;
        for response in large {
            if open.get(&response.stream).is_some_and(|position| position.sent >= response.end()) {
                response.ping.get_or_insert(number);
            }
        }
    }
}

impl SentResponse {
    fn end(&self) -> u64 {
        self.start + PREFIX_BYTES as u64 + self.bytes
    }
}

impl Streams {
    fn open(&mut self, stream: u32) {
        if stream > self.last_id {
            self.last_id = stream;
            self.open.insert(stream, StreamPosition::default());
        }
    }

    fn close(&mut self, stream: u32) {
        self.open.remove(&stream);
        self.large.retain(|response| response.stream != stream);
    }

    /// Follows the length prefixes in a stream, and notes the large responses.
    fn record_data(&mut self, stream: u32, mut payload: &[u8]) {
        let Some(position) = self.open.get_mut(&stream) else { return };
        loop {
            let body = usize::try_from(position.next_response.saturating_sub(position.sent)).unwrap_or(usize::MAX);
            position.sent += take(&mut payload, body).len() as u64;
            if payload.is_empty() {
                return;
            }

            // The compression flag is shifted out by the four bytes of the length.
            let prefix_end = position.next_response + PREFIX_BYTES as u64;
            let prefix = take(&mut payload, (prefix_end - position.sent) as usize);
            position.length = prefix.iter().fold(position.length, |length, byte| length << 8 | u32::from(*byte));
            position.sent += prefix.len() as u64;
            if position.sent < prefix_end {
                return;
            }

            let bytes = u64::from(position.length);
            if bytes > SAFE_RESPONSE_BYTES && bytes > self.accepted.max(SizeCheck::AtEnd) {
                self.large.push(SentResponse {
                    stream,
                    start: position.next_response,
                    bytes,
                    ping: None,
                    has_arrived: false,
                });
            }
            position.next_response = prefix_end + bytes;
        }
    }

    fn record_grant(&mut self, stream: u32, bytes: u64) {
        let Some(position) = self.open.get_mut(&stream) else { return };
        position.proven_read = position.granted;
        position.granted = position.granted.saturating_add(bytes);

        let accepted = &self.accepted;
        for response in self.large.iter().filter(|response| response.stream == stream) {
            if position.granted > response.end() {
                accepted.record(SizeCheck::AtEnd, response.bytes);
            } else if position.granted > response.start + PREFIX_READ_BYTES {
                accepted.record(SizeCheck::AtPrefix, response.bytes);
            }
        }
        self.large.retain(|response| response.bytes > accepted.max(SizeCheck::AtEnd));
    }

    fn record_ping_ack(&mut self, number: u64) {
        self.large.iter_mut().for_each(|response| response.has_arrived |= response.ping == Some(number));
    }

    fn record_reset(&mut self, stream: u32, code: u64) {
        let granted = self.open.get(&stream).map_or(0, |position| position.granted);

        for response in self.large.iter().filter(|response| response.stream == stream) {
            if code == CANCEL && response.has_arrived && granted >= response.end() {
                self.accepted.record(SizeCheck::AtEnd, response.bytes);
            }
        }
        self.close(stream);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: u32 = 3;
    const LARGE: u32 = 5_000_000;
    /// Where the large response ends. A response of ten bytes precedes it.
    const END: u32 = 15 + 5 + LARGE;
    const ENHANCE_YOUR_CALM: u32 = 11;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags], &STREAM.to_be_bytes(), payload].concat()
    }

    fn grant(bytes: u32) -> Vec<u8> {
        frame(WINDOW_UPDATE, 0, &bytes.to_be_bytes())
    }

    fn reset(code: u32) -> Vec<u8> {
        frame(RST_STREAM, 0, &code.to_be_bytes())
    }

    /// Returns a tracker that has seen a large response between two small ones, and then a ping.
    fn after_responses(piece_bytes: usize) -> AcceptanceTracker {
        let mut tracker = AcceptanceTracker::new();
        tracker.scan_received(&[vec![b'P'; PREFACE_BYTES], frame(HEADERS, 0, b"request")].concat());

        let response = |bytes: u32| [&[0][..], &bytes.to_be_bytes(), &vec![0xff; bytes as usize]].concat();
        let responses = [10, LARGE, 0].map(response).concat();
        // The first frame ends within the prefix of the large response.
        let (first, rest) = responses.split_at(17);
        let data = [first].into_iter().chain(rest.chunks(16_384)).flat_map(|payload| frame(DATA, 0, payload));
        let sent: Vec<u8> = frame(HEADERS, 0, b"").into_iter().chain(data).collect();

        let (start, rest) = sent.split_at(100);
        start.chunks(piece_bytes).chain(rest.chunks(10_007)).for_each(|bytes| tracker.scan_sent(bytes));
        tracker.record_ping(7);
        tracker
    }

    #[test]
    fn only_an_application_that_reads_on_or_cancels_after_reading_has_accepted_a_response() {
        let ping_ack = frame(PING, ACK_FLAG, &7_u64.to_be_bytes());
        let cancel = reset(8);
        let rows = [
            (vec![grant(16_384), ping_ack.clone(), cancel.clone()], [false, false]),
            (vec![grant(2_000_000)], [true, false]),
            (vec![grant(END), ping_ack.clone()], [true, false]),
            (vec![grant(END), ping_ack.clone(), reset(ENHANCE_YOUR_CALM), grant(5)], [true, false]),
            (vec![grant(END), cancel.clone()], [true, false]),
            (vec![grant(END), ping_ack, cancel], [true, true]),
            (vec![grant(END), grant(5)], [true, true]),
        ];

        for ((frames, expected), piece_bytes) in rows.into_iter().zip([1, 2, 3, 5, 9, 13, 100]) {
            let mut tracker = after_responses(piece_bytes);
            frames.concat().chunks(piece_bytes).for_each(|bytes| tracker.scan_received(bytes));

            let accepted = tracker.accepted_sizes();
            let sizes = [SizeCheck::AtPrefix, SizeCheck::AtEnd].map(|check| accepted.max(check));
            assert_eq!(sizes, expected.map(|is_accepted| u64::from(is_accepted) * u64::from(LARGE)), "{frames:?}");
        }
    }

    #[test]
    fn a_window_update_proves_a_read_only_once_another_follows() {
        let mut tracker = after_responses(100);
        let sent = u64::from(END) + 5;

        tracker.scan_received(&grant(1000));
        assert_eq!(tracker.unread_bytes(), sent);

        tracker.scan_received(&grant(500));
        assert_eq!(tracker.unread_bytes(), sent - 1000);
    }

    #[test]
    fn a_stream_that_has_ended_leaves_nothing_behind() {
        for end in [frame(HEADERS, END_STREAM_FLAG, b"trailers"), frame(DATA, END_STREAM_FLAG, b""), reset(0)] {
            let mut tracker = after_responses(100);
            tracker.scan_sent(&end);
            tracker.scan_received(&frame(HEADERS, END_STREAM_FLAG, b"trailers"));

            assert!(tracker.streams.open.is_empty() && tracker.streams.large.is_empty());
        }
    }
}
